//! The rules by which many machines boot at once. No I/O: nodes and the simulator of a cold start both call them.

pub mod demand;
pub mod script;
