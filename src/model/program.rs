//! The hash and version that a first stage records for its program. Commands read them without unpacking the program.

use fabric::id::Hash;
use serde::{Deserialize, Serialize};

use crate::version::Version;

/// The file of a first stage with its [`ProgramStamp`]. Those of 0.6.0 and earlier releases lack it.
pub const STAMP_FILE: &str = "etc/bootfabric/program.json";

/// The file of a first stage that lists the earlier builds of its image version, which upgrades have replaced. One id per line.
pub const EARLIER_BUILDS_FILE: &str = "etc/bootfabric/earlier-builds";

/// Identifies the program of a first stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramStamp {
    /// The hash of `/init`.
    pub hash: Hash,
    /// The program's version; `None` if the operator has named its file with `--program`.
    pub version: Option<Version>,
}
