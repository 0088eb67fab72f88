//! Notices when a machine must confirm its leases: its link has dropped or returned, or its address has moved.

use std::time::Duration;

use machine::network::netlink;
use pxe::link_changes::LinkChanges;
use tokio::time::{Instant, sleep_until};

use crate::subjects::{Link, Reader};

/// How long the node waits after a change of an interface, so that a link that flaps causes few requests.
const SETTLE: Duration = Duration::from_secs(1);

/// The interface, and how often its link has dropped or returned.
type State = (Link, Option<u32>);

pub(super) struct LinkWatch {
    link: Reader<Link>,
    changes: LinkChanges,
    known: State,
    look_at: Option<Instant>,
}

impl LinkWatch {
    pub(super) fn new(link: Reader<Link>) -> std::io::Result<Self> {
        let changes = LinkChanges::open()?;
        let known = state(&link);
        Ok(Self { link, changes, known, look_at: None })
    }

    /// Waits for a change, without polling. Cancel safe.
    pub(super) async fn changed(&mut self) {
        loop {
            let Some(at) = self.look_at else {
                tokio::select! {
                    () = self.changes.any() => {}
                    () = self.link.changed() => {}
                }
                self.look_at = Some(Instant::now() + SETTLE);
                continue;
            };
            sleep_until(at).await;
            self.look_at = None;
            let present = state(&self.link);
            if present != self.known {
                self.known = present;
                return;
            }
        }
    }
}

fn state(link: &Reader<Link>) -> State {
    let link = link.get();
    let changes = link.index.and_then(|index| netlink::carrier_changes(index).ok());
    (link, changes)
}
