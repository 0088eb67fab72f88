//! A fabric survives the loss of its operator's directory, and the theft of an operator key.

mod backup;
mod copies;
mod directory;
mod members;
mod restore;
mod returning;
mod revocation;
mod service;

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::id::ObjectId;
use model::node_options::NodeConfig;
use netlab::{Host, Process};
use operator::publish::now;
use serde_json::Value;

use testkit::link::{Link, Node, put_version};
use testkit::operator::{Operator, each};
use testkit::{TIMEOUT, eventually, this_program};

/// Creates a fabric with the versions 1, which is released, and 2 of the image `test`.
fn init(operator: &Operator, private: bool) -> anyhow::Result<()> {
    operator.done(if private { "init --private" } else { "init" })?;
    put_version(&operator.path("home"), "1")?;
    put_version(&operator.path("home"), "2")
}

/// Returns a switch, and `ann` with a new fabric on her host `10.77.0.1`.
fn start(name: &'static str, private: bool) -> anyhow::Result<Option<(Link, Operator, Host)>> {
    let Some(link) = Link::new(name)? else { return Ok(None) };
    let (ann, host) = computer(&link, "ann", 1)?;
    init(&ann, private)?;
    Ok(Some((link, ann, host)))
}

/// Adds an operator with an empty directory, who works at a host with the address `10.77.0.NUMBER`.
fn computer(link: &Link, name: &str, number: u8) -> anyhow::Result<(Operator, Host)> {
    let host = link.host(name, &format!("10.77.0.{number}/22"))?;
    Ok((Operator::new(this_program(), link.lab.directory().join(name))?.working_at(&host)?, host))
}

/// Checks that a command fails with an error that contains `phrase`.
fn refuses(operator: &Operator, words: &str, phrase: &str) -> anyhow::Result<()> {
    let error = operator.refused(words)?;
    ensure!(error.contains(phrase), "{words}: {error}");
    Ok(())
}

fn release(operator: &Operator, version: &str) -> anyhow::Result<ObjectId> {
    let versions = operator.done_json("image ls")?;
    let found =
        each(&versions).find(|listed| listed["version"] == version).and_then(|listed| listed["id"].as_str());
    Ok(found.context("no such version")?.parse()?)
}

/// Signs a configuration that contains `word`, and returns the last message.
fn configure(operator: &Operator, word: &str) -> anyhow::Result<String> {
    operator.write("cluster.toml", format!("all.files.\"/etc/motd\".text = \"{word}\"\n"));
    Ok(operator.done("config set --yes cluster.toml")?.lines().last().unwrap_or_default().to_owned())
}

fn wait_configured(operator: &Operator, word: &str) -> anyhow::Result<()> {
    operator.wait("config show", |shown| shown.to_string().contains(word)).map(drop)
}

/// Gives `other` the key `name`, as the guide describes.
fn add_operator(first: &Operator, other: &Operator, name: &str) -> anyhow::Result<()> {
    let words = |printed: String| printed.replace("NAME", name).replacen("bootfabric", "", 1);
    let grant = first.printed(&words(other.printed("key request")?))?;
    other.done(&words(grant)).map(drop)
}

/// Starts a node with a new key, as after a reboot.
fn up(operator: &Operator, host: &Host, peer: &str) -> anyhow::Result<Process> {
    // The time in seconds orders the memberships, and no computer reboots faster than that.
    let stopped = now();
    eventually("the next second", TIMEOUT, || (now() > stopped).then_some(()))?;
    let _ = std::fs::remove_dir_all(operator.path("state"));
    operator.up_with_options(host, &format!("--interface eth0 --dhcp off --peer {peer}"))
}

fn wait_peers(operator: &Operator, count: usize) -> anyhow::Result<()> {
    operator.wait("status", |status| list(&status["peers"]).len() == count).map(drop)
}

/// As [`wait_peers`], before a split: a node that was never connected stays listed until its entry expires.
fn wait_connected(operator: &Operator, count: usize) -> anyhow::Result<()> {
    let connected =
        |status: &Value| list(&status["peers"]).iter().filter(|peer| peer["connected"] == true).count();
    operator.wait("status", |status| connected(status) == count).map(drop)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn copy(from: &Path, to: &Path) {
    testkit::parts::run(Command::new("cp").arg("-a").arg(from).arg(to));
}

fn stop(process: &Process) {
    process.terminate().unwrap();
    process.wait(TIMEOUT).unwrap();
}

/// Starts a machine whose boot script names `release` and the node `10.77.0.PEER`. The `operator` admits it.
fn power_on(
    link: &Link,
    number: u8,
    peer: u8,
    release: ObjectId,
    operator: &Operator,
) -> anyhow::Result<Node> {
    let name = format!("n{number}");
    let address = Ipv4Addr::new(10, 77, 0, number);
    let host = link.host(&name, &format!("{address}/22"))?;
    let private = admits_by_hand(&operator.path("home"))?;
    let config = NodeConfig {
        address: Some(format!("{address}/22").parse()?),
        first_peers: vec![Ipv4Addr::new(10, 77, 0, peer)],
        release: Some(release),
        private,
        ..operator.config_of(&host)?
    };
    let process = operator.start_first_stage(this_program().as_ref(), &host, config)?;
    if private {
        operator.wait("member ls", |all| each(&all["waiting"]).any(|machine| machine["name"] == *name))?;
        let admitted = operator.done_json(&format!("member admit {name}"))?;
        assert_ne!(admitted[0]["reach"]["confirmed"], 0, "even the first admission reaches a machine");
    }
    Ok(Node { host, process, address })
}

/// Boots a machine into version 1, from the node of the `operator` at `10.77.0.PEER`.
///
/// Returns somebody who types commands on the machine, and its node.
fn boot(link: &Link, number: u8, peer: u8, operator: &Operator) -> anyhow::Result<(Operator, Node)> {
    let node = power_on(link, number, peer, release(operator, "1")?, operator)?;
    for event in [r#""event":"blob-complete","role":"root""#, r#""event":"node-started""#] {
        node.process.wait_for_log(event, TIMEOUT)?;
    }
    Ok((operator.on_machine(&node.host), node))
}

/// Whether only operators admit machines to the fabric `home`.
fn admits_by_hand(home: &std::path::Path) -> anyhow::Result<bool> {
    let store =
        fabric::store::Store::open_reader(&home.join("store"), fabric::store::StoreOptions::default())?;
    let fabric =
        operator::publish::Fabric::of(store, fabric::trust::KeyDir::new(home.join("keys")).trust_root()?)?;
    Ok(fabric.settings()?.private && fabric.heads.admission_id().is_none())
}
