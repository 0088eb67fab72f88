//! A twin of a site with storage, GPU and compute machines on one image, as in `docs/06-operations/04-drain.md`.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;
use testkit::operator::each;
use testkit::parts::{User, has};

use super::Running;

/// Each command reports to the host `log`.
const CLUSTER: &str = "\
all.files.'/etc/motd'.text = 'first'
node.s1.mac = '52:54:00:00:01:01'
node.s2.mac = '52:54:00:00:01:02'
node.g1.mac = '52:54:00:00:01:03'
node.g2.mac = '52:54:00:00:01:04'
node.c1.mac = '52:54:00:00:01:05'
node.c2.mac = '52:54:00:00:01:06'
[group.storage]
nodes = 's[1-2]'
max-down = 1
drain = 'echo $BOOTFABRIC_NODE unexports | nc 10.77.3.250 9000'
resume = 'echo $BOOTFABRIC_NODE returns | nc 10.77.3.250 9000'
[group.compute]
nodes = 'c[1-2],g[1-2]'
max-down = '50%'
drain-timeout = '2h'
drain = 'echo $BOOTFABRIC_NODE drains | nc 10.77.3.250 9000'
resume = 'echo $BOOTFABRIC_NODE returns | nc 10.77.3.250 9000'
[group.gpu]
nodes = 'g[1-2]'
max-down = 1
";

const TWIN: &str = "\
config = 'cluster'
twin = true
[host.log]
switch = 'core'
address = '10.77.3.250/22'
run = 'exec busybox nc -ll -p 9000 -e sh -c \"cat >>/run/log\"'
";

const POLICY: &str = "name = 'ci'\nchanges = ['config', 'rollout']\ngroups = 'all'\nimages = 'minimal'\n";
const JOB: &str = "/run/bootfabric/jobs/4711";

fn start_job(lab: &Running) {
    lab.done(&format!("exec c2 -- sh -c 'mkdir -p /run/bootfabric/jobs && touch {JOB}'"));
}

fn json_of(lab: &Running, words: &str) -> Value {
    serde_json::from_str(&lab.done(&format!("exec origin -- bootfabric {words} --json"))).unwrap()
}

fn take_log(lab: &Running) -> String {
    lab.done("exec log -- sh -c 'touch /run/log; cat /run/log; rm /run/log'")
}

/// Checks that each machine had the drain of its group, and that no group had too many machines drained.
fn check_turns(log: &str) {
    let mut down = BTreeSet::new();
    let mut drained = BTreeSet::new();
    for (name, step) in log.lines().filter_map(|line| line.split_once(' ')) {
        if step == "returns" {
            down.remove(name);
            continue;
        }
        assert_eq!(step, if name.starts_with('s') { "unexports" } else { "drains" }, "{log}");
        down.insert(name);
        drained.insert(name);
        let count = |letters: &[char]| down.iter().filter(|name| name.starts_with(letters)).count();
        assert!(count(&['s']) <= 1 && count(&['g']) <= 1 && count(&['c', 'g']) <= 2, "{down:?} in {log}");
    }
    assert_eq!((drained.len(), down.len()), (6, 0), "{log}");
}

#[test]
fn a_person_and_a_pipeline_keep_the_rules_of_each_group_and_end_no_job() {
    let user = User::new();
    fs::create_dir(user.path("cluster")).unwrap();
    user.write("cluster/cluster.toml", CLUSTER);
    user.write("ci.toml", POLICY);
    let Some(lab) = Running::deploy(user, TWIN) else { return };
    let propose = |words: &str| {
        let approve = format!("bootfabric approve --policy {} 2>&1", lab.0.path("ci.toml").display());
        lab.done(&format!("exec origin -- sh -c 'bootfabric {words} --propose - | {approve}'"))
    };
    lab.done("wait healthy s* g* c*");
    lab.done("exec origin --within 2m -- sh -c 'bootfabric status | grep \"All 6 machines are up\"'");
    for word in ["quiet", "loud"] {
        lab.done(&format!("exec origin -- bootfabric image set minimal --cmdline {word}"));
    }
    start_job(&lab);
    let planned = json_of(&lab, "reboot c1 --dry-run --drain true");
    assert_eq!(planned["rollout"]["drain_timeout"], 7200);
    has(&planned["rollout"]["resume"].to_string(), &["returns"]);

    let plan = lab.done("exec origin -- sh -c 'bootfabric rollout start minimal@2 --yes 2>&1'");
    has(&plan, &["storage (s[1-2]): at most 1 down", "compute (c[1-2],g[1-2]): at most 2 down"]);
    has(&plan, &["busy now: c2", "job 4711 is running"]);
    lab.done("exec origin --within 3m -- sh -c 'bootfabric rollout status | grep \"5 of 6 healthy\"'");
    lab.done("exec origin --within 1m -- sh -c 'bootfabric rollout status | grep \"c2.*job 4711\"'");
    lab.done(&format!("exec c2 -- rm {JOB}"));
    lab.done("exec origin --within 3m -- sh -c 'bootfabric rollout status | grep \"6 of 6 healthy\"'");
    lab.done("exec origin -- bootfabric rollout finish --yes");
    check_turns(&take_log(&lab));

    propose("rollout start minimal@3");
    check_turns(&take_log(&lab));
    assert_eq!(
        each(&json_of(&lab, "status")["machines"]).filter(|machine| machine["version"] == "3").count(),
        6
    );

    start_job(&lab);
    lab.0.write("cluster/cluster.toml", CLUSTER.replace("first", "second"));
    let messages = propose(&format!("config set {}", lab.0.path("cluster").display()));
    has(&messages, &["no drain, because nothing restarts"]);
    for group in ["s*", "g*", "c*"] {
        lab.done(&format!("exec {group} -- grep second /etc/motd"));
    }
    lab.done(&format!("exec c2 -- test -e {JOB}"));
    assert_eq!(take_log(&lab), "");

    lab.done("exec origin -- bootfabric reboot c2 --yes --allow ending-jobs");
    lab.done(&format!("exec c2 -- test ! -e {JOB}"));
}
