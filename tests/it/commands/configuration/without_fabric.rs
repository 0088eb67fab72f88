//! `config check`, `render` and `diff` on a computer that has only the files.

use std::fs;
use std::path::Path;

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::{failed, has, succeeded};
use testkit::this_program;

use super::{N1, rendered};
use crate::repository::manual::block_with;

#[test]
fn a_checkout_is_checked_rendered_and_compared() {
    let ci = Operator::temporary();
    ci.write("old/cluster.toml", format!("all.image = 'rocky@9'\n{N1}"));
    ci.write("new/cluster.toml", format!("all.image = 'rocky@9'\n{N1}files.'/etc/motd'.text = 'hello'\n"));
    assert_eq!(rendered(&ci, "new", "/etc/motd"), "hello");
    has(&ci.printed("config render 52-54-00-00-00-01 --from new").unwrap(), &["hello"]);
    ci.write("site/key", "any");
    ci.write("site/cluster.toml", format!("{N1}address = '192.168.7.9'\nfiles.'/etc/key'.secret = 'key'\n"));
    let commands = [
        "check new",
        "diff new --from old",
        "diff new",
        "diff 7 --from old",
        "check new --fabric missing",
        "check site",
        "check site --subnet 192.168.7.0/24 --private",
    ];
    assert_snapshot!(commands.map(|words| ci.transcript(&format!("config {words}"))).concat());
    assert!(!ci.path("home").exists());
}

#[test]
fn the_script_of_the_guide_checks_a_pull_request() {
    let ci = Operator::with_fabric("--private --subnet 192.168.7.0/24 --pool 192.168.7.100-192.168.7.199");
    let description = ci.read("home/fabric.toml");
    ci.write("checkout/.bootfabric.toml", format!("\u{feff}{}", description.replace('\n', "\r\n")));
    fs::remove_dir_all(ci.path("home")).unwrap();
    let path = format!(
        "{}:{}",
        Path::new(this_program()).parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let shell = |script: &str| {
        let mut command = ci.tool("sh");
        command.args(["-ec", script]).current_dir(ci.path("checkout")).env("PATH", &path);
        command.output().unwrap()
    };
    let write = |more: &str| {
        let text = format!("{N1}address = '192.168.7.9'\nfiles.'/etc/token'.encrypted = 'token'\n{more}");
        ci.write("checkout/cluster/cluster.toml", text);
    };
    write("");
    succeeded(&shell(
        "git init -q; git add cluster; git -c user.name=ci -c user.email=ci@example.org commit -qm first
         git update-ref refs/remotes/origin/main HEAD",
    ));
    let script = block_with("docs/07-security/07-ci.md", "config check");

    write("files.'/etc/motd'.text = 'hello'\n");
    has(&succeeded(&shell(&script)), &["/etc/motd", "n1"]);
    assert!(!ci.path("before").exists());
    write("timezon = 'UTC'\n");
    has(&failed(&shell(&script)), &["cluster.toml:5"]);
    ci.write("checkout/.bootfabric.toml", "private = yes");
    has(&failed(&shell(&script)), &[".bootfabric.toml is damaged", "fabric.toml"]);
}
