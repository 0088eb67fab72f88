//! Reads the proxies of this computer's apt (apt-transport-http(1)). `mmdebstrap` gives apt a configuration without them.
//!
//! `Proxy-Auto-Detect` is left out: it names a program that the root lacks.

use std::path::Path;

use linux::tool::{APT_CONFIG, ToolError};

/// Returns the settings as lines of an `apt.conf`. They may contain passwords.
pub(super) fn of_machine() -> Result<String, ToolError> {
    let arguments = ["dump", "--no-empty", "Acquire::http::Proxy", "Acquire::https::Proxy"];
    let settings = APT_CONFIG.filter(&arguments, Path::new("/dev/null"))?;
    Ok(String::from_utf8_lossy(&settings).into_owned())
}
