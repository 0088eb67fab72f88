//! The node's counters in Prometheus' text format (version 0.0.4), for `/metrics`.
//!
//! Contains no names or addresses of clients. Names of metrics are an interface: add, never rename.

use std::fmt::Write as _;
use std::net::SocketAddr;

use fleet::State;
use fleet::facts::{BootStage, FaultKind, MachineFacts};
use fleet::images::Risk;
use fleet::overview::Overview;
use fleet::rollouts::RolloutState;
use pxe::dhcp::event::ServiceState;
use pxe::http::HttpStats;
use pxe::tftp::TftpStats;

use crate::subjects::{Fault, Role, Services};

/// The format's media type.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Most peers at which every node reports the metrics of the whole fabric.
const SMALL_FABRIC: usize = 100;
/// How many machines of a larger fabric report them. Each reads the states of all machines for that.
const REPORTERS: usize = 5;

/// A metric with its samples, each with the value of its label.
struct Family<'a> {
    name: &'a str,
    kind: &'a str,
    help: &'a str,
    /// Name of the label; empty for a single value without one.
    label: &'a str,
    samples: Vec<(&'a str, u64)>,
}

impl Family<'_> {
    fn write(&self, text: &mut String) {
        let Self { name, kind, help, label, samples } = self;
        let _ = writeln!(text, "# HELP bootfabric_{name} {help}\n# TYPE bootfabric_{name} {kind}");
        for (value, count) in samples {
            let _ = match *label {
                "" => writeln!(text, "bootfabric_{name} {count}"),
                label => writeln!(text, "bootfabric_{name}{{{label}=\"{value}\"}} {count}"),
            };
        }
    }
}

fn counter<'a>(name: &'a str, help: &'a str, value: u64) -> Family<'a> {
    Family { kind: "counter", ..gauge(name, help, value) }
}

fn counter_by<'a>(name: &'a str, help: &'a str, label: &'a str, samples: &[(&'a str, u64)]) -> Family<'a> {
    Family { name, kind: "counter", help, label, samples: samples.to_vec() }
}

fn gauge<'a>(name: &'a str, help: &'a str, value: u64) -> Family<'a> {
    Family { name, kind: "gauge", help, label: "", samples: vec![("", value)] }
}

/// Returns the counters of a node that sees this many `peers`.
pub(crate) async fn of(services: &Services, peers: usize, serves_boot: bool) -> String {
    let mut families = node_families(peers, serves_boot);
    let http = services.http.as_ref().map(|counters| counters.snapshot());
    let tftp = services.tftp.as_ref().map(|counters| counters.snapshot());
    let dhcp = match &services.dhcp {
        Some(dhcp) => dhcp.handle.state().await.ok(),
        None => None,
    };
    families.extend(http.map(http_families).into_iter().flatten());
    families.extend(tftp.map(tftp_families).into_iter().flatten());
    families.extend(dhcp.map(dhcp_families).into_iter().flatten());
    let mut text = String::new();
    for family in families {
        family.write(&mut text);
    }
    text
}

/// Returns the metric of this machine's failing health check. It has no sample while all pass.
///
/// Everybody can read the metrics, so those of a private fabric lack the check's line.
pub(crate) fn of_health_check(faults: &[Fault], is_private: bool) -> String {
    const NAME: &str = "bootfabric_health_check_failed";
    // The texts have no line breaks.
    let escaped = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    let mut text =
        format!("# HELP {NAME} The health check that fails on this machine.\n# TYPE {NAME} gauge\n");
    for fault in faults {
        if let Fault::HealthCheck { check, line } = fault {
            let check = escaped(check);
            let line = if is_private { String::new() } else { escaped(line) };
            let _ = writeln!(text, "{NAME}{{check=\"{check}\",line=\"{line}\"}} 1");
        }
    }
    text
}

/// Whether a node reports the metrics of the whole fabric. `before` of its `peers` have a lower id.
pub(crate) fn reports_fabric(role: Role, peers: usize, before: usize) -> bool {
    !role.owns_machine() || peers <= SMALL_FABRIC || before < REPORTERS
}

/// Returns the metrics of the whole fabric.
pub(crate) fn of_fabric(overview: &Overview) -> String {
    let mut text = String::new();
    fabric_families(overview).iter().for_each(|family| family.write(&mut text));
    text
}

fn fabric_families(overview: &Overview) -> Vec<Family<'static>> {
    let by_state = |name, help, samples| Family { name, kind: "gauge", help, label: "state", samples };
    let states = State::ALL.into_iter().filter(|state| *state != State::Operator);
    let machines =
        states.map(|state| (state.name(), overview.counts.get(&state).copied().unwrap_or(0) as u64));
    let rollouts = RolloutState::ALL
        .map(|state| (state.name(), overview.rollouts.iter().filter(|it| it.state == state).count() as u64));
    let at_risk = Risk::ALL
        .map(|risk| (risk.name(), overview.images.iter().filter(|it| it.risk == Some(risk)).count() as u64));
    let faults = FaultKind::ALL
        .map(|kind| (kind.name(), overview.faults.get(kind.name()).copied().unwrap_or(0) as u64));
    vec![
        by_state("machines", "Machines of the fabric by state.", machines.collect()),
        gauge(
            "machines_with_config_errors",
            "Running machines that could not apply a part of the configuration.",
            overview.config_errors as u64,
        ),
        Family {
            name: "faults",
            kind: "gauge",
            help: "Machines and operators' computers that have a fault, by its kind.",
            label: "kind",
            samples: faults.to_vec(),
        },
        gauge(
            "conflicts",
            "Pairs of changes that operators made without knowing of each other.",
            overview.conflict_count as u64,
        ),
        gauge(
            "unbootable_machines",
            "Machines that would not boot after a power failure.",
            overview.unbootable_count as u64,
        ),
        by_state("rollouts", "Rollouts that are not over, by state.", rollouts.to_vec()),
        Family {
            name: "images_at_risk",
            kind: "gauge",
            help: "Images in use that have too few copies.",
            label: "risk",
            samples: at_risk.to_vec(),
        },
    ]
}

/// Returns all running machines as targets for Prometheus (`http_sd_config`).
pub(crate) fn targets(machines: Vec<MachineFacts>, port: u16) -> serde_json::Value {
    let target = |machine: MachineFacts| {
        let address = machine.main_address().filter(|_| machine.stage_name() == BootStage::Running.name())?;
        let labels = serde_json::json!({ "instance": machine.name, "image": machine.image });
        Some(serde_json::json!({ "targets": [SocketAddr::new(address, port).to_string()], "labels": labels }))
    };
    machines.into_iter().filter_map(target).collect()
}

fn node_families(peers: usize, serves_boot: bool) -> Vec<Family<'static>> {
    vec![
        gauge("peers", "Other nodes that are online.", peers as u64),
        gauge("serves_boot", "Whether this node boots others.", serves_boot.into()),
    ]
}

fn http_families(stats: HttpStats) -> Vec<Family<'static>> {
    let answers = [
        ("ok", stats.ok),
        ("not_modified", stats.not_modified),
        ("not_found", stats.not_found),
        ("not_held", stats.not_held),
        ("busy", stats.busy),
        ("other", stats.bad),
    ];
    let outcomes =
        [("complete", stats.complete), ("client_left", stats.client_left), ("failed", stats.failed)];
    vec![
        counter("http_connections_total", "HTTP connections accepted.", stats.connections),
        counter(
            "http_connections_refused_total",
            "HTTP connections above a bound.",
            stats.connections_refused,
        ),
        counter_by("http_answers_total", "HTTP answers by status.", "status", &answers),
        counter_by("http_outcomes_total", "HTTP answers by how they ended.", "outcome", &outcomes),
        counter("http_sent_bytes_total", "Content bytes of files sent over HTTP.", stats.bytes),
        gauge("http_connections", "HTTP connections open.", stats.connections_open),
        gauge("http_downloads", "Large downloads under way.", stats.downloads),
        gauge("http_waiting", "Clients waiting for their turn to download.", stats.waiting),
    ]
}

fn tftp_families(stats: TftpStats) -> Vec<Family<'static>> {
    let outcomes = [
        ("complete", stats.complete),
        ("probe", stats.probes),
        ("client_left", stats.client_left),
        ("refused", stats.refused),
        ("failed", stats.failed),
    ];
    let unserved =
        [("repeated", stats.repeated), ("over_bound", stats.over_bound), ("malformed", stats.malformed)];
    vec![
        counter("tftp_requests_total", "TFTP requests received.", stats.requests),
        counter_by("tftp_transfers_total", "TFTP transfers by how they ended.", "outcome", &outcomes),
        counter_by("tftp_unserved_total", "TFTP datagrams that began no transfer.", "reason", &unserved),
        counter("tftp_sent_bytes_total", "Bytes of files that TFTP clients acknowledged.", stats.bytes),
        gauge("tftp_transfers", "TFTP transfers under way.", stats.active),
    ]
}

fn dhcp_families(state: ServiceState) -> Vec<Family<'static>> {
    let counters = state.counters;
    let received = [
        ("discover", counters.discovers),
        ("request", counters.requests),
        ("decline", counters.declines),
        ("release", counters.releases),
        ("inform", counters.informs),
        ("malformed", counters.malformed),
    ];
    let sent = [("offer", counters.offers), ("ack", counters.acks), ("nak", counters.naks)];
    let ignored =
        [("unknown_client", counters.ignored_unknown), ("standby_queue_full", counters.dropped_standbys)];
    vec![
        counter_by("dhcp_received_total", "DHCP packets received by type.", "type", &received),
        counter_by("dhcp_sent_total", "DHCP packets sent by type.", "type", &sent),
        counter(
            "dhcp_standby_answers_total",
            "Answers given for a node that was silent.",
            counters.standby_answers,
        ),
        counter(
            "dhcp_unanswered_total",
            "Clients left without an answer by their own node.",
            counters.unanswered,
        ),
        counter(
            "dhcp_pool_full_total",
            "DHCP requests without an answer because every address was held.",
            counters.pool_full,
        ),
        counter_by("dhcp_ignored_total", "DHCP requests left to other servers.", "reason", &ignored),
        counter(
            "dhcp_reclaimed_offers_total",
            "Offers withdrawn because the pool was full.",
            counters.reclaimed_offers,
        ),
        counter("dhcp_conflicts_total", "Addresses found with two holders.", counters.conflicts),
        gauge("dhcp_pool_addresses", "Addresses in the pool.", state.pool_size.into()),
        gauge("dhcp_pool_held", "Addresses of the pool that are held.", state.pool_held.into()),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pxe::dhcp::event::Counters;

    use super::*;
    use crate::subjects::{Options, Origin};

    /// Reads the format as a scraper does: every sample belongs to a family that was announced before, and none twice.
    fn parse(text: &str) -> BTreeMap<String, u64> {
        let mut kinds = BTreeMap::new();
        let mut helped = std::collections::BTreeSet::new();
        let mut samples = BTreeMap::new();
        for line in text.lines() {
            if let Some(help) = line.strip_prefix("# HELP ") {
                let (name, words) = help.split_once(' ').unwrap();
                assert!(!words.is_empty() && helped.insert(name.to_owned()), "{line}");
            } else if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (name, kind) = kind.split_once(' ').unwrap();
                assert!(
                    helped.contains(name) && kinds.insert(name.to_owned(), kind.to_owned()).is_none(),
                    "{line}"
                );
                assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
                assert!(name.bytes().all(|c| c.is_ascii_lowercase() || c == b'_'), "{line}");
            } else {
                let (sample, value) = line.rsplit_once(' ').unwrap();
                let name = sample.split('{').next().unwrap();
                assert!(kinds.contains_key(name), "{line}");
                if let Some((_, labels)) = sample.split_once('{') {
                    let (label, value) = labels.strip_suffix("\"}").unwrap().split_once("=\"").unwrap();
                    assert!(label.bytes().all(|c| c.is_ascii_lowercase()) && !value.is_empty(), "{line}");
                }
                assert!(samples.insert(sample.to_owned(), value.parse().unwrap()).is_none(), "{line}");
            }
        }
        samples
    }

    #[test]
    fn the_reference_lists_exactly_the_metrics_and_their_labels() {
        let rows = include_str!("../../../docs/reference.md")
            .lines()
            .filter(|line| line.starts_with("| `bootfabric_"));
        let words =
            |row: &'static str| row.split('|').take(3).flat_map(|cell| cell.split('`').skip(1).step_by(2));
        let mut listed: Vec<String> = rows.map(|row| words(row).collect::<Vec<_>>().join(" ")).collect();
        let dhcp = dhcp_families(ServiceState {
            acting: pxe::dhcp::Mode::Full,
            yielded_to: None,
            pool_size: 0,
            pool_held: 0,
            counters: Counters::default(),
        });
        let all = [
            node_families(0, true),
            fabric_families(&Overview::default()),
            http_families(HttpStats::default()),
            tftp_families(TftpStats::default()),
            dhcp,
        ];
        let row = |Family { name, label, samples, .. }| {
            let values: Vec<_> = samples.iter().map(|(value, _)| *value).collect();
            format!("bootfabric_{name} {label} {}", values.join(" ")).trim_end().to_owned()
        };
        let mut real: Vec<String> = all.into_iter().flatten().map(row).collect();
        // The test of the exporters checks this name.
        real.push("bootfabric_metrics_file_malformed file".into());
        // The end-to-end test of health checks checks this one.
        real.push("bootfabric_health_check_failed check line".into());
        listed.sort();
        real.sort();
        assert_eq!(listed, real);
    }

    #[test]
    fn few_machines_of_a_large_fabric_report_on_all() {
        let machine = Options::example(Origin::Successor, |_| ()).role;
        let laptop = Options::example(Origin::Operator, |config| config.configures = false).role;
        let reporters = |peers| (0..=peers).filter(|before| reports_fabric(machine, peers, *before)).count();
        assert_eq!([0, 64, 9999].map(reporters), [1, 65, REPORTERS]);
        assert!(reports_fabric(laptop, 9999, 9999));
    }

    #[test]
    fn a_scraper_can_parse_the_metrics() {
        let http = HttpStats { ok: 3, bytes: u64::MAX, waiting: 2, ..HttpStats::default() };
        let tftp = TftpStats { probes: 4, ..TftpStats::default() };
        let counters = Counters { discovers: 5, pool_full: 6, dropped_standbys: 8, ..Counters::default() };
        let dhcp = ServiceState {
            acting: pxe::dhcp::Mode::Full,
            yielded_to: None,
            pool_size: 7,
            pool_held: 7,
            counters,
        };
        let mut text = String::new();
        for family in [http_families(http), tftp_families(tftp), dhcp_families(dhcp)].into_iter().flatten() {
            family.write(&mut text);
        }
        let samples = parse(&text);
        assert_eq!(samples["bootfabric_http_answers_total{status=\"ok\"}"], 3);
        assert_eq!(samples["bootfabric_http_sent_bytes_total"], u64::MAX);
        assert_eq!(samples["bootfabric_http_waiting"], 2);
        assert_eq!(samples["bootfabric_tftp_transfers_total{outcome=\"probe\"}"], 4);
        assert_eq!(samples["bootfabric_dhcp_received_total{type=\"discover\"}"], 5);
        assert_eq!(samples["bootfabric_dhcp_pool_full_total"], 6);
        assert_eq!(samples["bootfabric_dhcp_pool_held"], 7);
        assert_eq!(samples["bootfabric_dhcp_ignored_total{reason=\"standby_queue_full\"}"], 8);
    }

    #[test]
    fn a_target_has_the_main_address_of_its_machine() {
        use model::families::Families;
        let prefix = "fd12::/64".parse().unwrap();
        let machine = |families| MachineFacts {
            address: Some([172, 20, 0, 9].into()),
            families,
            stage: Some(BootStage::Running),
            ..MachineFacts::default()
        };
        let all = targets(vec![machine(Families::Both(prefix)), machine(Families::Ipv6(prefix))], 81);
        assert_eq!(all[0]["targets"][0], "172.20.0.9:81");
        assert_eq!(all[1]["targets"][0], "[fd12::ac14:9]:81");
    }
}
