//! Remembers the node's last events for bug reports: its own, and the *steps* (DHCP messages, file requests) of each boot client.
//!
//! [`Recorder`] reads the node's events, and writes no subject (state that the node's tasks share).

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use linux::mac::Mac;
use model::event::{self, Event, Record, millis};
use model::families::number_in;
use model::identity::ROUTE;
use model::text::Printable;
use parking_lot::Mutex;
use pxe::dhcp::event::FULL_POOL;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::Receiver;

use crate::serve::route::Route;
use crate::supervisor::{OnFailure, Stops, Task};

/// Most events of the node itself.
const MAX_EVENTS: usize = 100;
/// Most MAC addresses and IP addresses whose steps are kept. The one that has been silent longest makes room.
const MAX_CLIENTS: usize = 256;
/// Most steps of each. One boot has about eight of DHCP, and as many files.
const MAX_STEPS: usize = 24;
/// Most bytes of one step. A usual one has 100.
const STEP_BYTES: usize = 300;
/// How many of the last steps a new one is compared with. A repetition only increases a count.
const REPEATED: usize = 2;

/// Something that a node has seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Milliseconds since the event.
    pub age_millis: u64,
    /// What happened.
    pub text: String,
}

/// DHCP knows a client by its MAC address, and the file services by the number in its IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Client {
    Mac(Mac),
    Number(Ipv4Addr),
}

struct Step {
    /// When the step last happened, and how often.
    at: Instant,
    count: u32,
    text: String,
    /// The address that DHCP has named.
    address: Option<Ipv4Addr>,
}

#[derive(Default)]
struct History {
    events: VecDeque<Arc<Record>>,
    clients: HashMap<Client, VecDeque<Step>>,
}

/// The last events; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Journal(Arc<Mutex<History>>);

impl Journal {
    /// Returns the node's own events as lines of JSON.
    pub(super) fn events(&self) -> String {
        let events = self.0.lock().events.clone();
        let lines: Vec<_> =
            events.iter().filter_map(|record| serde_json::to_string(&**record).ok()).collect();
        lines.join("\n")
    }

    /// Returns the steps of a machine, the oldest first: those of DHCP, and the requests from its addresses.
    pub(super) fn steps(&self, mac: Mac, address: Option<Ipv4Addr>) -> Vec<Entry> {
        let history = self.0.lock();
        let of = |client| history.clients.get(&client).into_iter().flatten();
        let mut steps: Vec<&Step> = of(Client::Mac(mac)).collect();
        let addresses: BTreeSet<_> = steps.iter().filter_map(|step| step.address).chain(address).collect();
        steps.extend(addresses.into_iter().flat_map(|address| of(Client::Number(address))));
        steps.sort_by_key(|step| step.at);
        let entry = |Step { at, count, text, .. }: &Step| Entry {
            age_millis: millis(at.elapsed()),
            text: if *count > 1 { format!("{text} ({count} times)") } else { text.clone() },
        };
        steps.into_iter().map(entry).collect()
    }

    fn add(&self, record: Arc<Record>, now: Instant) {
        let mut history = self.0.lock();
        if let Some((client, address, text)) = describe(&record.event) {
            history.add_step(client, Step { at: now, count: 1, text: within(&text), address });
        }
        if is_own(&record.event) {
            if history.events.len() >= MAX_EVENTS {
                history.events.pop_front();
            }
            history.events.push_back(record);
        }
    }
}

impl History {
    fn add_step(&mut self, client: Client, mut step: Step) {
        if self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&client) {
            // Forget a quarter at once, so that a crowd of new clients does not cause a search for each.
            let last = |steps: &VecDeque<Step>| steps.back().map(|step| step.at);
            let mut times: Vec<_> = self.clients.values().map(last).collect();
            let (_, oldest, _) = times.select_nth_unstable(MAX_CLIENTS / 4);
            self.clients.retain(|_, steps| last(steps) > *oldest);
        }
        let steps = self.clients.entry(client).or_default();
        let equal = steps.iter().enumerate().rev().take(REPEATED).find(|(_, old)| old.text == step.text);
        if let Some(old) = equal.map(|(place, _)| place).and_then(|place| steps.remove(place)) {
            step.count = old.count.saturating_add(1);
        } else if steps.len() >= MAX_STEPS {
            steps.pop_front();
        }
        steps.push_back(step);
    }
}

/// Cuts a text between words: a secret that was cut in two might not be recognised.
fn within(text: &str) -> String {
    let mut line = Printable::line(text).within(STEP_BYTES);
    if text.len() > STEP_BYTES {
        line.truncate(line.rfind(' ').unwrap_or(0));
        line.push_str(" …");
    }
    line
}

/// Whether an event is about this node, and rare enough to keep.
fn is_own(event: &Event) -> bool {
    match event {
        // Each client that finds the pool full causes such an event. That client's steps already record it.
        Event::Dhcp { reason, .. } if reason.as_deref() == Some(FULL_POOL) => false,
        Event::Dhcp { reason, .. } => reason.is_some(),
        Event::FileServed { .. }
        | Event::BootStage { .. }
        | Event::Progress { .. }
        | Event::PeerUp { .. }
        | Event::PeerDown { .. } => false,
        _ => true,
    }
}

/// Returns the client of an event, the address that DHCP names for it, and the step in words.
fn describe(event: &Event) -> Option<(Client, Option<Ipv4Addr>, String)> {
    match event {
        Event::Dhcp { mac, class, stage, address, reason } => {
            let shown = address.map_or_default(|address| format!(" {address}"));
            let reason = reason.as_ref().map_or_default(|reason| format!(": {reason}"));
            Some((Client::Mac(mac.parse().ok()?), *address, format!("dhcp {stage}{shown} ({class}){reason}")))
        }
        Event::FileServed { service, name, client, bytes, status, millis } => {
            let client = client.parse::<SocketAddr>().ok()?.ip();
            let name = match Route::of(name) {
                // The rest of such a name is a key and its proof.
                Route::Applicant(rest) => format!("{ROUTE}{}", rest.split('/').next().unwrap_or_default()),
                Route::Script | Route::Boot(_) | Route::Foreign(..) | Route::Report | Route::File(_) => {
                    name.clone()
                }
                _ => return None,
            };
            let size = if *bytes > 0 { format!(", {bytes} bytes in {millis} ms") } else { String::new() };
            Some((
                Client::Number(number_in(client)),
                None,
                format!("{service} from {client}: {status}{size}: /{name}"),
            ))
        }
        _ => None,
    }
}

pub(crate) struct Recorder {
    pub(crate) records: Receiver<Arc<Record>>,
    pub(crate) journal: Journal,
}

impl Task for Recorder {
    const NAME: &'static str = "recorder";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        while let Some(record) = event::next(&mut self.records).await {
            self.journal.add(record, Instant::now());
        }
        anyhow::bail!("the node's events have ended")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn mac(number: u16) -> Mac {
        Mac([2, 0, 0, 0, number.to_be_bytes()[0], number.to_be_bytes()[1]])
    }

    fn dhcp(number: u16, stage: &str) -> Event {
        let address = Some([172, 20, 0, 9].into());
        Event::Dhcp {
            mac: mac(number).to_string(),
            class: "bios-pxe".into(),
            stage: stage.into(),
            address,
            reason: None,
        }
    }

    fn journal(events: impl IntoIterator<Item = Event>) -> Journal {
        let journal = Journal::default();
        let start = Instant::now();
        for (at, event) in (0..).zip(events) {
            journal
                .add(Arc::new(Record { at, from: String::new(), event }), start + Duration::from_millis(at));
        }
        journal
    }

    #[test]
    fn a_boot_has_the_files_of_its_address_but_no_proof_and_no_repetition() {
        let file = |name: &str| Event::FileServed {
            service: "http".into(),
            name: name.into(),
            client: "172.20.0.9:1024".into(),
            bytes: 0,
            status: "200".into(),
            millis: 1,
        };
        let exchange = ["discover", "offer", "discover", "offer"].map(|stage| dhcp(1, stage));
        let journal =
            journal(exchange.into_iter().chain(["metrics", "member/claim/MAC/KEY/PROOF"].map(file)));
        let texts: Vec<_> = journal.steps(mac(1), None).into_iter().map(|step| step.text).collect();
        let expected = [
            "dhcp discover 172.20.0.9 (bios-pxe) (2 times)",
            "dhcp offer 172.20.0.9 (bios-pxe) (2 times)",
            "http from 172.20.0.9: 200: /member/claim",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn a_boot_has_the_files_of_its_ipv6_address() {
        let file = Event::FileServed {
            service: "http".into(),
            name: "member/claim".into(),
            client: "[fd12::ac14:9]:1024".into(),
            bytes: 0,
            status: "200".into(),
            millis: 1,
        };
        let steps = journal([dhcp(1, "ack"), file]).steps(mac(1), None);
        assert_eq!(steps[1].text, "http from fd12::ac14:9: 200: /member/claim");
    }

    #[test]
    fn the_latest_clients_and_steps_stay() {
        let crowd = (0..1000).map(|number| dhcp(number, "offer"));
        let journal = journal(crowd.chain((0..100).map(|step| dhcp(999, &step.to_string()))));
        assert!(journal.0.lock().clients.len() <= MAX_CLIENTS);
        assert_eq!([0, 900, 999].map(|number| journal.steps(mac(number), None).len()), [0, 1, MAX_STEPS]);
    }
}
