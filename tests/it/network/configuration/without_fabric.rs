//! `config check`, `render` and `diff` on a computer that has only the files.

use std::fs;
use std::path::Path;

use testkit::this_program;

use super::operator::{N1, Operator, failed, has, succeeded};
use crate::repository::manual::block_with;

#[test]
fn a_checkout_is_checked_rendered_and_compared() {
    let ci = Operator::new();
    fs::remove_dir_all(ci.path("fabric")).unwrap();
    ci.write("old/cluster.toml", format!("all.image = 'rocky@9'\n{N1}"));
    ci.write("new/cluster.toml", format!("all.image = 'rocky@9'\n{N1}files.'/etc/motd'.text = 'hello'\n"));
    let checked = ci.run(&["config", "check", "new"]);
    assert!(checked.status.success(), "{checked:?}");
    has(&String::from_utf8_lossy(&checked.stderr), &["images are not checked", "10.77.0.0/22"]);
    assert_eq!(ci.rendered("new", "/etc/motd"), "hello");
    has(&ci.done(&["config", "render", "52-54-00-00-00-01", "--from", "new"]), &["hello"]);
    has(&ci.done(&["config", "diff", "new", "--from", "old"]), &["/etc/motd", "n1"]);
    has(&ci.refused(&["config", "diff", "new"]), &["--from"]);
    has(&ci.refused(&["config", "diff", "7", "--from", "old"]), &["7"]);
    has(&ci.refused(&["config", "check", "new", "--fabric", "missing"]), &["no fabric in missing"]);

    ci.write("site/key", "any");
    ci.write("site/cluster.toml", format!("{N1}address = '192.168.7.9'\nfiles.'/etc/key'.secret = 'key'\n"));
    has(&ci.refused(&["config", "check", "site"]), &["cluster.toml:3", "not in any subnet", "open fabric"]);
    ci.done(&["config", "check", "site", "--subnet", "192.168.7.0/24", "--private"]);
    assert!(!ci.path("fabric").exists());
}

#[test]
fn the_script_of_the_guide_checks_a_pull_request() {
    let ci =
        Operator::with(&["--private", "--subnet", "192.168.7.0/24", "--pool", "192.168.7.100-192.168.7.199"]);
    let description = fs::read_to_string(ci.path("fabric/fabric.toml")).unwrap();
    ci.write("checkout/.bootfabric.toml", format!("\u{feff}{}", description.replace('\n', "\r\n")));
    fs::remove_dir_all(ci.path("fabric")).unwrap();
    let path = format!(
        "{}:{}",
        Path::new(this_program()).parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let shell = |script: &str| {
        let mut command = ci.command("sh");
        command.args(["-ec", script]).current_dir(ci.path("checkout")).env("PATH", &path);
        command.output().unwrap()
    };
    let write = |more: &str| {
        let text = format!("{N1}address = '192.168.7.9'\nfiles.'/etc/token'.encrypted = 'token'\n{more}");
        ci.write("checkout/cluster/cluster.toml", text);
    };
    write("");
    succeeded(shell(
        "git init -q; git add cluster; git -c user.name=ci -c user.email=ci@example.org commit -qm first
         git update-ref refs/remotes/origin/main HEAD",
    ));
    let script = block_with("docs/guide/deploy.md", "config check");

    write("files.'/etc/motd'.text = 'hello'\n");
    has(&succeeded(shell(&script)), &["/etc/motd", "n1"]);
    assert!(!ci.path("before").exists());
    write("timezon = 'UTC'\n");
    has(&failed(shell(&script)), &["cluster.toml:5"]);
    ci.write("checkout/.bootfabric.toml", "private = yes");
    has(&failed(shell(&script)), &[".bootfabric.toml is damaged", "fabric.toml"]);
}
