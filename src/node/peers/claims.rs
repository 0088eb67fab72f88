//! Prevents an admitted member from impersonating another machine.
//!
//! A member describes itself, with a name and a MAC address. Only its key is proven, and the signed heads say for
//! which machine that key is admitted. [`Claims`] reads `settings`, and lets the swarm correct each false description before
//! any other task sees it. It writes no subject (state that the node's tasks share).

use std::collections::BTreeSet;
use std::sync::Arc;

use config::configuration::Configuration;
use config::list::{machine_name, member_name};
use fabric::heads::Heads;
use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, SwarmHandle};
use fabric::trust::Head;
use parking_lot::Mutex;
use pxe::dhcp::ClientKey;

use crate::subjects::{ActiveSettings, Reader, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

/// Most members that the log names. Each is named once.
const MAX_WARNINGS: usize = 256;

pub(crate) struct Claims {
    pub(crate) swarm: SwarmHandle,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
}

impl Task for Claims {
    const NAME: &'static str = "claims";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let warned = Arc::new(Mutex::new(BTreeSet::new()));
        loop {
            if let Some(settings) = self.settings.get() {
                let configuration = Arc::clone(&settings.configuration);
                let warned = Arc::clone(&warned);
                let check = move |member: &MemberInfo, heads: &Heads| {
                    let claimed = falsely_claimed(heads, &configuration, member)?;
                    let admitted = machine_name(heads.name_of(member.node)?);
                    let mut warned = warned.lock();
                    if warned.len() < MAX_WARNINGS && warned.insert(member.node) {
                        tracing::warn!(
                            "the member {admitted} at {} says that it is {claimed}, and counts as no machine. If it is \
                             {claimed}, run `bootfabric member admit {} --name {claimed}`",
                            member.main_address(),
                            member.node
                        );
                    }
                    Some(MemberInfo { name: admitted.to_owned(), mac: None, ..member.clone() })
                };
                self.swarm.check_members(Box::new(check)).await;
            }
            any_change([&mut self.settings]).await;
        }
    }
}

/// Returns the listed machine that `member` says it is, if its key is not admitted for that machine.
fn falsely_claimed<'a>(
    heads: &Heads,
    configuration: &'a Configuration,
    member: &'a MemberInfo,
) -> Option<&'a str> {
    let by_nic = configuration.name_of(member.mac.map(ClientKey::ethernet), None);
    let by_name = configuration.lists(&member.name).then_some(member.name.as_str());
    by_nic.into_iter().chain(by_name).find(|claimed| is_false(heads, configuration, member.node, claimed))
}

/// Whether `node` is not the listed `machine`: another key is admitted for that, or this key for another listed machine.
///
/// A machine keeps the membership that it had before the configuration gave it its name, so a key without a listed name
/// may be any machine without an admitted key. A key from the machine list does not rule that out: every member knows those keys.
pub(crate) fn is_false(heads: &Heads, configuration: &Configuration, node: NodeId, machine: &str) -> bool {
    // Every member has the admission key, so a voucher proves no more than the member's word.
    if heads.voucher_of(node).is_some() {
        return false;
    }
    let key_of = |member: &str| heads.get(&Head::member(member))?.head.membership()?.1;
    let admitted = key_of(&machine.to_ascii_lowercase());
    if admitted == Some(node) || key_of(&member_name(machine)) == Some(node) {
        return false;
    }
    admitted.is_some() || heads.name_of(node).is_some_and(|own| configuration.lists(machine_name(own)))
}
