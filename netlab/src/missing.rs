//! Describes a prerequisite of a lab, such as a program, that this computer lacks.

use std::fmt;

/// Something that this machine lacks for a lab.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Missing {
    /// A human-readable name.
    pub what: String,
    /// What the lab does with it.
    pub needed_for: String,
    /// The Debian package that has it, if one does.
    pub package: Option<String>,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, needed for {}", self.what, self.needed_for)?;
        match &self.package {
            Some(package) => write!(f, " (Debian package {package})"),
            None => Ok(()),
        }
    }
}
