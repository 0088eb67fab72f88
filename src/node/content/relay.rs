//! Reads the files of a foreign image from the nodes that keep them. It verifies each chunk, and stores none.

use std::collections::HashSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use fabric::content::BlobIndex;
use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use fabric::tls::pass;
use machine::lazy_root::Holder;
use model::ports::bulk_port;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::holders;
use crate::topic::HOLDERS;
use crate::transfer::direct::Direct;

/// Bytes of one request, about as many as peers ask each other for.
const RUN: u64 = 1 << 20;
/// Timeout without data. Clients give up after about as long.
const STALL: Duration = Duration::from_secs(30);
/// Pause after all nodes were asked in vain.
const RETRY: Duration = Duration::from_millis(500);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Relay {
    pub(crate) swarm: SwarmHandle,
    pub(crate) key: NodeKey,
}

impl Relay {
    /// Writes a `range` of a blob to `out`. If a node fails, it continues with another one.
    ///
    /// # Errors
    /// If no node sends the next chunk for a while, or `out` fails.
    pub(crate) async fn copy(
        &self,
        index: &BlobIndex,
        mut range: Range<u64>,
        out: &mut (impl AsyncWrite + Unpin),
    ) -> anyhow::Result<()> {
        let (mut direct, mut asked, mut progressed) = (Direct::default(), HashSet::new(), Instant::now());
        direct.set(self.holders(index).await);
        while !range.is_empty() {
            ensure!(progressed.elapsed() < STALL, "no node has sent a part of it for {} s", STALL.as_secs());
            let Some(holder) = direct.next(&mut asked) else {
                tokio::time::sleep(RETRY).await;
                direct.set(self.holders(index).await);
                asked.clear();
                continue;
            };
            let run = index.covering(range.start..range.end.min(range.start + RUN));
            let before = range.start - index.byte_range(run).context("the blob is shorter")?.start;
            let bytes = direct.fetch(holder, index, run.chunks()).await.0.concat();
            let end = (bytes.len() as u64).min(before + (range.end - range.start));
            if let Some(wanted @ [_, ..]) = bytes.get(usize::try_from(before)?..usize::try_from(end)?) {
                out.write_all(wanted).await?;
                range.start += wanted.len() as u64;
                progressed = Instant::now();
                asked.clear();
            }
        }
        Ok(out.flush().await?)
    }

    /// Returns the nodes that have a blob, in random order, so that they share the load.
    async fn holders(&self, index: &BlobIndex) -> Vec<Holder> {
        let mut nodes = holders::of(&self.swarm, HOLDERS, index.blob().0).await;
        fastrand::shuffle(&mut nodes);
        let holder = |MemberInfo { node, address, http_port, swarm_port, .. }| {
            Some(if self.swarm.is_private() {
                let private = Some((node, pass::sign(&self.key, node)?));
                Holder { address: (address, bulk_port(swarm_port)).into(), private }
            } else {
                Holder { address: (address, http_port).into(), private: None }
            })
        };
        nodes.into_iter().filter_map(holder).collect()
    }
}
