//! `docs/05-storage/06-store.md`, `disks.md`: stores that fill up over the years.

mod full_disk;
mod installed;
mod nightly;
mod owners;
mod subnet;

use std::fs;
use std::net::Ipv4Addr;

use anyhow::Context;
use fabric::store::{Store, StoreOptions};
use model::node_options::NodeConfig;
use netlab::{Event, Host, Process};
use operator::home::Home;
use operator::publish::Fabric;

use testkit::first_stage::{kernel_cmdline, with_line};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS, each};
use testkit::parts::run;
use testkit::small_disk::small_disk;
use testkit::{TIMEOUT, eventually, this_program};

const ORIGIN: Ipv4Addr = Ipv4Addr::new(172, 19, 8, 1);
/// The options of `init`.
const NETWORK: &str = "--subnet 172.19.8.0/25 --pool 172.19.8.50-172.19.8.99";
const ROOT_BYTES: usize = 1 << 20;

/// A version of the image `node`.
struct Built {
    release: String,
    root: String,
}

fn init(operator: &Operator) -> anyhow::Result<()> {
    operator.done(&format!("init {NETWORK}"))?;
    operator.make_parts()
}

fn fabric_of(operator: &Operator) -> anyhow::Result<Fabric> {
    let home = Home::at(Some(&operator.path("home")))?;
    Fabric::of(Store::open_reader(&home.store_path(), StoreOptions::default())?, home.trust_root()?)
}

/// Returns the versions in `image ls`.
fn labels(operator: &Operator) -> anyhow::Result<Vec<String>> {
    let label =
        |version: &serde_json::Value| format!("{}@{}", version["name"], version["version"]).replace('"', "");
    Ok(each(&operator.json("image ls")?).map(label).collect())
}

/// Gives the root a content that it shares with no other version.
fn write_root(operator: &Operator, version: u8) {
    let mut noise = vec![0; ROOT_BYTES];
    blake3::Hasher::new().update(&[version]).finalize_xof().fill(&mut noise);
    operator.write("root/file", noise);
}

fn build(operator: &Operator, version: u8) -> anyhow::Result<Built> {
    write_root(operator, version);
    operator.done(&format!("image build {PARTS} --fast --name node --version {version}"))?;
    let versions = operator.json("image ls")?;
    let newest = each(&versions).find(|version| version["name"] == "node").context("no version")?;
    Ok(Built {
        release: newest["id"].as_str().context("no id")?.to_owned(),
        root: newest["release"]["root"]["blob"].as_str().context("no root")?.to_owned(),
    })
}

/// Boots a machine whose store is on a disk, and waits until it has the root of `built`.
fn boot(operator: &Operator, host: &Host, built: &Built) -> anyhow::Result<Process> {
    let line = eventually("the version's boot script", TIMEOUT, || {
        kernel_cmdline(host, ORIGIN).ok().filter(|line| line.contains(&built.release))
    })?;
    let config = NodeConfig { volatile: false, ..with_line(operator.config_of(host)?, &line) };
    let events = host.events().from_now();
    let agent = operator.start_agent(this_program().as_ref(), host, &config)?;
    let is_root = |event: &Event| event.is("blob-complete") && event.text("blob") == Some(&built.root);
    events.wait_for("the root", TIMEOUT, is_root).with_context(|| agent.describe())?;
    Ok(agent)
}

#[test]
fn a_store_on_a_small_disk_boots_each_version_and_keeps_a_new_image_that_was_built_there()
-> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = Operator::temporary();
    let _disk = small_disk(&operator.path("n1.store"), "6m");
    let Some(link) = Link::new("disk-store")? else { return Ok(()) };

    init(&operator)?;
    let versions = (1..=6).map(|number| build(&operator, number)).collect::<anyhow::Result<Vec<_>>>()?;
    operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;
    let host = link.host("n1", "172.19.8.9/25")?;
    let has = |store: &str, built: &Built| operator.path(store).join("blobs").join(&built.root).exists();

    let mut agent = boot(&operator, &host, &versions[0])?;
    write_root(&operator, 0);
    operator.done(&format!("image build {PARTS} --fast --name draft --state n1.state"))?;
    for (number, built) in (2..).zip(&versions[1..]) {
        agent.kill()?;
        operator.done(&format!("image release node@{number}"))?;
        agent = boot(&operator, &host, built)?;
        let head = operator.path(&format!("n1.store/heads/release.{}", built.release));
        eventually("the store keeps the version", TIMEOUT, || head.exists().then_some(()))?;
        assert!(has("n1.store", &versions[number - 2]), "the way back from {number} is gone");
    }
    operator.done("image export draft --blob root -o draft --state n1.state").context("the draft is gone")?;
    assert!(!has("n1.store", &versions[0]), "the oldest version is still there");
    assert!(versions.iter().all(|built| has("home/store", built)), "the operator has lost a version");

    operator.done("image rm node@5")?;
    eventually("the removed version is gone", TIMEOUT, || (!has("n1.store", &versions[4])).then_some(()))?;
    Ok(())
}

#[test]
fn a_store_may_have_more_blobs_than_the_shell_allows_open_files() -> anyhow::Result<()> {
    let operator = Operator::temporary();
    init(&operator)?;
    for version in 1..=4 {
        let mut build = operator.other("prlimit");
        build.args(["--nofile=32:", this_program(), "image", "build", "--fast", "--name", "node"]);
        build.args(PARTS.split_whitespace());
        for number in 0..12 {
            operator.write(&format!("file{number}"), format!("{version} {number}"));
            build.arg(format!("--loader=file{number}=file{number}"));
        }
        run(&mut build);
    }
    assert_eq!(each(&operator.json("image ls")?).filter(|version| version["complete"] == true).count(), 4);
    Ok(())
}

#[test]
fn a_keeper_has_the_old_root_until_the_new_one_arrives_and_a_colleague_deletes_what_is_removed()
-> anyhow::Result<()> {
    let Some(link) = Link::new("successor")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    operator.done(&format!("image build {PARTS} --fast --name common"))?;
    let old = build(&operator, 1)?;
    operator.done("image release node@1")?;
    operator.set_configuration("node.off = {mac = '02:00:00:00:07:01', image = 'node'}\n")?;
    let new = build(&operator, 2)?;
    // The colleague has all of the new version but its root.
    let colleague = link.colleague_of(&operator, "colleague")?;
    fs::remove_file(colleague.path("home/store/blobs").join(&new.root))?;

    colleague.up_on(&link.host("colleague", &format!("{ORIGIN}/25"))?)?;
    let host = link.host("keeper", "172.19.8.9/25")?;
    let config = with_line(operator.config_of(&host)?, &kernel_cmdline(&host, ORIGIN)?);
    operator.start_agent(this_program().as_ref(), &host, &config)?;
    let is_kept = |built: &Built| config.store.join("blobs").join(&built.root).exists();
    eventually("a copy of the old root", TIMEOUT, || is_kept(&old).then_some(()))?;
    colleague.done("image release node@2")?;
    let has_new = |event: &Event| event.is("image-held") && event.text("release") == Some(&new.release);
    host.events().wait_for("the new kernel", TIMEOUT, has_new)?;
    assert!(is_kept(&old));

    operator.up_on(&link.host("operator", "172.19.8.2/25")?)?;
    eventually("the new root in its place", 3 * TIMEOUT, || (is_kept(&new) && !is_kept(&old)).then_some(()))?;
    operator.done("image rm node@1")?;
    let copy = colleague.path("home/store/blobs").join(&old.root);
    eventually("the colleague's store to follow", TIMEOUT, || (!copy.exists()).then_some(()))
}
