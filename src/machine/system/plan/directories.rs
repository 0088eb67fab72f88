//! Plans the `directories` of `scratch`, which live on a local disk: what the configuration writes there, and which services
//! need them.

use std::collections::BTreeSet;
use std::path::Path;

use config::configuration::layer::scratch::{ConfiguredFiles, are_nested};
use linux::root_dir::Node;

use super::{FSTAB, Planner, RUN_UNITS, Wanted, is_below};
use crate::disk::scratch::DROP_IN;
use crate::system::units::{self, DIRECTORIES};

/// The settings whose values are relative to a directory (systemd.exec(5)).
const RELATIVE: [(&str, &str); 4] = [
    ("StateDirectory", "/var/lib"),
    ("CacheDirectory", "/var/cache"),
    ("LogsDirectory", "/var/log"),
    ("ConfigurationDirectory", "/etc"),
];
/// The settings that name paths which a service does not need.
const NOT_NEEDED: [&str; 6] = [
    "Description",
    "Documentation",
    "InaccessiblePaths",
    "InaccessibleDirectories",
    "ReadOnlyPaths",
    "ReadOnlyDirectories",
];

/// Whether the service `name`, whose files have this `text`, needs a directory.
fn needs(name: &str, text: &str, directory: &str) -> bool {
    let stem = name.trim_end_matches(".service").trim_end_matches('@');
    let mut is_named = ["/var/lib", "/etc"].iter().any(|top| directory == format!("{top}/{stem}"));
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        // A line without a key continues the one before.
        let (key, value) = line.split_once('=').map_or(("", line), |(key, value)| (key.trim(), value.trim()));
        if key == "DefaultDependencies" && ["no", "false", "off", "0"].contains(&value) {
            // The service may start before the disks.
            return false;
        }
        let mut words = value
            .split([' ', '\t', '=', ':', ',', '"', '\''])
            .map(|word| word.trim_start_matches(['-', '!', '+']));
        is_named |= match RELATIVE.iter().find(|(relative, _)| *relative == key) {
            Some((_, top)) => {
                words.any(|word| !word.is_empty() && is_below(&format!("{top}/{word}"), directory))
            }
            None => !NOT_NEEDED.contains(&key) && words.any(|word| is_below(word, directory)),
        };
    }
    is_named
}

impl Planner<'_> {
    /// Returns why `directory` cannot move to a disk with this image, if so. `points` are the mount points in fstab.
    pub(super) fn directory_fault(&self, directory: &str, points: &[String]) -> Option<String> {
        if !units::starts_with_systemd(self) {
            return Some(
                "without systemd, services would not wait for `directories`: use `mount`".to_owned(),
            );
        }
        if let Some(point) = points.iter().find(|point| are_nested(directory, point)) {
            return Some(format!(
                "{FSTAB} of the image mounts {point}, which collides with {directory}: remove one"
            ));
        }
        Path::new(directory).ancestors().filter_map(Path::to_str).find_map(|path| match self.before(path) {
            Node::Link(target) => {
                Some(format!("{path} is a link to {target}: use its target in `directories`"))
            }
            Node::File { .. } => Some(format!("{path} is a file: correct `directories`")),
            _ => None,
        })
    }

    /// Returns the files and links that the plan keeps up to date in a directory.
    pub(super) fn files_in(&self, directory: &str) -> ConfiguredFiles {
        let mut files = ConfiguredFiles::new();
        for (path, wanted) in &self.plan.nodes {
            if is_below(path, directory)
                && !wanted.only_at_first
                && !matches!(wanted.node, Node::Directory(_))
            {
                files.insert(path.clone(), !wanted.stays);
            }
        }
        files
    }

    /// Keeps the services that need some of the `directories` from starting without them. A directory is read-only while
    /// its disk is missing.
    pub(super) fn hold_services(&mut self, directories: &[&str]) {
        if directories.is_empty() {
            return;
        }
        let mut names: BTreeSet<String> = self.system.units.keys().cloned().collect();
        names.extend(DIRECTORIES.iter().flat_map(|units| self.names_in(units)));
        for name in names.iter().filter(|name| name.ends_with(".service")) {
            let Some(text) = self.service_text(name) else { continue };
            let mut assertions = String::new();
            for directory in directories.iter().filter(|directory| needs(name, &text, directory)) {
                assertions.push_str(&format!(
                    "AssertPathIsMountPoint={directory}\nAssertPathIsReadWrite={directory}\n"
                ));
            }
            if !assertions.is_empty() {
                let text = format!(
                    "# These directories live on a disk: see `bootfabric config status`.\n[Unit]\n{assertions}"
                );
                self.want(format!("{RUN_UNITS}/{name}.d/{DROP_IN}"), Wanted::text(text));
            }
        }
    }

    /// Returns the text of a service with its drop-ins; `None` for an alias, or a masked one.
    pub(super) fn service_text(&self, name: &str) -> Option<String> {
        let mut text = match self.system.units.get(name).and_then(|unit| unit.text.clone()) {
            Some(text) => text,
            None => {
                let (path, text) =
                    DIRECTORIES.iter().find_map(|units| self.followed(&format!("{units}/{name}")))?;
                Path::new(&path).ends_with(name).then_some(text)?
            }
        };
        for path in units::drop_ins(self, name) {
            text.push('\n');
            text.extend(self.content(&path));
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_needs_the_directories_that_it_names_or_that_have_its_name() {
        for (name, text, expected) in [
            ("db.service", "", true),
            ("db@.service", "", true),
            ("a.service", "Environment=DATA=/var/lib/db/default", true),
            ("a.service", "ExecStart=/bin/a \\\n  --data=/var/lib/db", true),
            ("a.service", "EnvironmentFile=-/var/lib/db/env", true),
            ("a.service", "StateDirectory=other db/a", true),
            ("a.service", "RequiresMountsFor=/var/lib/db", true),
            ("a.service", "ExecStart=/bin/a /var/lib/db2 /var/lib", false),
            ("a.service", "# /var/lib/db\nInaccessiblePaths=/var/lib/db\nStateDirectory=", false),
            ("db.service", "DefaultDependencies=no", false),
        ] {
            assert_eq!(needs(name, text, "/var/lib/db"), expected, "{name}: {text}");
        }
    }
}
