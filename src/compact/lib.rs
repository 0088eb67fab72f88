//! Sorting and blocking tasks that compile to little code.
//!
//! The compiler copies generic code for each type that uses it. A sort takes 7 kB of the program for each comparison,
//! and every machine downloads all those copies. The items here behave like those of the standard library and of tokio.
//!
//! | module | owns |
//! |---|---|
//! | `sorting` | one stable sort for all types |
//! | `blocking` | one kind of task for all blocking work |

mod blocking;
mod sorting;

pub use blocking::{Blocking, spawn_blocking};
pub use sorting::{sort, sort_by, sort_by_key};

#[cfg(test)]
mod tests;
