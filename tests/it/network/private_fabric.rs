//! A private fabric, end to end: real programs in namespaces, one of them not admitted.

mod encrypted;
mod identity;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::id::{Hash, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::swarm::{NodeKey, NodePublicKey};
use fabric::tls::TlsClient;
use fabric::trust::{Arch, KeyDir, Release, RootFormat, RootMode};
use image::versions;
use model::node_options::NodeConfig;
use netlab::{Capture, CaptureOptions, Host, Process};
use operator::publish::{self, Signer, publish};
use testkit::link::Link;
use testkit::operator::{Operator, each};
use testkit::{TIMEOUT, eventually, this_program};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The port on which nodes serve blobs to members: the swarm port plus one.
const BULK: u16 = 7745;
/// Address of the bare machine, in the fabric's pool.
const BARE: &str = "10.77.3.200/22";
/// The time within which a node must answer a request, or refuse it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Samples of the root that must not appear on the wire.
const SAMPLES: usize = 64;
/// Bytes of each sample: too many for a coincidence.
const SAMPLE: usize = 32;

/// The first member of a private fabric with an image, on a switch of which every byte is recorded.
struct Recorded {
    link: Link,
    capture: Capture,
    operator: Operator,
    one: Host,
    address: Ipv4Addr,
    release: ObjectId,
    kernel: Vec<u8>,
    root: Vec<u8>,
}

impl Recorded {
    fn new(name: &'static str) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let whole = CaptureOptions { snap_length: 262_144, ..CaptureOptions::default() };
        let capture = link.switch.capture_with("whole", &whole)?;
        let one = link.lab.host("one", &link.switch)?;
        let operator =
            Operator::new(this_program(), link.lab.directory().join("operator"))?.working_at(&one)?;
        operator.done("init --private")?;
        let kernel = noise(1, 100_000);
        let root = noise(2, 5_000_000);
        let release = put_image(&operator.path("home"), &kernel, &root)?;
        operator.up_on(&one)?;
        let started = one.events().wait_for_name("node-started", TIMEOUT)?;
        let address = started.text("address").context("no address")?.parse()?;
        Ok(Some(Self { link, capture, operator, one, address, release, kernel, root }))
    }

    /// Starts the agent of the machine `name`, which has just booted into its first stage.
    fn start_agent(
        &self,
        program: &Path,
        host: &Host,
        name: &str,
        address: &str,
        peer: Ipv4Addr,
    ) -> anyhow::Result<Process> {
        let config = NodeConfig {
            name: name.into(),
            address: Some(address.parse()?),
            first_peers: vec![peer],
            release: Some(self.release),
            private: true,
            ..self.operator.config_of(host)?
        };
        self.operator.start_first_stage(program, host, config)
    }
}

/// Waits until the node with this `id` is the only one that waits for admission.
fn waits_alone(operator: &Operator, id: &str) -> anyhow::Result<()> {
    operator
        .wait("member ls --waiting", |all| each(&all["waiting"]).map(|machine| &machine["node"]).eq([id]))
        .map(drop)
}

/// Bytes that are found nowhere else.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Signs a release of these blobs and puts it into the store. No machine boots it here.
fn put_image(home: &Path, kernel: &[u8], root: &[u8]) -> anyhow::Result<ObjectId> {
    let store = Store::open(&home.join("store"), StoreOptions::default())?;
    let mut release = Release {
        name: "test".into(),
        version: "1".into(),
        generation: 1,
        arch: Arch::X86_64,
        kernel: store.add_bytes(kernel)?,
        kernel_version: "6".into(),
        first_stage: store.add_bytes(b"a first stage")?,
        root: store.add_bytes(root)?,
        root_format: RootFormat::Squashfs,
        loaders: vec![],
        cmdline: "quiet".into(),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 1,
    };
    let operator = KeyDir::new(home.join("keys")).operator()?;
    let fabric = publish::Fabric::of(store, operator.trust_root())?;
    let mut signer = Signer::new(&fabric, &operator);
    let id = versions::add(&mut signer, &mut release)?;
    publish(&fabric.store, fabric.trust_root, &signer.publication)?;
    Ok(id)
}

fn key_of(state: &Path) -> anyhow::Result<NodeKey> {
    Ok(NodeKey::load_or_create(&state.join("node.key"))?)
}

/// The fabric's directory as an outsider may have it, with only the fabric's public identity.
fn outsider_home(from: &Path, to: &Path) -> anyhow::Result<()> {
    for directory in ["keys", "store/objects", "store/heads", "store/indexes"] {
        std::fs::create_dir_all(to.join(directory))?;
    }
    let settings = std::fs::read_to_string(from.join("store/heads/config"))?;
    let object = format!("store/objects/{}", settings.trim());
    for file in ["keys/root.pub", "store/heads/config", &object, "store/format"] {
        std::fs::copy(from.join(file), to.join(file)).with_context(|| file.to_owned())?;
    }
    Ok(())
}

/// Returns the plain HTTP response from `at`, including the status line.
fn get(at: SocketAddr, target: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&at, ANSWER_TIMEOUT)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    let request =
        format!("GET {target} HTTP/1.1\r\nHost: h\r\nRange: bytes=0-999\r\nConnection: close\r\n\r\n");
    let mut answer = Vec::new();
    // A closed connection counts as an empty response.
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_end(&mut answer));
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// Like [`get`], over TLS with the node that has `key`, showing a token or none.
fn get_secure(
    at: SocketAddr,
    key: NodePublicKey,
    target: &str,
    token: Option<&str>,
) -> anyhow::Result<String> {
    let shown = token.map_or_default(|token| format!("Authorization: Bearer {token}\r\n"));
    let request =
        format!("GET {target} HTTP/1.1\r\nHost: h\r\n{shown}Range: bytes=0-999\r\nConnection: close\r\n\r\n");
    let ask = async {
        let mut stream = TlsClient::new(key)?.connect(tokio::net::TcpStream::connect(at).await?).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(ANSWER_TIMEOUT, ask).await? })
}

/// The error code with which TFTP refuses a file.
fn tftp_refusal(at: Ipv4Addr, name: &str) -> anyhow::Result<u16> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    socket.send_to(format!("\0\x01{name}\0octet\0").as_bytes(), (at, 69))?;
    let mut answer = [0; 600];
    let length = socket.recv(&mut answer)?;
    match answer.get(..length) {
        Some([0, 5, high, low, ..]) => Ok(u16::from_be_bytes([*high, *low])),
        other => anyhow::bail!("no error: {other:?}"),
    }
}

fn blobs_in(store: &Path) -> usize {
    ["blobs", "partial"].iter().filter_map(|part| std::fs::read_dir(store.join(part)).ok()).flatten().count()
}

/// Pieces of `content`, evenly spread.
fn samples(content: &[u8]) -> BTreeSet<&[u8]> {
    let step = content.len() / SAMPLES;
    (0..SAMPLES).filter_map(|n| content.get(n * step..n * step + SAMPLE)).collect()
}

/// How many of the samples are found in the file at `path`.
fn found(path: &Path, samples: &BTreeSet<&[u8]>) -> anyhow::Result<usize> {
    let recorded = std::fs::read(path)?;
    let begins = |window: &[u8]| usize::from(window[0]) << 8 | usize::from(window[1]);
    let mut beginnings = vec![false; 1 << 16];
    samples.iter().for_each(|sample| beginnings[begins(sample)] = true);
    let windows = recorded.windows(SAMPLE).filter(|window| beginnings[begins(window)]);
    Ok(windows.filter(|window| samples.contains(window)).collect::<BTreeSet<_>>().len())
}

#[test]
fn only_admitted_machines_get_blobs_and_the_transfer_is_encrypted() -> anyhow::Result<()> {
    let Some(fabric) = Recorded::new("private")? else { return Ok(()) };
    let Recorded { link, operator, .. } = &fabric;
    let store = operator.path("bare.store");
    let release = fabric.release;
    let root = Hash::of(&fabric.root);

    // A bare machine waits until the operator sees and admits it, then fetches its root.
    let host = link.host("bare", BARE)?;
    let start_bare = || fabric.start_agent(this_program().as_ref(), &host, "node-bare", BARE, fabric.address);
    let agent = start_bare()?;
    agent.wait_for_log("waits to be admitted", TIMEOUT)?;
    let bare = key_of(&operator.path("bare.state"))?;
    let bare_id = bare.node_id().to_string();
    agent.wait_for_log(&format!("bootfabric member admit {bare_id}"), TIMEOUT)?;
    waits_alone(operator, &bare_id)?;
    assert_eq!(blobs_in(&store), 0);
    let admitted = operator.done_json("member admit --waiting")?;
    assert_eq!((&admitted[0]["name"], &admitted[0]["node"]), (&"node-bare".into(), &bare_id.clone().into()));
    agent.wait_for_log(r#""event":"blob-complete","role":"root""#, TIMEOUT)?;
    agent.wait_for_log(r#""event":"node-started""#, TIMEOUT)?;
    let copy = std::fs::read(store.join("blobs").join(root.to_string()))?;
    assert!(copy == fabric.root, "the copy differs");

    // The whole root crossed the network, and none of it in plain text.
    let recorded = std::fs::metadata(fabric.capture.path())?.len();
    assert!(recorded > copy.len() as u64, "{recorded} bytes recorded of a root of {}", copy.len());
    assert_eq!(found(fabric.capture.path(), &samples(&copy))?, 0, "the root was seen on the wire");

    // An outsider on the switch who knows the fabric and has the program.
    let other = Operator::new(this_program(), link.lab.directory().join("outsider"))?;
    let home = other.path("home");
    outsider_home(&operator.path("home"), &home)?;
    let outsider = link.lab.host("outsider", &link.switch)?;
    let mut up = other.command_on(&outsider, "up --interface eth0 --name outsider --dhcp off");
    up.args(["--peer", &fabric.address.to_string(), "--events"]).arg(outsider.events_path());
    let _up = outsider.spawn("up", &mut up)?;
    outsider.events().wait_for_name("not-admitted", TIMEOUT)?;
    let outsider_id = key_of(&other.path("state"))?.node_id().to_string();
    waits_alone(operator, &outsider_id)?;
    let bare_address: Ipv4Addr = BARE.split('/').next().context("no address")?.parse()?;
    let one_key = key_of(&operator.path("state"))?.public();
    for (address, key) in [(fabric.address, one_key), (bare_address, bare.public())] {
        let public: SocketAddr = (address, 80).into();
        let bulk: SocketAddr = (address, BULK).into();
        let blob = format!("/blob/{root}");
        let made_up = "5a".repeat(32);
        outsider.run_in(|| -> anyhow::Result<()> {
            for target in [blob.as_str(), "/status"] {
                let answer = get(public, target)?;
                ensure!(
                    answer.starts_with("HTTP/1.1 403") && answer.contains("only members"),
                    "{target}: {answer}"
                );
            }
            // Boot files stay public.
            for target in ["/boot.ipxe".to_owned(), format!("/boot/{release}/kernel")] {
                let answer = get(public, &target)?;
                ensure!(answer.starts_with("HTTP/1.1 206"), "{target}: {answer}");
            }
            ensure!(tftp_refusal(address, &blob)? == 2, "TFTP serves blobs");
            ensure!(!get(bulk, &blob)?.contains("HTTP/1.1 2"), "the bulk service answers without TLS");
            for token in [None, Some(made_up.as_str()), Some("x")] {
                for target in [blob.as_str(), "/status", "/boot.ipxe", "/"] {
                    let answer = get_secure(bulk, key, target, token)?;
                    ensure!(answer.starts_with("HTTP/1.1 403"), "{target} with {token:?}: {answer}");
                }
            }
            Ok(())
        })??;
    }
    assert_eq!(blobs_in(&home.join("store")), 0);
    // The search finds unencrypted content, so it would have found an unencrypted root.
    let open = fabric.kernel.get(500..500 + SAMPLE).context("no kernel")?;
    eventually("the kernel's first bytes on the wire", TIMEOUT, || {
        found(fabric.capture.path(), &BTreeSet::from([open])).ok().filter(|found| *found == 1)
    })?;
    let status = operator.done_json("status")?;
    assert_eq!(Vec::from_iter(each(&status["peers"]).map(|peer| &peer["node"])), [&bare_id]);

    // A revoked machine is disconnected. With an empty store it gets nothing until it is admitted again.
    operator.done_json("member revoke node-bare")?;
    agent.wait_for_log(r#""event":"not-admitted""#, TIMEOUT)?;
    operator.wait("status", |status| each(&status["peers"]).count() == 0)?;
    agent.kill()?;
    std::fs::remove_dir_all(&store)?;
    let again = start_bare()?;
    again.wait_for_log(r#""event":"not-admitted""#, TIMEOUT)?;
    assert_eq!(blobs_in(&store), 0);
    operator.done_json(&format!("member admit {bare_id} --name node-bare"))?;
    again.wait_for_log(r#""event":"blob-complete","role":"root""#, TIMEOUT)?;
    Ok(())
}
