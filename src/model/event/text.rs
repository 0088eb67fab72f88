//! Events as lines for people: the progress of nodes and machines, for `bootfabric up` and the lab.
//!
//! Selects the events worth reporting, and formats a line for each. The caller prints it.
//! Each line has a subject, such as a MAC address or `root`. A line that repeats the last one of its subject is suppressed.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;

use crate::event::Event;
use crate::text::Printable;
use crate::units::{counted, human_bytes};

/// Percent between two progress lines of one download.
const PROGRESS_STEP: u64 = 25;
/// Maximum number of subjects whose latest line is remembered to suppress duplicates. Exceeding it is rare, and only
/// causes repeated lines.
const MAX_SUBJECTS: usize = 1024;
/// How many clients are named that get no DHCP answer for one reason. Further requests are only counted.
const NAMED_CLIENTS: usize = 3;
/// The words in the event `node-started` of a node that is the DHCP server of its network.
pub const GIVES_ADDRESSES: &str = "gives addresses and boot files";

/// Turns the events of some nodes into lines.
#[derive(Default)]
pub struct Report {
    /// The latest line about each machine or download, by node and subject.
    latest: HashMap<(String, String), String>,
    /// The nodes that cannot serve. The value is true if the prompt "Power them on" was held back, and is still to be shown.
    unable: HashMap<String, bool>,
    /// The nodes that boot only listed machines because of another fabric.
    deferring: BTreeSet<String>,
    /// The DHCP requests without an answer, by node and reason.
    unanswered: HashMap<(String, String), Unanswered>,
}

/// The DHCP requests that one node has left unanswered for one reason.
#[derive(Default)]
struct Unanswered {
    requests: u64,
    named: BTreeSet<String>,
}

impl Report {
    /// Returns the line for an event of the node `from`; `None` if it is not worth one.
    pub fn line(&mut self, from: &str, event: &Event) -> Option<String> {
        let (subject, line) = self.describe_for(from, event)?;
        if self.latest.len() >= MAX_SUBJECTS {
            self.latest.clear();
        }
        let latest = self.latest.entry((from.to_owned(), subject)).or_default();
        // Machines repeat their packets, and failures are retried.
        if *latest == line {
            return None;
        }
        latest.clone_from(&line);
        Some(line)
    }

    /// Returns the subject and the line of an event. Holds back the prompt "Power them on" while the node cannot serve.
    fn describe_for(&mut self, from: &str, event: &Event) -> Option<(String, String)> {
        match (event, self.unable.get_mut(from)) {
            (Event::CannotServe { cause, remedy, .. }, _) => {
                self.unable.entry(from.to_owned()).or_default();
                Some((
                    "serving".to_owned(),
                    format!("Warning: this node cannot serve machines: {cause}. {remedy}"),
                ))
            }
            (Event::CanServe, _) => {
                let request = if self.unable.remove(from)? { ". Power them on" } else { " again" };
                Some(("serving".to_owned(), format!("this node can serve machines{request}")))
            }
            (Event::Dhcp { reason: Some(reason), .. }, _) if reason == pxe::dhcp::event::DEFERS_TO_FABRIC => {
                self.deferring.insert(from.to_owned());
                describe(event)
            }
            (Event::NodeStarted { address, dhcp, .. }, _) if self.deferring.contains(from) => {
                Some(("node".to_owned(), format!("runs at {address}, {dhcp}")))
            }
            (Event::NodeStarted { address, dhcp, .. }, Some(would_ask)) if dhcp.contains(GIVES_ADDRESSES) => {
                *would_ask = true;
                Some((
                    "node".to_owned(),
                    format!("runs at {address}, and boots machines as soon as you have fixed that"),
                ))
            }
            (Event::BootScope { strangers: false, listed: 1.. }, Some(would_ask)) => {
                *would_ask = true;
                None
            }
            (Event::Dhcp { mac, stage, reason: Some(reason), .. }, _) if stage == "unanswered" => {
                self.describe_unanswered(from, mac, reason)
            }
            _ => describe(event),
        }
    }

    /// Names the first clients that get no answer for a `reason`, and reports the 100th request, the 1,000th and so on.
    fn describe_unanswered(&mut self, from: &str, mac: &str, reason: &str) -> Option<(String, String)> {
        if self.unanswered.len() >= MAX_SUBJECTS {
            self.unanswered.clear();
        }
        let Unanswered { requests, named } =
            self.unanswered.entry((from.to_owned(), reason.to_owned())).or_default();
        *requests += 1;
        if *requests >= 100 && *requests == 10_u64.pow(requests.ilog10()) {
            return Some((
                "unanswered".to_owned(),
                format!("Warning: DHCP: no answer to {requests} requests: {reason}"),
            ));
        }
        if named.len() < NAMED_CLIENTS {
            named.insert(mac.to_owned());
        }
        named.contains(mac).then(|| (mac.to_owned(), format!("{mac}  Warning: DHCP: no answer: {reason}")))
    }
}

/// Names the boot `file` of another DHCP `server`. An empty name means a boot menu.
pub fn other_boot_file(server: Ipv4Addr, file: &str) -> String {
    if file.is_empty() {
        return format!("a boot menu from the DHCP server {server}");
    }
    format!("the boot file `{}` from the DHCP server {server}", Printable::line(file))
}

/// Says which machines a node boots beside another DHCP server.
fn boot_scope(strangers: bool, listed: usize) -> String {
    const ONLY_LISTED: &str = "`strangers = \"no\"`";
    if strangers {
        return format!(
            "Warning: boots every computer on this network that boots from the network. To boot only listed \
             machines, set {ONLY_LISTED} in the configuration (docs/04-networking/03-existing-dhcp.md)"
        );
    }
    match listed {
        0 => format!("boots no machine: the configuration has {ONLY_LISTED}, and lists none"),
        1 => format!("boots only the 1 machine that the configuration lists ({ONLY_LISTED}). Power it on"),
        _ => format!(
            "boots only the {listed} machines that the configuration lists ({ONLY_LISTED}). Power them on"
        ),
    }
}

/// Returns the line about DHCP beside another server, or about firmware that DHCP has revealed.
fn describe_site(event: &Event) -> Option<(String, String)> {
    Some(match event {
        Event::OtherBootFile { mac, server, file } => {
            let what = other_boot_file(*server, file);
            let remedy =
                "Make that server name none for this machine (docs/04-networking/03-existing-dhcp.md)";
            (mac.clone(), format!("{mac}  Warning: gets {what}, and may start that instead. {remedy}"))
        }
        Event::UBoot { mac } => (
            format!("firmware {mac}"),
            format!(
                "{mac}  Warning: its firmware is U-Boot, which is not supported (docs/02-images/07-arm64.md)"
            ),
        ),
        Event::BootScope { strangers, listed } => ("scope".to_owned(), boot_scope(*strangers, *listed)),
        Event::DhcpStopped => (
            "stop".to_owned(),
            "answers no DHCP and boots no machine, until `bootfabric dhcp resume`".to_owned(),
        ),
        Event::DhcpResumed => ("stop".to_owned(), "answers DHCP again".to_owned()),
        _ => return None,
    })
}

/// Returns the subject of an event, and its line.
fn describe(event: &Event) -> Option<(String, String)> {
    let about = |subject: &str, line: String| Some((subject.to_owned(), line));
    let machine = |mac: &str, line: String| Some((mac.to_owned(), format!("{mac}  {line}")));
    match event {
        Event::AddressTaken { address, prefix, reason } => {
            about("address", format!("uses {address}/{prefix}, because {reason}"))
        }
        Event::ReleaseVerified { name, version, generation, .. } => {
            about("release", format!("image {name} {version} (generation {generation}), signature valid"))
        }
        Event::BootBlobsHeld { bytes } => {
            about("boot", format!("kernel, first stage and loaders ready ({})", human_bytes(*bytes)))
        }
        Event::BootBlobsDeferred { servers, .. } => {
            about("boot", format!("downloads the root first: {servers} other nodes boot machines"))
        }
        Event::NodeStarted { address, dhcp, .. } if dhcp.contains(GIVES_ADDRESSES) => {
            about("node", format!("boots machines from {address}, {dhcp}. Power them on"))
        }
        // Beside another DHCP server, the line about the scope says which machines it boots.
        Event::NodeStarted { address, dhcp, .. } => about("node", format!("runs at {address}, {dhcp}")),
        Event::MachinesSet { generation, nodes } => about(
            "machines",
            format!("has configuration {generation}, which describes {}", counted(*nodes, "machine")),
        ),
        Event::MachinesRefused { generation, error } => {
            about("machines", format!("Warning: cannot apply configuration {generation}: {error}"))
        }
        Event::ConfigUndone { generation, entries, .. } => about(
            "machines",
            format!(
                "Warning: configuration {generation} cut this machine off: undoes {}",
                entries.join(", ")
            ),
        ),
        Event::SettingsNotInForce { generation, operator } => about(
            "settings",
            format!(
                "Warning: configuration {generation} by {operator} was superseded by a concurrent change: see `bootfabric config log`"
            ),
        ),
        Event::Dhcp { mac, class, stage, address: Some(address), reason }
            if stage == "ack" && !matches!(class.as_str(), "" | "plain") =>
        {
            let how = reason.as_ref().map_or_default(|how| format!(" {how}"));
            machine(mac, format!("DHCP: gets {address}{how} ({class})"))
        }
        Event::Dhcp { stage, reason: Some(reason), .. } if stage == "yielded" || stage == "resumed" => {
            about("dhcp", reason.clone())
        }
        Event::Dhcp { stage, reason: Some(reason), .. } if reason == pxe::dhcp::event::EXPECTED_SERVER => {
            about(stage, reason.clone())
        }
        Event::Dhcp { stage, reason: Some(reason), .. }
            if matches!(
                stage.as_str(),
                "other-server" | "other-fabric" | "own-address-lost" | "pool-full"
            ) =>
        {
            about(stage, format!("Warning: {reason}"))
        }
        // Without an address, the event is about another host, such as one that claims all addresses.
        Event::Dhcp { stage, address: None, reason: Some(reason), .. } if stage == "foreign" => {
            about(stage, format!("Warning: {reason}"))
        }
        Event::BootStage { mac, stage, bytes, since_millis, .. } => {
            let line = match stage.as_str() {
                "node" => "joined the fabric, downloads its system".to_owned(),
                "waiting" => "waits to be admitted".to_owned(),
                "script" => "loads the boot script".to_owned(),
                "first-stage" if *bytes == 0 => "its first stage continues".to_owned(),
                // UEFI asks for the size of a file before it loads the file.
                "loader" | "kernel" | "file" if *bytes == 0 => return None,
                "loader" | "kernel" | "first-stage" | "file" => {
                    format!("loaded {} ({})", stage.replace('-', " "), human_bytes(*bytes))
                }
                "running" => format!("running, {} s after its first packet", since_millis / 1000),
                "foreign" => "starts a foreign image".to_owned(),
                failed => format!("FAILED: {failed}"),
            };
            machine(mac, line)
        }
        Event::MachineFailed { mac, phase, error, .. } => {
            machine(mac, format!("FAILED in its first stage, {phase}: {error}. It tries again"))
        }
        Event::MemberWaiting { node, name, address, .. } => {
            about(node, format!("{name} ({address}) waits to be admitted: `bootfabric member admit {node}`"))
        }
        Event::MemberClaimed { node, name, address } => {
            about(node, format!("{name} ({address}) is admitted by the list"))
        }
        Event::MemberVouched { node, mac, address } => {
            about(node, format!("{mac} ({address}) is admitted, because it has just booted"))
        }
        Event::NotAdmitted { reason, .. } => about("admission", format!("Warning: {reason}")),
        Event::SteppedBack { reason, .. } => {
            about("fitness", format!("Warning: leaves the booting of machines to other nodes: {reason}"))
        }
        Event::ServesAgain { .. } => about("fitness", "boots machines again".to_owned()),
        Event::Needed { reasons } => {
            about("needed", format!("keep this node running: {}", reasons.join("; ")))
        }
        Event::NotNeeded => {
            about("needed", "the cluster no longer needs this node: you can stop it with Ctrl-C".to_owned())
        }
        Event::Incompatible { peer, reason } => about(peer, format!("Warning: ignores {peer}: {reason}")),
        Event::BadChunk { node, address, chunk, .. } => {
            about(node, format!("Warning: {address} sent a wrong chunk ({chunk}); it was dropped"))
        }
        Event::DamageFound { blob, chunks } => about(
            blob,
            format!("Warning: {chunks} chunks of blob {blob:.12} are damaged; fetching them again"),
        ),
        Event::DamageRepaired { blob, chunks } => {
            about(blob, format!("replaced {chunks} damaged chunks of blob {blob:.12}"))
        }
        Event::SendsSlowly { bytes_per_second } => {
            let rate = human_bytes(*bytes_per_second);
            about(
                "speed",
                format!("Warning: this node sends only {rate}/s, far less than others: check its link"),
            )
        }
        Event::SpeedRecovered => about("speed", "this node sends at a normal rate again".to_owned()),
        Event::HealthCheckFailed { check, line } => {
            about("health", format!("Warning: the health check {check} fails: {line}"))
        }
        Event::HealthChecksPassed => about("health", "all health checks pass again".to_owned()),
        Event::PeerBanned { node, address, why } => {
            about(node, format!("Warning: {address} is banned: {why}"))
        }
        Event::Progress { role, bytes, total, .. } if role == "root" && bytes < total => {
            let percent = bytes * 100 / total / PROGRESS_STEP * PROGRESS_STEP;
            (percent > 0).then(|| ("root".to_owned(), format!("root {percent} %")))
        }
        Event::BlobComplete { role, bytes, sources, reused, .. } if role == "root" && reused < bytes => {
            let stored = (*reused > 0).then(|| format!("{} from the store", human_bytes(*reused)));
            let sent =
                sources.iter().map(|peer| format!("{} from {}", human_bytes(peer.bytes), peer.address));
            let from: Vec<_> = sent.chain(stored).collect();
            about("root", format!("root complete, {}: {}", human_bytes(*bytes), from.join(", ")))
        }
        Event::RootReadable { bytes, held, .. } => {
            about("root", format!("root can be read, with {} of {}", human_bytes(*held), human_bytes(*bytes)))
        }
        Event::RootMounted { mode, .. } => about("mount", format!("root mounted ({mode})")),
        Event::RootHashed { computed, matches, .. } => {
            let verdict = if *matches { "matches the release" } else { "DOES NOT MATCH THE RELEASE" };
            about("hash", format!("hash of the root, {}…, {verdict}", computed.get(..10)?))
        }
        Event::HandedOver { init } if init.is_empty() => about("init", "has booted".to_owned()),
        Event::HandedOver { init } => about("init", format!("starts {init}")),
        Event::TookOver { fetched } => {
            about("service", format!("runs as a service; {fetched} bytes were downloaded again"))
        }
        Event::HandoverFailed { error } => {
            about("service", format!("FAILED: handover: {error}. This node goes on"))
        }
        Event::TaskFailed { task, error, restarts } => {
            let next = if *restarts { "restarts it" } else { "exits" };
            about(task, format!("FAILED: task {task}: {error}. The node {next}"))
        }
        Event::PhaseFailed { phase, error, remedy } => {
            about(phase, format!("FAILED: {phase}: {error}. Remedy: {remedy}"))
        }
        _ => describe_site(event),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(mac: &str, stage: &str) -> Event {
        Event::BootStage {
            mac: mac.to_owned(),
            class: "bios-ipxe".to_owned(),
            address: None,
            stage: stage.to_owned(),
            bytes: 5_000_000,
            millis: 1,
            since_millis: 32_500,
        }
    }

    #[test]
    fn a_request_for_the_size_of_the_loader_is_no_line() {
        let mut probe = stage("02:01", "loader");
        if let Event::BootStage { bytes, .. } = &mut probe {
            *bytes = 0;
        }
        let mut report = Report::default();
        assert_eq!(report.line("a", &probe), None);
        assert_eq!(report.line("a", &stage("02:01", "loader")).unwrap(), "02:01  loaded loader (5.0 MB)");
    }

    #[test]
    fn requests_without_an_answer_are_counted() {
        let mut report = Report::default();
        let mut refuse = |client: u32, reason: &str| {
            let event = Event::Dhcp {
                mac: client.to_string(),
                class: "plain".to_owned(),
                stage: "unanswered".to_owned(),
                address: None,
                reason: Some(reason.to_owned()),
            };
            report.line("a", &event)
        };
        let lines: Vec<_> = (0..2000).filter_map(|client| refuse(client, "full")).collect();
        assert_eq!(lines.len(), NAMED_CLIENTS + 2, "{lines:?}");
        assert_eq!(lines[0], "0  Warning: DHCP: no answer: full");
        assert_eq!(lines[NAMED_CLIENTS + 1], "Warning: DHCP: no answer to 1000 requests: full");
        assert_eq!(refuse(7, "no subnet").unwrap(), "7  Warning: DHCP: no answer: no subnet");
    }

    #[test]
    fn each_step_of_a_machine_is_one_line() {
        let mut report = Report::default();
        let mut line = |event: &Event| report.line("a", event);
        assert_eq!(line(&stage("02:01", "kernel")).unwrap(), "02:01  loaded kernel (5.0 MB)");
        assert_eq!(line(&stage("02:01", "kernel")), None, "it is repeated");
        assert!(line(&stage("02:02", "kernel")).is_some(), "another machine");
        assert_eq!(line(&stage("02:01", "running")).unwrap(), "02:01  running, 32 s after its first packet");
        assert_eq!(line(&stage("02:01", "foreign")).unwrap(), "02:01  starts a foreign image");
        let failed = line(&stage("02:01", "kernel: refused: busy")).unwrap();
        assert_eq!(failed, "02:01  FAILED: kernel: refused: busy");
    }

    #[test]
    fn only_a_node_that_would_boot_machines_asks_to_power_them_on() {
        use crate::node_options::DhcpMode;

        let asks = |event: Event| Report::default().line("a", &event).unwrap().contains("Power them on");
        let started = |mode: DhcpMode, may_assign| Event::NodeStarted {
            node: String::new(),
            name: String::new(),
            address: Ipv4Addr::LOCALHOST,
            http_port: 80,
            dhcp: mode.describe(may_assign).to_owned(),
        };
        assert!(asks(started(DhcpMode::Auto, true)) && asks(started(DhcpMode::Full, true)));
        for mode in [DhcpMode::Auto, DhcpMode::Proxy, DhcpMode::Off] {
            assert!(!asks(started(mode, false)), "{mode:?}");
        }
        assert!(asks(Event::BootScope { strangers: false, listed: 2 }));
        assert!(!asks(Event::BootScope { strangers: false, listed: 0 }));
    }

    #[test]
    fn a_node_that_cannot_serve_asks_to_power_machines_on_only_afterwards() {
        let mut report = Report::default();
        let mut line = |event: &Event| report.line("a", event).unwrap_or_default();
        let fault =
            Event::CannotServe { fault: "network".into(), cause: "why".into(), remedy: "How.".into() };
        assert_eq!(line(&Event::CanServe), "");
        assert_eq!(line(&fault), "Warning: this node cannot serve machines: why. How.");
        assert_eq!(line(&Event::BootScope { strangers: false, listed: 2 }), "");
        assert_eq!(line(&Event::CanServe), "this node can serve machines. Power them on");
        assert!(line(&fault).starts_with("Warning"));
        assert_eq!(line(&Event::CanServe), "this node can serve machines again");
    }

    #[test]
    fn a_download_is_shown_in_steps() {
        let mut report = Report::default();
        let lines = (0..=100).filter_map(|bytes| {
            report.line("a", &Event::Progress { role: "root".into(), bytes, total: 100, peers: 1 })
        });
        assert_eq!(lines.collect::<Vec<_>>(), ["root 25 %", "root 50 %", "root 75 %"]);
    }
}
