//! Keeps the contents that a build needs from a root's archives: kernels, SELinux labels, accounts, and what reveals a secret.

use std::collections::HashMap;
use std::fs::File;

use tempfile::TempDir;

use super::archive::{Archive, ArchiveFile};
use super::survey::{self, Finding, Survey};
use super::tree::Plan;
use super::{is_for_boot, part_of_kernel, selinux};
use crate::accounts;
use crate::space::TemporaryError;
use crate::tar::{Kind, TarError};

/// A layer, and the number of a member in it.
type Place = (usize, usize);

/// How much of a file's content a build needs. If the file has several names, the greatest need counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Nothing,
    /// So many of its first bytes.
    Head(u64),
    Text,
    Copy,
}

/// The contents so far, by the places of their members.
#[derive(Default)]
pub(super) struct Contents<'a> {
    /// The directory for the parts of kernels, if they are wanted.
    kernels: Option<&'a TempDir>,
    /// The need that has already been satisfied for each member.
    met: HashMap<Place, Need>,
    pub(super) findings: HashMap<Place, Finding>,
    pub(super) texts: HashMap<Place, Vec<u8>>,
    /// The bytes in `kernels`.
    pub(super) copied: u64,
}

impl<'a> Contents<'a> {
    pub(super) fn new(kernels: Option<&'a TempDir>) -> Self {
        Self { kernels, ..Self::default() }
    }

    fn need(&self, name: &[u8], size: u64) -> Need {
        if selinux::is_text(name) || accounts::is_file(name) {
            return Need::Text;
        }
        match Survey::head_size(name, size) {
            0 if self.kernels.is_some() && std::str::from_utf8(name).is_ok_and(is_for_boot) => Need::Copy,
            0 => Need::Nothing,
            bytes => Need::Head(bytes),
        }
    }

    /// Takes what is needed of the current member of `archive`, which is the file `name`.
    pub(super) fn take(
        &mut self,
        archive: &mut Archive<'_>,
        place: Place,
        name: &[u8],
        size: u64,
    ) -> anyhow::Result<()> {
        let tar = |source| archive.file.refuse(source);
        let need = self.need(name, size);
        match (need, self.kernels) {
            (Need::Head(bytes), _) => {
                let head = archive.reader.head(bytes).map_err(tar)?;
                self.findings.extend(survey::examine(name, &head).map(|finding| (place, finding)));
            }
            (Need::Text, _) => {
                let text = archive.reader.head(accounts::MAX_TEXT).map_err(tar)?;
                if Survey::head_size(name, size) > 0 {
                    self.findings.extend(survey::examine(name, &text).map(|finding| (place, finding)));
                }
                self.texts.insert(place, text);
            }
            (Need::Copy, Some(directory)) => {
                self.copied += size;
                let part = File::create(part_of_kernel(directory, place)).map_err(TarError::Io);
                match part.and_then(|mut part| archive.reader.copy(&mut part)) {
                    Err(TarError::Io(source)) => return Err(TemporaryError::of(source, self.copied).into()),
                    copied => copied.map_err(tar)?,
                }
            }
            (Need::Nothing | Need::Copy, _) => return Ok(()),
        }
        self.met.insert(place, need);
        Ok(())
    }

    /// Rereads the `archives` for files that are needed only under the name of a later hard link.
    ///
    /// In a bootc image every file is such a link to an object.
    pub(super) fn take_linked(&mut self, archives: &[ArchiveFile], plan: &Plan) -> anyhow::Result<()> {
        let mut wanted: HashMap<Place, &[u8]> = HashMap::new();
        for node in plan.nodes().iter().filter(|node| node.member.kind == Kind::File) {
            let need = |name: &[u8]| self.need(name, node.member.size);
            let Some(name) = node.names.iter().max_by_key(|name| need(name)) else { continue };
            if need(name) > self.met.get(&node.place()).copied().unwrap_or(Need::Nothing) {
                wanted.insert(node.place(), name);
            }
        }
        for (layer, file) in archives.iter().enumerate() {
            let Some(&(_, last)) = wanted.keys().filter(|place| place.0 == layer).max() else { continue };
            let mut archive = file.read()?;
            while let Some((number, member)) = archive.next()?.filter(|(number, _)| *number <= last) {
                if let Some(name) = wanted.get(&(layer, number)) {
                    self.take(&mut archive, (layer, number), name, member.size)?;
                }
            }
        }
        Ok(())
    }
}
