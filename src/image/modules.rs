//! Which kernel modules go into the first stage.
//!
//! Owns the sets of modules as data ([`sets`], [`family`]), the choice with all dependencies ([`select()`]), copying
//! ([`pack`]), and the drivers and settings that come with the root ([`of_root`], [`tree`]). The first stage loads them.

mod family;
mod of_root;
mod pack;
mod select;
mod sets;
mod signers;
mod tree;

pub(crate) use of_root::ModulesOfRoot;
pub(crate) use pack::{Packed, add_to, read};
pub use select::Absent;
pub(crate) use select::{select, select_with};
pub use sets::{ModuleSet, SETS};
