//! The node's counters in Prometheus' text format (version 0.0.4), for `/metrics`.
//!
//! Contains no names or addresses of clients. Names of metrics are an interface: add, never rename.

use std::fmt;
use std::net::SocketAddr;

use fleet::State;
use fleet::facts::{BootStage, FaultKind, MachineStatus};
use fleet::images::Risk;
use fleet::overview::Overview;
use fleet::text::rollout_summary::RolloutState;
use prometheus_client::collector::Collector;
pub(crate) use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use pxe::dhcp::event::ServiceState;
use pxe::http::HttpStats;
use pxe::tftp::TftpStats;

use crate::subjects::{Fault, Role, Services};

/// Most peers at which every node reports the metrics of the whole fabric.
const SMALL_FABRIC: usize = 100;
/// How many machines of a larger fabric report the fabric-wide metrics. Each must read the states of all machines.
const REPORTERS: usize = 5;

/// The names and values of the labels of one sample.
type Labels = Vec<(&'static str, String)>;

/// A metric with its present samples. Unlike the library's `Family`, it keeps their order.
#[derive(Debug)]
struct Family {
    /// Without `bootfabric_`, and without the `_total` of a counter.
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    samples: Vec<(Labels, u64)>,
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        for (labels, value) in &self.samples {
            let sample = family.encode_family(labels)?;
            match self.kind {
                MetricType::Counter => ConstCounter::new(*value).encode(sample)?,
                _ => ConstGauge::new(*value).encode(sample)?,
            }
        }
        Ok(())
    }
}

fn encode(families: Vec<Family>) -> String {
    let mut registry = Registry::with_prefix("bootfabric");
    for family in families {
        registry.register_collector(Box::new(family));
    }
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = prometheus_text::encode(&mut text, &registry);
    text
}

fn gauge(name: &'static str, help: &'static str, value: u64) -> Family {
    Family { name, kind: MetricType::Gauge, help, samples: vec![(Labels::new(), value)] }
}

/// Returns a gauge with one sample for each value of its `label`.
fn gauge_by(name: &'static str, help: &'static str, label: &'static str, samples: &[(&str, u64)]) -> Family {
    let samples = samples.iter().map(|&(value, count)| (vec![(label, value.to_owned())], count)).collect();
    Family { name, kind: MetricType::Gauge, help, samples }
}

fn counter(name: &'static str, help: &'static str, value: u64) -> Family {
    Family { kind: MetricType::Counter, ..gauge(name, help, value) }
}

/// Returns a counter with one sample for each value of its `label`.
fn counter_by(
    name: &'static str,
    help: &'static str,
    label: &'static str,
    samples: &[(&str, u64)],
) -> Family {
    Family { kind: MetricType::Counter, ..gauge_by(name, help, label, samples) }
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
    encode(families)
}

/// Returns the metric of this machine's failing health check. It has no sample while all pass.
///
/// Everybody can read the metrics, so those of a private fabric lack the check's line.
pub(crate) fn of_health_check(faults: &[Fault], is_private: bool) -> String {
    let mut samples = Vec::new();
    for fault in faults {
        if let Fault::HealthCheck { check, line } = fault {
            let line = if is_private { String::new() } else { line.clone() };
            samples.push((vec![("check", check.clone()), ("line", line)], 1));
        }
    }
    let help = "The health check that fails on this machine.";
    encode(vec![Family { name: "health_check_failed", kind: MetricType::Gauge, help, samples }])
}

/// Whether a node reports the metrics of the whole fabric. `before` is the number of its `peers` with a lower id.
pub(crate) fn reports_fabric(role: Role, peers: usize, before: usize) -> bool {
    !role.owns_machine() || peers <= SMALL_FABRIC || before < REPORTERS
}

/// Returns the metrics of the whole fabric.
pub(crate) fn of_fabric(overview: &Overview) -> String {
    encode(fabric_families(overview))
}

fn fabric_families(overview: &Overview) -> Vec<Family> {
    let states = State::ALL.into_iter().filter(|state| *state != State::Operator);
    let machines =
        states.map(|state| (state.name(), overview.counts.get(&state).copied().unwrap_or(0) as u64));
    let rollouts = RolloutState::ALL.map(|state| {
        (state.name(), overview.rollouts.iter().filter(|rollout| rollout.state == state).count() as u64)
    });
    let at_risk = Risk::ALL.map(|risk| {
        (risk.name(), overview.images.iter().filter(|image| image.risk == Some(risk)).count() as u64)
    });
    let faults = FaultKind::ALL
        .map(|kind| (kind.name(), overview.faults.get(kind.name()).copied().unwrap_or(0) as u64));
    vec![
        gauge_by("machines", "Machines of the fabric by state.", "state", &machines.collect::<Vec<_>>()),
        gauge(
            "machines_with_config_errors",
            "Running machines that could not apply a part of the configuration.",
            overview.config_errors as u64,
        ),
        gauge(
            "machines_with_drift",
            "Running machines on which somebody has changed what the configuration sets.",
            overview.drifted as u64,
        ),
        gauge_by(
            "faults",
            "Machines and operators' computers that have a fault, by its kind.",
            "kind",
            &faults,
        ),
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
        gauge_by("rollouts", "Rollouts that are not over, by state.", "state", &rollouts),
        gauge_by("images_at_risk", "Images in use that have too few copies.", "risk", &at_risk),
    ]
}

/// Returns all running machines as targets for Prometheus (`http_sd_config`).
pub(crate) fn targets(machines: Vec<MachineStatus>, port: u16) -> serde_json::Value {
    let target = |machine: MachineStatus| {
        let address = machine.main_address().filter(|_| machine.stage_name() == BootStage::Running.name())?;
        let labels = serde_json::json!({ "instance": machine.name.unwrap_or_default(), "image": machine.system.map_or_default(|system| system.image) });
        Some(serde_json::json!({ "targets": [SocketAddr::new(address, port).to_string()], "labels": labels }))
    };
    machines.into_iter().filter_map(target).collect()
}

fn node_families(peers: usize, serves_boot: bool) -> Vec<Family> {
    vec![
        gauge("peers", "Other nodes that are online.", peers as u64),
        gauge("serves_boot", "Whether this node boots others.", serves_boot.into()),
    ]
}

fn http_families(stats: HttpStats) -> Vec<Family> {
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
        counter("http_connections", "HTTP connections accepted.", stats.connections),
        counter("http_connections_refused", "HTTP connections above a bound.", stats.connections_refused),
        counter_by("http_answers", "HTTP answers by status.", "status", &answers),
        counter_by("http_outcomes", "HTTP answers by how they ended.", "outcome", &outcomes),
        counter("http_sent_bytes", "Content bytes of files sent over HTTP.", stats.bytes),
        gauge("http_connections", "HTTP connections open.", stats.connections_open),
        gauge("http_downloads", "Large downloads under way.", stats.downloads),
        gauge("http_waiting", "Clients waiting for their turn to download.", stats.waiting),
    ]
}

fn tftp_families(stats: TftpStats) -> Vec<Family> {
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
        counter("tftp_requests", "TFTP requests received.", stats.requests),
        counter_by("tftp_transfers", "TFTP transfers by how they ended.", "outcome", &outcomes),
        counter_by("tftp_unserved", "TFTP datagrams that began no transfer.", "reason", &unserved),
        counter("tftp_sent_bytes", "Bytes of files that TFTP clients acknowledged.", stats.bytes),
        gauge("tftp_transfers", "TFTP transfers under way.", stats.active),
    ]
}

fn dhcp_families(state: ServiceState) -> Vec<Family> {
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
        counter_by("dhcp_received", "DHCP packets received by type.", "type", &received),
        counter_by("dhcp_sent", "DHCP packets sent by type.", "type", &sent),
        counter(
            "dhcp_standby_answers",
            "Answers given for a node that was silent.",
            counters.standby_answers,
        ),
        counter("dhcp_unanswered", "Clients left without an answer by their own node.", counters.unanswered),
        counter(
            "dhcp_pool_full",
            "DHCP requests without an answer because every address was held.",
            counters.pool_full,
        ),
        counter_by("dhcp_ignored", "DHCP requests left to other servers.", "reason", &ignored),
        counter(
            "dhcp_reclaimed_offers",
            "Offers withdrawn because the pool was full.",
            counters.reclaimed_offers,
        ),
        counter("dhcp_conflicts", "Addresses found with two holders.", counters.conflicts),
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
        let rows = include_str!("../../../docs/10-reference/04-routes.md")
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
        let row = |Family { name, kind, samples, .. }| {
            let suffix = if matches!(kind, MetricType::Counter) { "_total" } else { "" };
            let labels: Labels = samples.into_iter().flat_map(|(labels, _)| labels).collect();
            let label = labels.first().map_or_default(|(label, _)| *label);
            let values: Vec<_> = labels.into_iter().map(|(_, value)| value).collect();
            format!("bootfabric_{name}{suffix} {label} {}", values.join(" ")).trim_end().to_owned()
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
        let families = [http_families(http), tftp_families(tftp), dhcp_families(dhcp)];
        let samples = parse(&encode(families.into_iter().flatten().collect()));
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
    fn the_line_of_a_health_check_is_escaped_and_not_public_in_a_private_fabric() {
        let faults = [Fault::HealthCheck { check: "disk".into(), line: r#"no "a\b""#.into() }];
        let head = "# HELP bootfabric_health_check_failed The health check that fails on this machine.\n\
                    # TYPE bootfabric_health_check_failed gauge\n";
        let text =
            |line| format!("{head}bootfabric_health_check_failed{{check=\"disk\",line=\"{line}\"}} 1\n");
        assert_eq!(of_health_check(&faults, false), text(r#"no \"a\\b\""#));
        assert_eq!(of_health_check(&faults, true), text(""));
        assert_eq!(of_health_check(&[], false), head);
    }

    #[test]
    fn a_target_has_the_main_address_of_its_machine() {
        use model::families::Families;
        let prefix = "fd12::/64".parse().unwrap();
        let machine = |families| MachineStatus {
            address: Some([172, 20, 0, 9].into()),
            families,
            stage: Some(BootStage::Running),
            ..MachineStatus::default()
        };
        let all = targets(vec![machine(Families::Both(prefix)), machine(Families::Ipv6(prefix))], 81);
        assert_eq!(all[0]["targets"][0], "172.20.0.9:81");
        assert_eq!(all[1]["targets"][0], "[fd12::ac14:9]:81");
    }
}
