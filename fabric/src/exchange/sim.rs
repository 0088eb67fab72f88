//! The simulator: many cores in one process, in virtual time, over modelled links.
//!
//! Owns the scenarios, the network model and the measurements. Every simulated node runs the same
//! [`Core`](super::core::Core) as a real one. A scenario with the same seed gives the same outcome.
//! `docs/internals/simulator.md` lists what the model leaves out.
//!
//! | file | concept |
//! |---|---|
//! | `scenario`, `outcome` | the input and the results: plain data |
//! | `topology` | neighbours, racks, link rates, chunk lengths |
//! | `net`, `loss` | links, uplinks of racks, flows; packet loss |
//! | `queue`, `node`, `swarm`, `answers` | the order of events, a node, all nodes, requests |
//! | `busy` | nodes that wait for a processor |

mod answers;
mod busy;
mod loss;
mod net;
mod node;
mod outcome;
pub(crate) mod queue;
mod scenario;
mod swarm;
mod topology;

#[cfg(test)]
mod tests;

pub use loss::Loss;
pub use outcome::{Outcome, Sample};
pub use scenario::{Fault, Link, Racks, Scenario};
#[cfg(test)]
pub(crate) use topology::grid;
