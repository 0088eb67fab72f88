//! A rollout that drains the nodes of Slurm, and the Slurm guide, with Debian's `slurmctld` and `slurmd`.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use netlab::{Host, Process};

use crate::network::factory_keys::unpacked;
use crate::repository::manual::block_with;
use testkit::link::Link;
use testkit::operator::{ORIGIN, release_for};
use testkit::rollouts::Cluster;
use testkit::{TIMEOUT, eventually};

/// Slurm configuration without a dedicated user or accounting. Ports and directories are those of the lab.
const CONFIG: &str = "\
ClusterName=lab
SlurmctldHost=head(10.77.0.250)
AuthType=auth/none
CredType=cred/none
SlurmUser=0
MessageTimeout=5
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
SelectType=select/linear
ReturnToService=2
PluginDir=PLUGINS
StateSaveLocation=DIRECTORY/state
SlurmdSpoolDir=DIRECTORY/%n
SlurmctldPidFile=DIRECTORY/slurmctld.pid
SlurmdPidFile=DIRECTORY/%n.pid
GresTypes=gpu
HealthCheckProgram=DIRECTORY/check
HealthCheckInterval=0
NodeName=m01 NodeAddr=10.77.0.1 Gres=gpu:1
NodeName=m02 NodeAddr=10.77.0.2
NodeName=lonely NodeAddr=10.77.0.2 Port=7001
NodeName=secret NodeAddr=10.77.0.2 Port=7002
NodeName=renamed NodeHostname=host NodeAddr=10.77.0.2 Port=7003
NodeName=future NodeAddr=10.77.0.2 Port=7004 State=FUTURE
NodeName=cloud NodeAddr=10.77.0.2 Port=7005 State=CLOUD
PartitionName=all Nodes=m01,m02,renamed,future,cloud Default=YES
PartitionName=hidden Nodes=m01,secret Hidden=YES
";

/// Fails while the file `check.NODE` exists. As NHC does, it replaces no reason of somebody else.
const CHECK: &str = r#"#!/bin/sh
[ ! -e "$0.first" ] || . "$0.first"
[ -e "$0.$SLURMD_NODENAME" ] || exit 0
scontrol show node "$SLURMD_NODENAME" | grep -q 'State=.*DRAIN' ||
    scontrol update nodename="$SLURMD_NODENAME" state=drain reason='NHC: no scratch'
"#;

/// The GPU of `m01`.
const GPU: &str = "NodeName=m01 Name=gpu File=/dev/null\n";

/// Finds an unpacked program and the plugins beside it.
pub(crate) fn installed(program: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
    let path = std::env::var_os("PATH").context("no PATH")?;
    let wrapper = std::env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.exists());
    let wrapper = wrapper.with_context(|| format!("{program} is missing: run tests/setup.sh test"))?;
    let text = std::fs::read_to_string(&wrapper).unwrap_or_default();
    let libraries = text.split(['=', ' ', ':']).find(|word| word.ends_with("/slurm-wlm"));
    let usual = format!("/usr/lib/{}-linux-gnu/slurm-wlm", std::env::consts::ARCH);
    Ok((wrapper, libraries.unwrap_or(&usual).into()))
}

/// Writes programs into `directory` that run Debian 13's Slurm. Returns its plugins.
///
/// It replaces the reason of a node that it refuses, which Debian 12's does not.
fn wrap_recent(root: &Path, directory: &Path) -> anyhow::Result<PathBuf> {
    let own = root.join("usr/lib/x86_64-linux-gnu");
    let plugins = own.join("slurm-wlm");
    // This computer's Slurm has brought the other libraries.
    let libraries = std::env::join_paths([&own, &plugins, &installed("slurmd")?.1.join("..")])?;
    for file in ["sbin/slurmctld-wlm", "sbin/slurmd-wlm", "bin/scontrol", "bin/sinfo", "bin/squeue"] {
        let name = file.split(['/', '-']).nth(1).context("no name")?;
        let loader = own.join("ld-linux-x86-64.so.2");
        // Slurm knows its programs by their names, and starts them again through /proc/self/exe.
        let program = directory.with_file_name(name);
        std::os::unix::fs::symlink(root.join("usr").join(file), &program)?;
        let run = format!(
            "mount --bind {loader:?} /lib64/ld-linux-x86-64.so.2 && LD_LIBRARY_PATH={libraries:?} exec \"$@\""
        );
        let text = format!("#!/bin/sh\nexec unshare --mount sh -c '{run}' sh {program:?} \"$@\"\n");
        fabric::whole_file::replace(&directory.join(name), text.as_bytes(), 0o755)?;
    }
    Ok(plugins)
}

/// Returns a `PATH` on which the programs in the lab's `directory` come first.
fn path(directory: &Path) -> PathBuf {
    format!("{}:{}", directory.join("slurm/bin").display(), std::env::var("PATH").unwrap()).into()
}

/// Starts a daemon with the host name `name`.
fn start(host: &Host, name: &str, directory: &Path, words: &[&str]) -> anyhow::Result<Process> {
    let config = directory.join("slurm.conf");
    let mut daemon = host.command("unshare");
    daemon.env("PATH", path(directory));
    daemon.args(["--uts", "sh", "-c", "hostname \"$1\"; shift; exec \"$@\"", "sh", name]).args(words);
    Ok(host.spawn("slurm", daemon.env("SLURM_CONF", config))?)
}

/// A controller on the operator's host, and the nodes `m01` and `m02`.
struct Slurm {
    config: PathBuf,
    directory: PathBuf,
    head: Host,
    controller: Process,
    nodes: Vec<(Host, Process)>,
}

impl Slurm {
    /// Starts this computer's Slurm, or Debian 13's.
    fn start(name: &'static str, is_recent: bool) -> anyhow::Result<Option<(Cluster, Self)>> {
        let environment = |link: &Link| {
            vec![
                ("SLURM_CONF", link.lab.directory().join("slurm.conf")),
                ("PATH", path(link.lab.directory())),
            ]
        };
        // `tests/setup.sh` has unpacked these.
        let packages = ["libc6", "slurmctld", "slurmd", "slurm-client", "slurm-wlm-basic-plugins"];
        let recent = (is_recent && netlab::ready_or_skip()?).then(|| unpacked("trixie", &packages));
        let Some(cluster) = Cluster::new(name, 2, environment)? else { return Ok(None) };
        let directory = cluster.link.lab.directory().to_owned();
        for part in ["state", "m01", "m02", "bin", "run"] {
            std::fs::create_dir_all(directory.join("slurm").join(part))?;
        }
        let config = directory.join("slurm.conf");
        let plugins = match recent {
            Some(root) => wrap_recent(&root, &directory.join("slurm/bin"))?,
            None => installed("slurmctld")?.1,
        };
        let text = CONFIG.replace("PLUGINS", &plugins.to_string_lossy());
        std::fs::write(&config, text.replace("DIRECTORY", &directory.join("slurm").to_string_lossy()))?;
        let cgroups = if is_recent { "CgroupPlugin=disabled\n" } else { "IgnoreSystemd=yes\n" };
        std::fs::write(directory.join("cgroup.conf"), cgroups)?;
        std::fs::write(directory.join("gres.conf"), GPU)?;
        fabric::whole_file::replace(&directory.join("slurm/check"), CHECK.as_bytes(), 0o755)?;
        let head = cluster.origin.host.clone();
        let controller = start(&head, "head", &directory, &["slurmctld", "-D"])?;
        let mut slurm = Self { config, directory, head, controller, nodes: Vec::new() };
        for machine in &cluster.machines {
            slurm.nodes.push((machine.host.clone(), slurm.start_node(&machine.host)?));
        }
        slurm.becomes("m01", "idle none")?;
        slurm.becomes("m02", "idle none")?;
        Ok(Some((cluster, slurm)))
    }

    /// Starts a `slurmd`, which reports that its machine has just booted.
    fn start_node(&self, host: &Host) -> anyhow::Result<Process> {
        let name = host.name();
        let (steps, _) = installed("slurmstepd")?;
        start(
            host,
            name,
            &self.directory,
            &["slurmd", "-D", "-b", "-N", name, "-d", &steps.to_string_lossy()],
        )
    }

    /// Restarts the `slurmd` of `m01`, and waits until the controller knows.
    fn reboot(&mut self) -> anyhow::Result<()> {
        let started = |slurm: &Self| slurm.run("scontrol show node m01 | grep SlurmdStartTime");
        let before = started(self)?;
        self.nodes[0].1.kill()?;
        self.run("rm -f /run/bootfabric-slurm-m01")?;
        // The time has whole seconds.
        self.run("now=$(date +%s); while [ $(date +%s) = $now ]; do sleep 0.1; done")?;
        self.nodes[0].1 = self.start_node(&self.nodes[0].0)?;
        eventually("the node to register", TIMEOUT, || started(self).ok().filter(|now| *now != before))?;
        Ok(())
    }

    fn shell(&self, node: &str, script: &str) -> std::io::Result<std::process::Output> {
        let mut shell = self.head.command("unshare");
        shell.args(["--mount", "sh", "-c", "mount --bind slurm/run /run && exec sh -c \"$0\"", script]);
        shell.env("PATH", path(&self.directory)).env("SLURM_CONF", &self.config).env("BOOTFABRIC_NODE", node);
        shell.env("BOOTFABRIC_TIMEOUT", "60").current_dir(&self.directory).output()
    }

    fn run(&self, script: &str) -> anyhow::Result<String> {
        let output = self.shell("", script)?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Returns a node's state and reason.
    fn state(&self, node: &str) -> anyhow::Result<String> {
        let shown = self.run(&format!("sinfo -h -p all -n {node} -o '%T %E'"))?;
        // Slurm 24.11 keeps the last reason of a node that is back in service.
        Ok(match shown.split_once(' ') {
            Some((state @ ("idle" | "allocated"), _)) => format!("{state} none"),
            _ => shown,
        })
    }

    fn becomes(&self, node: &str, wanted: &str) -> anyhow::Result<()> {
        let is_there = || self.state(node).is_ok_and(|state| state == wanted).then_some(());
        eventually(&format!("{node} is {wanted}"), TIMEOUT, is_there)
            .with_context(|| format!("{:?}; {}", self.state(node), self.controller.describe()))
    }

    fn start_job(&self) -> anyhow::Result<String> {
        let job = "echo $PPID >step; until [ -e done ]; do sleep 0.1; done";
        let id =
            self.run(&format!("sbatch --parsable -o job.log --nodelist=m01 --exclusive --wrap '{job}'"))?;
        self.becomes("m01", "allocated none")?;
        Ok(id)
    }
}

/// Waits until `m01` has reported a state of a rollout, and returns the reason.
fn reaches(cluster: &Cluster, state: &str) -> anyhow::Result<String> {
    let is_it = |event: &&std::sync::Arc<netlab::Event>| {
        event.is("rollout-step") && event.text("state") == Some(state)
    };
    let reason = || Some(cluster.machines[0].host.events().all().iter().find(is_it)?.text("why")?.to_owned());
    eventually(state, TIMEOUT, reason)
}

#[test]
fn a_version_without_gpus_stops_at_the_first_machine_that_slurm_refuses() -> anyhow::Result<()> {
    let Some((mut cluster, mut slurm)) = Slurm::start("slurm-gpus", true)? else { return Ok(()) };
    let comment = "rack 4, \"top\" $x\nsecond line";
    slurm.run(&format!("scontrol update nodename=m01 comment={}", shlex::try_quote(comment)?))?;
    let options = "--drain slurm --patience 10";
    let plan =
        cluster.operator.done_json(&format!("rollout start test@2 --dry-run {options} --health true"))?;
    let says = |slurm: &Slurm, command: &str, words: &str| {
        let output = slurm.shell("m01", plan["rollout"][command].as_str().unwrap()).unwrap();
        let is_printed = String::from_utf8_lossy(&output.stdout).contains(words);
        assert!(is_printed && output.status.success() == words.is_empty(), "{command}: {output:?}");
    };

    cluster.start_rollout(1, options)?;
    reaches(&cluster, "restarting")?;
    says(&slurm, "health", "slurmd has not registered");
    std::fs::write(slurm.directory.join("gres.conf"), "")?;
    slurm.reboot()?;
    cluster.restart("m01")?;
    let why = reaches(&cluster, "failed")?;
    ensure!(why.contains("Slurm refuses the node: gres/gpu count"), "{why}");
    says(&slurm, "resume", "Slurm refuses the node");
    assert_eq!(slurm.state("m02")?, "idle none");

    // The old version has its GPU again, but the reason is still Slurm's.
    cluster.machines[0].agent.kill()?;
    std::fs::write(slurm.directory.join("gres.conf"), GPU)?;
    slurm.reboot()?;
    says(&slurm, "resume", "");
    slurm.becomes("m01", "idle none")?;
    let shown = slurm.run("scontrol show node m01")?;
    ensure!(shown.contains(&format!("Comment={comment}")), "{shown}");

    // A health check of Slurm takes the node out after its reboot.
    says(&slurm, "drain", "");
    slurm.reboot()?;
    says(&slurm, "health", "");
    slurm.run("scontrol update nodename=m01 state=drain reason='NHC: no GPU'")?;
    says(&slurm, "health", "keeps the node out of service: NHC");
    says(&slurm, "resume", "");

    // A node that was out of service need not return to it, whatever its reason becomes.
    says(&slurm, "drain", "");
    std::fs::write(slurm.directory.join("gres.conf"), "")?;
    slurm.reboot()?;
    says(&slurm, "health", "");
    std::fs::write(slurm.directory.join("gres.conf"), GPU)?;
    slurm.reboot()?;
    says(&slurm, "resume", "");
    ensure!(slurm.state("m01")?.starts_with("drained"), "{}", slurm.state("m01")?);
    Ok(())
}

#[test]
fn a_version_that_fails_the_health_check_of_slurm_stops_at_the_first_machine() -> anyhow::Result<()> {
    let Some((mut cluster, mut slurm)) = Slurm::start("slurm-nhc", false)? else { return Ok(()) };
    cluster.start_rollout(1, "--drain slurm --patience 10")?;
    reaches(&cluster, "restarting")?;
    slurm.reboot()?;
    std::fs::write(slurm.directory.join("slurm/check.m01"), "")?;
    cluster.restart("m01")?;
    let why = reaches(&cluster, "failed")?;
    ensure!(why.contains("out of service again: NHC") && !why.contains("not healthy after"), "{why}");
    assert_eq!(slurm.state("m02")?, "idle none");
    slurm.becomes("m01", "drained NHC: no scratch")
}

#[test]
fn a_node_of_slurm_restarts_when_its_job_has_ended_and_a_broken_one_stays_out() -> anyhow::Result<()> {
    let Some((mut cluster, mut slurm)) = Slurm::start("slurm", false)? else { return Ok(()) };
    slurm.start_job()?;
    // The upload limit recognises the job by the parent of its script.
    let step = eventually("the job's script", TIMEOUT, || slurm.run("cat step").ok()?.parse::<u32>().ok())?;
    let is_step = || linux::jobs::is_slurm_step(&Path::new("/proc").join(step.to_string()));
    ensure!(is_step(), "{}", slurm.run(&format!("cat /proc/{step}/comm /proc/{step}/cmdline"))?);
    slurm.run("scontrol update nodename=m02 state=down reason='bad DIMM'")?;

    let mut progress = cluster.start_rollout(1, "--drain slurm")?;
    slurm.becomes("m01", "draining bootfabric rollout")?;
    let restarts = |event: &netlab::Event| event.text("state") == Some("restarting");
    let has_gone = cluster.link.lab.timeline().events().iter().any(|event| restarts(event));
    assert!(!has_gone, "a machine restarts in the middle of a job");
    slurm.run("touch done")?;
    reaches(&cluster, "restarting")?;
    slurm.reboot()?;
    progress.follow(&mut cluster, 2, TIMEOUT)?;
    assert_eq!(progress.healthy.len(), 2, "{:?}", progress.healthy);
    slurm.becomes("m01", "idle none")?;
    eventually("the end of the job's step", TIMEOUT, || (!is_step()).then_some(()))?;
    slurm.becomes("m02", "drained bad DIMM")
}

#[test]
fn the_commands_for_slurm_keep_what_an_administrator_has_decided() -> anyhow::Result<()> {
    let Some((cluster, mut slurm)) = Slurm::start("slurm-states", false)? else { return Ok(()) };
    let plan = cluster.operator.done_json("rollout start test@2 --drain slurm --patience 10 --dry-run")?;
    let drain = &format!("BOOTFABRIC_TIMEOUT=10\n{}", plan["rollout"]["drain"].as_str().unwrap());
    let resume = plan["rollout"]["resume"].as_str().unwrap();
    let ends = |slurm: &Slurm, node: &str, script: &str, code: i32| {
        let output = slurm.shell(node, script).unwrap();
        assert_eq!(output.status.code(), Some(code), "{node}: {output:?}");
    };

    let odd = "\"DIMM\" $(reboot) [a@b] \\n  'x'\nsecond \"line\"";
    for (before, reason, after) in [
        ("state=down", "bad DIMM", "drained"),
        ("state=down", odd, "drained"),
        ("state=down", "Not responding: keep out", "drained"),
        ("state=fail", "bad DIMM", "fail"),
        ("state=drain", "not a bootfabric rollout", "drained"),
    ] {
        let quoted = shlex::try_quote(&format!("\"{reason}\""))?.into_owned();
        slurm.run(&format!("scontrol update nodename=m01 {before} reason={quoted} comment=x"))?;
        ends(&slurm, "m01", drain, 0);
        slurm.reboot()?;
        ensure!(!slurm.state("m01")?.starts_with("idle"), "{before}: it takes jobs before it is resumed");
        ends(&slurm, "m01", resume, 0);
        slurm.becomes("m01", &format!("{after} {reason}"))?;
        slurm.run(
            "scontrol update nodename=m01 state=drain reason=x; scontrol update nodename=m01 state=resume",
        )?;
        slurm.becomes("m01", "idle none")?;
    }

    // Slurm sets the node DOWN while it reboots.
    ends(&slurm, "m01", drain, 0);
    slurm.run("scontrol update nodename=m01 state=down reason='bootfabric rollout'")?;
    ends(&slurm, "m01", resume, 0);
    slurm.becomes("m01", "idle none")?;

    // An administrator takes over during the rollout.
    ends(&slurm, "m01", drain, 0);
    slurm.run("scontrol update nodename=m01 state=drain reason='Low fan speed'")?;
    ends(&slurm, "m01", resume, 0);
    slurm.becomes("m01", "drained Low fan speed")?;
    slurm.run("scontrol update nodename=m01 state=resume")?;

    // A health check that is cut off is no pass.
    for end in ["exec sleep 30", "kill -KILL $$", "exit 145"] {
        slurm.run(&format!("echo '{end}' >slurm/check.first"))?;
        ends(&slurm, "m01", drain, 0);
        ends(&slurm, "m01", &format!("BOOTFABRIC_TIMEOUT=13\n{resume}"), 76);
    }
    slurm.run("rm slurm/check.first")?;

    // A suspended job is a job.
    slurm.run(&format!("scontrol suspend {}", slurm.start_job()?))?;
    ends(&slurm, "m01", drain, 75);
    slurm.becomes("m01", "idle none")?;

    let shown = |node: &str| {
        slurm.run(&format!("scontrol --future show node {node} | grep -E ' State=|Reason=' || true"))
    };
    for (machine, node, is_drained) in [
        ("lonely", "lonely", true),
        ("secret", "secret", true),
        ("host", "renamed", true),
        ("future", "future", false),
        // Slurm 22.05 hides a CLOUD node that is powered down, and 24.11 does not.
        ("cloud", "cloud", slurm.run("scontrol --all show node cloud").is_ok()),
    ] {
        let before = shown(node)?;
        ends(&slurm, machine, drain, 0);
        assert_eq!(shown(node)?.contains("Reason=bootfabric rollout"), is_drained, "{node}");
        ends(&slurm, machine, resume, 0);
        let after = shown(node)?;
        if is_drained {
            ensure!(!after.contains("DRAIN") && !after.contains("State=DOWN"), "{after}");
        } else {
            assert_eq!(after, before);
        }
    }
    // A wrong name must not pass for a node without jobs. It was not drained, so there is nothing to resume.
    ends(&slurm, "stranger", drain, 1);
    ends(&slurm, "stranger", resume, 0);
    slurm.controller.kill()?;
    ends(&slurm, "m01", drain, 75);
    Ok(())
}

#[test]
fn slurm_reads_the_file_that_the_guide_makes_of_measured_hardware() -> anyhow::Result<()> {
    const GUIDE: &str = "docs/08-integrations/05-slurm.md";
    let Some(link) = Link::new("slurm-guide")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let origin = operator.up(&link, "origin", 1)?;
    let host = link.host("n1", "10.77.0.2/22")?;
    let listed = format!(
        "[node.n1]\nmac = '{}'\naddress = '10.77.0.2'\ngroup = 'compute'\n[group.compute]\n",
        host.mac()
    );
    operator.write("cluster/nodes.toml", listed);
    operator.done("config set cluster --yes")?;
    let machine = operator.boot(&operator.program, &host, 2, &release_for(&origin.host, ORIGIN)?, false)?;
    operator.wait_until_listed(&serde_json::json!({"name": "n1", "stage": "running", "online": true}))?;

    let follow = |words: &str| {
        let block = block_with(GUIDE, words);
        let line = block.lines().find(|line| line.contains(words)).context("no such line")?;
        anyhow::Ok(operator.shell(&line.replace("sudo bootfabric", operator.program.to_str().unwrap())))
    };
    follow("hardware --vars")?;
    operator.write("cluster/slurm.toml", block_with(GUIDE, "template = "));
    operator.write("cluster/slurm.conf", block_with(GUIDE, "ClusterName"));
    follow("config render")?;
    operator.done("config set cluster --yes")?;
    let rendered = operator.read("slurm.conf");
    operator.wait_for_file(&machine, "slurm/slurm.conf", Some(&rendered))?;

    let directory = link.lab.directory();
    std::fs::create_dir_all(directory.join("slurm/state"))?;
    let of_lab = ["Auth", "Cred", "SlurmUser", "PluginDir", "StateSave", "SlurmctldPid"];
    let lines = CONFIG.lines().filter(|line| of_lab.iter().any(|key| line.starts_with(key)));
    let text = lines.fold(rendered, |text, line| text + line + "\n");
    let text = text.replace("PLUGINS", &installed("slurmctld")?.1.to_string_lossy());
    let config = directory.join("slurm.conf");
    std::fs::write(&config, text.replace("DIRECTORY", &directory.join("slurm").to_string_lossy()))?;
    let head = link.host("head", "10.77.0.5/22")?;
    let controller = start(&head, "head", directory, &["slurmctld", "-D"])?;
    let ask = |program: &str, words: &[&str]| {
        let output = head.command(program).args(words).env("SLURM_CONF", &config).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy_owned(output.stdout))
    };
    let known = eventually("the controller", TIMEOUT, || ask("scontrol", &["show", "node", "n1"]))
        .with_context(|| controller.describe())?;
    let measured = ask("slurmd", &["-C"]).context("slurmd -C has failed")?;
    let number = |text: &str, key: &str| -> u64 {
        let value = text.split_whitespace().find_map(|word| word.strip_prefix(key)?.parse().ok());
        value.unwrap_or_else(|| panic!("no {key} in {text}"))
    };
    assert_eq!(number(&known, "CPUTot="), number(&measured, "CPUs="));
    assert_eq!(number(&known, "ThreadsPerCore="), number(&measured, "ThreadsPerCore="));
    let configured = number(&known, "RealMemory=");
    let real = number(&measured, "RealMemory=");
    assert!((real * 95 / 100..=real).contains(&configured), "{configured} MiB of {real}");
    Ok(())
}
