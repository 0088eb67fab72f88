//! Forgets the activations of one-time boots when this node loses its link, or its computer is suspended.
//!
//! An activation is the record that makes a one-time boot (an order) pending; a second record marks the order as done.
//! While this node is away, the machine may boot from another node, and a power failure may erase every record of that.
//! If this node then brought the activation back, the installer would run again. If a peer has kept running, that peer
//! sends both records again.
//!
//! [`LinkLossWatch`] reads `link`, `members` and `settings`. It writes no subject.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context;
use fabric::swarm::SwarmHandle;
use linux::interface::has_link;
use linux::mac::Mac;
use model::foreign::once::{self, Orders};
use pxe::dhcp::ClientKey;
use pxe::link_changes::LinkChanges;

use super::{key, pending};
use crate::subjects::{ActiveSettings, Link, Member, Reader, Shared};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::topic::ACTIVE_ORDERS;

pub(crate) struct LinkLossWatch {
    pub(crate) swarm: SwarmHandle,
    pub(crate) link: Reader<Link>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
}

impl Task for LinkLossWatch {
    const NAME: &'static str = "absence";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        self.swarm.forget_after_suspend(ACTIVE_ORDERS).await;
        let changes = LinkChanges::open().context("cannot watch the link")?;
        let mut had_link = true;
        loop {
            let has_link = has_link(&self.link.get().name);
            if had_link && !has_link {
                self.forget_activations().await;
            }
            had_link = has_link;
            changes.any().await;
        }
    }
}

impl LinkLossWatch {
    async fn forget_activations(&self) {
        let members: Vec<String> = self.members.get().iter().map(|member| self.head_of(member)).collect();
        let orders = pending(&self.swarm).await;
        let kept = only_served_here(&orders, &members);
        if kept.len() < orders.len() {
            tracing::warn!(
                "the link is down, so one-time boots count only if another node keeps running: check `bootfabric boot ls` \
                 when it is back"
            );
        }
        self.swarm.forget_records(ACTIVE_ORDERS, kept).await;
    }

    /// Returns the name of the head that would have an order for the machine of a member.
    fn head_of(&self, member: &Member) -> String {
        let settings = self.settings.get();
        let client = member.info.mac.map(ClientKey::ethernet);
        let listed = settings.as_ref().and_then(|settings| settings.configuration.name_of(client, None));
        once::head(&once::machine(listed, member.info.mac.map(Mac)))
    }
}

/// Returns the keys of the `orders` that no other node can end. `members` has the head of each other node's machine.
///
/// That is the case if the only other node runs on the order's own machine, which cannot boot from itself. These orders
/// must survive: if a cable joins that machine directly to this computer, its reboot takes the link down.
fn only_served_here(orders: &Orders, members: &[String]) -> BTreeSet<Vec<u8>> {
    let alone = orders.iter().filter(|(head, _)| members.iter().all(|member| member == *head));
    alone.map(|(_, order)| key(order.id)).collect()
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;
    use model::foreign::once::Order;

    use super::*;

    #[test]
    fn an_order_outlasts_the_link_only_if_no_other_node_can_boot_its_machine() {
        let order = Order { id: Hash::of(b"order"), image: "installer@1".into() };
        let orders = Orders::from([(once::head("n1"), order)]);
        for (members, kept) in [(&[][..], 1), (&["n1"], 1), (&["n2"], 0), (&["n1", "n2"], 0)] {
            let heads: Vec<String> = members.iter().copied().map(once::head).collect();
            assert_eq!(only_served_here(&orders, &heads).len(), kept, "{members:?}");
        }
    }
}
