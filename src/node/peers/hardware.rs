//! Asks the nodes of machines for their hardware.
//!
//! An inventory is too large for a record and rarely needed, so it is not replicated. The node that wants one requests
//! it from the machine, whether that is its peer or not. An operator's node remembers the answers.

pub(crate) mod cache;
pub(crate) mod local;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use futures::future::{join_all, select_ok};
use linux::mac::Mac;
use machine::hardware::{Detail, Hardware, Line, name_cards};
use model::units::human_seconds;
use pxe::http::target::field;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use self::cache::HardwareCache;
use self::local::Local;
use super::ask::get;
use crate::serve::route::HARDWARE;

/// Most machines in one request. They are all asked at once.
pub const MAX_MACHINES: usize = 128;
/// How long a machine may take to answer.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Most requests that a node passes on at once for clients of its public port.
const MAX_PUBLIC: usize = 16;

/// Whether a machine has reported its hardware.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The machine has reported its hardware.
    Reported,
    /// The machine's node is of a release that cannot report hardware.
    TooOld,
    /// The machine's node is not online.
    Offline,
    /// The machine's node gave no valid answer.
    Failed,
}

/// The answer about one machine. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The machine's MAC address.
    pub mac: String,
    /// Whether the machine has answered.
    pub state: State,
    /// Why the machine has not answered, and what to do; empty if it has answered.
    pub problem: String,
    /// The machine's hardware; for an offline one, what it has reported last. All texts are safe to print.
    pub hardware: Option<Hardware>,
}

impl Report {
    /// Returns the report about a machine without a node.
    #[must_use]
    pub fn offline(mac: &str) -> Self {
        Self::without(mac, State::Offline, "offline: this node has no earlier report of it")
    }

    fn without(mac: &str, state: State, problem: &str) -> Self {
        Self { mac: mac.to_owned(), state, problem: problem.to_owned(), hardware: None }
    }

    fn of(mac: &str, hardware: anyhow::Result<Option<Hardware>>) -> Self {
        match hardware {
            Ok(None) => {
                Self::without(mac, State::TooOld, "its node is too old: boot an image of this release")
            }
            Ok(hardware) => Self { hardware, ..Self::without(mac, State::Reported, "") },
            Err(error) => {
                // An error of the parser may quote the answer.
                let why: String = format!("{error:#}").escape_default().take(200).collect();
                Self::without(mac, State::Failed, &format!("no answer: {why}"))
            }
        }
    }
}

/// A report as it is served over HTTP, with lines for people.
#[derive(Serialize)]
struct Page {
    #[serde(flatten)]
    report: Report,
    lines: Vec<Line>,
}

/// The part of a [`Page`] that another node reads.
#[derive(Deserialize)]
struct Answer {
    hardware: serde_json::Map<String, serde_json::Value>,
}

/// Returns the answer to a request for the route [`HARDWARE`].
fn page(report: Report) -> String {
    let lines = report.hardware.iter().flat_map(|hardware| hardware.lines(Detail::Full)).collect();
    serde_json::to_string(&Page { report, lines }).unwrap_or_default()
}

/// Asks machines for their hardware.
#[derive(Clone)]
pub(crate) struct Inventory {
    swarm: SwarmHandle,
    pub(crate) key: NodeKey,
    local: Local,
    /// Only the node of an operator's computer has one.
    cache: Option<HardwareCache>,
    public: Arc<Semaphore>,
}

impl Inventory {
    pub(crate) fn new(swarm: SwarmHandle, key: NodeKey, local: Local, cache: Option<HardwareCache>) -> Self {
        Self { swarm, key, local, cache, public: Arc::new(Semaphore::new(MAX_PUBLIC)) }
    }

    /// Returns a report for each of `macs`, in their order, after [`TIMEOUT`] at the latest.
    pub(crate) async fn reports(&self, macs: &[String]) -> anyhow::Result<Vec<Report>> {
        ensure!(macs.len() <= MAX_MACHINES, "a request is limited to {MAX_MACHINES} machines");
        let mut reports = join_all(macs.iter().map(|mac| self.report(mac))).await;
        let name = move || {
            name_cards(
                reports
                    .iter_mut()
                    .flat_map(|report| &mut report.hardware)
                    .flat_map(|hardware| &mut hardware.cards),
            );
            reports
        };
        Ok(tokio::task::spawn_blocking(name).await?)
    }

    /// Answers an HTTP request about the machine `mac=…` in its `query`, or else about this one.
    pub(crate) async fn page(&self, query: &str) -> String {
        let Some(mac) = field(query, "mac") else {
            return self.local.page().await;
        };
        let Ok(mac) = mac.to_ascii_lowercase().parse::<Mac>() else {
            return page(Report::without("", State::Failed, "`mac` is not a MAC address"));
        };
        let macs = [mac.to_string()];
        let report = match self.public.try_acquire() {
            Ok(_permit) => self.reports(&macs).await.ok().and_then(|mut reports| reports.pop()),
            Err(_) => None,
        };
        page(
            report.unwrap_or_else(|| Report::without(&macs[0], State::Failed, "the node is busy: try again")),
        )
    }

    async fn report(&self, mac: &str) -> Report {
        let members = self.swarm.members();
        let wanted = mac.parse::<Mac>().ok().map(|mac| mac.0);
        // Just after a reboot, the machine's previous node may still be listed.
        let nodes = members.iter().filter(|member| wanted.is_some() && member.mac == wanted).take(2);
        let asking: Vec<_> = nodes.map(|member| Box::pin(self.ask(member))).collect();
        if asking.is_empty() {
            let cache = self.cache.clone();
            let Ok(Some((hardware, age))) =
                tokio::task::spawn_blocking(move || cache?.recall(Mac(wanted?))).await
            else {
                return Report::offline(mac);
            };
            let problem = format!("offline: this is what it reported {} ago", human_seconds(age.as_secs()));
            return Report { hardware: Some(hardware), ..Report::without(mac, State::Offline, &problem) };
        }
        let answer = tokio::time::timeout(TIMEOUT, select_ok(asking)).await.ok().context("timed out");
        let report = Report::of(mac, answer.and_then(|answer| Ok(answer?.0)));
        if let (Some(cache), Some(mac), Some(hardware)) =
            (self.cache.clone(), wanted, report.hardware.clone())
        {
            let _ = tokio::task::spawn_blocking(move || cache.keep(Mac(mac), &hardware)).await;
        }
        report
    }

    /// Returns the hardware of a member; `None` if its node is too old.
    async fn ask(&self, member: &MemberInfo) -> anyhow::Result<Option<Hardware>> {
        if member.node == self.swarm.node() {
            return self.local.hardware().await.map(Some);
        }
        let body = get(&self.swarm, &self.key, member, HARDWARE).await?;
        body.as_deref().map(parse).transpose()
    }
}

/// Reads the answer of another node.
fn parse(body: &str) -> anyhow::Result<Hardware> {
    let Answer { hardware } = serde_json::from_str(body).context("the report is malformed")?;
    Hardware::from_report(&serde_json::to_vec(&hardware)?).context("the report is malformed")
}

#[cfg(test)]
mod tests {
    use fabric::tls::pass;
    use tokio::io::AsyncWriteExt;

    use super::*;

    async fn report_of(answer: &str) -> Report {
        let (client, mut server) = tokio::io::duplex(4096);
        server.write_all(answer.as_bytes()).await.unwrap();
        server.shutdown().await.unwrap();
        let body = machine::http::Get::new("", "/", 4096).send(client).await;
        Report::of("", body.and_then(|body| body.as_deref().map(parse).transpose()))
    }

    #[tokio::test]
    async fn no_answer_of_a_machine_reaches_a_terminal_unchecked() {
        let valid = report_of("HTTP/1.1 200 OK\r\n\r\n{\"hardware\":{\"model\":\"a\\u001bb\"}}").await;
        assert_eq!((valid.state, valid.hardware.unwrap().model.as_str()), (State::Reported, "a b"));
        assert_eq!(report_of("HTTP/1.1 404 Not Found\r\n\r\n").await.state, State::TooOld);
        for answer in [
            "",
            "HTTP/1.1 \x1b[2J\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\n{\"hardware\":{\"model\":",
            "HTTP/1.1 200 OK\r\n\r\n{\"hardware\":\"\\u001b\"}",
        ] {
            let Report { state, problem, .. } = report_of(answer).await;
            assert!(state == State::Failed && !problem.contains(char::is_control), "{problem:?}");
        }
    }

    #[test]
    fn a_pass_names_its_signer_and_is_valid_for_one_server() {
        let [client, server, other] = [(); 3].map(|()| NodeKey::generate());
        let signed = pass::sign(&client, server.node_id()).unwrap();
        assert_eq!(pass::holder(&signed, server.node_id()), Some(client.node_id()));
        assert_eq!(pass::holder(&signed, other.node_id()), None);
        let renamed = hex::encode(other.public().as_bytes()) + &signed[64..];
        for wrong in [&renamed[..], &signed[..64], "", "x"] {
            assert_eq!(pass::holder(wrong, server.node_id()), None, "{wrong}");
        }
    }
}
