//! What the configuration accepts takes effect, or is named.

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;

use super::{CHECK, N1, SET};

#[test]
fn entries_without_an_effect_are_not_signed() {
    let operator = Operator::with_fabric("");
    operator.write("cluster/seed", "#cloud-config\nmanage_etc_hosts: true\npower_state:\n  mode: reboot\n");
    let all = "[all]\nusers.eve.uid = 1002\nunits.unattended-upgrades = false\ntimezone = 'Europe/Berln'\n\
               user-data = 'seed'\nmay-differ.'unit slurmd' = true\n[group.storgae]\n";
    operator.write("cluster/cluster.toml", format!("{all}{N1}users.evee = false\nkernel-args = '~quiet'\n"));
    assert_snapshot!(operator.transcript(CHECK));
    has(&operator.refused(SET).unwrap(), &["users.evee", "did you mean `eve`?", "power_state"]);

    operator.write(
        "cluster/cluster.toml",
        format!("all.users.eve.uid = 1002\n[group.storgae]\n{N1}users.eve = false\n"),
    );
    let output = operator.run(SET);
    assert!(output.status.success());
    has(&String::from_utf8_lossy(&output.stderr), &["group.storgae: no machine is in this group"]);
}

#[test]
fn words_of_other_tools_lead_to_ours() {
    let operator = Operator::with_fabric("");
    let all = "[all]\ntz = 'UTC'\nnfs = 1\nmtu = 9000\ndns = '10.77.0.1'\nunit = 1\ncmdline = ''\nkernel-args = ['a']\n\
               modules = ['a']\nsyslog = 'udp:10.77.0.5:514'\nfiles.'/a'.content = ''\nusers.a.ssh_authorized_keys = ''\n\
               mounts.'/b'.options = ['ro']\n[subnet.'10.77.0.0/22']\ndhcp = false\ngateway = '10.77.0.1'\n";
    operator.write("cluster/cluster.toml", format!("{all}{N1}ip = '10.77.0.11'\nhwaddr = ''\n"));
    assert_snapshot!(operator.transcript(CHECK));
    for (typed, ours) in [
        ("image delete", "image rm"),
        ("image list", "image ls"),
        ("node list", "status"),
        ("config apply", "config set"),
        ("config validate", "config check"),
        ("profile", "config set"),
        ("version", "--version"),
    ] {
        let messages = String::from_utf8(operator.run(typed).stderr).unwrap();
        assert!(
            messages.contains(&format!("use `bootfabric {ours}`")) && !messages.contains("similar"),
            "{messages}"
        );
    }
}
