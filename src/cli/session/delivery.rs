//! Hands an approved change to the node or the store, and says how many machines it has reached.

use std::time::Duration;

use anyhow::Context;
use fabric::heads::Heads;
use fabric::store::{LockMode, Store, StoreError, StoreOptions};
use node::control::{Outcome, Request, ask_node};
use node::peers::publish::{Delivered, Reach};
use operator::commit::{Approved, Target};
use operator::plan::Question;
use operator::publish::{self, Fabric, Published};
use serde::Serialize;
use serde_json::Value;

use crate::cli::output::print_json;
use crate::cli::session::Session;
use crate::cli::session::reach::Delivery;
use crate::cli::target::may_have_machines;

/// How long a node may take to hash and store a new image: a root of some gigabytes on a slow disk.
const PUBLISH_TIMEOUT: Duration = Duration::from_mins(15);
/// How long a command waits for another one that writes to the store.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

impl Target for Session {
    fn ask(&self, question: &Question) -> anyhow::Result<()> {
        self.answer(question)
    }

    fn heads(&self) -> anyhow::Result<Heads> {
        Ok(self.open()?.heads)
    }

    fn deliver(&self, fabric: &Fabric, change: Approved) -> anyhow::Result<Published> {
        // The node may have started or ended since the fabric was read.
        if self.target.node_store(&fabric.trust_root)?.is_some() {
            let answer: Outcome<Delivered> =
                ask_node(&self.target.node.state, &Request::Publish(change), Some(PUBLISH_TIMEOUT))
                    .context("the change may or may not be in force: `bootfabric log` shows which")?;
            let Delivered { published, reach } = answer.map_err(anyhow::Error::msg)?;
            self.note_reach(fabric, reach);
            return Ok(published);
        }
        if let Some(other) = self.target.other_node(fabric) {
            eprintln!(
                "Warning: {other}. This change is in {}, and does not reach it.",
                fabric.store.path().display()
            );
        }
        let options = StoreOptions { lock: LockMode::Wait(LOCK_TIMEOUT), ..StoreOptions::default() };
        let store = Store::open(fabric.store.path(), options).map_err(|error| match error {
            StoreError::Locked { .. } => {
                anyhow::anyhow!(
                    "{error}; if that is a node, name its state directory with --state, or use sudo"
                )
            }
            error => error.into(),
        })?;
        #[expect(clippy::disallowed_methods, reason = "the change is approved")]
        let published = publish::publish_after(&store, fabric, &change.into_publication())?;
        self.set_delivery(Delivery::without_node(may_have_machines(fabric)));
        Ok(published)
    }
}

impl Session {
    /// Says how many machines the last change reached. With `--json` it only warns: the numbers are in the output.
    pub(in crate::cli) fn report_reach(&self) {
        if let Some(delivery) = self.delivery().filter(|delivery| !self.wants_json() || delivery.is_warning())
        {
            eprintln!("{}", delivery.line());
        }
    }

    /// Notes that the last change admits the fabric's first machines, so that their silence is no warning.
    pub(in crate::cli) fn expect_first_peers(&self) {
        if let Some(mut delivery) = self.delivery() {
            delivery.expect_first_peers();
            self.set_delivery(delivery);
        }
    }

    /// Warns if the last change has reached no machine.
    pub(in crate::cli) fn warn_of_reach(&self) {
        if let Some(delivery) = self.delivery().filter(Delivery::is_warning) {
            eprintln!("{}", delivery.line());
        }
    }

    /// Prints a command's result as JSON. After a change, the object, or each object of the list, gets the field `reach`.
    pub(in crate::cli) fn print_json(&self, result: &impl Serialize) -> anyhow::Result<()> {
        let Some(delivery) = self.delivery() else { return print_json(result) };
        let mut result = serde_json::to_value(result)?;
        let reach = serde_json::to_value(delivery.reach)?;
        let objects = match &mut result {
            Value::Array(list) => list.as_mut_slice(),
            one => std::slice::from_mut(one),
        };
        for object in objects.iter_mut().filter_map(Value::as_object_mut) {
            object.insert("reach".to_owned(), reach.clone());
        }
        print_json(&result)
    }

    fn delivery(&self) -> Option<Delivery> {
        self.delivery.borrow().clone()
    }

    fn set_delivery(&self, delivery: Delivery) {
        self.delivery.replace(Some(delivery));
    }

    /// Records the `reach` that this machine's node reported for a change. If no peer has confirmed it, finds out why.
    pub(in crate::cli) fn note_reach(&self, fabric: &Fabric, reach: Reach) {
        self.set_delivery(match reach.confirmed {
            1.. => Delivery { reach, obstacle: None, knows_machines: true },
            // The change is made, so a node that has ended since is no error.
            0 => match self.target.status(fabric) {
                Ok(Some(status)) => Delivery::unconfirmed(reach, &status, may_have_machines(fabric)),
                _ => Delivery::without_node(may_have_machines(fabric)),
            },
        });
    }
}
