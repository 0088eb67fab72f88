//! Asks a machine how it differs from its configuration. The machine's replicated state names only the first differences.

use std::time::Duration;

use fabric::swarm::{NodeKey, SwarmHandle};
use linux::mac::Mac;
use model::drift::Difference;
use tokio::time::timeout;

use super::ask::get;
use crate::serve::route::DIFFERENCES;
use crate::subjects::{Configured, Reader};

/// How long the machine may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Finds the differences of any machine.
#[derive(Clone)]
pub(crate) struct Differences {
    pub(crate) swarm: SwarmHandle,
    pub(crate) key: NodeKey,
    pub(crate) own: Reader<Configured>,
}

impl Differences {
    /// Returns the differences of the machine with this `mac`; `None` if it does not answer.
    pub(crate) async fn of(&self, mac: Mac) -> Option<Vec<Difference>> {
        let members = self.swarm.members();
        let member = members.iter().find(|member| member.mac == Some(mac.0))?;
        if member.node == self.swarm.node() {
            return Some(self.own.read(|configured| configured.differences.clone()));
        }
        let answer =
            timeout(TIMEOUT, get(&self.swarm, &self.key, member, DIFFERENCES)).await.ok()?.ok()??;
        serde_json::from_str(&answer).ok()
    }
}
