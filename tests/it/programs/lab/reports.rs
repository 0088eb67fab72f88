//! What the operator's computer says about machines that only other nodes hear, that miss a change, or that it cannot reach.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use testkit::operator::each;
use testkit::parts::User;
use testkit::{TIMEOUT, eventually};

use super::Running;

/// Writes the configuration of the machines `n1` to `nCOUNT`, and returns its directory.
fn configuration(user: &User, count: u8, more: &str) -> String {
    let machines = (1..=count).map(|number| format!("node.n{number}.mac = '52:54:00:00:01:0{number}'\n"));
    fs::create_dir_all(user.path("cluster")).unwrap();
    user.write("cluster/cluster.toml", machines.collect::<String>() + more);
    user.path("cluster").display().to_string()
}

/// Deploys a twin of `count` machines.
fn twin(count: u8, options: &str) -> Option<Running> {
    let user = User::new();
    configuration(&user, count, "");
    Running::deploy(user, &format!("config = 'cluster'\ntwin = true\n{options}"))
}

fn waiting_ids(lab: &Running) -> Vec<String> {
    let members: Value =
        serde_json::from_str(&lab.done("exec origin -- bootfabric member ls --json")).unwrap();
    each(&members["waiting"]).map(|entry| entry["node"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn the_operator_admits_by_name_among_more_nodes_than_a_boot_script_names() {
    const COUNT: u8 = 8;
    let options = "init = ['--private']\nadmit = 'operator'\nswitch.core.multicast = false\n";
    let Some(lab) = twin(COUNT, options) else { return };
    let all_wait = || Some(waiting_ids(&lab)).filter(|ids| ids.len() == usize::from(COUNT));
    let ids = eventually("all machines wait", TIMEOUT, all_wait).unwrap();

    // A machine that is off has the beginning of another's id as its name.
    let name = ids.iter().map(|id| &id[..8]).find(|name| name.contains(char::is_alphabetic)).unwrap();
    let directory = configuration(&lab.0, COUNT, &format!("node.{name}.mac = '52:54:00:00:00:99'\n"));
    lab.done(&format!("exec origin -- bootfabric config set --yes {directory}"));
    for name in [name, &name[..2]] {
        lab.fails(&format!("exec origin -- bootfabric member admit {name}"), "no waiting machine");
    }
    assert_eq!(waiting_ids(&lab).len(), ids.len());

    lab.done("exec origin -- bootfabric member admit --waiting");
    lab.done("wait healthy n* --within 2m");
    for number in 1..=COUNT {
        lab.done(&format!("power cycle n{number}"));
        lab.done(&format!("exec origin --within 1m -- bootfabric member admit n{number}"));
        lab.done(&format!("wait healthy n{number} --within 1m"));
    }
}

#[test]
fn a_machine_whose_store_is_too_full_for_a_change_needs_a_person() {
    let Some(lab) = twin(2, "defaults.memory = '256M'\n") else { return };
    lab.done("wait healthy n*");
    lab.done("exec origin --within 1m -- bootfabric config status --wait");
    lab.done("exec n1 -- sh -c 'cd /run/bootfabric/store; dd if=/dev/zero of=a bs=1M; dd if=/dev/zero of=b bs=1k; true'");
    let directory = configuration(&lab.0, 2, "all.files.'/etc/motd'.text = 'new'\n");
    lab.done(&format!("exec origin -- bootfabric config set --yes {directory}"));

    lab.done("exec origin --within 1m -- sh -c '! bootfabric status n1 --check'");
    assert!(lab.done("exec origin -- bootfabric explain n1").contains("space"));
    lab.fails("exec origin -- bootfabric config status --wait --retry-timeout 1", "explain n1");
    assert!(lab.done("exec origin -- bootfabric config status").contains("space"));

    lab.done("exec n1 -- rm /run/bootfabric/store/a /run/bootfabric/store/b");
    lab.done("exec n1 --within 2m -- grep new /etc/motd");
    lab.done("exec origin --within 1m -- bootfabric config status --wait");
}

#[test]
fn a_rollout_shows_why_its_health_command_fails_and_waits_while_the_operator_is_cut_off() {
    let Some(lab) = twin(3, "defaults.memory = '256M'\n") else { return };
    lab.done("wait healthy n*");
    lab.done("exec origin --within 1m -- bootfabric config status --wait");
    lab.done("exec origin -- bootfabric image set minimal --cmdline second");
    let health = "test -e /run/well || { echo disk$((20 + 2)) is missing; false; }";
    let mut command =
        lab.0.command(&["lab", "exec", "origin", "--", "bootfabric", "rollout", "start", "minimal@2"]);
    command.args(["--yes", "--wait", "--max-down", "2", "--health", health]);
    let mut waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    lab.done("exec origin --within 1m -- sh -c 'bootfabric rollout status | grep \"disk22 is missing\"'");

    lab.done("fault link origin --down");
    lab.done("exec origin --within 1m -- sh -c 'bootfabric status --json | grep \"\\\"peers\\\": *\\[\\]\"'");
    // Longer than a machine may be silent before it counts as down.
    std::thread::sleep(Duration::from_secs(8));
    assert!(waiting.try_wait().unwrap().is_none());
    lab.done("fault link origin --up");

    let ends = || {
        lab.run("exec n* -- touch /run/well");
        waiting.try_wait().unwrap()
    };
    eventually("the rollout ends", 2 * TIMEOUT, ends).unwrap();
    let output = waiting.wait_with_output().unwrap();
    let messages = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && messages.contains("disk22 is missing"), "{messages}");
    assert!(messages.contains("reaches no other node") && !messages.contains("rollout skip"), "{messages}");
}
