//! Years of nightly builds, compressed.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::trust::{Head, SignedHead};
use netlab::Host;
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike;
use operator::home::Home;
use serde_json::json;

use super::{NETWORK, ORIGIN, boot, build, fabric_of, init, labels};
use testkit::first_stage::{kernel_cmdline, with_line};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS, each};
use testkit::parts::{KERNEL, run};
use testkit::small_disk::small_disk;
use testkit::{TIMEOUT, eventually, this_program};

const IMAGES: [&str; 3] = ["node", "gpu", "login"];

/// Returns an operator with Secure Boot and the usual limit of open files, whose images keep `count` versions.
fn signing_operator(count: usize) -> anyhow::Result<Operator> {
    setrlimit(Resource::RLIMIT_NOFILE, 1024, getrlimit(Resource::RLIMIT_NOFILE)?.1)?;
    let operator = Operator::temporary();
    init(&operator)?;
    make_signable(&operator.path(&format!("kernel/boot/vmlinuz-{KERNEL}")))?;
    operator.done("secure-boot init")?;
    operator.done(&format!("image keep {count}"))?;
    Ok(operator)
}

/// Makes a kernel a UEFI program with one section (Microsoft, "PE Format").
fn make_signable(path: &Path) -> anyhow::Result<()> {
    let mut kernel = fs::read(path)?;
    kernel.resize(0x600, 0);
    let dos = [(0, 0x5a4d), (0x3c, 0x40)];
    let coff = [(0x40, 0x4550), (0x44, 0x8664), (0x46, 1), (0x54, 240), (0x56, 0x206)];
    let optional =
        [(0x58, 0x20b), (0x78, 0x200), (0x7c, 0x200), (0x90, 0x600), (0x94, 0x400), (0x9c, 10), (0xc4, 16)];
    let section = [(0x150, 0x200), (0x154, 0x400), (0x158, 0x200), (0x15c, 0x400)];
    for (at, value) in [&dos[..], &coff, &optional, &section].concat() {
        kernel[at..at + 2].copy_from_slice(&u16::to_le_bytes(value));
    }
    Ok(fs::write(path, kernel)?)
}

/// Builds the next version of an image, which must give no warning about old ones.
fn build_next(operator: &Operator, image: &str) -> anyhow::Result<()> {
    operator.write("root/file", format!("{:?}", std::time::SystemTime::now()));
    let messages = operator.done(&format!("image build {PARTS} --fast --name {image}"))?;
    ensure!(!messages.contains("no old one") && !messages.contains("archived"), "{messages}");
    Ok(())
}

fn copy(operator: &Operator, name: &str) -> anyhow::Result<Operator> {
    let copy = Operator::new(this_program(), operator.path(name))?;
    let files = ["home", "root", "kernel", "init", "loader"].map(|name| operator.path(name));
    run(Command::new("cp").arg("-a").args(files).arg(&copy.directory));
    Ok(copy)
}

fn list_machine(operator: &Operator, host: &Host) -> anyhow::Result<()> {
    let others = "node.g1 = {mac = '02:00:00:00:07:01', image = 'gpu'}\n\
                  node.l1 = {mac = '02:00:00:00:07:02', image = 'login@2'}\n";
    operator.set_configuration(&format!("node.n1.mac = '{}'\n{others}", host.mac())).map(drop)
}

fn archives(operator: &Operator) -> anyhow::Result<usize> {
    Ok(fabric_of(operator)?.heads.below(Head::ARCHIVE).count())
}

#[test]
fn nightly_builds_leave_only_what_is_in_use_and_an_old_disk_brings_nothing_back() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = signing_operator(2)?;
    let _disks = ["n1.store", "spare.store"].map(|name| small_disk(&operator.path(name), "6m"));
    let Some(link) = Link::new("nightly")? else { return Ok(()) };
    let night = || IMAGES.iter().try_for_each(|image| build_next(&operator, image));
    let mut host = link.host("n1", "172.19.8.9/25")?;
    (1..=2).try_for_each(|_| night())?;
    operator.done("image release gpu")?;
    list_machine(&operator, &host)?;
    let old_disk = copy(&operator, "old")?;
    (3..=27).try_for_each(|_| night())?;
    assert_eq!(archives(&operator)?, 0);

    let first = build(&operator, 28)?;
    operator.done("image release node")?;
    operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
    let mut agent = boot(&operator, &host, &first)?;
    for version in 29..=34 {
        operator.wait_until_listed(
            &json!({"online": true, "stage": "running", "version": (version - 1).to_string()}),
        )?;
        IMAGES[1..].iter().try_for_each(|image| build_next(&operator, image))?;
        operator.done("image release gpu")?;
        let built = build(&operator, version)?;
        operator.done(&format!("rollout start node@{version} --yes --restart external --health true"))?;
        operator.wait("rollout status", |all| all[0]["machines"][0]["state"] == "restarting")?;
        agent.kill()?;
        agent = boot(&operator, &host, &built)?;
        operator.wait("rollout status", |all| all[0]["machines"][0]["state"] == "healthy")?;
        operator.done("rollout finish")?;
        if version == 29 {
            host = link.host("spare", "172.19.8.10/25")?;
            list_machine(&operator, &host)?;
            agent.kill()?;
            operator.wait("status", |status| each(&status["peers"]).count() == 0)?;
            agent = boot(&operator, &host, &built)?;
        }
    }
    assert_eq!(archives(&operator)?, 1);
    let kept = labels(&operator)?;
    // Besides the newest: the pinned and the released version, and the way back at the last build.
    let in_use =
        ["gpu@33", "gpu@32", "login@33", "login@32", "login@2", "login@1", "node@34", "node@33", "node@32"];
    assert_eq!(kept, in_use);

    old_disk.up_on(&link.host("old", "172.19.8.2/25")?)?;
    eventually("the old disk to catch up", TIMEOUT, || labels(&old_disk).ok().filter(|now| *now == kept))?;
    operator.done("key replace next")?;
    operator.done("key revoke operator --yes")?;
    assert_eq!(labels(&operator)?, kept);
    let fabric = fabric_of(&operator)?;
    assert!(fabric.heads.below("version/").count() < 30 && fabric.heads.is_archived("version/node/2/x86_64"));
    assert_eq!(fabric.store.garbage()?.freed_blobs().count(), 0);
    operator.done("secure-boot revoke node@2 --yes")?;
    let signed = operator.json("secure-boot status")?["signed"].take();
    assert_eq!(
        (each(&signed).count(), each(&signed).filter(|version| version["revoked"] == true).count()),
        (100, 1)
    );
    Ok(())
}

/// Adds the heads that `image rm` of an earlier release leaves for `count` versions.
fn add_removed(operator: &Operator, count: usize) -> anyhow::Result<()> {
    let home = Home::at(Some(&operator.path("home")))?;
    let key = home.operator()?;
    let store = home.store()?;
    let mut heads = store.signed_heads()?;
    for number in 0..count {
        let head = Head { name: format!("version/old/{number}/x86_64"), generation: 2, target: None };
        heads.push(SignedHead::sign(&key, &head)?.bytes().clone());
    }
    Ok(store.keep_signed_heads(&heads)?)
}

#[test]
fn a_fabric_whose_names_have_run_out_builds_again() -> anyhow::Result<()> {
    let operator = Operator::temporary();
    init(&operator)?;
    add_removed(&operator, 4096)?;
    build_next(&operator, "old")?;
    assert!(fabric_of(&operator)?.heads.signed().count() < 20);
    build_next(&operator, "old")?;
    assert_eq!(labels(&operator)?, ["old@2", "old@1"]);
    operator.done("store verify")?;
    operator.done("backup saved").map(drop)
}

#[test]
fn a_restored_computer_signs_no_archive_until_it_has_met_the_machines() -> anyhow::Result<()> {
    let operator = Operator::temporary();
    init(&operator)?;
    operator.done("backup saved")?;
    let text = "all.users.ann = {uid = 1001, group = 'hpc'}\nall.groups.hpc.gid = 2000\n";
    fs::remove_dir_all(operator.path("home"))?;
    operator.done("restore saved")?;
    add_removed(&operator, 300)?;
    operator.set_configuration(text)?;
    assert_eq!(archives(&operator)?, 0);
    Ok(())
}

#[test]
fn a_restored_computer_retires_no_version_until_its_node_has_a_peer() -> anyhow::Result<()> {
    let Some(link) = Link::new("restored")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    let first = build(&operator, 1)?;
    for _ in 0..3 {
        build_next(&operator, "node")?;
    }
    let versions = labels(&operator)?;
    operator.done("backup saved")?;
    fs::remove_dir_all(operator.path("home"))?;
    operator.done("restore saved")?;

    let is_refused = |remedy: &str| {
        let messages = String::from_utf8(operator.run("image keep 1 --yes").stderr)?;
        ensure!(messages.contains(&format!("knows which versions machines run: {remedy}")), "{messages}");
        ensure!(labels(&operator)? == versions);
        Ok(())
    };
    is_refused("run `bootfabric up`")?;
    operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
    is_refused("check this computer's link")?;
    let status = operator.shown("status");
    ensure!(status.contains("has not found its earlier peers"), "{status}");

    boot(&operator, &link.host("n1", "172.19.8.9/25")?, &first)?;
    operator.wait("status", |status| each(&status["peers"]).len() == 1)?;
    operator.done("image keep 1 --yes")?;
    ensure!(labels(&operator)?.len() < versions.len());
    Ok(())
}

#[test]
fn the_rule_asks_first_and_removes_the_rollout_of_a_group_that_is_gone() -> anyhow::Result<()> {
    let Some(link) = Link::new("keep-rule")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    for image in ["node", "node", "node", "node", "tools", "tools"] {
        build_next(&operator, image)?;
    }
    operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
    let name_group = |name: &str| {
        // With the same machine, a later group would be the first one under a new name, and keep its rollout.
        let member = if name == "compute" { "group = 'compute'" } else { "" };
        let text = format!("[group.{name}]\n[node.n1]\nmac = '02:00:00:00:07:01'\n{member}\n");
        operator.set_configuration(&text)
    };
    name_group("compute")?;
    operator.done("rollout start node@2 --group compute --yes")?;
    operator.done("image keep all --image tools")?;
    for refused in ["1", "0 --yes", "1 --yes --image typo"] {
        ensure!(operator.done(&format!("image keep {refused}")).is_err() && labels(&operator)?.len() == 6);
    }
    assert_eq!(operator.json("image keep 1 --yes")?["removed"], json!(["node@3"]));
    name_group("cpu")?;
    build_next(&operator, "node")?;
    // `config restore` can bring the group back until its configuration has left the log.
    assert_eq!(labels(&operator)?, ["node@5", "node@2", "node@1", "tools@2", "tools@1"]);
    for number in 0..model::settings::MAX_EARLIER {
        name_group(&format!("cpu{number}"))?;
    }
    build_next(&operator, "node")?;
    assert_eq!(labels(&operator)?, ["node@6", "node@1", "tools@2", "tools@1"]);
    eventually("the node forgets the rollout", TIMEOUT, || operator.json("rollout status").err())?;
    Ok(())
}

/// What is measured in a fabric.
const ROWS: [&str; 9] = [
    "`image ls` (ms)",
    "`status` (ms)",
    "`config set` (ms)",
    "`mark repair` (ms)",
    "`image release` (ms)",
    "`image build` (ms)",
    "a bare machine's node until it has its root (ms)",
    "its memory (kB)",
    "the memory of `up` (kB)",
];

/// Returns the CPU time of the processes that `work` runs, in milliseconds.
fn cpu_time(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let spent = || {
        getrusage(UsageWho::RUSAGE_CHILDREN)
            .map(|usage| (usage.user_time() + usage.system_time()).num_microseconds())
    };
    let before = spent()?;
    work()?;
    Ok(Duration::from_micros((spent()? - before).unsigned_abs()).as_secs_f64() * 1e3)
}

fn memory(pid: u32) -> anyhow::Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no memory")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

/// Measures the [`ROWS`] in a fabric.
fn measure(operator: &Operator) -> anyhow::Result<Vec<f64>> {
    let link = Link::new("ages")?.context("no lab")?;
    let up = operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
    let host = link.host("n1", "172.19.8.9/25")?;
    let config = with_line(operator.config_of(&host)?, &kernel_cmdline(&host, ORIGIN)?);
    operator.start_agent(this_program().as_ref(), &host, &config)?;
    let is_root = |event: &netlab::Event| event.is("blob-complete") && event.text("role") == Some("root");
    host.events().wait_for("the root", TIMEOUT, is_root)?;
    kernel_cmdline(&link.host("n2", "172.19.8.10/25")?, [172, 19, 8, 9].into())?;
    let agent = node::control::served_by(&node::control::socket_path(&config.state))?;
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(agent))?;
    let nodes =
        [Duration::from(clock.now()?).as_secs_f64() * 1e3, memory(agent.unsigned_abs())?, memory(up.pid())?];

    operator.write("cluster.toml", "node.n9.mac = '02:00:00:00:07:01'\n");
    let mut row = Vec::new();
    for words in
        ["image ls", "status", "config set cluster.toml --yes", "mark repair n9", "image release node"]
    {
        row.push(cpu_time(|| operator.run(words).status.success().then_some(()).context(words))?);
    }
    row.push(cpu_time(|| build_next(operator, "node"))?);
    row.extend(nodes);
    Ok(row)
}

/// Costs rise and fall between two archives, which are 86 builds apart. So it takes the mean of samples around each age.
#[test]
#[ignore = "bench: what 5,000 builds add to commands, boots and memory"]
fn soak_five_thousand_builds() -> anyhow::Result<()> {
    const AROUND: [usize; 5] = [0, 17, 34, 51, 68];
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let ages = [100, std::env::var("BUILDS").map_or(Ok(5000), |builds| builds.parse())?];
    let operator = signing_operator(10)?;
    let samples = AROUND.map(|offset| ages.map(|age| age + offset - AROUND[2]));
    for number in 1..=ages[1] + AROUND[2] {
        build_next(&operator, IMAGES[(number - 1) % IMAGES.len()])?;
        if samples.as_flattened().contains(&number) {
            copy(&operator, &number.to_string())?;
        }
        if number % 500 == 0 {
            println!("{number} builds");
        }
    }
    let mut means = [[0.0; 2]; ROWS.len()];
    for (side, number) in samples.iter().flat_map(|pair| pair.iter().enumerate()) {
        let row = measure(&Operator::new(this_program(), operator.path(&number.to_string()))?)?;
        for (mean, value) in means.iter_mut().zip(row) {
            mean[side] += value / 5.0;
        }
    }
    let mut table = format!("| | {} builds | {} builds | ratio |\n|---|---|---|---|\n", ages[0], ages[1]);
    for (name, [young, old]) in ROWS.iter().zip(means) {
        writeln!(table, "| {name} | {young:.0} | {old:.0} | {:.2} |", old / young)?;
    }
    println!("{table}");
    assert_eq!(labels(&operator)?.len(), 31, "ten of each image, and the released one");
    Ok(())
}
