//! Activates an operator's orders to boot a foreign image once.

use std::time::{Duration, Instant};

use anyhow::Context;
use fabric::store::Store;
use fabric::swarm::SwarmHandle;
use model::foreign::{is_local_disk, once};
use model::release::find_release;

use crate::content;
use crate::content::foreign::servable;
use crate::subjects::{ForeignReleases, Reader};

/// How long nodes may take to find a version that was not in use, and how often this one looks.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Activates the orders for `machines` to boot `image`.
///
/// # Errors
/// If no node has the image, or an order has been replaced.
pub(super) async fn activate(
    images: &Reader<ForeignReleases>,
    store: &Store,
    swarm: &SwarmHandle,
    image: &str,
    machines: &[String],
) -> anyhow::Result<()> {
    if !swarm.heads(|heads| is_local_disk(heads, image)) {
        let (id, began) = (swarm.heads(|heads| find_release(heads, image, None))?, Instant::now());
        while let Err(why) = servable(images, store, swarm, id).await {
            anyhow::ensure!(
                began.elapsed() < TIMEOUT,
                "{why}: run `bootfabric up` on the computer that added it"
            );
            tokio::time::sleep(POLL).await;
        }
    }
    let signed = swarm.heads(|heads| once::signed(heads, model::publish::now()));
    let orders = machines.iter().map(|machine| {
        let order = signed.get(&once::head(machine)).filter(|order| order.image == image);
        order.map(|order| order.id).with_context(|| {
            format!("another operator has just changed the next boot of {machine}: try again")
        })
    });
    let orders = orders.collect::<anyhow::Result<Vec<_>>>()?;
    Ok(content::once::activate(swarm, &orders).await?)
}
