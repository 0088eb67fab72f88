//! Replicates the [lost heads](fabric::heads::Heads::lost), which have lost a conflict, and protects the objects that they name.
//!
//! Only the nodes that held a head see it lose, and the table of heads replicates only winners. So records carry the
//! signed loser, and each node judges it by its own table.
//!
//! [`ConflictRelay`] reads `heads` and the records of lost heads, and writes no subject (state that the node's tasks share).
//! Aborting it loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use fabric::heads::KnownHead;
use fabric::id::{Hash, ObjectId};
use fabric::swarm::{MAX_VALUE, NewRecord, Record};
use fabric::trust::{Head, SignedSettings};
use model::settings::remember_settings;
use tokio::time::sleep;

use crate::content::fetch::Fetcher;
use crate::subjects::{Reader, Revision, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{Contents, Topic};
use crate::topic::{self, LOST_HEADS};

/// Prefix of the store's own heads that keep lost rollouts.
const STORE_HEAD_PREFIX: &str = "lost.";
/// Most heads that a node writes records for. The others follow when these are settled.
const MAX_SENT: usize = 256;
/// The heads that are sent first. They decide what machines boot, and one command signs few of them.
const URGENT: [&str; 4] = [Head::CONFIG, rollout::HEAD, "version/", "image/"];
/// Longest random delay, per member, before a node writes records. All nodes see a head lose at the same time,
/// and without a delay all would write them.
const SPREAD: Duration = Duration::from_millis(50);
const LONGEST_SPREAD: Duration = Duration::from_secs(20);
/// Interval between checks whether records have expired, or a missing object has become available.
const CHECK: Duration = Duration::from_secs(60);

/// The signed heads that have lost a conflict on some node.
pub(crate) struct LostHeads(BTreeSet<Bytes>);

impl Contents for LostHeads {
    const TOPIC: u8 = LOST_HEADS;

    fn decode(records: Vec<Record>) -> Self {
        Self(join(&records))
    }
}

pub(crate) struct ConflictRelay {
    pub(crate) fetcher: Fetcher,
    pub(crate) heads: Reader<Revision>,
    pub(crate) lost: Topic<LostHeads>,
}

impl Task for ConflictRelay {
    const NAME: &'static str = "conflicts";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut has_kept = true;
        let mut read_at = None;
        let mut merged = BTreeSet::new();
        loop {
            // Reading a topic takes time in a large table, and heads change often.
            let revision = Some(self.lost.revision());
            if read_at != revision {
                read_at = revision;
                let received = self.received().await;
                for signed in received.difference(&merged) {
                    // Fails for a head that loses. The table then keeps it as lost, if the winner's signer did not know of it.
                    let _ = self.fetcher.swarm.put_heads(std::slice::from_ref(signed)).await;
                }
                merged = received;
            }
            let mut lost: Vec<KnownHead> = self.fetcher.swarm.heads(|heads| heads.lost().cloned().collect());
            lost.sort_by_cached_key(|known| !URGENT.iter().any(|prefix| known.head.name.starts_with(prefix)));
            if has_kept || !lost.is_empty() {
                has_kept = !lost.is_empty();
                let (protected, ()) = tokio::join!(self.protect(&lost), self.send(&lost));
                if let Err(error) = protected {
                    tracing::info!("a change that is in conflict has not arrived: {error:#}");
                }
            }
            tokio::select! {
                () = any_change([&mut self.heads, &mut self.lost]) => {}
                () = sleep(CHECK), if !lost.is_empty() => {}
            }
        }
    }
}

impl ConflictRelay {
    async fn received(&self) -> BTreeSet<Bytes> {
        self.lost.read().await.0
    }

    /// Writes the records of those heads for which no node has written any.
    async fn send(&self, lost: &[KnownHead]) {
        let missing = || async {
            let received = self.received().await;
            lost.iter().take(MAX_SENT).filter(|known| !received.contains(&known.bytes)).collect::<Vec<_>>()
        };
        if lost.is_empty() || missing().await.is_empty() {
            return;
        }
        let members = u32::try_from(self.fetcher.swarm.members().len()).unwrap_or(u32::MAX);
        sleep(SPREAD.saturating_mul(members).min(LONGEST_SPREAD).mul_f32(fastrand::f32())).await;
        let records = missing().await.into_iter().flat_map(|known| split(&known.bytes)).collect();
        if let Err(error) = self.lost.write(records).await {
            tracing::warn!(%error, "cannot tell other nodes of a conflict");
        }
    }

    /// Keeps the lost rollouts and configurations, so that an operator can choose them on any computer.
    async fn protect(&self, lost: &[KnownHead]) -> anyhow::Result<()> {
        let store = &self.fetcher.store;
        let objects = |prefix: &'static str| {
            let heads = lost.iter().filter(move |known| known.head.name.starts_with(prefix));
            heads.filter_map(|known| known.head.object()).collect::<BTreeSet<ObjectId>>()
        };
        let rollouts = objects(rollout::HEAD);
        for (name, id) in store.heads()? {
            if name.starts_with(STORE_HEAD_PREFIX) && !rollouts.contains(&id) {
                store.remove_head(&name)?;
            }
        }
        let mut done = Ok(());
        for id in rollouts {
            done = done.and(self.protect_rollout(id).await);
        }
        for id in objects(Head::CONFIG) {
            done = done.and(self.protect_settings(id).await);
        }
        done
    }

    async fn protect_rollout(&self, id: ObjectId) -> anyhow::Result<()> {
        let name = format!("{STORE_HEAD_PREFIX}{id}");
        if self.fetcher.store.head(&name)?.is_none() {
            self.fetcher.object(id).await?;
            self.fetcher.store.set_head(&name, &id)?;
        }
        Ok(())
    }

    async fn protect_settings(&self, id: ObjectId) -> anyhow::Result<()> {
        let fetcher = &self.fetcher;
        let settings = SignedSettings::decode(&fetcher.object(id).await?)?.verify(&fetcher.trust_root)?;
        if let Some(configuration) = settings.configuration {
            fetcher.configuration(configuration).await?;
        }
        remember_settings(&fetcher.store, id, &settings).map(drop)
    }
}

/// Returns the records that carry a signed head. The key of each is the head's hash, and the number of the part.
fn split(signed: &[u8]) -> Vec<NewRecord> {
    let hash = Hash::of(signed);
    let record = |(number, part): (u8, &[u8])| {
        topic::record(LOST_HEADS, [hash.as_bytes().as_slice(), &[number]].concat(), part.to_vec())
    };
    (0..).zip(signed.chunks(MAX_VALUE)).map(record).collect()
}

/// Returns the signed heads of which one node has written all parts.
fn join(records: &[Record]) -> BTreeSet<Bytes> {
    let mut heads = BTreeMap::<_, BTreeMap<u8, &[u8]>>::new();
    for record in records {
        if let Some((number, hash)) = record.key.split_last() {
            heads.entry((hash, record.author)).or_default().insert(*number, &record.value);
        }
    }
    let mut whole = BTreeSet::new();
    for ((hash, _), parts) in heads {
        let signed = parts.into_values().collect::<Vec<_>>().concat();
        if Hash::of(&signed).as_bytes() == hash {
            whole.insert(Bytes::from(signed));
        }
    }
    whole
}

#[cfg(test)]
mod tests {
    use fabric::id::NodeId;

    use super::*;

    #[test]
    fn a_head_arrives_whole_although_another_node_writes_wrong_parts() {
        let signed: Vec<u8> = (0..=255).cycle().take(2 * MAX_VALUE + 1).collect();
        let written_by = |author: u8| {
            let author = NodeId(Hash::of(&[author]));
            let record = |NewRecord { topic, key, value, .. }| Record {
                topic,
                key,
                author,
                value,
                age: Duration::ZERO,
            };
            split(&signed).into_iter().rev().map(record).collect::<Vec<_>>()
        };
        let mut wrong = written_by(2);
        wrong[1].value.reverse();
        assert!(join(&wrong).is_empty() && join(&written_by(1)[1..]).is_empty());
        assert_eq!(join(&[wrong, written_by(1)].concat()), [Bytes::from(signed.clone())].into());
    }
}
