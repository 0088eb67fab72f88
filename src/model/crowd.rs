//! The rules for booting many machines at once. No I/O: nodes and the cold start simulator both call them.

pub mod demand;
pub mod script;
