//! Boot files as clients see them: the operator's own files, counters, a peer that dies, and a crowd at one node's
//! link.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use lab::damage;
use model::event::Event;
use netlab::pcap::DhcpKind;
use netlab::{Cidr, Firmware, Host, Lab, LinkShape, MachineSpec, Uefi, UefiBoot};
use node::control::status::BootStatus;
use pxe::bind::tcp;
use pxe::files::{BootFiles, DiskBody, FileError, FileRequest, ServedFile};
use pxe::http::download_slots::LEAST_SLOTS;
use pxe::http::{HttpConfig, HttpServer};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::scenario::{mac_answered_by, root_blob};
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode, MachineNode, Options, STEP_DEADLINE};
use testkit::{eventually, this_program};
use tokio_util::sync::CancellationToken;

/// Runs a client's command and returns its output; `None` if it failed.
fn output(command: &mut Command) -> anyhow::Result<Option<Vec<u8>>> {
    let output = command.output().with_context(|| format!("cannot run {:?}", command.get_program()))?;
    Ok(output.status.success().then_some(output.stdout))
}

#[test]
fn h9_own_files_are_served_over_both_services_and_nothing_else_is() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let assets = Assets::find(Path::new(this_program()))?;
    let options = Options { name: "ownfiles", root: RootKind::Busybox, boot: Boot::Bios, keep: None };
    let cluster = Cluster::new(assets, options)?;
    let files = cluster.lab().directory().join("files");
    std::fs::create_dir_all(files.join("deep"))?;
    std::fs::write(files.join("deep/grub.cfg"), "menu")?;
    std::fs::write(files.join("snponly.efi"), "of the operator")?;
    std::fs::write(cluster.lab().directory().join("secret"), "secret")?;
    std::os::unix::fs::symlink("../secret", files.join("out"))?;
    std::os::unix::fs::symlink("deep/grub.cfg", files.join("in"))?;
    let directory = files.to_str().context("an odd path")?;
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &["--files", directory])?;
    let client = cluster.lab().host_at("client", "10.77.3.250/22".parse::<Cidr>()?, cluster.switch())?;
    let node = origin.node.address;
    let http = |path: &str| {
        output(client.command("curl").args(["-sSf", "--path-as-is", &format!("http://{node}/{path}")]))
    };
    let tftp = |path: &str| output(client.command("curl").args(["-sS", &format!("tftp://{node}//{path}")]));
    for (path, content) in [("deep/grub.cfg", "menu"), ("in", "menu"), ("snponly.efi", "of the operator")] {
        assert_eq!(http(path)?.as_deref(), Some(content.as_bytes()), "{path}");
        assert_eq!(tftp(path)?.as_deref(), Some(content.as_bytes()), "{path}");
    }
    ensure!(tftp("52:54:00:00:00:01/undionly.kpxe.0")?.is_some(), "the image's loader is not served");
    for path in [
        "out",
        "deep",
        "../secret",
        "deep/../../secret",
        "%2e%2e/secret",
        "..%2fsecret",
        "deep/%2e%2e/%2e%2e/secret",
        "%2fetc/passwd",
        "/etc/passwd",
        "..%5csecret",
        "in%00",
        "%252e%252e/secret",
    ] {
        ensure!(http(path)?.is_none(), "{path} was served over HTTP");
    }
    // An iPXE that was loaded by HTTP looks for this script, and goes on only if there is none.
    let mut script = client.command("curl");
    script.args(["-s", "-o", "/dev/null", "-w", "%{http_code}", &format!("http://{node}/autoexec.ipxe")]);
    assert_eq!(output(&mut script)?.as_deref(), Some(&b"404"[..]));
    for path in ["out", "deep", "../secret", "deep/../../secret", "/etc/passwd"] {
        ensure!(tftp(path)?.is_none_or(|got| got.is_empty()), "{path} was served over TFTP");
    }
    let metrics = String::from_utf8(http("metrics")?.context("no metrics")?)?;
    for line in ["bootfabric_serves_boot 1", "# TYPE bootfabric_http_answers_total counter"] {
        ensure!(metrics.lines().any(|reported| reported == line), "{line} is missing in {metrics}");
    }
    let complete = metrics.lines().find_map(|line| {
        line.strip_prefix("bootfabric_tftp_transfers_total{outcome=\"complete\"} ")?.parse::<u64>().ok()
    });
    ensure!(complete >= Some(4), "{complete:?} transfers are counted");
    Ok(())
}

/// Waits until two nodes see each other.
fn wait_for_each_other(one: &HostNode, two: &HostNode) -> anyhow::Result<()> {
    eventually("the nodes see each other", STEP_DEADLINE, || {
        let sees = |node: &HostNode| {
            node.status().is_ok_and(|status| status.peers.iter().any(|peer| peer.serves_boot))
        };
        (sees(one) && sees(two)).then_some(())
    })?;
    Ok(())
}

/// The disk damages files while the node runs. Firmware cannot detect the damage.
#[test]
fn a_damaged_kernel_or_loader_is_repaired_before_firmware_gets_it() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let assets = Assets::find(Path::new(this_program()))?;
    let options = Options { name: "rot", root: RootKind::Busybox, boot: Boot::Bios, keep: None };
    let cluster = Cluster::new(assets, options)?;
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    let peer = one.node.address.to_string();
    let two = cluster.start_host("two", cluster.make_home("two")?, &["--peer", &peer])?;
    wait_for_each_other(&one, &two)?;
    let client = cluster.lab().host_at("client", "10.77.3.250/22".parse::<Cidr>()?, cluster.switch())?;
    let status = two.status()?;
    let release = status.release.context("the node has no release")?.id;
    for (role, url) in [
        ("kernel", format!("http://{}/boot/{release}/kernel", two.node.address)),
        ("undionly.kpxe", format!("tftp://{}/undionly.kpxe", two.node.address)),
    ] {
        let blob =
            status.blobs.iter().find(|blob| blob.role == role).context("the node lacks a boot file")?;
        let path = two.home.join("store/blobs").join(blob.blob.to_string());
        let whole = std::fs::read(&path)?;
        damage(&path)?;
        ensure!(std::fs::read(&path)? != whole, "{role} is not damaged");
        let got = output(client.command("curl").args(["-sSf", &url]))?;
        ensure!(got.as_ref() == Some(&whole), "firmware got another {role}");
        eventually("the file is repaired", STEP_DEADLINE, || {
            std::fs::read(&path).is_ok_and(|repaired| repaired == whole).then_some(())
        })?;
    }
    Ok(())
}

/// Bytes that the first peer sends before it is cut off: well into the kernel.
const BEFORE_SILENCE: u64 = 3_000_000;

/// The first peer stops answering in the middle of the kernel, without closing the connection. Then another peer
/// sends damaged chunks of the root.
#[test]
#[ignore = "verify: only iPXE shows how it leaves a silent peer"]
fn x3_x6_a_machine_boots_although_one_peer_falls_silent_and_another_sends_damaged_chunks()
-> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let assets = Assets::find(Path::new(this_program()))?;
    let keep = std::env::var_os("NETLAB_KEEP").map(Into::into);
    let options = Options { name: "silent", root: RootKind::Busybox, boot: Boot::Bios, keep };
    let cluster = Cluster::new(assets, options)?;
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    let peer = one.node.address.to_string();
    let two = cluster.start_host("two", cluster.make_home("two")?, &["--peer", &peer])?;
    wait_for_each_other(&one, &two)?;
    // Without DHCP, no boot script names it.
    let liar = cluster.start_host("liar", cluster.make_home("liar")?, &["--peer", &peer, "--dhcp", "off"])?;
    damage(&root_blob(&liar)?)?;
    one.host.port().shape(LinkShape::rate(8_000_000))?;
    let mac = mac_answered_by(&one.node, &[&one.node, &two.node])?;
    let before = one.host.port().counters()?;
    // Other machines of `make test` have one processor, which is cheaper to emulate.
    let machine = cluster.power_on_as(&cluster.spec("a").mac(mac).cpus(2))?;
    eventually("half a kernel from the first peer", BOOT_DEADLINE, || {
        let now = one.host.port().counters().ok()?;
        (now.from_node.bytes - before.from_node.bytes > BEFORE_SILENCE).then_some(())
    })?;
    one.host.port().down()?;
    reports_damaged_chunks(&machine, &liar, &two)?;
    machine.booted(cluster.root())?;
    let address = machine.started()?.address;
    // No third round of DHCP: Linux has the address of the loader.
    let trace = cluster.capture().trace()?;
    let requests = trace.dhcp_of(mac).filter(|message| message.kind == DhcpKind::Discover).count();
    ensure!(requests <= 3, "{requests} DISCOVERs: more than the firmware alone sends");
    let status = two.status()?;
    let boot = status
        .boots
        .iter()
        .find(|boot| boot.mac == mac.to_string())
        .context("node two does not know the machine")?;
    ensure!(boot.address == Some(address) && boot.stage == "node", "{boot:?}");
    Ok(())
}

/// Checks that a machine names the peer that sends it damaged chunks.
fn reports_damaged_chunks(machine: &MachineNode, liar: &HostNode, honest: &HostNode) -> anyhow::Result<()> {
    machine.started()?;
    // Otherwise the whole root may arrive before the machine has found the liar.
    honest.host.port().shape(LinkShape::rate(8_000_000))?;
    let event = machine.wait_for("bad-chunk")?;
    let Event::BadChunk { address, .. } = event else { bail!("unexpected {event:?}") };
    assert_eq!(address, liar.node.address.to_string(), "the peer that sent damaged chunks is reported");
    Ok(honest.host.port().unshape()?)
}

/// What userspace of the unified kernel prints.
const UKI_UP: &str = "userspace of the unified kernel";

/// Packs an initramfs that prints [`UKI_UP`] on the console and waits.
fn small_initrd(directory: &Path) -> anyhow::Result<std::path::PathBuf> {
    let tree = directory.join("initrd");
    for name in ["bin", "dev"] {
        std::fs::create_dir_all(tree.join(name))?;
    }
    std::fs::copy("/bin/busybox", tree.join("bin/busybox"))?;
    let init = format!(
        "#!/bin/busybox sh\n/bin/busybox mount -t devtmpfs dev /dev\necho '{UKI_UP}' >/dev/ttyS0\nexec /bin/busybox sleep 3600\n"
    );
    std::fs::write(tree.join("init"), init)?;
    std::fs::set_permissions(tree.join("init"), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let archive = directory.join("initrd.cpio");
    let pack = format!("cd {} && find . | cpio -o -H newc --quiet >{}", tree.display(), archive.display());
    ensure!(Command::new("sh").args(["-c", &pack]).status()?.success(), "cpio failed");
    Ok(archive)
}

/// The firmware of two machines starts kernel and initramfs without a loader, from the operator's own files.
#[test]
#[ignore = "verify: only firmware starts a unified kernel"]
fn t1_t4_h3_h4_h5_h6_firmware_starts_a_unified_kernel_by_tftp_and_by_http() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let program = Path::new(this_program());
    let assets = Assets::find(program)?;
    let keep = std::env::var_os("NETLAB_KEEP").map(Into::into);
    let options = Options { name: "uki", root: RootKind::Busybox, boot: Boot::Uefi, keep };
    let cluster = Cluster::new(assets, options)?;
    let directory = cluster.lab().directory().join("files");
    std::fs::create_dir(&directory)?;
    let kernel = std::fs::read_dir(cluster.assets().kernel()?.join("boot"))?
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("vmlinuz")))
        .context("the assets have no kernel")?;
    let mut make = Command::new(program);
    make.args(["image", "uki", "--cmdline", "console=ttyS0 mitigations=off", "--kernel"]).arg(kernel);
    make.arg("--initrd")
        .arg(small_initrd(cluster.lab().directory())?)
        .arg("-o")
        .arg(directory.join("snponly.efi"));
    ensure!(make.status()?.success(), "no unified kernel image was made");
    let files = directory.to_str().context("an odd path")?;
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &["--files", files])?;
    let power_on = |name: &str, boot: UefiBoot| {
        let firmware = Firmware::Uefi(Uefi { boot, ..Uefi::default() });
        let spec = MachineSpec { taps: boot == UefiBoot::HttpV4, ..MachineSpec::new(name, firmware) };
        cluster.lab().machine(&spec, cluster.switch())
    };
    let machines = [power_on("tftp", UefiBoot::PxeV4)?, power_on("http", UefiBoot::HttpV4)?];
    for machine in &machines {
        machine.console().wait_for(UKI_UP, BOOT_DEADLINE)?;
    }
    let boots = origin.status()?.boots;
    let size = std::fs::metadata(directory.join("snponly.efi"))?.len();
    for class in ["uefi-pxe-7", "uefi-http-16"] {
        let loaded = |boot: &BootStatus| boot.class == class && boot.stage == "loader" && boot.bytes >= size;
        ensure!(boots.iter().any(loaded), "{class}: {boots:?}");
    }
    Ok(())
}

#[test]
#[ignore = "soak: downloads pxelinux, and boots it"]
fn pxelinux_is_foreign_and_explain_names_the_kernel_that_it_misses() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "pxelinux", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let files = cluster.lab().directory().join("files");
    let tree = files.join("boot");
    std::fs::create_dir_all(tree.join("pxelinux.cfg"))?;
    let packages =
        crate::network::factory_keys::unpacked("trixie", &["pxelinux", "syslinux-common"]).join("usr/lib");
    std::fs::copy(packages.join("PXELINUX/pxelinux.0"), tree.join("pxelinux.0"))?;
    std::fs::copy(packages.join("syslinux/modules/bios/ldlinux.c32"), tree.join("ldlinux.c32"))?;
    std::fs::write(tree.join("pxelinux.cfg/default"), "default one\nlabel one\nlinux vmlinuz\n")?;
    let origin = cluster.start_host(
        "origin",
        cluster.make_home("origin")?,
        &["--files", files.to_str().context("a path")?],
    )?;
    let text = cluster.lab().directory().join("all.toml");
    std::fs::write(
        &text,
        "all.loaders = {bios-pxe = 'tftp:boot/pxelinux.0', bios-ipxe = 'tftp:boot/pxelinux.0'}",
    )?;
    origin.operate(&["config", "set", "--yes", text.to_str().context("a path")?])?;

    let machine = cluster.lab().machine(&MachineSpec::new("a", Firmware::Bios), cluster.switch())?;
    let explain = || {
        let output = origin.ask(&["explain", &machine.mac().to_string()]).output();
        output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let names_it = || Some(explain()).filter(|text| text.contains("It requested `boot/vmlinuz`"));
    let explained = eventually("the missing kernel", STEP_DEADLINE, names_it).with_context(explain)?;
    ensure!(explained.contains("It runs a loader of `up --files`"), "{explained}");
    let log = origin.process.describe();
    ensure!(!log.contains("FAILED"), "{log}");
    Ok(())
}

/// Link of the node in the crowd.
const LINK_BIT: u64 = 200_000_000;
const CROWD: u8 = 64;
const DEADLINE: Duration = Duration::from_secs(300);

/// One file in the page cache.
struct OneFile(Arc<std::fs::File>);

#[async_trait]
impl BootFiles for OneFile {
    async fn open(&self, _: &FileRequest) -> Result<ServedFile, FileError> {
        let body = Arc::new(DiskBody::new(Arc::clone(&self.0))?);
        Ok(ServedFile { content_type: None, etag: None, body })
    }
}

/// The times of one client since the crowd began.
#[derive(Debug, Clone, Copy)]
struct Times {
    asked: Duration,
    /// When it sent the request that was served.
    asked_last: Duration,
    first_byte: Duration,
    done: Duration,
}

#[test]
fn a_crowd_at_one_link_is_served_in_turn() -> anyhow::Result<()> {
    crowd("crowd", 5_000_000)
}

#[test]
#[ignore = "soak: the link alone needs 77 s"]
fn a_crowd_with_full_boot_files_at_one_link_is_served_in_turn() -> anyhow::Result<()> {
    crowd("bigcrowd", 30_000_000)
}

/// Machines powered on together ask one node for `bytes` each, the way the boot script does.
fn crowd(name: &str, bytes: u64) -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new(name)?;
    let switch = lab.switch("sw0")?;
    let at = |last: u8| Cidr::new_assert(Ipv4Addr::new(10, 9, 0, last).into(), 24);
    let server = lab.host_at("server", at(1), &switch)?;
    let clients = lab.host_at("clients", at(2), &switch)?;
    for last in 0..CROWD {
        clients.add_address(at(100 + last))?;
    }
    let file = tempfile::tempfile()?;
    file.set_len(bytes)?;
    server.port().shape(LinkShape::rate(LINK_BIT))?;
    let (runtime, http) = serve(&server, file)?;
    let address = http.local_addr();

    let began = Instant::now();
    let mut most = 0;
    let times: anyhow::Result<Vec<Times>> = std::thread::scope(|scope| {
        let mut running = Vec::new();
        for last in 0..CROWD {
            let source = Ipv4Addr::new(10, 9, 0, 100 + last);
            let clients = &clients;
            let (answered, first_answer) = std::sync::mpsc::channel();
            running.push(
                scope.spawn(move || clients.run_in(|| boot(source, address, bytes, began, &answered))?),
            );
            // One after the other, so that their order is known. The client itself reports an error.
            let _ = first_answer.recv();
        }
        eventually("all clients have finished", DEADLINE, || {
            most = most.max(http.counters().snapshot().downloads);
            running.iter().all(std::thread::ScopedJoinHandle::is_finished).then_some(())
        })?;
        running
            .into_iter()
            .map(|client| client.join().unwrap_or_else(|_| bail!("a client panicked")))
            .collect()
    });
    drop(runtime);
    let mut times = times?;
    let total = times.iter().map(|one| one.done).max().context("nobody finished")?;
    #[expect(clippy::cast_precision_loss, reason = "a share")]
    let share = (bytes * u64::from(CROWD) * 8) as f64 / (LINK_BIT as f64 * total.as_secs_f64());
    let waited = times.iter().map(|one| one.first_byte - one.asked).max().unwrap_or_default();
    println!(
        "{CROWD} clients, {bytes} bytes each: {total:.1?}, {:.1} % of the link, at most {most} at once, longest wait {waited:.1?}",
        share * 100.0
    );
    ensure!(most == LEAST_SLOTS as u64, "{most} downloads at once");
    ensure!(share >= 0.9, "only {:.1} % of the link were used", share * 100.0);
    for one in &times {
        let others = total.saturating_sub(one.done - one.first_byte);
        ensure!(
            one.first_byte - one.asked <= others,
            "{one:?} waited longer than the others took, {others:?}"
        );
    }
    // Clients are served in the order in which they came, apart from those that are served at once.
    times.sort_by_key(|one| one.asked);
    let mut order: Vec<_> = (0..times.len()).collect();
    order.sort_by_key(|&at| times.get(at).map(|one| one.first_byte));
    let displaced = order.iter().enumerate().map(|(served, &asked)| served.abs_diff(asked)).max();
    // A client pauses only after a whole `?wait=25`.
    if waited < Duration::from_secs(25) {
        ensure!(displaced <= Some(LEAST_SLOTS), "a client was {displaced:?} places from its turn");
    }
    // A free slot does not wait for a client that pauses between two requests, or whose request is still on its way.
    let passes = |later: &Times, earlier: &Times| {
        let waiting = earlier.asked_last + Duration::from_secs(1)..earlier.first_byte;
        earlier.asked < later.asked && waiting.contains(&later.first_byte)
    };
    for one in &times {
        let passed = times.iter().filter(|other| passes(one, other)).count();
        let passed_by = times.iter().filter(|other| passes(other, one)).count();
        ensure!(
            passed.max(passed_by) <= LEAST_SLOTS,
            "{one:?} passed {passed} clients, and {passed_by} passed it"
        );
    }
    Ok(())
}

/// Starts the service in the namespace of `host`.
fn serve(host: &Host, file: std::fs::File) -> anyhow::Result<(tokio::runtime::Runtime, HttpServer)> {
    host.run_in(|| {
        // Its threads are started here and so belong to the namespace.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let http = runtime.block_on(async {
            let listener = tcp("10.9.0.1:80".parse()?)?;
            let files = Arc::new(OneFile(Arc::new(file)));
            anyhow::Ok(HttpServer::serve(listener, files, HttpConfig::default(), CancellationToken::new())?)
        })?;
        anyhow::Ok((runtime, http))
    })?
}

/// Does what the boot script does at one peer: requests the kernel once, then waits for a place, with pauses.
fn boot(
    source: Ipv4Addr,
    server: SocketAddr,
    bytes: u64,
    began: Instant,
    answered: &Sender<()>,
) -> anyhow::Result<Times> {
    let asked = began.elapsed();
    let mut query = "";
    let mut pause = 0;
    while began.elapsed() < DEADLINE {
        let asked_last = began.elapsed();
        let (status, mut answer) = ask(source, server, query)?;
        let _ = answered.send(());
        match status.as_str() {
            "200" => {
                let first_byte = began.elapsed();
                let got = std::io::copy(&mut answer.by_ref().take(bytes), &mut std::io::sink())?;
                ensure!(got == bytes, "only {got} bytes came");
                return Ok(Times { asked, asked_last, first_byte, done: began.elapsed() });
            }
            "503" if query.is_empty() => query = "?wait=25",
            "503" => {
                pause = (pause * 2).clamp(1, 8);
                // The script's own pause, part of what is tested: the server must keep the link busy meanwhile.
                std::thread::sleep(Duration::from_secs(pause));
            }
            other => bail!("status {other}"),
        }
    }
    bail!("not served within {DEADLINE:?}")
}

fn ask(source: Ipv4Addr, server: SocketAddr, query: &str) -> anyhow::Result<(String, BufReader<TcpStream>)> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((source, 0)).into())?;
    socket.connect(&server.into())?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(DEADLINE))?;
    write!(stream, "GET /kernel{query} HTTP/1.1\r\nHost: node\r\nUser-Agent: iPXE/1.0.0+\r\n\r\n")?;
    let mut answer = BufReader::with_capacity(256 * 1024, stream);
    let mut line = String::new();
    answer.read_line(&mut line)?;
    let status = line.split(' ').nth(1).context("no status")?.to_owned();
    while line != "\r\n" {
        line.clear();
        ensure!(answer.read_line(&mut line)? > 0, "the response head is truncated");
    }
    Ok((status, answer))
}
