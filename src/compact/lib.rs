//! Sorted collections, sorting and blocking tasks that compile to little code.
//!
//! The compiler copies generic code for each type that uses it. A `BTreeMap` takes about 15 kB of the program for each
//! pair of key and value, and a sort 7 kB for each comparison. Every machine downloads hundreds of those copies.
//! The items here behave like those of the standard library, serialise to the same bytes, and take far less.
//!
//! An insertion or a removal moves 8 bytes for each later entry. That is quick up to 100,000 entries, which is enough
//! for anything that grows with the number of machines. Use a `BTreeMap` for more, such as the files of a root.
//!
//! | module | owns |
//! |---|---|
//! | [`map`] | [`SortedMap`], in place of `BTreeMap` |
//! | [`set`] | [`SortedSet`], in place of `BTreeSet` |
//! | `sorting` | one stable sort for all types |
//! | `blocking` | one kind of task for all blocking work |

mod blocking;
pub mod map;
pub mod set;
mod sorting;

pub use blocking::{Blocking, spawn_blocking};
pub use map::SortedMap;
pub use set::SortedSet;
pub use sorting::{sort, sort_by, sort_by_key};

#[cfg(test)]
mod tests;
