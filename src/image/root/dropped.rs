//! Reports what was left out when a source became an image, and owners and modes that cannot be right.

use std::collections::HashMap;

use super::{Root, RootSource, acl, firmware, rules};
use crate::tar::{Kind, Member, attributes};

/// Most paths in one sentence.
const MAX_NAMED: usize = 10;
/// systemd sets the access control lists of this directory at each boot, so dropping them needs no note.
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
        let with_list = self
            .members()
            .filter(|(path, member)| acl::has_acl(&member.records) && !path.starts_with(JOURNAL));
        if let Some(names) = list(with_list.map(|(path, _)| path)) {
            notes.push(format!(
                "An image cannot store the access control lists of {names}. Their modes give nobody more than the lists \
                 did. Set the lists at boot, with tmpfiles.d."
            ));
        }
        let marks =
            self.members().filter(|(path, member)| self.is_overlay_mark(path, member)).map(|(path, _)| path);
        if let Some(names) = list(marks.chain(self.hidden.iter().map(Vec::as_slice))) {
            notes.push(format!(
                "The root has layers of containers, and an image cannot store what they delete: {names}. Remove that \
                 store of container images from the root, and pull or load them at boot."
            ));
        }
        notes
    }

    /// Whether a member is an overlayfs whiteout or opaque directory, which deletes files of a lower layer.
    fn is_overlay_mark(&self, path: &[u8], member: &Member) -> bool {
        // Some tools leave the marks of their own overlay in a container image. They mean nothing there.
        let may_be_store = !matches!(self.source, RootSource::Layers { .. }) || path.starts_with(b"var/");
        let is_whiteout = member.kind == Kind::Character && member.device == (0, 0);
        is_whiteout || may_be_store && attributes(&member.records).contains_key(rules::OPAQUE)
    }

    /// Returns a sentence if the first init that the root has cannot be executed.
    pub(crate) fn init_note(&self) -> Option<String> {
        let members: HashMap<_, _> = self.members().collect();
        let mut path =
            rules::INITS.iter().map(|init| init.as_bytes()).find(|init| members.contains_key(init))?.to_vec();
        for _ in 0..firmware::MAX_LINKS {
            let member = members.get(path.as_slice())?;
            if member.kind != Kind::Symlink {
                let path = String::from_utf8_lossy(&path);
                return (member.mode & 0o111 == 0)
                    .then(|| format!("Machines cannot start the init /{path}: make it executable."));
            }
            path = firmware::target(&path, &member.link);
        }
        None
    }

    /// Returns a warning if files that control the system do not belong to root.
    pub(crate) fn owner_note(&self) -> Option<String> {
        let matters =
            |path: &[u8]| path == b"etc/passwd" || rules::INITS.iter().any(|init| init.as_bytes() == path);
        let (path, member) = self
            .members()
            .filter(|(path, member)| matters(path) && member.uid != 0)
            .min_by_key(|entry| entry.0)?;
        Some(format!(
            "Warning: /{} belongs to user {}, who can then become root on every machine. Unpack the root with sudo, or \
             build from its tar.",
            String::from_utf8_lossy(path),
            member.uid
        ))
    }
}

/// Lists the first of `paths` by name; `None` if there are none.
fn list<'a>(paths: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let mut paths: Vec<&[u8]> = paths.collect();
    paths.sort();
    let named =
        paths.iter().take(MAX_NAMED).map(|path| format!("/{}", String::from_utf8_lossy(path).escape_debug()));
    let named = named.collect::<Vec<_>>().join(", ");
    match paths.len() {
        0 => None,
        1..=MAX_NAMED => Some(named),
        count => Some(format!("{named} and {} more", count - MAX_NAMED)),
    }
}
