//! From a delivery to a running cluster: `ipmi_sim` and `sushy-emulator` power the machines of a lab.

use std::path::{Path, PathBuf};

use crate::network::slurm::installed;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::operator::Operator;
use testkit::parts::has;
use testkit::this_program;

const LAB: &str = "\
name = 'power'
fabric = 'home'
config = 'cluster'
defaults.memory = '640M'
switch.s = {}
host.origin = {switch = 's', node = true}
machine.a = {switch = 's', on = false, bmc = 'ipmi', mac = '52:54:00:00:00:0a'}
machine.b = {switch = 's', on = false, bmc = 'redfish', mac = '52:54:00:00:00:0b'}
";

const CLUSTER: &str = "\
all.bmc.user = 'root'
node.'a,b'.bmc.address = '10.78.0.1-10.78.0.2'
node.'a,b'.address = '10.77.0.11-10.77.0.12'
node.a.bmc.protocol = 'ipmi'
";

/// What the operator types on the lab's host.
const TYPED: &str = r#"set -ex
cd "$(dirname "$0")"
test "$(bootfabric power status all --timeout 60)" = "a,b: off"
bootfabric config name b --bmc --timeout 60 >>cluster/nodes.toml
bootfabric config name a --power-on --bios --timeout 60 >>cluster/nodes.toml
bootfabric config set --yes "$PWD/cluster"
for name in a b; do
    bootfabric console $name --timeout 60 </dev/null >$name.console 2>$name.messages &
    until grep -q 'console of' $name.messages; do kill -0 $!; sleep 1; done
done
test "$(bootfabric power on all --network-boot --timeout 60)" = "a,b: switched on"
"#;

/// Lets Slurm switch off the machine `b`, with the programs of the guide.
const SLURM: &str = "\
ClusterName=lab
SlurmctldHost=head(127.0.0.1)
AuthType=auth/none
CredType=cred/none
SlurmUser=0
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
PluginDir=PLUGINS
StateSaveLocation=DIR/slurm
SlurmdSpoolDir=DIR/slurm
SlurmctldPidFile=DIR/slurmctld.pid
SlurmdPidFile=DIR/slurmd.pid
SuspendProgram=DIR/suspend
ResumeProgram=DIR/resume
SuspendTime=20
SuspendTimeout=30
ResumeTimeout=900
NodeName=b NodeAddr=127.0.0.1
PartitionName=all Nodes=b Default=YES
";

/// The steps with Slurm. The image has no `slurmd`, so one on the host stands in while the machine is on.
const WITH_SLURM: &str = r#"set -ex
cd "$(dirname "$0")"
export SLURM_CONF=$PWD/slurm.conf
# slurmd needs /sys/fs/cgroup, which only the lab's first process has.
start() { nsenter -t 1 -m unshare --uts sh -c 'hostname head; exec "$@"' sh "$@" </dev/null >>"$1.log" 2>&1 & }
shows() { until bootfabric status b | grep -q "$1"; do sleep 1; done; }
case $1 in
idle)
    # Slurm clears the environment, which has the lab's program and fabric.
    for name in suspend resume; do
        { echo '#!/bin/sh'; export -p; echo "exec DIR/$name-nodes \"\$1\""; } >$name
        chmod 755 $name
    done
    start slurmctld -D
    start slurmd -D -b -N b -d STEPS
    shows 'off, idle in Slurm'
    kill "$(cat slurmd.pid)" ;;
job)
    until sinfo -h -o %T | grep -qx 'idle~'; do sleep 1; done
    sbatch -o job.log --wrap 'echo the job has run'
    shows booting ;;
run)
    start slurmd -D -b -N b -d STEPS
    until grep -qs 'the job has run' job.log; do sleep 1; done
    kill "$(cat slurmd.pid)" "$(cat slurmctld.pid)" ;;
esac
bootfabric status >>status.log
"#;

const SCRIPT: &str = "\
wait serving origin
exec origin -- sh DIR/typed.sh
wait healthy a b --within 15m
exec origin --within 2m -- grep -q 'root is up' DIR/a.console
exec origin --within 2m -- grep -q 'root is up' DIR/b.console
exec origin --within 5m -- sh DIR/slurm.sh idle
wait off b
exec origin --within 5m -- sh DIR/slurm.sh job
wait healthy b --within 15m
exec origin --within 5m -- sh DIR/slurm.sh run
exec origin -- bootfabric power off a,b --timeout 60
wait off a b
";

#[test]
#[ignore = "soak: boots two machines, and needs sushy-tools"]
fn bmcs_name_and_boot_machines_and_slurm_switches_an_idle_one_off() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = Operator::with_fabric("");
    let assets = Assets::find(Path::new(this_program())).unwrap();
    let [root, kernel] =
        [assets.root(RootKind::Busybox), assets.kernel()].map(|path| path.unwrap().display().to_string());
    let parts = ["--kernel", &kernel, "--modules", "virtio", "--no-root-modules", "--fast"];
    testkit::parts::run(operator.command("image build --name small").arg(&root).args(parts));
    let (steps, plugins) = installed("slurmstepd").unwrap();
    let places = [("DIR", operator.path(".")), ("STEPS", steps), ("PLUGINS", plugins)];
    for (name, text) in [
        ("lab.toml", LAB),
        ("cluster/cluster.toml", CLUSTER),
        ("typed.sh", TYPED),
        ("steps", SCRIPT),
        ("slurm.conf", SLURM),
        ("slurm.sh", WITH_SLURM),
        ("cgroup.conf", "IgnoreSystemd=yes\n"),
        ("slurm/empty", ""),
    ] {
        let fill = |text: String, (word, path): &(&str, PathBuf)| text.replace(word, path.to_str().unwrap());
        operator.write(name, places.iter().fold(text.to_owned(), fill));
    }
    for (name, words) in [("suspend-nodes", "--reason idle"), ("resume-nodes", "power cycle --propose")] {
        operator.write(name, crate::repository::manual::block_with("docs/06-operations/08-power.md", words));
        operator.shell(&format!("chmod +x {name}"));
    }
    operator.done("lab run steps --deploy lab.toml").unwrap();
    let read =
        |name: &str| String::from_utf8_lossy(&std::fs::read(operator.path(name)).unwrap()).into_owned();
    let named = "[node.b]\nmac = \"52:54:00:00:00:0b\"\n[node.a]\nmac = \"52:54:00:00:00:0a\"\n";
    assert_eq!(read("cluster/nodes.toml"), named);
    has(&read("a.console"), &["iPXE", "handing over to /sbin/init", "10.77.0.11"]);
    has(&read("b.console"), &["iPXE", "handing over to /sbin/init", "10.77.0.12"]);
    let status = read("status.log");
    assert!(status.contains("idle in Slurm") && !status.contains("needs a person"), "{status}");
}
