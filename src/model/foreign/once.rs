//! One-time boots of a third-party image. An operator requests one with a signed [`Order`].
//!
//! An order is the head `once/MACHINE`. Its target is the hash of `NAME@VERSION`, so it fits each architecture.
//! A head lasts for ever, but the record that says "the machine has booted" expires. So the head alone does nothing: it counts
//! only together with a second record, which expires first. If a fabric loses its records, no installer runs again.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric::heads::Heads;
use fabric::id::Hash;
use linux::mac::Mac;

use super::{LOCAL_DISK, is_image};
use crate::builds;
use crate::kernel_cmdline::value::default_name;
use crate::names::version_of;

/// How long an order waits for its machine.
pub const LIFETIME: Duration = Duration::from_hours(24);
/// The wall-clock age in seconds at which an order expires, because records do not age in a paused virtual machine.
/// The margin over `LIFETIME` allows for clocks in local time. A clock that is behind changes nothing.
const STALE: u64 = 2 * LIFETIME.as_secs();
/// Prefix of the heads.
pub const HEAD: &str = "once/";

/// An order that an operator has signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The hash of its head, which is the key of its records.
    pub id: Hash,
    /// `NAME@VERSION`, or the local disk.
    pub image: String,
}

/// Orders by the name of their head.
pub type Orders = BTreeMap<String, Order>;

/// Returns a machine's name in orders: its configured name, or else the default name from its MAC address.
pub fn machine(listed: Option<&str>, mac: Option<Mac>) -> String {
    listed.map(str::to_owned).or(mac.map(default_name)).unwrap_or_default()
}

/// Returns the name of the head with the order for `machine`.
pub fn head(machine: &str) -> String {
    format!("{HEAD}{}", machine.to_ascii_lowercase())
}

/// Returns the target of an order to boot `image`.
pub fn target(image: &str) -> Hash {
    Hash::of(image.as_bytes())
}

/// Returns the images that an order can boot, each keyed by the target hash of such an order.
pub fn images(heads: &Heads) -> BTreeMap<Hash, String> {
    let labels = builds::with_prefix(heads, "version/")
        .filter_map(|(known, _, version)| Some(format!("{}@{version}", version_of(&known.head)?.0)));
    let all = labels.chain([LOCAL_DISK.to_owned()]);
    all.filter(|image| is_image(heads, image)).map(|image| (target(&image), image)).collect()
}

/// Returns the recent orders whose images exist. `now` is in seconds since 1970.
pub fn signed(heads: &Heads, now: Option<u64>) -> Orders {
    let is_stale = |signed_at| now.zip(signed_at).is_some_and(|(now, then)| now.saturating_sub(then) > STALE);
    let mut recent = heads.below(HEAD).filter(|known| !is_stale(known.signed_at)).peekable();
    if recent.peek().is_none() {
        return Orders::new();
    }
    let images = images(heads);
    let orders = recent.filter_map(|known| {
        let image = images.get(&known.head.target?)?.clone();
        Some((known.head.name.clone(), Order { id: Hash::of(&known.bytes), image }))
    });
    orders.collect()
}

#[cfg(test)]
mod tests {
    use fabric::trust::{DatedHead, Head, KeyDir, Signed};

    use super::*;

    #[test]
    fn an_order_ends_by_the_calendar_but_not_by_a_clock_that_is_behind() {
        let directory = tempfile::tempdir().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let mut heads = Heads::new(operator.trust_root());
        let then = 1_800_000_000;
        for (machine, image) in [("N1", LOCAL_DISK), ("n2", "removed@1")] {
            let order = Head { name: head(machine), generation: 1, target: Some(target(image)) };
            heads
                .merge(Signed::sign(&operator, &DatedHead::new(order, Some(then))).unwrap().bytes())
                .unwrap();
        }
        for now in [None, Some(0), Some(then), Some(then + LIFETIME.as_secs() + 14 * 3600)] {
            assert_eq!(signed(&heads, now).into_keys().collect::<Vec<_>>(), [head("n1")], "{now:?}");
        }
        assert!(signed(&heads, Some(then + fabric::swarm::MAX_AGE.as_secs())).is_empty());
    }
}
