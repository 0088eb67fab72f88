//! `node upgrade`: a running node switches to another version of the program. Process and identity stay, and no
//! download breaks.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use nix::sys::signal::Signal;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, HostNode, STEP_DEADLINE};
use testkit::link::{count_events, udhcpc};
use testkit::parts::run;
use testkit::{eventually, this_program};

/// Size of the download: far more than the buffers of a connection hold.
const DOWNLOAD: usize = 64 << 20;
/// Duration of the download: longer than the upgrade, and longer than a node that stops waits for transfers.
const DOWNLOAD_SECONDS: usize = 40;

fn cluster(name: &'static str) -> anyhow::Result<Option<Cluster>> {
    Cluster::in_test(Path::new(this_program()), name, RootKind::Busybox, Boot::Bios)
}

/// Starts a node that serves the directory `files`, whose file `large` has this `content`.
fn start_origin(cluster: &Cluster, content: &[u8]) -> anyhow::Result<HostNode> {
    let files = cluster.lab().directory().join("files");
    std::fs::create_dir(&files)?;
    std::fs::write(files.join("large"), content)?;
    let files = files.to_str().context("an odd directory")?;
    cluster.start_host("origin", cluster.make_home("origin")?, &["--files", files])
}

/// Begins to download `large` to the file `downloaded`, with `rate` bytes per second.
fn begin_download(
    cluster: &Cluster,
    client: &Host,
    origin: &HostNode,
    rate: usize,
) -> anyhow::Result<Process> {
    let file = cluster.lab().directory().join("downloaded");
    let mut curl = client.command("curl");
    curl.args(["-sS", "--limit-rate", &rate.to_string(), "-o"]).arg(&file);
    let curl = client.spawn("curl", curl.arg(format!("http://{}/large", origin.node.address)))?;
    eventually("the download has begun", STEP_DEADLINE, || {
        std::fs::metadata(&file).ok().filter(|file| file.len() > 0)
    })?;
    Ok(curl)
}

/// Starts `node upgrade` of `program`, as a process with this `name`.
fn start_upgrade(
    cluster: &Cluster,
    origin: &HostNode,
    name: &str,
    program: &Path,
) -> anyhow::Result<Process> {
    let mut upgrade = origin.host.command(program);
    upgrade.args(["node", "upgrade", "--state"]).arg(cluster.lab().directory().join("origin.state"));
    Ok(origin.host.spawn(name, &mut upgrade)?)
}

#[test]
fn a_running_node_is_upgraded_without_breaking_a_download() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = cluster("upgrade")? else { return Ok(()) };
    let content: Vec<u8> = (0..DOWNLOAD).map(|at| (at * 7 + at / 4096) as u8).collect();
    let next = cluster.lab().directory().join("bootfabric-next");
    std::fs::copy(program, &next)?;
    let origin = start_origin(&cluster, &content)?;
    let client = cluster.lab().host("client", cluster.switch())?;
    let mut udhcpc = client.command("busybox");
    // The client really uses the leased address, so the node must keep the lease.
    udhcpc.args(["udhcpc", "-i", client.interface(), "-n", "-q", "-f", "-s"]);
    udhcpc.arg(lease_script(&cluster)?);
    ensure!(client.spawn("udhcpc", &mut udhcpc)?.wait(STEP_DEADLINE)?.success(), "the client got no address");

    let before = origin.status()?;
    let file = cluster.lab().directory().join("downloaded");
    let curl = begin_download(&cluster, &client, &origin, DOWNLOAD / DOWNLOAD_SECONDS)?;

    let upgrade = start_upgrade(&cluster, &origin, "upgrade", &next)?;
    // The new program serves while the old one finishes the download.
    eventually("the node is served by the new program", STEP_DEADLINE, || {
        let taken = count_events(&origin.host, "took-over") > 0;
        (taken && origin.status().is_ok()).then_some(())
    })?;
    ensure!(curl.is_running(), "the download ended before the upgrade");
    let script = client
        .command("curl")
        .args(["-sSf", &format!("http://{}/boot.ipxe", origin.node.address)])
        .output()?;
    ensure!(script.status.success(), "no answer: {}", String::from_utf8_lossy(&script.stderr));

    ensure!(curl.wait(STEP_DEADLINE)?.success(), "the download broke: {}", curl.describe());
    ensure!(std::fs::read(&file)? == content, "the downloaded file differs");
    ensure!(upgrade.wait(STEP_DEADLINE)?.success(), "{}", upgrade.describe());

    ensure!(origin.process.is_running(), "the node's process ended: {}", origin.process.describe());
    let exe = std::fs::read_link(format!("/proc/{}/exe", origin.process.pid()))?;
    ensure!(exe == next, "the process is {}", exe.display());
    let after = eventually("the node serves boot files again", STEP_DEADLINE, || {
        origin.status().ok().filter(|status| status.serves_boot)
    })?;
    ensure!(after.node == before.node, "the node's identity changed");
    let addresses = |leases: &[node::control::status::LeaseStatus]| {
        leases.iter().map(|lease| lease.address).collect::<Vec<_>>()
    };
    ensure!(
        addresses(&after.leases) == addresses(&before.leases) && !after.leases.is_empty(),
        "leases are lost: {:?}",
        after.leases
    );
    Ok(())
}

/// As a package does it: the file is replaced, and the node's messages go to the journal.
#[test]
fn a_replaced_program_keeps_its_bridge_and_its_plain_journal() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = netlab::Lab::new("replaced")?;
    let host = lab.host("origin", &lab.switch("switch")?)?;
    let shell = |script: &str| {
        let mut shell = host.command("sh");
        shell.args(["-ec", script, this_program()]).current_dir(lab.directory());
        let path = |name| lab.directory().join(name);
        shell.env("BOOTFABRIC_DIR", path("fabric")).env("BOOTFABRIC_STATE", path("state"));
        shell.env_remove("RUST_LOG").env_remove("NO_COLOR");
        shell
    };
    let printed = |script: &str| String::from_utf8(run(&mut shell(script)).stdout);
    let mac = host.mac();
    let port = host.interface();
    printed(&format!(
        "ip link add br0 address {mac} up type bridge; ip link set {port} master br0
         install $0 bootfabric; ./bootfabric init"
    ))?;
    let upgrade = "./bootfabric node upgrade --if-replaced";
    ensure!(printed(upgrade)?.is_empty(), "there is no node");

    let up = "export JOURNAL_STREAM=$(stat -Lc %d:%i /proc/$$/fd/2)
              exec ./bootfabric up --interface br0 --address 10.77.0.2/22 --peer 10.77.0.3";
    let node = host.spawn("up", &mut shell(up))?;
    let answers = || shell("./bootfabric status").output().ok().filter(|output| output.status.success());
    eventually("the node answers", STEP_DEADLINE, answers).with_context(|| node.describe())?;
    ensure!(printed(upgrade)?.is_empty(), "its file is not replaced");
    printed("install $0 bootfabric")?;
    ensure!(printed("$0 node upgrade --if-replaced")?.is_empty(), "another file is replaced");
    ensure!(printed(upgrade)?.contains(&format!("process {} now runs", node.pid())), "{}", node.describe());

    let options: serde_json::Value = serde_json::from_str(&printed("cat state/node.json")?)?;
    ensure!(options["interface"] == "br0", "{options}");
    // A successor that dies makes the new program log an error and print an event.
    let mut control = UnixStream::connect(lab.directory().join("state/control.sock"))?;
    writeln!(control, "{}", serde_json::json!({ "request": "hand-over" }))?;
    BufReader::new(control).read_line(&mut String::new())?;
    node.wait_for_log("FAILED: handover", STEP_DEADLINE)?;
    let journal = std::fs::read_to_string(node.log_path())?;
    ensure!(journal.contains("\nError: the handover failed"), "{journal}");
    ensure!(!journal.contains('\x1b') && !journal.contains("::"), "{journal}");
    Ok(())
}

/// A slow client does not prevent an administrator from stopping a node.
#[test]
fn a_node_that_waits_for_its_last_transfers_can_be_stopped() -> anyhow::Result<()> {
    stop_during_a_slow_download(false)
}

/// The download needs the address that `up` has added.
#[test]
fn an_interrupted_upgrade_leaves_the_address() -> anyhow::Result<()> {
    stop_during_a_slow_download(true)
}

/// Stops a node while `node upgrade` waits for a download. With `interrupts`, stops that command first.
fn stop_during_a_slow_download(interrupts: bool) -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = cluster("relieved")? else { return Ok(()) };
    let origin = start_origin(&cluster, &vec![1; DOWNLOAD])?;
    let curl = begin_download(&cluster, &origin.host, &origin, 64 << 10)?;
    let upgrade = start_upgrade(&cluster, &origin, "upgrade", program)?;
    origin.host.events().wait_for_name("took-over", STEP_DEADLINE)?;
    if interrupts {
        eventually("the new program answers", STEP_DEADLINE, || origin.status().ok())?;
        upgrade.terminate()?;
        eventually("the command has stopped serving", STEP_DEADLINE, || {
            (!upgrade.is_running()).then_some(())
        })?;
        let addresses = run(origin.host.command("ip").args(["-4", "address"])).stdout;
        ensure!(
            String::from_utf8(addresses)?.contains(&format!(" {}/", origin.node.address)),
            "the address is gone"
        );
    }
    ensure!(curl.is_running() && origin.process.is_running(), "the download had ended already");
    origin.process.signal(Signal::SIGTERM)?;
    origin.process.wait(STEP_DEADLINE)?;
    Ok(())
}

#[test]
fn a_failed_handover_leaves_the_old_node_serving() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = cluster("unrelieved")? else { return Ok(()) };
    let path = |name: &str| cluster.lab().directory().join(name);
    let files = path("files");
    let next = path("bootfabric-next");
    let state = path("origin.state");
    let origin = start_origin(&cluster, &vec![1; DOWNLOAD])?;
    std::fs::write(files.join("small"), "content")?;
    std::fs::copy(program, &next)?;
    let client = cluster.lab().host("client", cluster.switch())?;
    let before = origin.status()?;
    let exe = || std::fs::read_link(format!("/proc/{}/exe", origin.process.pid()));
    let old = exe()?;
    let url = |name: &str| format!("http://{}/{name}", origin.node.address);
    let count = |name: &str| count_events(&origin.host, name);
    let upgrade = |name: &str| start_upgrade(&cluster, &origin, name, &next);
    let hand_over = |then: Option<&Path>| -> anyhow::Result<String> {
        let mut node = UnixStream::connect(state.join("control.sock"))?;
        let mut answer = String::new();
        writeln!(node, "{}", serde_json::json!({ "request": "hand-over", "then": then }))?;
        BufReader::new(node).read_line(&mut answer)?;
        Ok(answer)
    };
    let serves = |failures: usize| -> anyhow::Result<()> {
        let after = eventually("the old node serves", STEP_DEADLINE, || {
            origin.status().ok().filter(|status| count("handover-failed") == failures && status.serves_boot)
        })?;
        ensure!(after.node == before.node && exe()? == old, "another node serves");
        let file = origin.host.command("curl").args(["-sSf", &url("small")]).output()?;
        ensure!(file.stdout == b"content", "no file: {}", String::from_utf8_lossy(&file.stderr));
        udhcpc(&client).map(drop)
    };
    // A slow download goes on through all failures, and keeps the old process from executing the new program.
    let curl = begin_download(&cluster, &origin.host, &origin, 256 << 10)?;

    // The program cannot be executed: the node hands nothing over.
    let answer = hand_over(Some(&files.join("small")))?;
    ensure!(answer.contains("the node cannot execute") && count("node-started") == 1, "{answer}");
    serves(1)?;

    // The successor dies as soon as it has the node's state.
    ensure!(hand_over(None)?.contains("sockets"), "no handover");
    serves(2)?;

    // The successor refuses to start, because it cannot open the operator's files.
    std::fs::rename(&files, path("moved"))?;
    let refusing = upgrade("refusing")?;
    ensure!(!refusing.wait(STEP_DEADLINE)?.success(), "{}", refusing.describe());
    serves(3)?;
    std::fs::rename(path("moved"), &files)?;
    ensure!(curl.is_running() && count("took-over") == 0, "{}", curl.describe());

    // The program disappears after the node has checked it.
    let vanishing = upgrade("vanishing")?;
    eventually("the new program serves", STEP_DEADLINE, || (count("took-over") > 0).then_some(()))?;
    std::fs::remove_file(&next)?;
    curl.signal(Signal::SIGTERM)?;
    ensure!(!vanishing.wait(STEP_DEADLINE)?.success(), "{}", vanishing.describe());
    serves(3)?;

    std::fs::copy(program, &next)?;
    let working = upgrade("working")?;
    ensure!(working.wait(STEP_DEADLINE)?.success() && exe()? == next, "{}", working.describe());
    Ok(())
}

#[test]
fn a_node_goes_back_to_the_last_release_and_forth_again() -> anyhow::Result<()> {
    let old = &*crate::network::released::last_release()?;
    let new = Path::new(this_program());
    let Some(cluster) = cluster("downgrade")? else { return Ok(()) };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    let before = origin.status()?;
    for (name, program) in [("back", old), ("forth", new)] {
        let upgrade = start_upgrade(&cluster, &origin, name, program)?;
        ensure!(upgrade.wait(STEP_DEADLINE)?.success(), "{}", upgrade.describe());
        let exe = std::fs::read_link(format!("/proc/{}/exe", origin.process.pid()))?;
        ensure!(exe == program, "the process is {}", exe.display());
        let after = eventually("the node serves boot files again", STEP_DEADLINE, || {
            origin.status().ok().filter(|status| status.serves_boot)
        })?;
        ensure!(after.node == before.node, "the node's identity changed");
    }
    ensure!(count_events(&origin.host, "handover-failed") == 0, "a handover failed");
    Ok(())
}

/// Writes a script that sets the leased address.
fn lease_script(cluster: &Cluster) -> anyhow::Result<std::path::PathBuf> {
    use std::os::unix::fs::PermissionsExt;
    let path = cluster.lab().directory().join("lease");
    std::fs::write(
        &path,
        "#!/bin/sh\n[ \"$1\" = bound ] || exit 0\nip addr add \"$ip/$mask\" dev \"$interface\"\n",
    )?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(path)
}
