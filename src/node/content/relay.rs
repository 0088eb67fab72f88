//! Reads the files of a foreign image from the nodes that keep them. It verifies each chunk, and stores none.

use std::collections::HashSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use machine::lazy_root::Holder;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::holders::Holders;
use crate::subjects::ForeignImage;
use crate::transfer::direct::DirectDownloader;
use crate::transfer::distant::{DistantFetcher, RUN};

/// Timeout without data. Clients give up after about as long.
const STALL: Duration = Duration::from_secs(30);
/// Pause after all nodes were asked in vain.
const RETRY: Duration = Duration::from_millis(500);

/// Streams the files of a third-party image from other nodes to a client. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Relay {
    pub(crate) distant: DistantFetcher,
    pub(crate) holders: Holders,
}

impl Relay {
    /// Writes a `range` of the files of an image to `out`. If a node fails or crawls, it continues with another one.
    ///
    /// # Errors
    /// If no node sends the next chunk for a while, or `out` fails.
    pub(crate) async fn copy(
        &self,
        image: &ForeignImage,
        mut range: Range<u64>,
        out: &mut (impl AsyncWrite + Unpin),
    ) -> anyhow::Result<()> {
        let index = &image.index;
        let mut direct = DirectDownloader::default();
        let mut asked = HashSet::new();
        let mut progressed = Instant::now();
        direct.set(self.services(image));
        let mut longest = RUN;
        while !range.is_empty() {
            ensure!(progressed.elapsed() < STALL, "no node has sent a part of it for {} s", STALL.as_secs());
            let Some(holder) = direct.next(&mut asked) else {
                tokio::time::sleep(RETRY).await;
                direct.set(self.services(image));
                asked.clear();
                continue;
            };
            let run = index.covering(range.start..range.end.min(range.start + longest));
            // If this fails, ask for one chunk: a node that repairs its copy may lack only a later one.
            longest = 1;
            let before = range.start - index.byte_range(run).context("the blob is shorter")?.start;
            let bytes = direct.fetch(holder, index, run.chunks()).await.0.concat();
            let end = (bytes.len() as u64).min(before + (range.end - range.start));
            if let Some(wanted @ [_, ..]) = bytes.get(usize::try_from(before)?..usize::try_from(end)?) {
                out.write_all(wanted).await?;
                range.start += wanted.len() as u64;
                progressed = Instant::now();
                longest = RUN;
                asked.clear();
            }
        }
        Ok(out.flush().await?)
    }

    /// Returns the services of the nodes that have the files, best first.
    fn services(&self, image: &ForeignImage) -> Vec<Holder> {
        self.holders
            .of_release(&image.known)
            .iter()
            .filter_map(|node| self.distant.service_of(node))
            .collect()
    }
}
