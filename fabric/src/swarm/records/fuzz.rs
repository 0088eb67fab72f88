//! Entry point for `tests/fuzz`. The program does not call it.

use std::time::{Duration, Instant};

use super::batch::{Body, Signer};
use super::table::Table;
use crate::swarm::replicate::Replicated;
use crate::swarm::{FabricTag, NodeKey};

/// Signs records and merges them into a small table. Each part has an author, seconds to wait, and a body.
pub fn records(parts: &[&[u8]]) -> Option<()> {
    let signer = |author: u8| {
        Some(Signer { key: NodeKey::from_bytes(&[author % 4; 32]).ok()?, tag: FabricTag::of(b"fuzz") })
    };
    let mut table = Table::with_capacity(signer(0)?, 4);
    table.set_eviction_order(vec![2, 3, 1]);
    let mut now = Instant::now();
    for part in parts {
        let (&[author, seconds], body) = part.split_first_chunk()?;
        now += Duration::from_secs(seconds.into());
        table.expire(now);
        let body = Body::decode(body)?;
        let batch = signer(author)?.sign([&body].into_iter()).ok()?;
        assert_eq!(table.merge(&batch, now).err().and_then(|refused| refused.offence), None);
        table.renew(now);
        assert!(table.topic(body.topic, now).len() <= table.len());
    }
    (table.len() > 0).then_some(())
}
