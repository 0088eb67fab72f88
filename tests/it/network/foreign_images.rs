//! Foreign images with real nodes, and `curl` in place of iPXE. `vm::foreign` boots them.

mod files;
mod own_files;

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use netlab::Host;
use serde_json::{Value, json};

use crate::network::page::explain::{IPXE, boot};
use testkit::link::{CLIENTS, Farm, Link, Node, put_version};
use testkit::operator::{ORIGIN, Operator, each, get, release_for};
use testkit::parts::has;
use testkit::{TIMEOUT, eventually, this_program};

/// A real EFI program.
const EFI: &str = "/usr/lib/ipxe/snponly.efi";
const N7: &str = "02:bf:00:00:00:07";

/// Adds a version of the image `tool`, and returns the content of its file `live/root`, which is a large download.
pub(crate) fn add_tool(operator: &Operator) -> anyhow::Result<Vec<u8>> {
    let mut root = vec![0; 5_000_001];
    blake3::Hasher::new().finalize_xof().fill(&mut root);
    operator.write("live/root", &root);
    operator.write("live/empty", "");
    if !operator.path("live/debian").exists() {
        std::os::unix::fs::symlink(".", operator.path("live/debian"))?;
    }
    operator.done(&format!(
        "image add tool --efi {EFI} --file live --cmdline 'fetch={{url}}/live/root host={{name}}'"
    ))?;
    Ok(root)
}

/// Waits until the boot script of a node for the machine `mac` has `text`, and returns it.
pub(crate) fn script(host: &Host, node: Ipv4Addr, mac: &str, text: &str) -> anyhow::Result<String> {
    let now = || String::from_utf8(get(host, node, &format!("/boot.ipxe?mac={mac}")).ok()?.1).ok();
    eventually(text, TIMEOUT, || now().filter(|script| script.contains(text)))
        .with_context(|| format!("{node}: {:?}", now()))
}

/// Returns the path of the URL in a script that has `part`.
pub(crate) fn path_in<'a>(script: &'a str, part: &str) -> &'a str {
    let url = script.split_whitespace().find(|word| word.contains(part)).expect(script);
    &url[url.find("/boot/").unwrap()..]
}

/// Starts the operator's node, and `count` machines that run the image `test`.
fn start_fabric(link: &Link, count: u8, private: bool) -> anyhow::Result<(Operator, Node, Vec<Node>)> {
    let operator = link.operator_with_image(if private { "--private" } else { "" })?;
    put_version(&operator.path("home"), "2")?;
    let origin = operator.up(link, "origin", 1)?;
    let release = release_for(&origin.host, ORIGIN)?;
    let mut machines = Vec::new();
    for number in 2..2 + count {
        let host = link.host(&format!("m{number}"), &format!("10.77.0.{number}/22"))?;
        machines.push(operator.boot(&operator.program, &host, number, &release, private)?);
        if private {
            operator.admit_when_waiting(host.name())?;
        }
        host.events().wait_for_name("node-started", TIMEOUT)?;
    }
    Ok((operator, origin, machines))
}

/// Whether a node's `status` shows that its store has the files of [`add_tool`].
pub(crate) fn has_tool(status: &Value) -> bool {
    each(&status["blobs"]).any(|blob| blob["size"].as_u64() > Some(5_000_000) && blob["held"] == blob["size"])
}

#[test]
fn every_member_serves_the_files_that_two_keep_after_the_operator_has_left() -> anyhow::Result<()> {
    let Some(link) = Link::new("kept")? else { return Ok(()) };
    let (operator, origin, machines) = start_fabric(&link, 4, true)?;
    let keeps = |node: &&Node| {
        operator
            .json(&format!("status --state {}.state", node.host.name()))
            .is_ok_and(|status| has_tool(&status))
    };
    let keepers = || machines.iter().filter(keeps).collect::<Vec<_>>();
    let root = add_tool(&operator)?;
    operator.set_configuration(&format!("node.n7 = {{mac = '{N7}', image = 'tool'}}"))?;
    eventually("a keeper", TIMEOUT, || keepers().pop())?;
    origin.process.kill()?;
    let keepers = eventually("two keepers", TIMEOUT, || Some(keepers()).filter(|found| found.len() == 2))?;
    let client = link.host("client", CLIENTS)?;
    let check = |node: &Node| {
        let script = script(&client, node.address, N7, &format!("fetch=http://{}:80/boot/", node.address))?;
        let path = path_in(&script, "fetch=");
        has(&script, &[" host=n7 "]);
        ensure!(get(&client, node.address, path)?.1 == root, "{} sent other bytes", node.address);
        let url = format!("http://{}{path}", node.address);
        let part =
            client.command("curl").args(["-s", "--noproxy", "*", "-r", "1234567-3456789", &url]).output()?;
        ensure!(part.stdout == root[1_234_567..=3_456_789], "{} sent another range", node.address);
        assert_eq!(get(&client, node.address, &path.replace("root", "/empty"))?, ("200".into(), Vec::new()));
        assert_eq!(get(&client, node.address, &path.replace("root", "debian/EMPTY"))?.0, "200");
        assert_eq!(get(&client, node.address, &path.replace("root", "none"))?.0, "404");
        Ok(())
    };
    machines.iter().try_for_each(check)?;

    // One keeper sends wrong bytes to the nodes that relay them.
    let id = operator.json("image show tool")?["release"]["root"]["blob"].as_str().unwrap().to_owned();
    lab::damage(&operator.path(&format!("{}.store/blobs/{id}", keepers[0].host.name())))?;
    machines.iter().filter(|node| node.address != keepers[0].address).try_for_each(check)
}

#[test]
fn an_order_counts_for_one_boot_at_every_node_and_status_follows_it() -> anyhow::Result<()> {
    let Some(link) = Link::new("once")? else { return Ok(()) };
    let (operator, _origin, machines) = start_fabric(&link, 2, false)?;
    let nodes: Vec<_> = machines.iter().map(|node| node.address).chain([ORIGIN]).collect();
    add_tool(&operator)?;
    operator.set_configuration(&format!(
        "node.n7.mac = '{N7}'\nnode.n8 = {{mac = '02:bf:00:00:00:08', image = 'local-disk'}}"
    ))?;
    let clients = link.host("clients", CLIENTS)?;
    let farm = Farm::new(&clients)?;
    let n7 = boot(&link, &farm, 7, IPXE, &[])?;
    let n8 = boot(&link, &farm, 8, IPXE, &[])?;
    let everywhere = |text| nodes.iter().try_for_each(|node| script(&n7, *node, N7, text).map(drop));
    let state = |name: &str, state: &str| {
        operator.wait(&format!("explain {name}"), |explanation| explanation["machine"]["state"] == state)
    };
    let refused = ["boot once test n7", "boot once tool n7 --cycle", "boot once tool n9"];
    insta::assert_snapshot!(
        "refused_one_time_boots",
        refused.map(|words| operator.transcript(words)).concat()
    );

    // Loading the script does not use an order up, and a cancelled one starts nothing.
    operator.done("boot once tool N7")?;
    everywhere("host=n7")?;
    assert_eq!(operator.json("boot ls")?, json!([{ "name": "n7", "image": "tool@1" }]));
    has(&operator.refused("image rm tool")?, &["next boot of n7"]);
    let cancelled = script(&n7, ORIGIN, N7, "host=n7")?;
    operator.done("boot cancel n7")?;
    assert_eq!(operator.json("boot ls")?, json!([]));
    everywhere("bootfabric.release=")?;
    assert_eq!(get(&n7, ORIGIN, path_in(&cancelled, "/started"))?.0, "403");

    // A version that is not released.
    add_tool(&operator)?;
    operator.done("boot once tool@2 n7")?;
    let ordered = script(&n7, nodes[0], N7, "loading tool@2")?;
    // Only the machine itself ends it.
    for other in [&clients, &n8, &machines[1].host] {
        assert_eq!(get(other, nodes[0], path_in(&ordered, "/started"))?.0, "403", "{}", other.name());
    }
    get(&n7, nodes[0], path_in(&ordered, "/failed/needs-uefi"))?;
    has(&state("n7", "failed")?.to_string(), &["could not start tool", "the machine has a BIOS"]);
    assert_eq!(get(&n7, nodes[0], path_in(&ordered, "/started"))?.0, "200");
    get(&n7, nodes[0], &path_in(&ordered, "fetch=").replace("root", "optional.efi"))?;
    assert_eq!(state("n7", "foreign")?["machine"]["image"], "tool 2");
    operator.wait("explain n7", |explanation| {
        explanation["causes"].to_string().contains("It requested `live/optional.efi`")
    })?;
    assert_eq!(operator.json("boot ls")?, json!([]));
    operator.done("config status --wait")?;
    assert_eq!(operator.json("config status")?["foreign"], json!(["n7", "n8"]));
    has(&operator.done("rollout start test@2 --dry-run")?, &["foreign image, or boot one next: n[7-8]"]);
    everywhere("bootfabric.release=")?;
    assert_eq!(get(&n7, ORIGIN, path_in(&ordered, "/started"))?.0, "403");
    script(&n7, nodes[1], "02:bf:00:00:00:08", "sanboot")?;

    // Machines that the configuration does not list. They are the only other keepers.
    has(&operator.done("boot once tool 10.77.0.2 10.77.0.3")?, &["Keep this one running"]);
    let mac = machines[0].host.mac().to_string();
    operator.done(&format!("boot once local-disk {mac}"))?;
    script(&n7, nodes[1], &mac, "sanboot")?;
    has(&operator.refused("node kexec --load --state m2.state")?, &["only through the firmware"]);
    Ok(())
}

#[test]
fn a_fabric_that_has_lost_its_records_does_not_repeat_an_installation() -> anyhow::Result<()> {
    let Some(link) = Link::new("blackout")? else { return Ok(()) };
    let operator = link.operator("operator")?;
    operator.done("init")?;
    add_tool(&operator)?;
    operator.set_configuration(&format!("node.n7 = {{mac = '{N7}', image = 'local-disk'}}"))?;
    has(&operator.refused("boot once tool n7")?, &["needs a node"]);
    let Node { host, process, .. } = operator.up(&link, "origin", 1)?;
    let brought = fs::read(std::path::Path::new(this_program()).with_file_name("snponly.efi"));
    assert!(get(&host, ORIGIN, "/snponly.efi")?.1 == brought.or_else(|_| fs::read(EFI))?);
    // A foreign image never becomes the default one.
    script(&host, ORIGIN, "02:bf:00:00:00:09", "the fabric has no image")?;
    has(&operator.done("boot once tool n7")?, &["Keep this one running"]);
    let n7 = boot(&link, &Farm::new(&link.host("clients", CLIENTS)?)?, 7, IPXE, &[])?;
    assert_eq!(get(&n7, ORIGIN, path_in(&script(&n7, ORIGIN, N7, "host=n7")?, "/started"))?.0, "200");
    process.kill()?;
    let _again = operator.up_on(&host)?;
    has(&script(&host, ORIGIN, N7, "loading")?, &["sanboot"]);
    Ok(())
}

#[test]
fn a_node_that_was_unplugged_takes_an_order_only_from_a_peer_that_kept_running() -> anyhow::Result<()> {
    let Some(link) = Link::new("unplugged")? else { return Ok(()) };
    let (operator, origin, machines) = start_fabric(&link, 1, false)?;
    operator.set_configuration(&format!("node.n7.mac = '{N7}'"))?;
    operator.done("boot once local-disk n7")?;
    let wait_for = |text| script(&origin.host, ORIGIN, N7, text).map(drop);
    origin.host.port().down()?;
    wait_for("bootfabric.release=")?;
    origin.host.port().up()?;
    wait_for("sanboot")?;

    // The machine may boot from the peer now, whose power then fails.
    origin.host.port().down()?;
    wait_for("bootfabric.release=")?;
    machines[0].process.kill()?;
    origin.host.port().up()?;
    assert_eq!(operator.json("boot ls")?, json!([]));
    Ok(())
}
