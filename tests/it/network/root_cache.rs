//! `docs/05-storage/02-roots.md`: a machine with `bootfabric.root-cache` reads its root from other nodes, which keep it.

mod device;

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use machine::lazy_root::{LazyFiles, LazyMode};
use model::kernel_cmdline::Parsed;
use model::node_options::NodeConfig;
use netlab::{Event, Host};
use serde_json::Value;

use self::device::Device;
use crate::repository::manual::block_with;
use testkit::first_stage::{kernel_cmdline, with_line};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS, each};
use testkit::{TIMEOUT, this_program};

const ORIGIN: Ipv4Addr = Ipv4Addr::new(172, 16, 4, 1);
/// The smallest cache, and a file that does not fit into it.
const CACHE_MIB: u64 = 16;
const FILE_BYTES: usize = 20 << 20;
const READ_BYTES: usize = 256 << 10;

/// Returns the guide's group with the smallest cache, and the machine `small` in it.
fn configuration(small: &Host) -> String {
    let block = block_with("docs/05-storage/02-roots.md", "root-cache=512M");
    let group = block.replace("512M", &format!("{CACHE_MIB}M"));
    format!(
        "all.image = 'node'\nnode.n1 = {{mac = '{}', group = 'small', image = 'big'}}\n{group}",
        small.mac()
    )
}

/// Builds the images `node` and `big`, of which the latter has a second version. Returns the root of `big@1`.
fn build(operator: &Operator) -> anyhow::Result<Vec<u8>> {
    operator.make_parts()?;
    operator.done(&format!("image build {PARTS} --fast --name node"))?;
    let mut noise = vec![0; FILE_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    for content in [noise.as_slice(), b"second"] {
        fs::write(operator.path("root/file"), content)?;
        operator.done(&format!("image build {PARTS} --fast --name big"))?;
    }
    operator.done("image release big@1")?;
    operator.done("image export big@1 --blob root -o exported")?;
    Ok(fs::read(operator.path("exported"))?)
}

/// Starts the agent and the reader of a machine whose kernel command line has a cache, as its first stage would.
fn boot_with_cache(operator: &Operator, host: &Host) -> anyhow::Result<(NodeConfig, Device)> {
    let line = kernel_cmdline(host, ORIGIN)?;
    let config = with_line(operator.config_of(host)?, &line);
    let size = Parsed::read(&line).line.root_cache.with_context(|| format!("no cache in {line}"))?;
    LazyFiles::of(&config.state).create(LazyMode::Cache(size.of(0)))?;
    let agent = operator.start_agent(this_program().as_ref(), host, &config)?;
    host.events().wait_for_name("root-readable", TIMEOUT).with_context(|| agent.describe())?;
    let device = Device::attach(host, &config.state, agent)?;
    Ok((config, device))
}

/// Reads all of the `root`, and checks that the machine keeps no more of it than its cache allows.
fn read_all(machine: &NodeConfig, device: &mut Device, root: &[u8]) -> anyhow::Result<()> {
    let mut cached = 0;
    for (number, wanted) in root.chunks(READ_BYTES).enumerate() {
        ensure!(device.read(number * READ_BYTES, wanted.len())? == wanted, "read {number} has wrong bytes");
        let files = LazyFiles::of(&machine.state).cached();
        cached = files.iter().flat_map(|(_, path)| fs::metadata(path)).map(|file| file.len()).sum();
        ensure!(cached <= CACHE_MIB << 20, "the cache has {cached} bytes");
    }
    ensure!(cached > (CACHE_MIB << 20) / 2, "the cache has only {cached} bytes");
    Ok(())
}

#[test]
fn a_machine_reads_a_root_larger_than_its_cache_also_after_another_version_is_released() -> anyhow::Result<()>
{
    let Some(link) = Link::new("root-cache")? else { return Ok(()) };
    let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
    operator.done("init --subnet 172.16.4.0/24 --pool 172.16.4.100-172.16.4.199")?;
    let root = build(&operator)?;
    let blob = blake3::hash(&root).to_string();
    let small = link.host("n1", "172.16.4.9/24")?;
    fs::write(operator.path("cluster.toml"), configuration(&small))?;
    operator.done("config set --yes cluster.toml")?;
    let origin = operator.up_on(&link.host("origin", &format!("{ORIGIN}/24"))?)?;
    let keepers = [link.host("k1", "172.16.4.2/24")?, link.host("k2", "172.16.4.3/24")?];
    for keeper in &keepers {
        let config = with_line(operator.config_of(keeper)?, &kernel_cmdline(keeper, ORIGIN)?);
        operator.start_agent(this_program().as_ref(), keeper, &config)?;
    }
    let has_root = |status: &Value| {
        each(&status["blobs"]).any(|entry| entry["blob"] == blob && entry["held"] == entry["size"])
    };
    for keeper in &keepers {
        operator.on_machine(keeper).wait("status", has_root)?;
    }

    let (machine, mut device) = boot_with_cache(&operator, &small)?;
    read_all(&machine, &mut device, &root)?;

    // Nodes keep the root of any machine that is still booting.
    let runs = |machine: &Value| {
        machine["name"] == "n1" && machine["stage"] == "running" && machine["online"] == true
    };
    for keeper in &keepers {
        operator.on_machine(keeper).wait("status", |status| each(&status["machines"]).any(runs))?;
    }
    operator.done("image release big@2")?;
    for keeper in &keepers {
        // A node drops what nobody needs before it fetches a new version.
        let is_new = |event: &Event| event.is("image-held") && event.text("version") == Some("2");
        keeper.events().wait_for("the new version", TIMEOUT, is_new)?;
        ensure!(
            has_root(&operator.on_machine(keeper).json("status")?),
            "{} has dropped the root",
            keeper.name()
        );
    }
    operator.wait("status", |status| each(&status["machines"]).any(runs))?;
    let refusal = operator.refused("image rm big@1")?;
    ensure!(refusal.contains("would hang without it: n1."), refusal);
    origin.kill()?;
    read_all(&machine, &mut device, &root)?;
    let status = operator.on_machine(&small).json("status")?;
    let is_downloaded = each(&status["blobs"]).any(|entry| entry["blob"] == blob);
    ensure!(status["blobs"].is_array() && !is_downloaded, "the machine downloads its root: {status}");
    Ok(())
}
