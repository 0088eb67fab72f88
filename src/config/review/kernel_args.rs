//! Checks `kernel-args` for arguments that would hide the fabric's own, and for those that a signed image gets too late.
//!
//! An image that is signed for Secure Boot starts with a fixed kernel command line. Its first stage gets the machine's
//! own arguments only later, with the configuration.

use fabric::trust::ConfigurationFiles;
use model::identity::KeepIdentity;
use model::kernel_cmdline::Parsed;
use model::line_end::check_end;

use super::Remark;
use crate::configuration::Problem;
use crate::configuration::compare::named_by;
use crate::configuration::file::{Written, field};
use crate::configuration::text::Texts;

/// The phases that the first stage of a signed image begins before it has the configuration.
const EARLY_PHASES: [&str; 9] =
    ["kernel-line", "modules", "firmware", "disk", "link", "address", "identity", "agent", "release"];

/// An image that is signed for Secure Boot.
#[derive(Debug, Clone)]
pub struct Signed {
    /// The kernel command line with which firmware starts it.
    pub line: String,
    /// Whether the fabric is private.
    pub is_private: bool,
    /// The fabric's own setting, which takes precedence over `--cmdline`.
    pub keep_identity: KeepIdentity,
}

/// Finds the layers whose arguments would hide those that follow them on the line.
pub(super) fn that_end_the_line(files: &ConfigurationFiles, texts: &Texts<'_>) -> Vec<Problem> {
    // A quick check first, to avoid parsing a large configuration again.
    if named_by(files, &[".kernel-args"]).iter().all(|written| check_end(written).is_ok()) {
        return Vec::new();
    }
    let (Written { all, groups, nodes, .. }, _) = Written::read(texts);
    let groups = groups.iter().map(|(name, layer)| (field("group", name.get_ref()), layer));
    let nodes = nodes.iter().map(|(name, node)| (field("node", name.get_ref()), &node.layer));
    let layers = std::iter::once(("all".to_owned(), &all)).chain(groups).chain(nodes);
    let problems = layers.filter_map(|(place, layer)| {
        let written = layer.boot.kernel_args.as_ref()?;
        let why = check_end(written.get_ref()).err()?;
        Some(Problem::new(texts, &written.span(), field(&place, "kernel-args"), why))
    });
    problems.collect()
}

impl Signed {
    /// Finds the `arguments` of a machine that the first stage needs before it has the configuration.
    /// Each remark comes with a substring that locates the argument in the configuration.
    ///
    /// The machine restarts by kexec with all its arguments. That does not undo what the first start did to the TPM.
    pub(super) fn too_late(&self, arguments: &str) -> Vec<(&'static str, Remark)> {
        let first = Parsed::read(&self.line).line;
        let later = Parsed::read(&format!("{} {arguments}", self.line)).line;
        let mut remarks = Vec::new();
        remarks.extend(self.identity(first.keep_identity, later.keep_identity).map(|why| ("identity=", why)));
        let movable = "put it into `--cmdline` of the image if that matters";
        let never_signed = "it acts only afterwards";
        let has_early_break = later.breaks.iter().any(|phase| EARLY_PHASES.contains(&phase.as_str()));
        for (key, differs, remedy) in [
            (
                "bootfabric.gateway",
                later.gateway != first.gateway,
                "DHCP must name a router if it needs one for that",
            ),
            ("bootfabric.vlan", later.vlan != first.vlan, movable),
            ("bootfabric.store", later.disk.store != first.disk.store, movable),
            ("bootfabric.events", later.events != first.events, movable),
            ("bootfabric.shell", later.shell, never_signed),
            ("bootfabric.break", has_early_break, never_signed),
        ] {
            let why =
                format!("a signed image finds the fabric and its configuration without `{key}`: {remedy}");
            remarks.extend(differs.then_some((key, Remark::Note(why))));
        }
        if later.disk.root.is_some() && later.disk.name.is_some() {
            let why =
                "a machine with Secure Boot cannot install itself on a disk: switch Secure Boot off there";
            remarks.push(("=disk", Remark::Note(why.to_owned())));
        }
        remarks
    }

    fn identity(&self, first: KeepIdentity, later: KeepIdentity) -> Option<Remark> {
        let applies = |keep: KeepIdentity, is_on| keep.applies(is_on && self.is_private);
        let differs = |is_on| applies(first, is_on) != applies(later, is_on);
        let fabric = match self.keep_identity {
            KeepIdentity::Auto => "",
            _ => ", and run `bootfabric member keep-identity auto`",
        };
        let why = format!(
            "a signed image chooses the node's key before it has the configuration, so `bootfabric.keep-identity={}` \
             comes too late: give these machines an image that has it in `--cmdline`{fabric}",
            later.word()
        );
        match (differs(true), differs(false)) {
            (true, _) => Some(Remark::Fault(why)),
            (false, true) => Some(Remark::Note(format!("on UEFI without Secure Boot, {why}"))),
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remarks(line: &str, is_private: bool, arguments: &str) -> String {
        let signed = Signed { line: line.to_owned(), is_private, keep_identity: KeepIdentity::Auto };
        signed.too_late(arguments).iter().map(|(_, remark)| format!("{remark:?}")).collect()
    }

    #[test]
    fn keep_identity_is_reported_if_the_first_start_does_something_else() {
        for (signed, is_private, wanted, expected) in [
            ("auto", true, "never", "Fault"),
            ("always", false, "never", "Fault"),
            ("auto", false, "always", "Fault"),
            ("never", true, "auto", "Fault"),
            ("auto", true, "always", "Note"),
            ("auto", false, "never", ""),
            ("never", true, "never", ""),
        ] {
            let line = format!("bootfabric.keep-identity={signed}");
            let reported = remarks(&line, is_private, &format!("bootfabric.keep_identity={wanted}"));
            assert_eq!(reported.split('(').next(), Some(expected), "{signed} {wanted}");
            assert_eq!(remarks(&line, is_private, "quiet"), "");
        }
    }

    #[test]
    fn other_arguments_of_the_first_phases_are_noted() {
        for early in ["gateway=10.0.0.1", "events=/dev/ttyS1", "shell", "break=mount,link"] {
            assert!(remarks("", false, &format!("bootfabric.{early}")).starts_with("Note"), "{early}");
        }
        let late =
            "bootfabric.break=mount bootfabric.root=zram bootfabric.rack=r bootfabric.events=/dev/ttyS1";
        assert_eq!(remarks("bootfabric.events=/dev/ttyS1", true, late), "");
    }
}
