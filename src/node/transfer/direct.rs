//! Fetches verified chunks over HTTP from a list of nodes, which need not be peers.
//!
//! Uses neither a store nor the exchange (the usual transfer of chunks between peers).

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use fabric::content::BlobIndex;
use fabric::exchange::http::TlsAccess;
use fabric::exchange::source::repeats_wrong_chunk;
use fabric::exchange::{ChunkSource, HttpSource, SourceError};
use fabric::id::Hash;
use fabric::tls::TlsClient;
use machine::lazy_root::Holder;

use super::ranking::{Outcome, Ranking};

/// The verified chunks of an answer, and how the request has ended.
type Answer = (Vec<Vec<u8>>, Outcome);

/// The nodes to ask, and the connections to them.
#[derive(Default)]
pub(crate) struct DirectDownloader {
    ranking: Ranking,
    sources: HashMap<Holder, Arc<HttpSource>>,
    /// The node that has last sent a wrong chunk.
    wrong: Option<SocketAddr>,
}

impl DirectDownloader {
    /// Takes a new list of nodes, the best first.
    pub(crate) fn set(&mut self, holders: Vec<Holder>) {
        self.ranking.set(holders);
        self.sources.retain(|holder, _| self.ranking.holders().contains(holder));
    }

    /// Returns the next node to ask, and adds it to those that were `asked`.
    pub(crate) fn next(&self, asked: &mut HashSet<Holder>) -> Option<Holder> {
        let holder = self.ranking.next(Instant::now(), asked)?.clone();
        asked.insert(holder.clone());
        Some(holder)
    }

    /// Asks `holder` for `chunks`, and other nodes too if it is late.
    ///
    /// Returns the verified chunks up to the first wrong one, and how the request to `holder` has ended.
    pub(crate) async fn fetch(&mut self, holder: Holder, index: &BlobIndex, chunks: Range<u32>) -> Answer {
        let began = Instant::now();
        let bytes = index.byte_range(chunks.clone().into()).map_or(0, |range| range.end - range.start);
        let mut first = std::pin::pin!(ask(self.source(&holder), index, chunks.clone()));
        let race_at = self.ranking.race_at(began, bytes);
        let (good, outcome) = match tokio::time::timeout_at(race_at.into(), &mut first).await {
            Ok(answer) => answer,
            Err(_) => self.race(first, &holder, index, chunks).await,
        };
        let now = Instant::now();
        if outcome == Outcome::Delivered && now >= race_at {
            self.ranking.raced_in_vain(now, now - began);
        }
        self.note(holder, outcome);
        (good, outcome)
    }

    /// Asks one node after the other for `chunks`, until one delivers or the `first` request, to `holder`, ends.
    async fn race(
        &mut self,
        mut first: impl Future<Output = Answer> + Unpin,
        holder: &Holder,
        index: &BlobIndex,
        chunks: Range<u32>,
    ) -> Answer {
        let mut asked = HashSet::from([holder.clone()]);
        while let Some(rival) = self.next(&mut asked) {
            tokio::select! {
                answer = &mut first => {
                    if answer.1 == Outcome::Delivered {
                        self.note(rival, Outcome::Outrun);
                    }
                    return answer;
                }
                (good, outcome) = ask(self.source(&rival), index, chunks.clone()) => {
                    self.note(rival, outcome);
                    if outcome == Outcome::Delivered {
                        return (good, Outcome::Outrun);
                    }
                }
            }
        }
        first.await
    }

    /// Returns a node that has sent a wrong chunk since the last call.
    pub(crate) fn take_wrong(&mut self) -> Option<SocketAddr> {
        self.wrong.take()
    }

    fn note(&mut self, holder: Holder, outcome: Outcome) {
        if matches!(outcome, Outcome::Damaged | Outcome::WrongBytes) {
            self.wrong = Some(holder.address);
        }
        self.ranking.note(Instant::now(), holder, outcome);
    }

    fn source(&mut self, holder: &Holder) -> Option<Arc<HttpSource>> {
        if !self.sources.contains_key(holder) {
            let source = match &holder.private {
                None => HttpSource::new(holder.address),
                Some((node, token)) => {
                    let secure = Arc::new(TlsClient::for_node(*node).ok()?);
                    HttpSource::private(holder.address, TlsAccess { secure, token: token.clone() })
                }
            };
            self.sources.insert(holder.clone(), Arc::new(source));
        }
        self.sources.get(holder).cloned()
    }
}

/// Requests `chunks` from one node, and verifies them. Tells the node if one is wrong.
async fn ask(source: Option<Arc<HttpSource>>, index: &BlobIndex, chunks: Range<u32>) -> Answer {
    let mut good = Vec::new();
    let Some((source, range)) = source.zip(index.byte_range(chunks.clone().into())) else {
        return (good, Outcome::Declined);
    };
    let mut bytes = Vec::new();
    let outcome = match source.fetch(&index.blob(), range, &mut bytes).await {
        Ok(()) => Outcome::Delivered,
        Err(SourceError::NotHeld | SourceError::Refused { .. }) => Outcome::Declined,
        Err(_) => Outcome::Failed,
    };
    let mut rest = bytes.as_slice();
    for chunk in chunks.map_while(|chunk| index.entry(chunk)) {
        let Some((data, after)) = rest.split_at_checked(chunk.len as usize) else { break };
        if Hash::of(data) != chunk.id.0 {
            let lies = repeats_wrong_chunk(&*source, &index.blob(), &chunk).await;
            return (good, if lies { Outcome::WrongBytes } else { Outcome::Damaged });
        }
        good.push(data.to_vec());
        rest = after;
    }
    (good, outcome)
}

#[cfg(test)]
mod tests;
