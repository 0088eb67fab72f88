//! What a machine's loader and first stage make of the kernel command line, for tests that start an agent without a kernel.

use std::io::Cursor;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use cpio::NewcBuilder;
use fabric::heads::Heads;
use fabric::store::{Store, StoreOptions};
use fabric::swarm::NodeKey;
use fabric::trust::KeyDir;
use model::identity::voucher;
use model::kernel_cmdline::Parsed;
use model::node_options::NodeConfig;
use netlab::{Host, Mac, Process};

use crate::operator::{Operator, get};
use crate::{TIMEOUT, eventually};

/// Returns the kernel command line in the boot script that `node` gives the machine `host`.
pub fn kernel_cmdline(host: &Host, node: Ipv4Addr) -> anyhow::Result<String> {
    let mac = host.mac().to_string();
    let line = eventually("a boot script with a kernel", TIMEOUT, || {
        let (_, script) = get(host, node, &format!("/boot.ipxe?mac={mac}&uuid=")).ok()?;
        let script = String::from_utf8(script).ok()?;
        let (_, rest) = script.split_once(" initrd=first-stage ")?;
        rest.split_once(" || ").map(|(line, _)| line.to_owned())
    })?;
    // The other two settings are empty unless a site's DHCP server gives the lease.
    Ok(line.replace("${netX/mac}", &mac).replace("${via}", "").replace("${net}", ""))
}

/// Asks `server` once for the boot script of the MAC address `mac`, and returns its command `kernel`.
pub fn kernel_command(host: &Host, server: Ipv4Addr, mac: &str) -> anyhow::Result<String> {
    let script = String::from_utf8(get(host, server, &format!("/boot.ipxe?mac={mac}"))?.1)?;
    let command = script.lines().find(|line| line.starts_with("kernel "));
    command.map(str::to_owned).with_context(|| format!("{server} names no kernel: {script}"))
}

/// Adds what the kernel `line` says to the options of a node.
pub fn with_line(config: NodeConfig, line: &str) -> NodeConfig {
    let line = Parsed::read(line).line;
    NodeConfig {
        name: line.name.unwrap_or(config.name),
        address: line.address,
        first_peers: line.peers,
        release: line.release,
        epoch: line.epoch,
        http_port: Some(line.http_port),
        swarm_port: Some(line.swarm_port),
        ..config
    }
}

/// Puts a key and its voucher into the state directory `state` of the machine `mac`, as a kexec carries them.
///
/// This is for an agent that no firmware has started. It does nothing unless members of the fabric `home` vouch.
pub fn carry_voucher(home: &Path, state: &Path, mac: &str) -> anyhow::Result<()> {
    let store = Store::open_reader(&home.join("store"), StoreOptions::default())?;
    let heads = Heads::of(KeyDir::new(home.join("keys")).trust_root()?, &store.signed_heads()?);
    let Some(key) = heads.admission_key() else { return Ok(()) };
    std::fs::create_dir_all(state)?;
    let node = NodeKey::load_or_create(&state.join("node.key"))?.node_id();
    let mac: Mac = mac.parse()?;
    Ok(std::fs::write(state.join(voucher::FILE), heads.present(node, key.vouch(node, mac.0)))?)
}

/// Writes to `output` the `first_stage`, followed by the key and the voucher of [`carry_voucher`], as a kexec does.
pub fn append_voucher(home: &Path, first_stage: &Path, mac: Mac, output: &Path) -> anyhow::Result<()> {
    let state = tempfile::tempdir()?;
    carry_voucher(home, state.path(), &mac.to_string())?;
    let mut bytes = std::fs::read(first_stage)?;
    if state.path().join(voucher::FILE).exists() {
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        let mut entries = vec![(NewcBuilder::new("carried").mode(0o040_700), Cursor::new(Vec::new()))];
        for name in ["node.key", voucher::FILE] {
            let content = Cursor::new(std::fs::read(state.path().join(name))?);
            entries.push((NewcBuilder::new(&format!("carried/{name}")).mode(0o100_600), content));
        }
        cpio::write_cpio(entries.into_iter(), &mut bytes)?;
    }
    Ok(std::fs::write(output, bytes)?)
}

impl Operator {
    /// Starts the node of a machine that stays in its first stage, and so configures no system. Its log has its events.
    pub fn start_first_stage(
        &self,
        program: &Path,
        host: &Host,
        config: NodeConfig,
    ) -> anyhow::Result<Process> {
        let file = self.path(&format!("{}.stage", host.name()));
        carry_voucher(&self.path("home"), &config.state, &config.mac)?;
        NodeConfig { configures: false, events: None, ..config }.write(&file)?;
        Ok(host.spawn("agent", host.command(program).args(["agent", "--first-stage"]).arg(file))?)
    }

    /// Makes the key of a machine's node, and admits it before it boots.
    pub fn admit_in_advance(&self, config: &NodeConfig) -> anyhow::Result<()> {
        std::fs::create_dir_all(&config.state)?;
        let node = NodeKey::load_or_create(&config.state.join("node.key"))?.node_id();
        self.done(&format!("member admit {node} --name {}", config.name)).map(drop)
    }
}
