//! One stable sort for all types. It sorts the places of the items, and then swaps the items into them.

use std::cmp::Ordering;

/// Sorts `items`, and keeps the order of equal ones.
pub fn sort<T: Ord>(items: &mut [T]) {
    sort_by(items, T::cmp);
}

/// Sorts `items` by their `key`, and keeps the order of equal ones. Computes each key once.
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl FnMut(&T) -> K) {
    let keys: Vec<K> = items.iter().map(key).collect();
    let swaps = swaps(keys.len(), &mut |a, b| keys.get(a).cmp(&keys.get(b)));
    apply(items, &swaps);
}

/// Sorts `items` with `compare`, and keeps the order of equal ones.
pub fn sort_by<T>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Ordering) {
    let swaps = swaps(items.len(), &mut |a, b| compare(&items[a], &items[b]));
    apply(items, &swaps);
}

fn apply<T>(items: &mut [T], swaps: &[usize]) {
    for (place, other) in swaps.iter().enumerate() {
        items.swap(place, *other);
    }
}

/// Returns for each place, from the first to the last, the place to swap it with.
fn swaps(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sorted: Vec<usize> = (0..count).collect();
    sorted.sort_by(|a, b| compare(*a, *b));

    // An item is known by the place that it had at the start.
    let mut item_at: Vec<usize> = (0..count).collect();
    let mut place_of = item_at.clone();
    let mut swaps = Vec::with_capacity(count);
    for (place, item) in sorted.into_iter().enumerate() {
        let other = place_of[item];
        let displaced = item_at[place];
        item_at[other] = displaced;
        place_of[displaced] = other;
        swaps.push(other);
    }
    swaps
}
