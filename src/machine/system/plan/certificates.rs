//! Plans the links and the unit that make programs trust the site's own CAs (update-ca-certificates(8), update-ca-trust(8)).
//!
//! A certificate may be configured in the CA directory of any distribution. The plan links it into the one that the image reads.

use config::configuration::file::field;
use config::configuration::system::System;
use linux::root_dir::Node;

use super::{Planner, RUN_UNITS, Wanted, is_below};
use crate::system::units;

/// The unit that makes programs trust the certificates, before services start.
pub(in crate::system) const UNIT: &str = "bootfabric-certificates.service";

/// How a family of distributions takes further CAs.
pub(in crate::system) struct TrustStore {
    directory: &'static str,
    /// The command that makes the files which programs read.
    pub(in crate::system) update: [&'static str; 2],
}

/// The trust stores of Debian and of Enterprise Linux. Without `--fresh`, a replaced certificate keeps its old hash link.
pub(in crate::system) const STORES: [TrustStore; 2] = [
    TrustStore {
        directory: "/usr/local/share/ca-certificates",
        update: ["update-ca-certificates", "--fresh"],
    },
    TrustStore { directory: "/etc/pki/ca-trust/source/anchors", update: ["update-ca-trust", "extract"] },
];
/// SUSE has a program with the name of Debian's, which reads this directory.
const OF_SUSE: &str = "/etc/pki/trust/anchors";

/// Whether `path` is in a place for CAs.
pub(in crate::system) fn is_certificate(path: &str) -> bool {
    STORES.iter().map(|store| store.directory).chain([OF_SUSE]).any(|directory| is_below(path, directory))
}

/// Returns the paths of the CAs that a system has.
pub(in crate::system) fn of(system: &System) -> impl Iterator<Item = &String> {
    system.files.keys().filter(|path| is_certificate(path))
}

impl Planner<'_> {
    /// Links each certificate into the image's own place, and plans the unit that updates the trust store.
    pub(super) fn certificates(&mut self) {
        let Some(first) = of(self.system).next() else { return };
        let Some(store) = STORES.iter().find(|store| self.has_program(store.update[0])) else {
            let why = "nothing in the image makes programs trust it: add the package ca-certificates";
            return self.problem(format!("{}: {why}", field("files", first)));
        };
        let directory =
            if matches!(self.before(OF_SUSE), Node::Directory(_)) { OF_SUSE } else { store.directory };
        for path in of(self.system) {
            let (place, name) = path.rsplit_once('/').unwrap_or_default();
            // Debian's program skips other endings.
            let link = format!("{directory}/{}.crt", name.trim_suffix(".crt"));
            let is_read = place == directory && (directory != STORES[0].directory || link == *path);
            if !is_read && !self.system.files.contains_key(&link) {
                self.want(link, Wanted::new(Node::Link(path.clone())));
            }
        }
        if !units::starts_with_systemd(self) {
            return;
        }
        // Debian's program has files in /tmp, which systemd-tmpfiles empties.
        let text = format!(
            "[Unit]\n\
             Description=Trust the CAs of the configuration\n\
             DefaultDependencies=no\n\
             After=local-fs.target systemd-tmpfiles-setup.service\n\
             Before=sysinit.target shutdown.target\n\
             Conflicts=shutdown.target\n\
             \n\
             [Service]\n\
             Type=oneshot\n\
             RemainAfterExit=yes\n\
             ExecStart={}\n\
             TimeoutStartSec=300\n",
            store.update.join(" ")
        );
        self.want(format!("{RUN_UNITS}/{UNIT}"), Wanted::text(text));
        let link = Node::Link(format!("../{UNIT}"));
        self.want(format!("{RUN_UNITS}/sysinit.target.wants/{UNIT}"), Wanted::new(link));
    }
}
