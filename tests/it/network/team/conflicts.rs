//! Changes by operators who could not know of each other.

use std::fs;

use anyhow::ensure;
use serde_json::Value;

use super::{START, Team, build, change_by, colleague, refused, text, the_conflict};
use testkit::operator::{Operator, each};

fn versions(operator: &Operator) -> anyhow::Result<Vec<String>> {
    let mut versions: Vec<String> =
        each(&operator.json("image ls")?).map(|version| text(&version["version"])).collect();
    versions.sort();
    Ok(versions)
}

#[test]
fn a_colleagues_build_replaces_no_version_in_use() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("second-build", 2)? else { return Ok(()) };
    let bob = colleague(&team.ann, "bob")?;
    let rolled_out = build(&team.ann)?;
    team.ann.done(&format!("{START} node@2"))?;
    team.ann.done("rollout finish --yes")?;
    // His head for the name gets a higher generation than that of a first build.
    build(&bob)?;
    bob.done("image rm node@2")?;
    let unreleased = build(&bob)?;
    let _node = team.join(&bob)?;

    let conflict = the_conflict(&team.ann)?;
    assert_eq!(conflict["subject"], "the version node@2");
    team.wait_on(&team.machines[1], "status", |status| status["conflicts"][0]["lost"] == conflict["lost"])?;
    team.wait_until_all_give(&team.machines[0].host, &rolled_out)?;
    assert_eq!(team.ann.run("status --check").status.code(), Some(3));
    refused(&bob, "image release node@2", "conflict")?;

    team.ann.done(&format!("conflict keep {}", change_by(&conflict, "operator")?))?;
    bob.wait("conflict ls", |all| each(all).count() == 0)?;
    let other = format!("2+{}", &unreleased[..8]);
    assert_eq!(versions(&bob)?, ["1", "2", &other]);
    bob.done(&format!("image release node@{other} --all"))?;
    team.wait_until_all_give(&team.machines[0].host, &unreleased)
}

#[test]
fn a_pin_and_a_rollout_each_keep_their_own_build_of_one_name() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("own-builds", 2)? else { return Ok(()) };
    let [first, second] = [0, 1].map(|number| &team.machines[number].host);
    let bob = colleague(&team.ann, "bob")?;
    let rolled_out = build(&team.ann)?;
    team.ann.done(&format!("{START} node@2"))?;
    team.ann.done("rollout finish --yes")?;
    let pinned = build(&bob)?;
    bob.done("config get work")?;
    fs::write(bob.path("work/pin.toml"), "node.m2.image = 'node@2'\n")?;
    bob.done("config set work --yes")?;
    let _node = team.join(&bob)?;

    let conflict = the_conflict(&team.ann)?;
    for settles in [false, true] {
        if settles {
            team.ann.done(&format!("conflict keep {}", text(&conflict["lost"]["id"])))?;
            team.wait_on(&team.machines[0], "status", |status| each(&status["conflicts"]).count() == 0)?;
        }
        team.wait_until_all_give(second, &pinned)?;
        team.wait_until_all_give(first, &rolled_out)?;
    }
    Ok(())
}

#[test]
fn a_build_that_has_lost_its_name_outlasts_the_revocation_of_its_key() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("revoked-build", 1)? else { return Ok(()) };
    let bob = colleague(&team.ann, "bob")?;
    let pinned = build(&bob)?;
    bob.done("config get work")?;
    fs::write(bob.path("work/pin.toml"), "node.m1.image = 'node@2'\n")?;
    bob.done("config set work --yes")?;
    // Her head for the name gets a higher generation than that of a build in use.
    build(&team.ann)?;
    for command in ["image release node@2", "image release node@1", "image rm node@2"] {
        team.ann.done(command)?;
    }
    build(&team.ann)?;
    let _node = team.join(&bob)?;
    assert_eq!(the_conflict(&team.ann)?["lost"]["operator"], "bob");
    // The revocation disconnects his computer, which has the only copy at first.
    team.wait_until_all_give(&team.machines[0].host, &pinned)?;

    team.ann.done("key revoke bob --yes")?;
    team.wait_on(&team.machines[0], "status", |status| each(&status["conflicts"]).count() == 0)?;
    assert_eq!(versions(&team.ann)?, ["1", "2", &format!("2+{}", &pinned[..8])]);
    team.wait_until_all_give(&team.machines[0].host, &pinned)
}

#[test]
fn a_rollout_in_conflict_waits_until_an_operator_keeps_one_change() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("rollout-in-doubt", 1)? else { return Ok(()) };
    let machine = &team.machines[0];
    build(&team.ann)?;
    let may_go = team.ann.path("may-go");
    team.ann.done(&format!("{START} node@2 --drain '[ -e {} ] || exit 75'", may_go.display()))?;
    let bob = colleague(&team.ann, "bob")?;
    bob.done("rollout resume --message 'looks fine'")?;
    team.ann.done("rollout hold")?;
    team.ann.done("rollout resume")?;
    let _node = team.join(&bob)?;

    let conflict = the_conflict(&team.ann)?;
    assert_eq!(conflict["lost"]["message"], "looks fine");
    let waits = |all: &Value| {
        all[0]["in_conflict"] == true && text(&all[0]["machines"][0]["why"]).contains("resumed")
    };
    team.wait_on(machine, "rollout status", waits)?;
    fs::write(may_go, "")?;
    assert_eq!(team.ann.run("rollout status").status.code(), Some(2));
    refused(&team.ann, "rollout finish --yes", "conflict")?;
    let shown = String::from_utf8(team.ann.run("status").stdout)?;
    let remedy = format!("conflict keep {}", change_by(&conflict, "bob")?);
    ensure!(shown.contains("needs a person (1)") && shown.contains(&remedy), "{shown}");
    team.wait_on(machine, "rollout status", waits)?;

    team.ann.done(&remedy)?;
    team.wait_on(machine, "rollout status", |all| all[0]["machines"][0]["state"] == "restarting").map(drop)
}

#[test]
fn a_lost_configuration_can_be_kept_after_its_author_has_left() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("lost-configuration", 1)? else { return Ok(()) };
    let machine = &team.machines[0];
    let bob = colleague(&team.ann, "bob")?;
    let set_motd = |operator: &Operator, word: &str| {
        operator.done(&format!("config get {word}"))?;
        fs::write(operator.path(word).join("motd.toml"), format!("all.files.'/etc/motd'.text = '{word}'\n"))?;
        operator.done(&format!("config set {word} --yes"))
    };
    set_motd(&bob, "away")?;
    set_motd(&team.ann, "first")?;
    set_motd(&team.ann, "second")?;
    let node = team.join(&bob)?;
    let has_arrived = |all: &Value| text(&all[0]["lost"]["what"]).contains(" (");
    let conflict = team.ann.wait("conflict ls", has_arrived)?[0].take();
    team.ann.wait("config log", |all| all.to_string().contains("bob"))?;
    node.process.kill()?;

    team.ann.wait_for_file(machine, "motd", Some("second"))?;
    ensure!(
        set_motd(&team.ann, "third").unwrap_err().to_string().contains("two changes of the configuration")
    );
    team.ann.done(&format!("conflict keep {}", change_by(&conflict, "bob")?))?;
    team.ann.wait_for_file(machine, "motd", Some("away"))
}

#[test]
fn a_name_means_the_newest_version_on_a_computer_that_lacks_its_release() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("newest", 0)? else { return Ok(()) };
    let bob = colleague(&team.ann, "bob")?;
    let _node = team.join(&bob)?;
    build(&team.ann)?;
    let newest = build(&team.ann)?;
    bob.wait("image ls", |all| each(all).count() == 3)?;
    assert_eq!(bob.json("image release node")?[0]["id"], newest);
    build(&bob)?;
    let listed = team.ann.wait("image ls", |all| each(all).count() == 4)?;
    assert_eq!(
        each(&listed).map(|version| text(&version["version"])).collect::<Vec<_>>(),
        ["4", "3", "2", "1"]
    );
    Ok(())
}

#[test]
fn a_removal_conflicts_with_a_release_and_a_removed_version_is_not_kept() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("removed", 0)? else { return Ok(()) };
    let ann = &team.ann;
    build(ann)?;
    build(ann)?;
    ann.done("image release node@2")?;
    ann.done("image release node@1")?;
    let bob = colleague(ann, "bob")?;
    bob.done("image release node@2")?;
    ann.done("image rm node@2")?;
    ann.done("image release node@3")?;
    ann.done("image release node@1")?;
    let _node = team.join(&bob)?;

    let conflicts = ann.wait("conflict ls", |all| each(all).count() == 2)?;
    let about = |subject: &str| {
        each(&conflicts).find(|conflict| conflict["subject"] == subject).cloned().unwrap_or_default()
    };
    ann.done(&format!("conflict keep {}", text(&about("the version node@2")["lost"]["id"])))?;
    let exact = versions(ann)?.into_iter().find(|version| version.starts_with("2+")).unwrap_or_default();
    ann.done(&format!("image rm node@{exact}"))?;
    let release = change_by(&about("the released version of node"), "bob")?;
    ensure!(refused(ann, &format!("conflict keep {release}"), "failed")?.contains("has been removed"));
    Ok(())
}
