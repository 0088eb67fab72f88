//! Network booting without a server: every machine that was booted boots the next one.
//!
//! This crate connects the others and adds the rest:
//!
//! | module | owns |
//! |---|---|
//! | [`cli`] | the command line |
//! | `carry` | passing the root and the node's key to a kernel started by kexec |
//! | `command` | running operators' commands: hooks, health checks, packages |
//! | `configuration` | the operators' description of all machines: subnets, groups, nodes, their systems |
//! | `configure` | applying the configuration to a system |
//! | `convert` | converting fabrics that the previous version of the program created |
//! | [`disk`] | images installed on disks |
//! | [`distribute`] | `seed` and `fetch`: files for many machines, without a fabric |
//! | `elf` | ELF files: machine, linkage, sections |
//! | [`event`] | events of a node, for programs |
//! | `file_head` | reading files with a limit on their size |
//! | [`home`] | an operator's directory: keys, settings, store |
//! | `human` | formatting numbers for people |
//! | [`image`] | building images |
//! | `in_root` | files of a mounted image, opened inside that image only |
//! | `kexec` | reboots, with and without firmware |
//! | [`lab`] | the scenario of `bootfabric lab` |
//! | [`limits`] | limits of a node: upload rate, connections, open files |
//! | [`link`] | network interfaces |
//! | `little_endian` | numbers in the headers of files |
//! | `maintain` | changes of a store, made directly or through the node that has it open |
//! | `memory` | the free memory of a machine, and the memory that a root needs |
//! | `module_index` | the index of a kernel's modules |
//! | `network` | bonds, VLANs, addresses and routes of this machine |
//! | [`node`] | a node: swarm, store and boot services in one process |
//! | `objects` | downloading small objects from peers |
//! | [`publish`] | what operators publish: signed heads, objects, blobs |
//! | `release_for` | which release a machine boots |
//! | `report` | events as lines for people |
//! | `signed_rollouts` | reading the rollouts of a fabric; their rules are the crate in `src/rollout/` |
//! | `squashfs` | reading a root during its download |
//! | [`stage`] | the first stage: PID 1 until the root's own init takes over |
//! | `version` | the version of this program, and of other nodes |

mod carry;
pub mod cli;
mod command;
mod configuration;
mod configure;
mod convert;
pub mod disk;
pub mod distribute;
mod elf;
pub mod event;
mod file_head;
pub mod home;
mod human;
pub mod image;
mod in_root;
mod kexec;
pub mod lab;
pub mod limits;
pub mod link;
mod little_endian;
mod maintain;
mod memory;
mod module_index;
mod network;
pub mod node;
mod objects;
pub mod publish;
mod release_for;
mod report;
mod signed_rollouts;
mod squashfs;
pub mod stage;
mod version;

pub use configuration::isolate_templates;
