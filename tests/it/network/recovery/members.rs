//! Routine admissions do not undo a revocation.

use serde_json::Value;

use super::{computer, copy, list, refuses, start, stop, up};
use netlab::{Host, Process};
use testkit::operator::Operator;

/// Starts a node called `name` without an operator key, and waits until `ann` lists it.
/// It keeps its node key, and knows nothing of its memberships.
fn wait_as(name: &str, (machine, host): &(Operator, Host), ann: &Operator) -> anyhow::Result<Process> {
    let store = machine.path("home/store");
    std::fs::remove_dir_all(&store)?;
    copy(&machine.path("first-store"), &store);
    let up = format!("up --interface eth0 --name {name} --dhcp off --peer 10.77.0.1");
    let process = host.spawn(name, &mut machine.command_on(host, &up))?;
    ann.wait("member ls", |all| list(&all["waiting"]).iter().any(|machine| machine["name"] == name))?;
    Ok(process)
}

#[test]
fn admitting_all_skips_revoked_keys_and_names() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("revoked", true)? else { return Ok(()) };
    let [one, two] = [("one", 11), ("two", 12)].map(|(name, number)| {
        let (machine, host) = computer(&link, name, number).unwrap();
        copy(&ann.path("home"), &machine.path("home"));
        copy(&ann.path("home/store"), &machine.path("first-store"));
        for key in ["root.key", "operator.key"] {
            std::fs::remove_file(machine.path("home/keys").join(key)).unwrap();
        }
        (machine, host)
    });
    let _node = up(&ann, &ann_host, "10.77.0.11")?;
    let all = "member admit --waiting";
    let names =
        |changed: Value| list(&changed).iter().map(|member| member["name"].clone()).collect::<Vec<_>>();

    // The key of a machine that has two names, neither of which it reports.
    let node = wait_as("own", &one, &ann)?;
    let id = ann.done_json("member admit own --name rack1")?[0]["node"].as_str().unwrap().to_owned();
    ann.done(&format!("member admit {id} --name n1"))?;
    assert_eq!(names(ann.done_json("member revoke n1")?), ["n1", "rack1"]);
    stop(&node);
    let _node = wait_as("own", &one, &ann)?;
    refuses(&ann, all, "own is not admitted: its key was revoked")?;

    // A new key with a revoked name.
    let node = wait_as("n1", &two, &ann)?;
    refuses(&ann, all, "n1 is not admitted: n1 was revoked")?;
    stop(&node);
    let _node = wait_as("n2", &two, &ann)?;
    assert_eq!(names(ann.done_json(all)?), ["n2"]);
    assert_eq!(names(ann.done_json("member admit own")?), ["own"]);
    Ok(())
}
