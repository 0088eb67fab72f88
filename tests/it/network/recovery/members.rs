//! Routine admissions do not undo a revocation.

use serde_json::Value;

use super::{Computer, Site, copy, list, stop};

/// Starts a node called `name` without an operator key, and waits until `ann` lists it.
/// It keeps its node key, and knows nothing of its memberships.
fn wait_as(name: &str, machine: &Computer, ann: &Computer) -> netlab::Process {
    let host = machine.host();
    let store = machine.home().join("store");
    std::fs::remove_dir_all(&store).unwrap();
    copy(&machine.path("first-store"), &store);
    let mut up = machine.command(&["up", "--interface", host.interface(), "--name", name, "--dhcp", "off"]);
    let process = host.spawn(name, up.args(["--peer", "10.77.0.1"])).unwrap();
    ann.wait_for(&["member", "ls"], |it| list(&it["waiting"]).iter().any(|it| it["name"] == name));
    process
}

#[test]
fn admitting_all_skips_revoked_keys_and_names() {
    let Some((site, ann)) = Site::new("revoked", true) else { return };
    let [one, two] = [("one", 11), ("two", 12)].map(|(name, number)| {
        let machine = site.computer(name, number);
        copy(&ann.home(), &machine.home());
        copy(&ann.home().join("store"), &machine.path("first-store"));
        for key in ["root.key", "operator.key"] {
            std::fs::remove_file(machine.home().join("keys").join(key)).unwrap();
        }
        machine
    });
    let _node = ann.up("10.77.0.11");
    let all = ["member", "admit", "--waiting"];
    let names = |changed: Value| list(&changed).iter().map(|it| it["name"].clone()).collect::<Vec<_>>();

    // The key of a machine that has two names, neither of which it reports.
    let node = wait_as("own", &one, &ann);
    let id = ann.json(&["member", "admit", "own", "--name", "rack1"])[0]["node"].as_str().unwrap().to_owned();
    ann.run(&["member", "admit", &id, "--name", "n1"]);
    assert_eq!(names(ann.json(&["member", "revoke", "n1"])), ["n1", "rack1"]);
    stop(&node);
    let _node = wait_as("own", &one, &ann);
    ann.refuses(&all, "own is not admitted: its key was revoked");

    // A new key with a revoked name.
    let node = wait_as("n1", &two, &ann);
    ann.refuses(&all, "n1 is not admitted: n1 was revoked");
    stop(&node);
    let _node = wait_as("n2", &two, &ann);
    assert_eq!(names(ann.json(&all)), ["n2"]);
    assert_eq!(names(ann.json(&["member", "admit", "own"])), ["own"]);
}
