//! The rules of nodes up to release 0.2.0. They stay, because stored images contain those programs.
//!
//! | module | handles |
//! |---|---|
//! | [`copies`] | nodes that do not report the roots that they have |
//! | [`departures`] | nodes that do not report a wrong chunk |
//! | [`obstacles`] | nodes that read only the start of a report of obstacles |

pub(crate) mod copies;
pub(crate) mod departures;
pub(crate) mod obstacles;
