//! `config undo`, alone and beside a colleague.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};

use super::{Team, alone, build, colleague, refused};
use testkit::link::Link;
use testkit::operator::{ORIGIN, Operator, release_for};
use testkit::parts::has;
use testkit::this_program;

const N1: &str = "node.n1.mac = '02:00:00:00:09:01'\n";

fn set(operator: &Operator, text: &str) -> anyhow::Result<Value> {
    fs::write(operator.path("cluster.toml"), text)?;
    operator.json("config set cluster.toml --yes")
}

fn active(operator: &Operator) -> anyhow::Result<Value> {
    Ok(operator.json("config show")?["files"]["cluster.toml"].take())
}

#[test]
fn an_undo_reaches_machines_and_a_colleagues_second_one_does_not_bring_the_mistake_back() -> anyhow::Result<()>
{
    let Some(team) = Team::with_machines("undo", 1)? else { return Ok(()) };
    let ann = &team.ann;
    let bob = colleague(ann, "bob")?;
    let _node = team.join(&bob)?;
    let machines = fs::read_to_string(ann.path("machines.toml"))?;
    let motd = |text: &str| set(ann, &format!("{machines}all.files.'/etc/motd'.text = '{text}'"));
    let wait_for = |text| ann.wait_for_file(&team.machines[0], "motd", Some(text));
    fs::write(ann.path("cluster.toml"), format!("{machines}all.kernel-args = 'init=/nope'"))?;
    let unbootable = ann.json("config set cluster.toml --yes --allow unbootable")?;
    let first = motd("first")?;
    let right = motd("right")?;
    let wrong = motd("wrong")?;
    wait_for("wrong")?;

    refused(&bob, "config undo", "needs-confirmation")?;
    let undone = bob.json("config undo --yes")?;
    assert_eq!(undone["restored"], json!({ "generation": right["generation"], "id": right["id"] }));
    assert_eq!(undone["undone"][0]["id"], wrong["id"]);
    wait_for("right")?;

    let why = refused(ann, "config undo --yes", "outdated")?;
    has(&why, &["`bob`", &format!("`--to {}`", wrong["generation"])]);
    has(&refused(ann, "config set cluster.toml --yes", "outdated")?, &["`bob`"]);

    has(
        &ann.done(&format!("config undo --to {} --yes", first["generation"]))?,
        &["Your own files are unchanged"],
    );
    wait_for("first")?;
    assert_eq!(ann.json("log")?[0]["command"], "config undo");
    refused(ann, &format!("config undo --to {} --yes", unbootable["generation"]), "harm")?;
    Ok(())
}

#[test]
fn an_undo_finds_the_last_change_and_has_the_guards_of_config_set() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let ann = alone(directory.path(), "")?;
    has(&refused(&ann, "config undo --yes", "failed")?, &["nothing to undo"]);
    has(&refused(&ann, "config undo --to 99 --yes", "failed")?, &["`config log`"]);
    set(&ann, "all.timezone = 'UTC'")?;
    ann.done("config undo --yes")?;
    assert_eq!(active(&ann)?, "");

    let listed = set(&ann, N1)?["generation"].take();
    assert_eq!(ann.json(&format!("config undo --to {listed} --yes"))?["set"], false);

    build(&ann)?;
    let pinned = set(&ann, &format!("{N1}node.n1.image = 'node@2'"))?["generation"].take();
    refused(&ann, &format!("config undo --yes --parent {listed}"), "outdated")?;
    has(&ann.done("config undo --yes")?, &["next boot of n1: node@1 (was node@2)"]);
    has(&String::from_utf8(ann.run("config set cluster.toml").stderr)?, &["cluster.toml undoes what"]);
    ann.done("image rm node@2")?;
    has(&refused(&ann, &format!("config undo --to {pinned} --yes"), "invalid-configuration")?, &["node@2"]);
    assert_eq!(active(&ann)?, N1);
    Ok(())
}

#[test]
fn an_undo_restores_the_subnet_and_an_encrypted_file() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let ann = alone(directory.path(), "--private")?;
    let text = format!("{N1}node.n1.files.'/etc/token'.encrypted = 'token'\n");
    fs::write(ann.path("token"), "the first token")?;
    let first = set(&ann, &text)?;
    fs::write(ann.path("token"), "the second token")?;
    set(&ann, &format!("{text}[subnet.'10.0.0.0/8']"))?;
    // The same files for another reader are no change.
    let request = Operator::new(this_program(), ann.path("bob"))?.json("key request")?;
    ann.done(&format!("key add bob {}", request["key"]))?;
    assert_eq!(ann.json("config set cluster.toml --yes")?["set"], true);
    fs::remove_file(ann.path("token"))?;

    let messages = ann.done("config undo --yes")?;
    has(&messages, &["from 10.0.0.0/8 to 10.77.0.0/22", "secrets change for n1"]);
    has(&messages, &[&format!("returning to configuration {} ", first["generation"])]);
    ann.done("config get now")?;
    assert_eq!(fs::read_to_string(ann.path("now/token"))?, "the first token");
    for object in fs::read_dir(ann.path("home/store/objects"))? {
        let bytes = fs::read(object?.path()).unwrap_or_default();
        ensure!(!String::from_utf8_lossy(&bytes).contains("the first token"), "it is signed unencrypted");
    }

    ann.done("key replace second")?;
    fs::write(ann.path("token"), "the first token")?;
    set(&ann, &text)?;
    has(&refused(&ann, "config undo --yes", "failed")?, &["cannot read the encrypted files"]);
    Ok(())
}

#[test]
fn admissions_do_not_push_a_change_out_of_the_history() -> anyhow::Result<()> {
    let Some(link) = Link::new("admissions")? else { return Ok(()) };
    let ann = alone(&link.lab.directory().join("ann"), "--private")?;
    let host = |number: u8| link.host(&format!("n{number}"), &format!("10.77.0.{number}/22"));
    let hosts = (10..27).map(host).collect::<anyhow::Result<Vec<_>>>()?;
    let nodes: String =
        hosts.iter().map(|host| format!("node.{}.mac = '{}'\n", host.name(), host.mac())).collect();
    let text = |zone| format!("{nodes}all.files.'/etc/token'.encrypted = 'token'\nall.timezone = '{zone}'\n");
    ann.write("token", "chestnut");
    set(&ann, &text("UTC"))?;
    let wrong = set(&ann, &text("Asia/Tokyo"))?["generation"].as_u64().unwrap();
    let _origin = ann.up(&link, "ann", 1)?;
    for (host, number) in hosts.iter().zip(10..) {
        let machine = ann.boot(this_program().as_ref(), host, number, &release_for(host, ORIGIN)?, true)?;
        ann.admit_when_waiting(host.name())?;
        machine.process.terminate()?;
    }
    assert_eq!(ann.json("config log")?[0]["generation"], wrong + 17);

    ann.done("config undo --yes")?;
    assert_eq!(active(&ann)?, text("UTC"));
    Ok(())
}

#[test]
fn a_script_with_an_older_copy_does_not_restore_what_a_colleague_has_removed() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let ann = alone(&directory.path().join("ann"), "")?;
    let eve = "all.users.eve = {uid = 1001, admin = true}\n";
    set(&ann, &format!("{N1}{eve}"))?;
    ann.done("config get copy")?;
    ann.done("key replace bob")?;
    ann.done("config get bobs")?;
    ann.write("bobs/cluster.toml", N1);
    let removed = ann.json("config set bobs --yes")?["generation"].take();
    ann.done("key replace script")?;

    ann.write("copy/zone.toml", "all.timezone = 'UTC'\n");
    has(&refused(&ann, "config set copy --yes", "outdated")?, &["would undo changes by"]);
    assert_eq!(active(&ann)?, N1);
    ann.done(&format!("config set copy --yes --parent {removed}")).map(drop)
}
