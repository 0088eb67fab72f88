//! `config render` prints one file, also for a host that the fabric does not boot.

use testkit::operator::{Operator, each};
use testkit::parts::has;

use super::SET;

const SITE: &str = r#"
hosts.'10.77.0.5' = 'head'
[group.compute]
vars.cluster = 'lab'
files.'/etc/slurm.conf' = {template = 'slurm.j2', owner = 'slurm', mode = '0600'}
files.'/etc/own'.template = 'own.j2'
files.'/etc/munge.key' = {secret = 'key', owner = 'munge', group = 'munge'}
[node.'c[1-2]']
group = 'compute'
address = '10.77.0.11-10.77.0.12'
"#;

fn site() -> Operator {
    let operator = Operator::with_fabric("");
    operator.write("cluster/cluster.toml", SITE);
    operator.write("cluster/slurm.j2", "{{ cluster }}: {{ groups.compute | join(',') }}\n\n");
    operator.write("cluster/own.j2", "{{ node.address }}");
    operator.write("cluster/key", "chestnut");
    operator.done(SET).unwrap();
    operator
}

#[test]
fn a_host_outside_gets_the_same_bytes_as_the_machines_and_is_in_none_of_their_lists() {
    let operator = site();
    for host in ["c1", "head --group compute"] {
        let output = operator.run(&format!("config render {host} /etc/slurm.conf"));
        assert_eq!(String::from_utf8_lossy(&output.stdout), "lab: c1,c2\n\n", "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr), "# /etc/slurm.conf  0600 slurm:0\n");
    }
    assert_eq!(operator.run("config render head /etc/own --group compute").stdout, b"10.77.0.5");
    let all = operator.done_json("config render c1").unwrap();
    let key = each(&all["files"]).find(|file| file["path"] == "/etc/munge.key").unwrap();
    assert!(key["owner"] == "munge" && key["uid"].is_null() && key["text"].is_null(), "{all}");
    assert_eq!(all["problems"], serde_json::json!([]));
    has(&operator.printed("config render c1").unwrap(), &["# /etc/munge.key  0600 munge:munge  8 bytes"]);
}

#[test]
fn a_file_that_is_not_the_right_one_is_not_printed() {
    let operator = site();
    for (words, why) in [
        ("c3 /etc/slurm.conf", "add --group"),
        ("c1 /etc/slurm.conf --group compute", "leave --group out"),
        ("head /etc/slurm.conf --group comptue", "no group `comptue`"),
        ("h[1-2] /etc/slurm.conf --group compute", "not a host name"),
        ("head /etc/slurm.conf --group all", "gets no file"),
        ("other /etc/own --group compute", "cannot be rendered"),
        ("c1 /etc/munge.key", "is secret"),
    ] {
        let output = operator.run(&format!("config render {words}"));
        assert!(!output.status.success() && output.stdout.is_empty(), "{words}");
        has(&String::from_utf8_lossy(&output.stderr), &[why]);
    }
}
