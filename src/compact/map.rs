//! A map that is a sorted vector.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::ops::{Bound, Index, RangeBounds};
use std::{fmt, iter, mem, slice, vec};

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An entry is boxed, so that an insertion moves only pointers, however large the values are.
type Pair<K, V> = Box<(K, V)>;

/// An iterator that turns each borrowed entry into a `T`.
pub type Iter<'a, K, V, T = (&'a K, &'a V)> = iter::Map<slice::Iter<'a, Pair<K, V>>, fn(&'a Pair<K, V>) -> T>;

/// An iterator that turns each entry, with a value that may be changed, into a `T`.
pub type IterMut<'a, K, V, T = (&'a K, &'a mut V)> =
    iter::Map<slice::IterMut<'a, Pair<K, V>>, fn(&'a mut Pair<K, V>) -> T>;

/// An iterator that turns each owned entry into a `T`.
pub type IntoIter<K, V, T = (K, V)> = iter::Map<vec::IntoIter<Pair<K, V>>, fn(Pair<K, V>) -> T>;

/// A map in the order of its keys. Its methods do what those of `BTreeMap` do.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SortedMap<K, V> {
    pairs: Vec<Pair<K, V>>,
}

impl<K, V> SortedMap<K, V> {
    /// Returns an empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { pairs: Vec::new() }
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    /// Whether it has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.pairs.clear();
    }

    /// Returns the entries.
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.pairs.iter().map(|pair| (&pair.0, &pair.1))
    }

    /// Returns the entries, with values that may be changed.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.pairs.iter_mut().map(|pair| (&pair.0, &mut pair.1))
    }

    /// Returns the keys.
    pub fn keys(&self) -> Iter<'_, K, V, &K> {
        self.pairs.iter().map(|pair| &pair.0)
    }

    /// Returns the values.
    pub fn values(&self) -> Iter<'_, K, V, &V> {
        self.pairs.iter().map(|pair| &pair.1)
    }

    /// Returns the values, which may be changed.
    pub fn values_mut(&mut self) -> IterMut<'_, K, V, &mut V> {
        self.pairs.iter_mut().map(|pair| &mut pair.1)
    }

    /// Returns the keys, and drops the values.
    pub fn into_keys(self) -> IntoIter<K, V, K> {
        self.pairs.into_iter().map(|pair| pair.0)
    }

    /// Returns the values, and drops the keys.
    pub fn into_values(self) -> IntoIter<K, V, V> {
        self.pairs.into_iter().map(|pair| pair.1)
    }

    /// Removes the entries for which `stays` returns false.
    pub fn retain(&mut self, mut stays: impl FnMut(&K, &mut V) -> bool) {
        self.pairs.retain_mut(|pair| stays(&pair.0, &mut pair.1));
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the place of `key`, or else the place where it belongs.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.pairs.binary_search_by(|pair| pair.0.borrow().cmp(key))
    }

    /// Whether it has `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(self.get_key_value(key)?.1)
    }

    /// Returns the entry of `key`.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let pair = self.pairs.get(self.search(key).ok()?)?;
        Some((&pair.0, &pair.1))
    }

    /// Returns the value of `key`, which may be changed.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let place = self.search(key).ok()?;
        Some(&mut self.pairs.get_mut(place)?.1)
    }

    /// Returns the entries whose keys are within `bounds`.
    pub fn range<Q: Ord + ?Sized>(&self, bounds: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let before = |key| self.search(key).unwrap_or_else(|place| place);
        let after = |key| self.search(key).map_or_else(|place| place, |place| place + 1);
        let start = match bounds.start_bound() {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => 0,
        };
        let end = match bounds.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.len(),
        };
        self.pairs.get(start..end).unwrap_or_default().iter().map(|pair| (&pair.0, &pair.1))
    }

    /// Sets the value of `key`, and returns the one before.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(place) => Some(mem::replace(&mut self.pairs[place].1, value)),
            Err(place) => {
                self.pairs.insert(place, Box::new((key, value)));
                None
            }
        }
    }

    /// Returns the place of `key`, to read or to fill.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { place: self.search(&key), key, pairs: &mut self.pairs }
    }

    /// Removes `key`, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_entry(key)?.1)
    }

    /// Removes `key`, and returns its entry.
    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let place = self.search(key).ok()?;
        Some(*self.pairs.remove(place))
    }
}

/// The place of a key in a map, which may be empty.
pub struct Entry<'a, K, V> {
    pairs: &'a mut Vec<Pair<K, V>>,
    key: K,
    place: Result<usize, usize>,
}

impl<'a, K, V> Entry<'a, K, V> {
    /// Returns the value. If there is none, it first inserts what `make` returns for the key.
    pub fn or_insert_with_key(self, make: impl FnOnce(&K) -> V) -> &'a mut V {
        let place = match self.place {
            Ok(place) => place,
            Err(place) => {
                let value = make(&self.key);
                self.pairs.insert(place, Box::new((self.key, value)));
                place
            }
        };
        &mut self.pairs[place].1
    }

    /// Returns the value. If there is none, it first inserts what `make` returns.
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| make())
    }

    /// Returns the value. If there is none, it first inserts `value`.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with_key(|_| value)
    }

    /// Returns the value. If there is none, it first inserts the default.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with_key(|_| V::default())
    }

    /// Changes the value, if there is one.
    #[must_use]
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Ok(place) = self.place {
            change(&mut self.pairs[place].1);
        }
        self
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    #[expect(clippy::expect_used, reason = "indexing panics, as with the maps of the standard library")]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map lacks this key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.pairs.into_iter().map(|pair| *pair)
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SortedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for SortedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Visitor<'de> for MapVisitor<K, V> {
    type Value = SortedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = SortedMap::new();
        while let Some((key, value)) = entries.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}
