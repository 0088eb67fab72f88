//! Fetches verified chunks from a list of nodes, without the exchange and without a store. They need not be peers.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use fabric::content::BlobIndex;
use fabric::exchange::http::TlsAccess;
use fabric::exchange::{ChunkSource, HttpSource, SourceError};
use fabric::id::Hash;
use fabric::tls::TlsClient;
use machine::lazy_root::Holder;

use super::ranking::{Outcome, Ranking};

/// The nodes to ask, and the connections to them.
#[derive(Default)]
pub(crate) struct Direct {
    ranking: Ranking,
    sources: HashMap<Holder, HttpSource>,
}

impl Direct {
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

    /// Asks `holder` for `chunks`. Returns those that are right, up to the first that is not.
    pub(crate) async fn fetch(
        &mut self,
        holder: Holder,
        index: &BlobIndex,
        chunks: Range<u32>,
    ) -> (Vec<Vec<u8>>, Outcome) {
        let mut bytes = Vec::new();
        let answer = match self.source(&holder).zip(index.byte_range(chunks.clone().into())) {
            Some((source, range)) => source.fetch(&index.blob(), range, &mut bytes).await,
            None => Err(SourceError::NotHeld),
        };
        let (mut good, mut rest) = (Vec::new(), bytes.as_slice());
        let mut outcome = match answer {
            Ok(()) => Outcome::Delivered,
            Err(SourceError::NotHeld | SourceError::Refused { .. }) => Outcome::Declined,
            Err(_) => Outcome::Failed,
        };
        for chunk in chunks.map_while(|chunk| index.entry(chunk)) {
            let Some((data, after)) = rest.split_at_checked(chunk.len as usize) else { break };
            if Hash::of(data) != chunk.id.0 {
                outcome = Outcome::WrongBytes;
                break;
            }
            good.push(data.to_vec());
            rest = after;
        }
        self.ranking.note(Instant::now(), holder, outcome);
        (good, outcome)
    }

    fn source(&mut self, holder: &Holder) -> Option<&HttpSource> {
        if !self.sources.contains_key(holder) {
            let source = match &holder.private {
                None => HttpSource::new(holder.address),
                Some((node, token)) => {
                    let secure = Arc::new(TlsClient::for_node(*node).ok()?);
                    HttpSource::private(holder.address, TlsAccess { secure, token: token.clone() })
                }
            };
            self.sources.insert(holder.clone(), source);
        }
        self.sources.get(holder)
    }
}
