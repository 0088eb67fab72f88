//! Compares everything with the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::{SortedMap, SortedSet};

/// Does the same with both collections, and compares the results.
macro_rules! same {
    ($ours:ident, $theirs:ident, |$it:ident| $action:expr) => {{
        let ours = {
            let $it = &mut $ours;
            format!("{:?}", $action)
        };
        let $it = &mut $theirs;
        prop_assert_eq!(ours, format!("{:?}", $action), "{}", stringify!($action));
    }};
}

fn bounds(key: u8) -> [Bound<u8>; 3] {
    [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded]
}

#[tokio::test]
async fn blocking_work_starts_at_once_and_returns_its_result_or_its_panic() {
    let (sender, receiver) = std::sync::mpsc::channel();
    let work = crate::spawn_blocking(move || sender.send("started").map(|()| vec![7]));
    assert_eq!(receiver.recv(), Ok("started"));
    assert_eq!(work.await.unwrap(), Ok(vec![7]));
    assert!(crate::spawn_blocking(|| panic!("on purpose")).await.is_err_and(|error| error.is_panic()));
}

proptest! {
    #[test]
    fn a_map_behaves_like_a_btree(steps in vec((0..9, 0..16u8, any::<u8>()), 0..60)) {
        let mut ours = SortedMap::new();
        let mut theirs = BTreeMap::new();
        for (step, key, value) in steps {
            match step {
                0 | 1 => same!(ours, theirs, |map| map.insert(key, value)),
                2 => same!(ours, theirs, |map| map.remove(&key)),
                3 => same!(ours, theirs, |map| map.entry(key).and_modify(|it| *it /= 2).or_insert(value)),
                4 => same!(ours, theirs, |map| map.entry(key).or_default()),
                5 => same!(ours, theirs, |map| map.get_mut(&key).map(|it| *it = value)),
                6 => same!(ours, theirs, |map| map.extend([(key, value), (value % 16, key), (key, 0)])),
                7 => same!(ours, theirs, |map| map.retain(|own, _| own % 5 != key)),
                _ => same!(ours, theirs, |map| map.values_mut().for_each(|it| *it ^= value)),
            }
            same!(ours, theirs, |map| (map.len(), map.get_key_value(&key), &map));
            for start in bounds(key) {
                for end in bounds(key + 3) {
                    same!(ours, theirs, |map| Vec::from_iter(map.range((start, end))));
                }
            }
        }
        prop_assert_eq!(Vec::from_iter(ours), Vec::from_iter(theirs));
    }

    #[test]
    fn a_set_behaves_like_a_btree(items in vec(0..16u8, 0..20), others in vec(0..16u8, 0..20), item in 0..16u8) {
        let mut ours = (SortedSet::from_iter(items.clone()), SortedSet::from_iter(others.clone()));
        let mut theirs = (BTreeSet::from_iter(items), BTreeSet::from_iter(others));
        same!(ours, theirs, |sets| (sets.0.insert(item), sets.1.remove(&item)));
        same!(ours, theirs, |sets| (sets.0.get(&item), sets.0.first(), sets.0.last(), &sets));
        same!(ours, theirs, |sets| (sets.1.is_subset(&sets.0), Ord::cmp(&sets.0, &sets.1)));
        same!(ours, theirs, |sets| (&sets.0 - &sets.1, &sets.0 & &sets.1, &sets.0 | &sets.1));
        same!(ours, theirs, |sets| Vec::from_iter(sets.0.union(&sets.1)));
        same!(ours, theirs, |sets| Vec::from_iter(sets.0.symmetric_difference(&sets.1)));
    }

    #[test]
    fn stored_bytes_are_those_of_a_btree(entries in vec(("[a-c]{0,2}", vec(0..9u8, 0..5)), 0..9)) {
        let ours: SortedMap<String, SortedSet<u8>> =
            entries.iter().map(|(key, items)| (key.clone(), items.iter().copied().collect())).collect();
        let theirs: BTreeMap<String, BTreeSet<u8>> =
            entries.iter().map(|(key, items)| (key.clone(), items.iter().copied().collect())).collect();
        let json = serde_json::to_string(&theirs).unwrap();
        prop_assert_eq!(&serde_json::to_string(&ours).unwrap(), &json);
        prop_assert_eq!(&ours, &serde_json::from_str(&json).unwrap());
        prop_assert_eq!(postcard::to_stdvec(&ours).unwrap(), postcard::to_stdvec(&theirs).unwrap());
        // These have any order, and repeats.
        prop_assert_eq!(ours, postcard::from_bytes(&postcard::to_stdvec(&entries).unwrap()).unwrap());
    }

    #[test]
    fn sorting_keeps_the_order_of_equal_items(items in vec((0..9u8, any::<u8>()), 0..100)) {
        let mut expected = items.clone();
        expected.sort_by_key(|item| item.0);
        let mut by_key = items.clone();
        crate::sort_by_key(&mut by_key, |item| item.0);
        prop_assert_eq!(&by_key, &expected);
        let mut compared = items;
        crate::sort_by(&mut compared, |a, b| a.0.cmp(&b.0));
        prop_assert_eq!(&compared, &expected);
        expected.sort_unstable();
        crate::sort(&mut compared);
        prop_assert_eq!(compared, expected);
    }
}
