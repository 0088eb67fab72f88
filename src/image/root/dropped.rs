//! Names what a source has and its image lacks.

use super::{Root, RootSource, rules, walk};
use crate::tar::without_records;

/// Most paths in one sentence.
const MAX_NAMED: usize = 10;
/// The keys under which tar programs store access control lists.
const ACL_KEYS: [&[u8]; 4] = [
    b"SCHILY.acl.access",
    b"SCHILY.acl.default",
    b"SCHILY.xattr.system.posix_acl_access",
    b"SCHILY.xattr.system.posix_acl_default",
];
/// systemd sets the lists of this directory at each boot.
const JOURNAL: &[u8] = b"var/log/journal";

impl Root {
    /// Returns sentences about the files and access control lists that do not go into the image.
    pub(crate) fn dropped_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let dropped = || self.dropped.iter().map(Vec::as_slice);
        for directory in rules::EMPTIED {
            if let Some(names) = list(dropped().filter(|path| rules::is_in(path, directory))) {
                notes.push(format!("Left out, because /{directory} is empty in an image: {names}."));
            }
        }
        if let Some(names) = list(dropped().filter(|path| rules::is_identity(path))) {
            notes.push(format!("Left out, because each machine makes its own: {names}."));
        }
        if let Some(names) = list(self.with_acl().into_iter().filter(|path| !path.starts_with(JOURNAL))) {
            notes.push(format!(
                "An image cannot store the access control lists of {names}. Set them at boot, with tmpfiles.d."
            ));
        }
        notes
    }

    /// Returns the paths that have an access control list.
    fn with_acl(&self) -> Vec<&[u8]> {
        if let RootSource::Directory(root) = &self.source {
            let paths = self.found.iter().map(|member| member.path.as_slice());
            return paths.filter(|path| walk::has_acl(root, path)).collect();
        }
        let nodes = self.plan.nodes().iter();
        let nodes =
            nodes.filter(|node| without_records(&node.member.records, &ACL_KEYS) != node.member.records);
        nodes.flat_map(|node| &node.names).map(Vec::as_slice).collect()
    }
}

/// Lists the first of `paths` by name; `None` if there are none.
fn list<'a>(paths: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let mut paths: Vec<&[u8]> = paths.collect();
    compact::sort(&mut paths);
    let named =
        paths.iter().take(MAX_NAMED).map(|path| format!("/{}", String::from_utf8_lossy(path).escape_debug()));
    let named = named.collect::<Vec<_>>().join(", ");
    match paths.len() {
        0 => None,
        1..=MAX_NAMED => Some(named),
        count => Some(format!("{named} and {} more", count - MAX_NAMED)),
    }
}
