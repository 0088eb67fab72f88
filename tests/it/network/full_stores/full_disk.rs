//! `docs/05-storage/06-store.md`: commands and the node on a full disk.

use std::fs::{self, File};
use std::io;

use anyhow::{Context, ensure};
use model::node_options::NodeConfig;
use netlab::Event;

use super::{NETWORK, ORIGIN, ROOT_BYTES, build, init};
use testkit::first_stage::{kernel_cmdline, with_line};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS, each};
use testkit::parts::KERNEL;
use testkit::small_disk::small_disk;
use testkit::{TIMEOUT, this_program};

/// The unit in which a tmpfs gives out space.
const PAGE: u64 = 4096;

/// Fills the disk of the fabric's directory, and leaves `free` bytes.
fn fill(operator: &Operator, free: u64) -> anyhow::Result<()> {
    let mut logs = File::options().create(true).append(true).open(operator.path("home/logs"))?;
    let error = io::copy(&mut io::repeat(1), &mut logs).unwrap_err();
    ensure!(error.kind() == io::ErrorKind::StorageFull, error);
    Ok(logs.set_len(logs.metadata()?.len() - free)?)
}

fn released(operator: &Operator) -> anyhow::Result<String> {
    let versions = operator.json("image ls")?;
    let released = each(&versions).find(|version| version["released"] == true);
    Ok(released.and_then(|version| version["id"].as_str()).context("nothing is released")?.to_owned())
}

/// Releases a version with one more free page each time, so that it fails at a later write. Then removes another one.
fn change_on_a_full_disk(name: &'static str, has_node: bool) -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = Operator::temporary();
    let _disk = small_disk(&operator.path("home"), "12m");
    let Some(link) = Link::new(name)? else { return Ok(()) };

    init(&operator)?;
    let old = build(&operator, 1)?;
    let unused = build(&operator, 2)?;
    let new = build(&operator, 3)?;
    let bare = link.host("n1", "172.19.8.9/25")?;
    if has_node {
        operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
        kernel_cmdline(&bare, ORIGIN)?;
    }

    for pages in 0.. {
        fill(&operator, pages * PAGE)?;
        let output = operator.run("image release node@3");
        let messages = String::from_utf8_lossy(&output.stderr);
        if output.status.success() || messages.contains("the change is in force") {
            ensure!(pages > 0, "the disk was not full");
            break;
        }
        ensure!(messages.contains("not enough space") && pages < 100, "{messages}");
        ensure!(released(&operator)? == old.release, "it is released after: {messages}");
        ensure!(
            !has_node || kernel_cmdline(&bare, ORIGIN)?.contains(&old.release),
            "it boots after: {messages}"
        );
    }
    assert_eq!(released(&operator)?, new.release);

    fill(&operator, 0)?;
    let removed = operator.json("image rm node@2")?;
    assert!(removed["freed"].as_u64() >= Some(ROOT_BYTES as u64), "{removed}");
    assert!(
        each(&operator.json("image ls")?)
            .all(|version| version["id"] != unused.release && version["complete"] == true)
    );
    Ok(())
}

#[test]
fn on_a_full_disk_a_failed_release_changes_nothing_and_a_removal_makes_room() -> anyhow::Result<()> {
    change_on_a_full_disk("full-store", false)
}

/// Restarts `up` on a full disk, and boots a machine from it.
fn start_on_a_full_disk(name: &'static str, private: bool) -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = Operator::temporary();
    let _disk = small_disk(&operator.path("home"), "12m");
    let Some(link) = Link::new(name)? else { return Ok(()) };

    let options = if private { "--private" } else { "" };
    operator.done(&format!("init {NETWORK} {options}"))?;
    operator.make_parts()?;
    let usual = build(&operator, 1)?;
    let pinned = build(&operator, 2)?;
    let unlisted = link.host("n1", "172.19.8.9/25")?;
    let listed = link.host("n2", "172.19.8.10/25")?;
    operator.set_configuration(&format!("node.n2 = {{mac = '{}', image = 'node@2'}}", listed.mac()))?;
    let config = operator.config_of(&listed)?;
    if private {
        operator.admit_in_advance(&config)?;
    }
    let origin = link.host("origin", &format!("{ORIGIN}/25"))?;
    let first = operator.up_on(&origin)?;
    kernel_cmdline(&listed, ORIGIN)?;
    first.kill()?;
    // A power failure empties the state directory, so the node gets a new key.
    fs::remove_dir_all(operator.path("state"))?;

    fill(&operator, 0)?;
    let _second = operator.up_on(&origin)?;
    let line = kernel_cmdline(&unlisted, ORIGIN)?;
    ensure!(line.contains(&usual.release), "{line}");
    let config = NodeConfig { private, ..with_line(config, &kernel_cmdline(&listed, ORIGIN)?) };
    let agent = operator.start_agent(this_program().as_ref(), &listed, &config)?;
    let is_root = |event: &Event| event.is("blob-complete") && event.text("blob") == Some(&pinned.root);
    listed.events().wait_for("the root", TIMEOUT, is_root).with_context(|| agent.describe())?;
    let status = operator.json("status")?;
    ensure!(status["serves_boot"] == true && status["release"].is_object(), "{status}");
    Ok(())
}

#[test]
fn up_on_a_full_disk_boots_all_versions_of_its_store() -> anyhow::Result<()> {
    start_on_a_full_disk("full-start", false)
}

#[test]
fn up_on_a_full_disk_boots_the_machines_of_a_private_fabric() -> anyhow::Result<()> {
    start_on_a_full_disk("full-private", true)
}

#[test]
fn a_node_on_a_full_disk_passes_no_failed_release_on_and_makes_room() -> anyhow::Result<()> {
    change_on_a_full_disk("full-node", true)
}

/// What a failed command says if it has changed something.
const ADMISSIONS: [&str; 4] =
    ["the change is in force", "the new key works", "its files are deleted", "the keys are made"];

/// Returns all that the commands below can change.
fn everything(operator: &Operator) -> anyhow::Result<String> {
    let fabric = super::fabric_of(operator)?;
    let mut files = std::collections::BTreeMap::new();
    for directory in ["home/keys", "home/store/pins", "home/out"] {
        for entry in fs::read_dir(operator.path(directory)).into_iter().flatten().flatten() {
            files.insert(entry.path(), fs::read(entry.path()).ok().map(|bytes| blake3::hash(&bytes)));
        }
    }
    Ok(format!(
        "epoch {}, {} heads, limit {:?}, {files:#?}",
        fabric.heads.epoch(),
        fabric.heads.signed().count(),
        fabric.store.limit()
    ))
}

#[test]
fn each_command_that_fails_on_a_full_disk_has_changed_nothing_or_says_what() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = Operator::temporary();
    let _disk = small_disk(&operator.path("home"), "4m");
    let Some(link) = Link::new("full-commands")? else { return Ok(()) };

    operator.make_parts()?;
    operator.done(&format!("init --private {NETWORK}"))?;
    fs::create_dir(operator.path("home/out"))?;
    operator.write("cluster.toml", "node.n1.mac = '02:00:00:00:07:01'\n");
    operator.shell("cp init other; printf x | dd of=other bs=1 seek=9 conv=notrunc status=none");
    let mut faults = Vec::new();
    let mut try_all = |commands: &[&str]| {
        for words in commands {
            for pages in 0.. {
                let before = everything(&operator)?;
                fill(&operator, pages * PAGE)?;
                let output = operator.run(words);
                fs::remove_file(operator.path("home/logs"))?;
                let messages = String::from_utf8_lossy(&output.stderr);
                if output.status.success() || ADMISSIONS.iter().any(|admission| messages.contains(admission))
                {
                    break;
                }
                let after = everything(&operator)?;
                if after != before || !messages.contains("space") || pages > 200 {
                    let new: Vec<&str> = after.lines().filter(|line| !before.contains(line)).collect();
                    faults.push(format!("`{words}` with {pages} pages: {messages} {new:?}"));
                    break;
                }
            }
        }
        anyhow::Ok(())
    };
    try_all(&[
        &format!("image build {PARTS} --fast --name node"),
        "image set node --cmdline quiet --program init",
        "upgrade --yes --all-off --program other",
        &format!("image add memtest --kernel kernel/boot/vmlinuz-{KERNEL}"),
        "image keep 5",
        "config set cluster.toml --yes",
        "config get home/out/files",
        "image export node -o home/out/root.tar",
        "backup home/out/saved",
        &format!("member admit {} --name n1", "ab".repeat(32)),
        "member revoke n1",
        "member keep-identity never",
        "key replace second",
        "key revoke operator --yes",
        "store limit 1G",
    ])?;
    operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
    try_all(&[
        "store pin node@1",
        "rollout start node@2 --yes",
        "rollout back",
        "rollout finish --yes",
        "boot once memtest n1",
        "boot cancel n1",
        "mark repair n1",
        "mark clear n1",
        "dhcp stop",
        "dhcp resume",
        "secure-boot init",
    ])?;
    ensure!(faults.is_empty(), faults.join("\n"));
    Ok(())
}
