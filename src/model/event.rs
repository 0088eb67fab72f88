//! Events of a node, for programs: one JSON object per line, with fixed names and fields.
//!
//! The lab, the tests and `bootfabric events` read these, never log text. [`Events`] writes them.

mod events;
pub mod text;

use std::net::{Ipv4Addr, Ipv6Addr};

use fabric::exchange::Route;
use serde::{Deserialize, Serialize};

pub use events::millis;
pub use events::next;
pub use events::{Events, Record};

/// Prefix of the paths by which machines report their first stage over HTTP: `report/PHASE/ERROR`.
/// Without an error the phase continues; the phase `hand-over` means that the machine's own init starts.
pub const REPORT: &str = "report/";

/// An event. Names are an interface: add, never rename.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event {
    /// A phase of the first stage began.
    PhaseStarted {
        /// Name of the phase.
        phase: String,
    },
    /// A phase of the first stage is done.
    PhaseDone {
        /// Name of the phase.
        phase: String,
        /// How long it took.
        millis: u64,
    },
    /// A phase failed and will be repeated.
    PhaseFailed {
        /// Name of the phase.
        phase: String,
        /// What went wrong, the chain of causes included.
        error: String,
        /// What an operator can do about it.
        remedy: String,
    },
    /// A phase cannot continue until the fabric admits this machine. Repeated while that lasts.
    PhaseWaiting {
        /// Name of the phase.
        phase: String,
        /// Why the fabric refuses it.
        reason: String,
        /// What an operator can do about it.
        remedy: String,
    },
    /// The node's services are up.
    NodeStarted {
        /// The node's id in the swarm.
        node: String,
        /// The node's name.
        name: String,
        /// The node's address on the boot link.
        address: Ipv4Addr,
        /// Port of its HTTP service.
        http_port: u16,
        /// What the node's DHCP service offers to clients, and why.
        #[serde(default)]
        dhcp: String,
    },
    /// The node added an address to its interface, and will remove it on exit.
    AddressTaken {
        /// The address.
        address: Ipv4Addr,
        /// Prefix length of its subnet.
        #[serde(default)]
        prefix: u8,
        /// Why the interface's own addresses were not enough.
        #[serde(default)]
        reason: String,
    },
    /// The node applies a new configuration.
    MachinesSet {
        /// Generation of the settings.
        generation: u64,
        /// The number of nodes in it.
        nodes: usize,
    },
    /// The node can boot machines into another release.
    ImageHeld {
        /// The release.
        release: String,
        /// Name of its image.
        name: String,
        /// The release's version.
        version: String,
    },
    /// The node does not understand a new configuration.
    MachinesRefused {
        /// Generation of the settings.
        generation: u64,
        /// The errors with their lines.
        error: String,
    },
    /// Settings that were in force here were superseded by others signed concurrently, during a network partition.
    /// `bootfabric config log` lists them.
    SettingsNotInForce {
        /// The generation of the superseded settings.
        generation: u64,
        /// Who signed them.
        operator: String,
    },
    /// This machine's system matches the configuration, apart from the listed problems.
    Configured {
        /// Generation of the settings.
        generation: u64,
        /// How many files changed.
        changed: usize,
        /// What could not be done, with the remedy.
        problems: Vec<String>,
        /// Whether a change takes effect only after a reboot.
        needs_reboot: bool,
    },
    /// This machine rolls back entries of a configuration change, because the change has cut it off from the network.
    ConfigUndone {
        /// Generation of the settings with the change.
        generation: u64,
        /// The names of the entries. `network` stands for all interfaces.
        entries: Vec<String>,
        /// `no-answer`, `blocked` or `large-packets`.
        reason: String,
    },
    /// This machine applied a new network configuration.
    NetworkSet {
        /// The machine's interfaces.
        links: Vec<String>,
        /// Whether the change was reverted, because no other node answered.
        undone: bool,
    },
    /// A DHCP server has granted or extended the lease of this machine's address.
    Leased {
        /// The address.
        address: Ipv4Addr,
        /// The length of its netmask.
        prefix: u8,
        /// The server.
        server: Ipv4Addr,
        /// How long the lease lasts.
        seconds: u64,
    },
    /// A node has granted or extended the lease of this machine's IPv6 address.
    LeasedIpv6 {
        /// The address.
        address: Ipv6Addr,
        /// The address of the granting node.
        server: Ipv6Addr,
        /// How long the lease lasts.
        seconds: u64,
    },
    /// This machine has made a step in a rollout.
    RolloutStep {
        /// The group of the rollout.
        group: String,
        /// `waiting`, `staged`, `draining`, `restarting`, `starting`, `checking`, `healthy`, `settled`, `failed`,
        /// `returned` or `unable`.
        state: String,
        /// The reason, if something went wrong.
        why: String,
    },
    /// This machine has compared the new version with the running one, for a soft reboot.
    VersionsCompared {
        /// The new version.
        version: String,
        /// The difference that rules out a soft reboot; empty if there is none.
        why: String,
    },
    /// A peer is connected.
    PeerUp {
        /// The peer's id.
        node: String,
        /// The peer's address.
        address: String,
    },
    /// A peer is disconnected.
    PeerDown {
        /// The peer's id.
        node: String,
    },
    /// A node of another fabric or an incompatible version is on the switch.
    Incompatible {
        /// The other node's id and address.
        peer: String,
        /// The reason.
        reason: String,
    },
    /// A machine waits to be admitted. Sent once for each.
    MemberWaiting {
        /// The machine's id.
        node: String,
        /// The name that it reports.
        name: String,
        /// The MAC address that it reports; may be empty.
        mac: String,
        /// The machine's address.
        address: String,
    },
    /// This node has given a machine its key, because the configuration lists it.
    MemberClaimed {
        /// The id of that key.
        node: String,
        /// The machine's name in the configuration.
        name: String,
        /// The address that the claim came from.
        address: String,
    },
    /// This node has vouched for a machine that has just booted.
    MemberVouched {
        /// The id of the machine's node.
        node: String,
        /// The machine's MAC address.
        mac: String,
        /// The address that the request came from.
        address: String,
    },
    /// The fabric refuses this node.
    NotAdmitted {
        /// This node's id.
        node: String,
        /// The reason and the remedy.
        reason: String,
    },
    /// This node leaves the booting of machines to other nodes.
    SteppedBack {
        /// The kinds of its faults, the worst first.
        faults: Vec<String>,
        /// The reason in words.
        reason: String,
    },
    /// This node boots machines again.
    ServesAgain {
        /// The kinds of the faults that it still has. It serves with them if its subnet has no healthier node.
        faults: Vec<String>,
    },
    /// This node's own network keeps machines from reaching it.
    CannotServe {
        /// The kind of the fault.
        fault: String,
        /// What the node has found.
        cause: String,
        /// What to do about it.
        remedy: String,
    },
    /// This node finds nothing wrong with its own network any more.
    CanServe,
    /// The node on an operator's computer must keep running, because the other nodes would lack something without it.
    Needed {
        /// What the other nodes would lack.
        reasons: Vec<String>,
    },
    /// The other nodes have all that this operator's node has.
    NotNeeded,
    /// A step of a DHCP exchange.
    Dhcp {
        /// MAC address of the client.
        mac: String,
        /// Client class.
        class: String,
        /// Stage: discover, offer, request, ack, nak, …
        stage: String,
        /// The address in question.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        address: Option<Ipv4Addr>,
        /// The reason and the remedy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Another DHCP server gives a boot file of its own to a machine that this node would boot.
    OtherBootFile {
        /// MAC address of the machine.
        mac: String,
        /// The address of the other DHCP server.
        server: Ipv4Addr,
        /// The file; empty for a PXE boot menu.
        file: String,
    },
    /// The firmware of a machine that this node has answered is U-Boot.
    UBoot {
        /// MAC address of the machine.
        mac: String,
    },
    /// The machines that this node boots beside another DHCP server.
    BootScope {
        /// Whether the node boots every computer that boots from the network.
        strangers: bool,
        /// The number of machines that the configuration lists.
        listed: usize,
    },
    /// This node answers no DHCP, because an operator has stopped it on all nodes.
    DhcpStopped,
    /// This node answers DHCP again, because an operator has resumed it.
    DhcpResumed,
    /// A step of a machine's boot after DHCP.
    BootStage {
        /// The machine's MAC address.
        mac: String,
        /// The machine's DHCP class; `elsewhere` if another node gave it its address.
        class: String,
        /// The machine's address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        address: Option<Ipv4Addr>,
        /// `loader`, `script`, `kernel`, `first-stage`, `file`, followed by a colon and the reason if it failed; `node`
        /// once it takes part in the swarm; `running` once its own init starts.
        stage: String,
        /// Bytes sent in this step.
        bytes: u64,
        /// How long this step took.
        millis: u64,
        /// Time since its first DHCP packet.
        since_millis: u64,
    },
    /// A machine that boots from this node reports that a phase of its first stage failed. It tries again.
    MachineFailed {
        /// The machine's MAC address.
        mac: String,
        /// The machine's address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        address: Option<Ipv4Addr>,
        /// Name of the phase.
        phase: String,
        /// What went wrong, the chain of causes included.
        error: String,
    },
    /// A request for a boot file has ended.
    FileServed {
        /// `tftp` or `http`.
        service: String,
        /// Name of the file.
        name: String,
        /// The client.
        client: String,
        /// Bytes sent.
        bytes: u64,
        /// An HTTP status, `done`, or why it failed.
        status: String,
        /// How long it took.
        millis: u64,
    },
    /// The signature of a release is valid.
    ReleaseVerified {
        /// Object id of the signed release.
        release: String,
        /// Name of the image.
        name: String,
        /// Version of the image.
        version: String,
        /// Generation number.
        generation: u64,
        /// The release's root mode: `overlay`, `zram`, `tmpfs`.
        #[serde(default)]
        root_mode: String,
    },
    /// The machine has enough memory for the root.
    MemoryChecked {
        /// MiB needed.
        needed_mib: u64,
        /// MiB available.
        available_mib: u64,
    },
    /// All boot blobs are in the store: the node can boot machines.
    BootBlobsHeld {
        /// Bytes of all boot blobs.
        bytes: u64,
    },
    /// The node downloads the root before the boot blobs, because enough other nodes boot machines.
    BootBlobsDeferred {
        /// The number of those nodes.
        servers: usize,
        /// Bytes of all boot blobs.
        bytes: u64,
    },
    /// The progress of a download.
    Progress {
        /// Role of the blob: `kernel`, `first-stage`, `root`, a loader's name. `store` while a machine checks its
        /// disk's store.
        role: String,
        /// Bytes verified so far.
        bytes: u64,
        /// Total bytes.
        total: u64,
        /// Peers that are sending.
        peers: usize,
    },
    /// A blob is complete and verified.
    BlobComplete {
        /// Role of the blob.
        role: String,
        /// The blob's id.
        blob: String,
        /// The blob's size in bytes.
        bytes: u64,
        /// The bytes received from each peer.
        sources: Vec<Source>,
        /// Bytes copied from other blobs in the store, such as an earlier version.
        #[serde(default)]
        reused: u64,
    },
    /// A peer did not answer a request for chunks; the request goes to another peer.
    RequestFailed {
        /// The peer's id.
        node: String,
        /// Why the request failed.
        why: String,
    },
    /// A file is served until the program is stopped.
    Seeding {
        /// The ticket for `bootfabric fetch`.
        ticket: String,
        /// The file.
        file: String,
        /// The id of the file's blob.
        blob: String,
        /// The file's size in bytes.
        bytes: u64,
        /// How long reading and hashing it took.
        index_millis: u64,
    },
    /// The other nodes together have every chunk of a blob: this node may stop.
    FirstCopyOut {
        /// The blob's id.
        blob: String,
    },
    /// A download is complete and verified.
    Done {
        /// The file.
        file: String,
        /// The download's size in bytes.
        bytes: u64,
        /// Milliseconds since the program began.
        millis: u64,
    },
    /// A peer sent a wrong chunk.
    BadChunk {
        /// The peer.
        node: String,
        /// The peer's address.
        address: String,
        /// The blob.
        blob: String,
        /// Number of the chunk.
        chunk: u32,
        /// The hash that the blob's index gives.
        #[serde(default)]
        expected: String,
        /// The hash of what the peer sent.
        #[serde(default)]
        got: String,
    },
    /// A peer is banned: it is not asked for chunks.
    PeerBanned {
        /// The peer's id.
        node: String,
        /// The peer's address.
        address: String,
        /// What the peer did.
        why: String,
    },
    /// The node has found damaged chunks in its store. It stops serving them, and fetches them again.
    DamageFound {
        /// The blob.
        blob: String,
        /// How many chunks.
        chunks: u32,
    },
    /// The node has replaced all damaged chunks of a blob.
    DamageRepaired {
        /// The blob.
        blob: String,
        /// How many chunks.
        chunks: u32,
    },
    /// The node has found that it sends far more slowly than other nodes.
    SendsSlowly {
        /// The node's own rate.
        bytes_per_second: u64,
    },
    /// The node does not send far more slowly than other nodes any more.
    SpeedRecovered,
    /// A health check of this machine fails outside of a rollout.
    HealthCheckFailed {
        /// The name of its file.
        check: String,
        /// The last line of its output, or another reason.
        line: String,
    },
    /// All health checks pass again.
    HealthChecksPassed,
    /// Chunks of a peer take another route.
    PeerRoute {
        /// The peer's id.
        node: String,
        /// The peer's address.
        address: String,
        /// `http`, or `swarm` while its HTTP service cannot be reached.
        route: Route,
        /// The reason for the change.
        why: String,
    },
    /// The root can be mounted before it is complete.
    RootReadable {
        /// The root's blob.
        blob: String,
        /// The root's size in bytes.
        bytes: u64,
        /// The bytes that have arrived.
        held: u64,
    },
    /// The root is mounted.
    RootMounted {
        /// The device that holds the blob.
        device: String,
        /// Root mode.
        mode: String,
    },
    /// The whole mounted device was hashed.
    RootHashed {
        /// The hash of the device.
        computed: String,
        /// The hash in the release.
        expected: String,
        /// Whether the two hashes are equal.
        matches: bool,
    },
    /// The node knows the size of the root's content.
    RootListed {
        /// Bytes of its files, in whole pages.
        bytes: u64,
        /// Number of files, directories and others.
        files: u64,
    },
    /// The node has unpacked the root into the directory of PID 1.
    RootFilled {
        /// How long it took, including the wait for chunks.
        millis: u64,
        /// Processor time of all threads.
        worked_millis: u64,
    },
    /// The root was unpacked into memory.
    RootUnpacked {
        /// Root mode.
        mode: String,
        /// The kernel's name of the compressor; empty for plain memory.
        compression: String,
        /// Bytes of its files, in whole pages.
        original: u64,
        /// Bytes of memory that they use.
        used: u64,
        /// Bytes of the blob, which uses memory too until it is deleted.
        blob: u64,
        /// How long it took.
        millis: u64,
    },
    /// The root's blob was deleted, because the node does not keep it for others.
    RootDropped {
        /// The blob.
        blob: String,
        /// The blob's size in bytes.
        bytes: u64,
    },
    /// The node keeps a share of the root's blob. Sent at first and after each change.
    RootShared {
        /// The blob.
        blob: String,
        /// The blob's size in bytes.
        bytes: u64,
        /// Bytes of it in the store.
        held: u64,
        /// How many nodes share it, as far as this one sees, itself included.
        sharers: u32,
        /// How many of them should hold each chunk.
        copies: u8,
        /// Bytes that this node ought to hold and lacks.
        lacking: u64,
        /// The part of `lacking` for which it has no memory.
        no_room: u64,
    },
    /// An image was installed on a disk; the machine can boot from it without a network.
    DiskInstalled {
        /// The disk's device file.
        disk: String,
        /// UUID of the root's filesystem; empty if the root stays in memory.
        root: String,
        /// UUID of the store's filesystem.
        store: String,
        /// How long it took, without the wait for downloads.
        millis: u64,
    },
    /// The versions on this machine's disk have changed, or the node has read them for the first time.
    DiskVersions {
        /// The release that the disk boots.
        chosen: String,
        /// The disk's other release; empty if it has none.
        spare: String,
        /// Whether the next boot uses `spare`.
        trial: bool,
    },
    /// The node gives UEFI firmware the signed image of a release.
    SignedImageChosen {
        /// The address of the machine.
        client: Ipv4Addr,
        /// Id of the release.
        release: String,
    },
    /// The shim of a third-party image, which firmware has started without iPXE, requests its GRUB.
    ForeignShimStarted {
        /// The address of the machine.
        client: Ipv4Addr,
        /// Id of the release.
        release: String,
    },
    /// A machine that has started a signed image knows from the signed data what it must run.
    BootChecked {
        /// Name and version of the image: `NAME@VERSION`.
        image: String,
        /// The kernel command line that a boot script would give it.
        line: String,
        /// Whether the machine has started the signed image of that release.
        runs: bool,
        /// Whether the machine needs a new kernel for that, which is loaded.
        kexec: bool,
    },
    /// The first stage has written the fabric's keys to the firmware, and reboots.
    KeysEnrolled,
    /// The node has told the firmware to refuse a signed image.
    ImageRevoked {
        /// The image's Authenticode hash.
        sha256: String,
    },
    /// The node has moved into the new root. PID 1 waits for this.
    Entered {
        /// Where the new root was mounted.
        root: String,
    },
    /// PID 1 executes the root's own init.
    HandedOver {
        /// Path of that init.
        init: String,
    },
    /// The node has taken over from the previous process.
    TookOver {
        /// Bytes downloaded again: zero if the store is intact.
        fetched: u64,
    },
    /// Another process could not take over. This one goes on serving.
    HandoverFailed {
        /// What went wrong.
        error: String,
    },
    /// A task of the node has panicked, or ended although it must run.
    TaskFailed {
        /// Name of the task.
        task: String,
        /// What went wrong.
        error: String,
        /// Whether the node restarts the task. Otherwise it exits with an error.
        restarts: bool,
    },
}

/// The part of a blob that one peer sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The peer's id.
    pub node: String,
    /// The peer's address.
    pub address: String,
    /// Verified bytes it sent.
    pub bytes: u64,
}
