//! The fabrics that each release has stored, and its machines' records of applied configuration, open whole.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::heads::KnownHead;
use model::decision::Decision;
use operator::home::Home;
use operator::publish::Fabric;
use rollout::Rollout;
use serde_json::{Value, json};

use super::tour::MEMBER;
use super::{data, releases, tar};
use testkit::link::Link;
use testkit::operator::{ETC, ORIGIN, Operator, PARTS, each, get, release_for};
use testkit::{TIMEOUT, eventually, this_program};

/// What an archive has of a tour: the fabric, its configuration as it was written, and the machine's `/etc` if any.
pub(super) const KEPT: [&str; 6] =
    ["--ignore-failed-read", "--exclude=home/store/tmp/*", "--sort=name", "home", "written", "m1.etc"];

#[test]
fn open_fabrics_of_all_releases_open_whole() -> anyhow::Result<()> {
    releases().iter().try_for_each(|commit| opens_whole(commit, false).with_context(|| commit.clone()))
}

#[test]
fn private_fabrics_of_all_releases_open_whole() -> anyhow::Result<()> {
    releases().iter().try_for_each(|commit| opens_whole(commit, true).with_context(|| commit.clone()))
}

#[test]
fn the_heads_and_rollouts_of_all_releases_are_written_as_they_were_read() -> anyhow::Result<()> {
    let mut rollouts = 0;
    for commit in releases() {
        for kind in ["open", "private"] {
            let directory = tempfile::tempdir()?;
            tar(directory.path(), "-xzf", &data(&format!("{commit}/{kind}.tar.gz")), &[]);
            let home = Home::at(Some(&directory.path().join("home")))?;
            let fabric = Fabric::of(home.store()?, home.trust_root()?)?;
            for KnownHead { head, .. } in fabric.heads.below("") {
                let decision = Decision::of(head);
                ensure!(!matches!(decision, Decision::Unknown(_)), "{commit}: {decision} is unknown");
                ensure!(decision.to_string() == head.name, "{commit}: {} became {decision}", head.name);
                if let Decision::Rollout(_) = decision
                    && let Some(stored) = head.object().and_then(|id| fabric.store.object(&id))
                {
                    // Later releases have appended fields, whose defaults are zeros.
                    let written = Rollout::decode(&stored)?.encode()?;
                    let appended = written.strip_prefix(&*stored).context("the rollout has changed")?;
                    ensure!(appended.iter().all(|byte| *byte == 0), "{commit}: {appended:?}");
                    rollouts += 1;
                }
            }
        }
    }
    ensure!(rollouts >= releases().len(), "only {rollouts} rollouts were found");
    Ok(())
}

fn opens_whole(commit: &str, private: bool) -> anyhow::Result<()> {
    let Some(link) = Link::new("stored")? else { return Ok(()) };
    let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
    let archive = data(&format!("{commit}/{}.tar.gz", if private { "private" } else { "open" }));
    tar(&operator.directory, "-xzf", &archive, &[]);
    operator.make_parts()?;
    // The first release had no rollouts, and did not configure machines.
    let had_machine = operator.path("m1.etc").exists();

    let images = operator.json("image ls")?;
    let mut versions: Vec<_> =
        each(&images).map(|one| json!([one["name"], one["version"]]).to_string()).collect();
    versions.sort();
    ensure!(versions == [r#"["test","1"]"#, r#"["test","2"]"#], "{images}");
    operator.done("store gc")?;
    operator.done("store verify")?;
    let store = operator.json("store ls")?.to_string();
    ensure!(store.contains("known good"), "the pin is lost: {store}");
    let limit = operator.json("store limit")?;
    ensure!(limit["limit"] == 1_000_000_000, "{limit}");
    operator.done("config get exported")?;
    ensure!(
        files(&operator.path("exported"))? == files(&operator.path("written"))?,
        "the configuration differs"
    );
    if private {
        let all = operator.json("member ls")?;
        let admitted =
            |name: &str| each(&all["members"]).find(|one| one["name"] == name).map(|one| &one["node"]);
        ensure!(admitted("kept").is_some_and(|node| node == MEMBER), "{all}");
        ensure!(admitted("revoked").is_none_or(Value::is_null), "{all}");
    }

    let _origin = operator.up(&link, "origin", 1)?;
    let host = link.host("m1", "10.77.0.2/22")?;
    let release = release_for(&host, ORIGIN)?;
    let kernel = fs::read(operator.path(&format!("kernel/boot/vmlinuz-{}", testkit::parts::KERNEL)))?;
    ensure!(get(&host, ORIGIN, &format!("/boot/{release}/kernel"))?.1 == kernel, "the kernel differs");
    ensure!(operator.json("status")?["private"] == private, "the kind of the fabric has changed");
    if had_machine {
        let log = operator.json("config log")?;
        operator.done(&format!("config get first --at {}", log[1]["generation"]))?;
        ensure!(files(&operator.path("first"))?.keys().eq(["machines.toml"]), "the history is lost");
        let rollouts = operator.json("rollout status")?;
        let rollout = &rollouts[0]["rollout"];
        ensure!(rollout["to"] == "2" && each(&rollouts[0]["machines"]).count() == 1, "{rollouts}");
    }
    upgrade_changes_only_the_program(&operator)?;
    if had_machine && !private {
        let upgraded = eventually("the node serves the new build", TIMEOUT, || {
            release_for(&host, ORIGIN).ok().filter(|served| *served != release)
        })?;
        originals_come_back(&operator, &host, &upgraded)?;
    }
    // The keys still sign.
    operator.done("config set written --yes")?;
    operator.done(&format!("image build --name test --version 3 {PARTS}")).map(drop)
}

fn upgrade_changes_only_the_program(operator: &Operator) -> anyhow::Result<()> {
    const UPGRADE: &str = "upgrade --yes --all-off --program /bin/busybox";
    let before = contents(operator, "before")?;
    let behind = operator.json("status")?["behind"]["versions"].clone();
    ensure!(each(&behind).next().is_some(), "`status` names no version");
    let done = operator.done_json(UPGRADE)?;
    ensure!(done["versions"] == json!(["test@1", "test@2"]), "{done}");
    ensure!(contents(operator, "after")? == before, "the upgrade has changed more than the program");
    ensure!(operator.printed(UPGRADE)?.starts_with("nothing to do"), "a second upgrade has work");
    operator.done("store gc")?;
    operator.done("store verify")?;
    operator.done("backup upgraded").map(drop)
}

/// Returns what the fabric lists, exports and renders, except the ids and the sizes of its builds.
fn contents(operator: &Operator, name: &str) -> anyhow::Result<Vec<Value>> {
    let mut found = Vec::new();
    for version in each(&operator.json("image ls")?) {
        found.extend(["name", "version", "arch", "released", "boots"].map(|field| version[field].clone()));
        let label = format!("test@{}", version["version"].as_str().context("it has no version")?);
        for part in ["root", "kernel"] {
            let file = format!("{name}.{label}.{part}");
            operator.done(&format!("image export {label} --blob {part} -o {file}"))?;
            found.push(json!(fs::read(operator.path(&file))?));
        }
    }
    operator.done(&format!("config get {name}"))?;
    found.push(json!(files(&operator.path(name))?));
    found.push(json!(operator.printed("config render n1")?));
    Ok(found)
}

/// A new node undoes what the released one has configured, with the originals that only its record has.
fn originals_come_back(operator: &Operator, host: &netlab::Host, release: &str) -> anyhow::Result<()> {
    let read = |name: &str| fs::read_to_string(operator.path(&format!("m1.etc/{name}")));
    ensure!(
        read("motd")? == "hello m1\n" && read("passwd")?.contains("ann:"),
        "the machine was not configured"
    );
    let machine = operator.boot(Path::new(this_program()), host, 2, release, false)?;
    operator.done("config set written/machines.toml --yes --allow losing-machines")?;
    for (name, original) in ETC {
        operator.wait_for_file(&machine, name, Some(original))?;
    }
    operator.wait_for_file(&machine, "new/file", None)
}

/// Reads the files in a directory.
fn files(directory: &Path) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry?;
        Ok((entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path())?))
    };
    fs::read_dir(directory)?.map(read).collect()
}
