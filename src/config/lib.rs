//! The configuration of a fabric: its language, its checks, and what it means for each machine. Changes no machine.
//!
//! | module | owns |
//! |---|---|
//! | [`assignment`] | whether machines can boot a foreign image |
//! | [`configuration`] | the operators' description of all machines: subnets, groups, nodes, their systems |
//! | [`import`] | converting spreadsheets and Warewulf's `nodes.conf` |
//! | [`known`] | whether a machine is listed or accepted |
//! | [`list`] | admission by the configuration's list: memberships, and the decision about a claim |
//! | [`network`] | the interfaces that the configuration gives a machine |
//! | [`racks`] | the rack of a machine |
//! | [`release`] | which release a machine boots |
//! | [`review`] | the checks of a configuration before it is signed |
//! | [`site_server`] | the listed machines as a file for a site's DHCP server |
//! | [`vocabulary`] | other tools' words for our fields and commands |
//! | [`vouch`] | whether a member vouches for a machine |
//! | `yaml` | reading YAML |

pub mod assignment;
pub mod configuration;
pub mod import;
pub mod known;
pub mod list;
pub mod network;
pub mod racks;
pub mod release;
pub mod review;
pub mod site_server;
pub mod vocabulary;
pub mod vouch;
mod yaml;
