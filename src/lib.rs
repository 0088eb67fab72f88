//! Network booting without a server: every machine that was booted boots the next one.
//!
//! The program is built in layers. Each folder of `src/` is a crate, and imports only the rows below it:
//!
//! | folder | owns |
//! |---|---|
//! | [`cli`] | the command line; part of this crate |
//! | `node`, `stage`, `image`, `lab`, `bmc` | the running node, the first stage, building images, the lab's scenarios, BMCs |
//! | `fleet` | the state of each machine as people see it |
//! | `machine`, `operator` | changes of the machine that the program runs on; an operator's directory and what it signs |
//! | `config` | the configuration: its language and its checks |
//! | `model` | what processes tell each other, with its rules |
//! | `linux`, `rollout` | file formats and system calls; the rules of rollouts |
//!
//! All crates are internal, and none is published.

pub mod cli;
