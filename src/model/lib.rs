//! The data that bootfabric's processes exchange, and its rules. Changes no machine, and opens no socket.
//!
//! | module | owns |
//! |---|---|
//! | [`agent_command`] | the commands that PID 1 gives the node of the first stage |
//! | [`arch`] | processor architectures and their names |
//! | [`boot_log`] | the log that a first stage sends with a failure |
//! | [`builds`] | the builds behind the name of a version |
//! | [`calendar`] | dates and times |
//! | [`crowd`] | how many machines boot at once: the peers of a boot script, and what a machine downloads first |
//! | [`decision`] | what a signed head decides |
//! | [`disk_name`] | the names that operators use for disks |
//! | [`drift`] | how a machine differs from the configuration that it has applied |
//! | [`encoding`] | bytes as text |
//! | [`event`] | events of a node, for programs and for people |
//! | [`families`] | the kinds of addresses that a machine has |
//! | [`foreign`] | images that run no node, and orders to boot one once |
//! | [`health_checks`] | which files are health checks |
//! | [`identity`] | where a machine's key comes from; admission by the configuration's list |
//! | [`kernel_features`] | what a kernel can do, and the root modes in which an image can boot |
//! | [`kernel_cmdline`] | the kernel arguments `bootfabric.*` |
//! | [`line_end`] | arguments that would hide later ones on the kernel command line |
//! | [`limits`] | limits of a node: upload rate, connections, open files |
//! | [`names`] | the names of machines and images |
//! | [`node_options`] | the options that a node starts with |
//! | [`paths`] | the paths that several processes have in common |
//! | [`ports`] | the ports that a node listens on |
//! | [`program`] | the hash and version of the program in a first stage |
//! | [`root_memory`] | the memory that a machine needs for a release |
//! | [`secrets`] | finding keys and passwords in files that are published |
//! | [`secure_boot`] | what a fabric with Secure Boot signs and records |
//! | [`settings`] | the signed settings in a store |
//! | [`shim`] | which releases boot through a shim |
//! | [`text`] | foreign text and tables on terminals |
//! | [`units`] | numbers for people |
//! | [`version`] | the version of this program, and of other nodes |

pub mod agent_command;
pub mod arch;
pub mod boot_log;
pub mod builds;
pub mod calendar;
pub mod crowd;
pub mod decision;
pub mod disk_name;
pub mod drift;
pub mod encoding;
pub mod event;
pub mod families;
pub mod foreign;
pub mod health_checks;
pub mod identity;
pub mod kernel_cmdline;
pub mod kernel_features;
pub mod limits;
pub mod line_end;
pub mod names;
pub mod node_options;
pub mod paths;
pub mod ports;
pub mod program;
pub mod root_memory;
pub mod secrets;
pub mod secure_boot;
pub mod settings;
pub mod shim;
pub mod text;
pub mod units;
pub mod version;
