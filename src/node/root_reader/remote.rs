//! Fetches chunks from the nodes that the agent lists, over connections that carry nothing else.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric::content::BlobIndex;
use fabric::exchange::http::TlsAccess;
use fabric::exchange::{ChunkSource, HttpSource, SourceError};
use fabric::id::Hash;
use fabric::tls::TlsClient;
use machine::lazy_root::{Holder, LazyFiles};

use super::log;
use super::ranking::{Outcome, Ranking};

/// How often the agent's list is read at most.
const RELOAD: Duration = Duration::from_millis(500);

pub(super) struct Remote {
    files: LazyFiles,
    ranking: Ranking,
    loaded: Option<Instant>,
    sources: HashMap<Holder, HttpSource>,
    /// The chunk after the last one that arrived, and the bytes that have arrived in a row up to it.
    sequence: (u32, u64),
}

impl Remote {
    pub(super) fn new(files: LazyFiles) -> Self {
        Self { files, ranking: Ranking::default(), loaded: None, sources: HashMap::new(), sequence: (0, 0) }
    }

    /// Returns the bytes that have arrived in a row, if `chunk` continues them.
    pub(super) fn sequence_before(&self, chunk: u32) -> u64 {
        if self.sequence.0 == chunk { self.sequence.1 } else { 0 }
    }

    /// Returns the next node to ask, and adds it to those that were `asked`.
    pub(super) fn next(&mut self, asked: &mut HashSet<Holder>) -> Option<Holder> {
        if self.loaded.is_none_or(|loaded| loaded.elapsed() >= RELOAD) {
            self.loaded = Some(Instant::now());
            self.ranking.set(self.files.holders());
            self.sources.retain(|holder, _| self.ranking.holders().contains(holder));
        }
        let holder = self.ranking.next(Instant::now(), asked)?.clone();
        asked.insert(holder.clone());
        Some(holder)
    }

    /// Asks `holder` for `chunks`. Returns those that are right, up to the first that is not.
    pub(super) async fn fetch(
        &mut self,
        holder: Holder,
        index: &BlobIndex,
        chunks: Range<u32>,
    ) -> Vec<Vec<u8>> {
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
        for chunk in chunks.clone().map_while(|chunk| index.entry(chunk)) {
            let Some((data, after)) = rest.split_at_checked(chunk.len as usize) else { break };
            if Hash::of(data) != chunk.id.0 {
                log::error(&format!(
                    "{} has sent wrong bytes of the root; asking others",
                    holder.address.ip()
                ));
                outcome = Outcome::WrongBytes;
                break;
            }
            good.push(data.to_vec());
            rest = after;
        }
        if let Some(end) = chunks.clone().take(good.len()).next_back() {
            self.sequence = (end + 1, self.sequence_before(chunks.start) + (bytes.len() - rest.len()) as u64);
        }
        self.ranking.note(Instant::now(), holder, outcome);
        good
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
