//! An operator's directory, and what operators sign and publish from it. Opens no socket.
//!
//! A command is a [`request::Request`]. [`plan::plan`] turns it into signed heads, and [`commit::commit`] publishes those.
//!
//! | module | owns |
//! |---|---|
//! | [`author`] | who signs a change, and who approves it |
//! | [`cache`] | what a command keeps for the next one |
//! | [`choice`] | what a machine boots next, and why; no I/O |
//! | [`cold_start`] | what each machine would get after a power failure, and which versions are in use; no I/O |
//! | [`commit`] | the one way from a plan to a fabric |
//! | [`conflicts`] | changes that operators made without knowing of each other, and how one settles them |
//! | [`decisions`] | who decided what and when, in words |
//! | [`foreign`] | the rules for giving machines a third-party image |
//! | [`format_1`] | the conversion of a store that release 0.1.0 wrote |
//! | [`home`] | an operator's directory: keys, store, backups |
//! | [`judge`] | whether a policy allows a plan; no I/O |
//! | [`keys`] | the operator keys of a fabric |
//! | [`loaded`] | a configuration with its files, and the configurations of `config log` |
//! | [`machines`] | a machine, as far as the rules of commands need to know it |
//! | [`marks`] | machines that are off on purpose, or in repair |
//! | [`members`] | the rules for admitting machines |
//! | [`names`] | lists of names for a message |
//! | [`orders`] | the rules for orders to boot once |
//! | [`outlook`] | which versions the machines of an image boot, in words |
//! | [`plan`] | what a command would sign, and what that does to machines |
//! | [`policy`] | what a proposer without a key may change; no I/O |
//! | [`proposal`] | the file in which a proposer asks for a change |
//! | [`publish`] | what operators publish: signed heads, objects, blobs |
//! | [`obsolete`] | which heads are of no use any more; no I/O |
//! | [`request`] | all that an operator can sign, as values |
//! | [`revoked`] | the keys of machines that operators have revoked |
//! | [`rollouts`] | reading and signing the rollouts of a fabric; their rules are the crate `rollout` |
//! | [`secrecy`] | which secrets are opened, and for whom; no I/O |
//! | [`store_plan`] | what a store fetches, keeps and deletes; no I/O |
//! | [`versions`] | the versions of images: listing, adding, releasing, removing |
//! | [`view`] | all that a command knows when it signs |
//! | [`waves`] | reading the rollout of a configuration |

pub mod author;
pub mod cache;
pub mod choice;
pub mod cold_start;
pub mod commit;
pub mod conflicts;
pub mod decisions;
pub mod foreign;
pub mod format_1;
pub mod home;
pub mod judge;
pub mod keys;
pub mod loaded;
pub mod machines;
pub mod marks;
pub mod members;
pub mod names;
pub mod obsolete;
pub mod orders;
pub mod outlook;
pub mod plan;
pub mod policy;
pub mod proposal;
pub mod publish;
pub mod request;
pub mod revoked;
pub mod rollouts;
pub mod secrecy;
pub mod store_plan;
mod subject;
pub mod versions;
pub mod view;
pub mod waves;
