//! One request: fetches a run of chunks, has it verified and stored, and reports the result.

use std::ops::Range;

use tokio_util::sync::CancellationToken;

use super::SharedBlob;
use super::progress::FetchError;
use crate::bitfield::Run;
use crate::exchange::ban::BadChunk;
use crate::exchange::core::{Failure, RequestId};
use crate::exchange::source::{ChunkSource, SourceError, repeats_wrong_chunk};
use crate::id::{BlobId, Hash, NodeId};
use crate::store::{StoreError, WriteError};

/// Runs of at most this many bytes are hashed and written by the task that fetched them.
/// That takes some ten microseconds for 32 KiB; handing them to another thread and back costs as much, and wakes two
/// threads instead of none.
const SHORT: u64 = 256 * 1024;

/// A request to carry out.
pub(super) struct Transfer {
    pub(super) id: RequestId,
    pub(super) peer: NodeId,
    pub(super) source: std::sync::Arc<dyn ChunkSource>,
    pub(super) blob: SharedBlob,
    pub(super) run: Run,
    pub(super) bytes: Range<u64>,
    pub(super) buffer: Vec<u8>,
    pub(super) cancel: CancellationToken,
}

/// The result of a request.
pub(super) struct TransferResult {
    pub(super) id: RequestId,
    pub(super) peer: NodeId,
    pub(super) blob: BlobId,
    /// Chunks that the store holds now.
    pub(super) kept: Vec<Run>,
    pub(super) result: Result<(), Failure>,
    /// The store failed: the fetch cannot continue.
    pub(super) fatal: Option<FetchError>,
    pub(super) buffer: Vec<u8>,
}

impl Transfer {
    /// Carries the request out. Never fails and never panics; returns early if cancelled.
    pub(super) async fn run(self) -> TransferResult {
        let source = std::sync::Arc::clone(&self.source);
        let blob = SharedBlob::clone(&self.blob);
        let cancel = self.cancel.clone();
        let mut ended = self.fetch().await;
        if let Err(Failure::BadChunk(proof)) = ended.result
            && let Some(chunk) = blob.index().entry(proof.chunk)
        {
            let lies = cancel.run_until_cancelled(repeats_wrong_chunk(&*source, &proof.blob, &chunk)).await;
            if lies != Some(true) {
                ended.result = Err(Failure::Damaged(proof));
            }
        }
        ended
    }

    /// Fetches the run and stores its good chunks.
    async fn fetch(mut self) -> TransferResult {
        let id = self.id;
        let peer = self.peer;
        let blob = self.blob.id();
        let failed = |failure| TransferResult {
            id,
            peer,
            blob,
            kept: Vec::new(),
            result: Err(failure),
            fatal: None,
            buffer: Vec::new(),
        };
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let fetched = tokio::select! {
            fetched = self.source.fetch(&blob, self.bytes.clone(), &mut buffer) => fetched,
            () = self.cancel.cancelled() => return failed(Failure::Transport("cancelled".into())),
        };
        if self.bytes.end - self.bytes.start <= SHORT {
            return self.store(buffer, fetched);
        }
        let stored = tokio::task::spawn_blocking(move || self.store(buffer, fetched)).await;
        stored.unwrap_or_else(|error| failed(Failure::Local(error.to_string())))
    }

    /// Gives the complete chunks of the answer to the store, which verifies them.
    fn store(&self, mut buffer: Vec<u8>, fetched: Result<(), SourceError>) -> TransferResult {
        let run = self.whole_chunks(&mut buffer);
        let written =
            if run.count == 0 { Ok(()) } else { self.blob.write_run(run.first, &buffer).map(|_| ()) };
        let kept = match &written {
            Ok(()) => vec![run],
            Err(_) => self.blob.have().runs_in(run.chunks()).into_iter().map(Run::from).collect(),
        };
        let mut fatal = None;
        let result = match (written, fetched) {
            (Ok(()), Ok(())) if run == self.run => Ok(()),
            (Ok(()), Ok(())) => {
                Err(Failure::Protocol("the answer is shorter than the requested range".into()))
            }
            (Ok(()), Err(error)) => Err(failure(error)),
            (Err(WriteError::BadChunk { chunk, .. }), _) => Err(self.blame(&buffer, chunk)),
            (Err(error @ WriteError::Length { .. }), _) => Err(Failure::Protocol(error.to_string())),
            (Err(WriteError::Store(error)), _) => {
                let words = with_causes(&error);
                fatal = Some(error.into());
                Err(Failure::Local(words))
            }
        };
        TransferResult { id: self.id, peer: self.peer, blob: self.blob.id(), kept, result, fatal, buffer }
    }

    /// Returns the failure for `chunk`, which the store refused. Blames the sender only if the wrong hash can be shown.
    fn blame(&self, buffer: &[u8], chunk: u32) -> Failure {
        let blob = self.blob.id();
        let Some(entry) = self.blob.index().entry(chunk) else {
            return Failure::Local(format!("blob {blob} has no chunk {chunk}"));
        };
        let in_buffer = |at: u64| usize::try_from(at.checked_sub(self.bytes.start)?).ok();
        let ends = in_buffer(entry.range().start).zip(in_buffer(entry.range().end));
        let Some(sent) = ends.and_then(|(from, to)| buffer.get(from..to)) else {
            return Failure::Local(format!("chunk {chunk} of blob {blob} is not part of the run"));
        };
        let expected = entry.id.0;
        let got = Hash::of(sent);
        if expected == got {
            // The store found the chunk wrong a moment ago.
            return Failure::Local(format!("chunk {chunk} of blob {blob} changed in this machine's memory"));
        }
        Failure::BadChunk(BadChunk { blob, chunk, expected, got })
    }

    /// Cuts `buffer` down to its complete chunks and returns their run.
    fn whole_chunks(&self, buffer: &mut Vec<u8>) -> Run {
        let index = self.blob.index();
        let first = self.run.first;
        let came = self.bytes.start.saturating_add(buffer.len() as u64);
        let whole = self.run.chunks().take_while(|&chunk| index.offset(chunk + 1) <= came).count();
        let count = u32::try_from(whole).unwrap_or(0);
        let bytes = index.offset(first + count) - index.offset(first);
        buffer.truncate(usize::try_from(bytes).unwrap_or(0));
        Run { first, count }
    }
}

fn failure(error: SourceError) -> Failure {
    match error {
        SourceError::NotHeld => Failure::NotHeld,
        SourceError::Refused { retry_after } => Failure::Refused { retry_after },
        SourceError::Protocol(why) => Failure::Protocol(why),
        error @ (SourceError::Unreachable(_) | SourceError::Stalled { .. }) => {
            Failure::Transport(error.to_string())
        }
    }
}

/// Returns an error and its causes on one line.
fn with_causes(error: &StoreError) -> String {
    let mut words = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(next) = cause {
        words.push_str(&format!(": {next}"));
        cause = next.source();
    }
    words
}
