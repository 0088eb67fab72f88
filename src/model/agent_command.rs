//! The commands that PID 1 gives the node of the first stage: one line each, on its standard input.
//!
//! The node answers with [events](crate::event). The words are an interface: add, never rename.

use std::fmt;

/// A command of PID 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentCommand<'a> {
    /// Report the size of the root that is being downloaded.
    ListRoot,
    /// Unpack the root into this empty directory while it downloads.
    Fill(&'a str),
    /// Delete the root's blob. Safe to repeat.
    DropRoot,
    /// Keep a share of the root's blob, and delete the rest once peers have it. Safe to repeat.
    ShareRoot,
    /// Apply the configuration to the system below this directory.
    Configure(&'a str),
    /// Chroot into this directory. Afterwards the node resolves all paths in the new root.
    Enter(&'a str),
}

impl<'a> AgentCommand<'a> {
    /// Parses a line without its end; `None` if it is no command.
    #[must_use]
    pub fn parse(line: &'a str) -> Option<Self> {
        match line.split_once(' ')? {
            ("list", "root") => Some(Self::ListRoot),
            ("fill", directory) => Some(Self::Fill(directory)),
            ("drop", "root") => Some(Self::DropRoot),
            ("share", "root") => Some(Self::ShareRoot),
            ("configure", root) => Some(Self::Configure(root)),
            ("enter", root) => Some(Self::Enter(root)),
            _ => None,
        }
    }
}

impl fmt::Display for AgentCommand<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ListRoot => f.write_str("list root"),
            Self::Fill(directory) => write!(f, "fill {directory}"),
            Self::DropRoot => f.write_str("drop root"),
            Self::ShareRoot => f.write_str("share root"),
            Self::Configure(root) => write!(f, "configure {root}"),
            Self::Enter(root) => write!(f, "enter {root}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_keep_their_words() {
        for (line, command) in [
            ("list root", AgentCommand::ListRoot),
            ("fill /new root", AgentCommand::Fill("/new root")),
            ("drop root", AgentCommand::DropRoot),
            ("share root", AgentCommand::ShareRoot),
            ("configure /sysroot", AgentCommand::Configure("/sysroot")),
            ("enter /", AgentCommand::Enter("/")),
        ] {
            assert_eq!((AgentCommand::parse(line), command.to_string().as_str()), (Some(command), line));
        }
        assert_eq!(["", "enter", "drop kernel", "reboot now"].map(AgentCommand::parse), [None; 4]);
    }
}
