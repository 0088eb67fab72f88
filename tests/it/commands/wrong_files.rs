//! A file that is not what its option says is refused or reported, and no output replaces a key.

use std::fs;

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;

pub(crate) const ROOT_KEY: &str = "home/keys/root.key";

#[test]
fn keys_and_backups_are_neither_written_to_nor_served() {
    let operator = Operator::with_fabric("");
    fs::create_dir_all(operator.path("served/old")).unwrap();
    operator.done("backup served/old/backup").unwrap();
    let ticket = format!("bootfabric1-{0}-{0}-5-127.0.0.1:9", "a".repeat(64));
    // Without the checks, each fails for another reason.
    let up = "up -i missing0";
    let fetch = format!("fetch {ticket} --timeout 1 --listen 127.0.0.1:0");
    let commands = [
        format!("{fetch} -o {ROOT_KEY}"),
        format!("{fetch} -o served/old/backup"),
        format!("{up} --events {ROOT_KEY}"),
        format!("init --fabric {ROOT_KEY}"),
        format!("{up} --files ."),
        format!("{up} --files served"),
    ];
    assert_snapshot!(commands.map(|words| operator.transcript(&words)).concat());
    // The simulator first prints how long it took.
    let plot = format!("lab sim --nodes 2 --size 1 --plot {ROOT_KEY}");
    has(&operator.refused(&plot).unwrap(), &["is a key of a fabric"]);
}

#[test]
fn a_file_that_is_named_almost_like_a_toml_file_gets_a_note() {
    let operator = Operator::with_fabric("");
    operator.write("site/cluster.toml", "all.files.'/etc/app.toml'.source = 'app.TOML'\n");
    for name in ["nodes.TOML", "racks/r1.toml.txt", "app.TOML", "notes.txt", "old.toml.bak"] {
        operator.write(&format!("site/{name}"), "node.n1.mac = '52:54:00:00:00:01'\n");
    }
    assert_snapshot!(
        ["config check site", "config set --yes site"].map(|words| operator.transcript(words)).concat()
    );
}
