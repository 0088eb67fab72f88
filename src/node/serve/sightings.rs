//! Shares sightings among all members. A sighting is the latest boot step that a node has seen of a machine's firmware.
//!
//! Only one node answers a PXE request, and it may be gone when the machine asks for its voucher. So that node writes a
//! record. Only packets to port 67 count: any user can send one to port 4011.
//!
//! [`SightingWriter`] reads the steps of boots and `heads`. It writes only records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::vouch::BootObservation;
use fabric::codec;
use fabric::swarm::{Record, SwarmHandle};
use fleet::facts::BootStage;
use linux::mac::Mac;
use parking_lot::Mutex;
use pxe::dhcp::class::ClientClass;
use pxe::dhcp::lease::Holder;
use pxe::dhcp::observation::Observation;
use pxe::dhcp::{BootEvent, Stage};
use tokio::sync::Notify;

use super::step::Step;
use crate::subjects::boots::Boots;
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{Contents, Topic};
use crate::topic::{self, SIGHTING, SIGHTINGS};

/// Name of a record in errors.
const RECORD: &str = "sighting";
/// Most machines whose sightings wait to be written: anybody on the switch can invent MAC addresses.
const MAX_WAITING: usize = 4096;
/// A record of this age is not written again for the same boot. Firmware and iPXE each ask for an address.
const FRESH: Duration = Duration::from_secs(60);

/// The sightings of this node that are not written yet.
#[derive(Default)]
pub(crate) struct FirmwareSteps {
    waiting: Mutex<BTreeMap<Mac, BootObservation>>,
    arrived: Notify,
}

impl FirmwareSteps {
    /// Notes what `step` shows of a PXE request.
    pub(super) fn note(&self, step: &Step) {
        let (client, sighting) = match step {
            Step::Dhcp(BootEvent { stage, client: Holder::Client(client), class, address, .. })
                if class.is_some_and(ClientClass::boots) =>
            {
                match (stage, address) {
                    (Stage::Ack, Some(address)) => (client, BootObservation::At(*address)),
                    (Stage::ProxyOffer, _) => (client, BootObservation::Unaddressed),
                    _ => return,
                }
            }
            Step::Observed(Observation::AddressElsewhere { client, address }) => {
                (client, BootObservation::At(*address))
            }
            _ => return,
        };
        if let Some(mac) = client.mac() {
            self.add(Mac(mac), sighting);
        }
    }

    /// Notes if the machine `client`, which has just made a step, has started a third-party image.
    pub(super) fn note_stage(&self, Boots(boots): &Boots, client: &str) {
        if boots.get(client).is_some_and(|boot| boot.progress.stage == BootStage::Foreign)
            && let Ok(mac) = client.parse()
        {
            self.add(mac, BootObservation::OtherImage);
        }
    }

    fn add(&self, mac: Mac, sighting: BootObservation) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < MAX_WAITING {
            waiting.insert(mac, sighting);
            self.arrived.notify_one();
        }
    }
}

/// A sighting in a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen {
    /// Orders the sightings of one machine, whichever node has written them.
    counter: u64,
    pub(crate) sighting: BootObservation,
    age: Duration,
}

/// The last sighting of each machine.
pub(crate) struct Sightings(BTreeMap<Mac, Seen>);

impl Contents for Sightings {
    const TOPIC: u8 = SIGHTINGS;

    fn decode(records: Vec<Record>) -> Self {
        let decode = |record: Record| {
            let (counter, sighting) = codec::decode_prefix(RECORD, &record.value).ok()?;
            Some((Mac(record.key.try_into().ok()?), Seen { counter, sighting, age: record.age }))
        };
        let mut all: Vec<_> = records.into_iter().filter_map(decode).collect();
        all.sort_by_key(|(_, seen)| (seen.counter, seen.sighting == BootObservation::OtherImage));
        Self(all.into_iter().collect())
    }
}

impl Topic<Sightings> {
    /// Returns the last sighting of the machine `mac`.
    pub(crate) async fn last(&self, mac: Mac) -> Option<Seen> {
        let Sightings(mut all) = self.read_some(|key| key == mac.0).await;
        all.remove(&mac)
    }

    /// Keeps a sighting from expiring while its machine, which has proved its boot, waits for an operator.
    pub(crate) async fn renew(&self, mac: Mac, seen: Seen) -> anyhow::Result<()> {
        if seen.age > SIGHTING / 2 {
            self.write(vec![record(mac, seen.counter, seen.sighting)?]).await?;
        }
        Ok(())
    }
}

fn record(mac: Mac, counter: u64, sighting: BootObservation) -> anyhow::Result<fabric::swarm::NewRecord> {
    Ok(topic::record(SIGHTINGS, mac.0.to_vec(), codec::encode(RECORD, &(counter, sighting))?))
}

/// Whether `sighting` needs a new record, given the machine's `last` one.
fn is_news(last: Option<&Seen>, sighting: BootObservation) -> bool {
    match (last, sighting) {
        // The machine can get no voucher anyway.
        (None | Some(Seen { sighting: BootObservation::OtherImage, .. }), BootObservation::OtherImage) => {
            false
        }
        (Some(Seen { sighting: BootObservation::At(_), age, .. }), BootObservation::Unaddressed) => {
            *age > FRESH
        }
        _ => last.is_none_or(|last| last.sighting != sighting || last.age > FRESH),
    }
}

pub(crate) struct SightingWriter {
    pub(crate) swarm: SwarmHandle,
    pub(crate) steps: Arc<FirmwareSteps>,
    pub(crate) sightings: Topic<Sightings>,
}

impl Task for SightingWriter {
    const NAME: &'static str = "sightings";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            self.steps.arrived.notified().await;
            let waiting = std::mem::take(&mut *self.steps.waiting.lock());
            if self.swarm.heads(|heads| heads.admission_id().is_some())
                && let Err(error) = self.write(waiting).await
            {
                tracing::warn!("cannot tell the other nodes which machines boot: {error:#}");
            }
        }
    }
}

impl SightingWriter {
    async fn write(&self, waiting: BTreeMap<Mac, BootObservation>) -> anyhow::Result<()> {
        let is_waiting = |key: &[u8]| key.try_into().is_ok_and(|mac| waiting.contains_key(&Mac(mac)));
        let Sightings(known) = self.sightings.read_some(is_waiting).await;
        let mut records = Vec::new();
        for (mac, sighting) in waiting {
            let last = known.get(&mac);
            if is_news(last, sighting) {
                records.push(record(mac, last.map_or(0, |last| last.counter.saturating_add(1)), sighting)?);
            }
        }
        if !records.is_empty() {
            self.sightings.write(records).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::step::examples::dhcp;

    const MAC: &str = "52:54:00:00:00:01";

    #[test]
    fn only_an_answer_to_firmware_on_port_67_is_a_sighting() {
        for (class, stage, expected) in [
            ("bios-ipxe", Stage::Ack, Some(BootObservation::At([10, 77, 0, 30].into()))),
            ("bios-ipxe", Stage::ProxyOffer, Some(BootObservation::Unaddressed)),
            ("bios-ipxe", Stage::Request, None),
            ("bios-ipxe", Stage::ProxyAck, None),
            ("plain", Stage::Ack, None),
        ] {
            let steps = FirmwareSteps::default();
            steps.note(&dhcp(MAC, class, stage, 30));
            assert_eq!(steps.waiting.lock().pop_first().map(|(_, seen)| seen), expected, "{class} {stage:?}");
        }
    }
}
