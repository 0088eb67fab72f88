//! The harms that `--allow` names.

/// An unsafe effect of a change, which a command refuses unless `--allow` names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// A machine in service could not boot again, although it stays listed. Or it would reboot into nothing.
    Unbootable,
    /// The fabric or a group loses most of its machines at once.
    LosingMachines,
    /// A machine reboots, or restarts a unit, although it has a job or a shutdown inhibitor.
    EndingJobs,
}

impl Harm {
    /// All harms: for a command whose name says what it does, such as `dhcp stop`.
    pub const ALL: &'static [Self] = &[Self::Unbootable, Self::LosingMachines, Self::EndingJobs];

    /// Returns its name in the option `--allow`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unbootable => "unbootable",
            Self::LosingMachines => "losing-machines",
            Self::EndingJobs => "ending-jobs",
        }
    }
}
