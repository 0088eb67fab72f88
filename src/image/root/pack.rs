//! Passes the members (tar entries) of a root to the squashfs [`Packer`], with their new owners and SELinux labels.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use linux::squashfs::pack::{self, Earlier, Entry, PackError, Packed, Packer};

use super::ids::NewIds;
use super::selinux::Policy;
use super::{Content, acl, rules};
use crate::tar::{Kind, Member, attributes};
use crate::{Effort, space};

/// Returns the options with which `mksquashfs` makes a squashfs like that of an image, for comparisons.
#[must_use]
pub fn squashfs_options(effort: Effort) -> String {
    let level = effort.root_level();
    format!(
        "-comp zstd -Xcompression-level {level} -b 131072 -no-fragments -noappend -no-progress -quiet -no-recovery"
    )
}

/// What decides the bytes of a squashfs, besides its members.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings<'a> {
    /// The date of the filesystem; nothing in it is dated later.
    pub(super) newest: u32,
    pub(super) effort: Effort,
    /// The policy that labels the members.
    pub(super) policy: Option<&'a Policy>,
    pub(super) ids: Option<&'a NewIds>,
}

/// Takes the members of a root. Bytes written to it are the content of the last member.
pub(super) struct Stream<'a> {
    packer: Packer,
    settings: Settings<'a>,
    /// Whether the last member was written with new content, in place of its own.
    is_replaced: bool,
    /// A write error, saved here because callers that copy into the stream would report it as a read error.
    failure: Option<io::Error>,
}

impl Stream<'_> {
    /// Adds a member; its content follows.
    pub(super) fn begin(&mut self, member: &Member) -> Result<(), PackError> {
        let (renumbered, replacement) = self.settings.ids.map(|ids| ids.apply(member)).unzip();
        let member = renumbered.as_ref().unwrap_or(member);
        let labelled = self.settings.policy.and_then(|policy| policy.labelled(member));
        self.add(labelled.as_ref().unwrap_or(member))?;
        let replacement = replacement.flatten();
        self.is_replaced = replacement.is_some();
        Ok(self.packer.write_all(replacement.unwrap_or_default())?)
    }

    fn add(&mut self, member: &Member) -> Result<(), PackError> {
        let (major, minor) = member.device;
        let kind = match member.kind {
            Kind::HardLink => return self.packer.link(&member.path, &member.link),
            Kind::File => pack::Kind::File,
            Kind::Directory => pack::Kind::Directory,
            Kind::Symlink => pack::Kind::Symlink(&member.link),
            Kind::Character => pack::Kind::Character(major, minor),
            Kind::Block => pack::Kind::Block(major, minor),
            Kind::Fifo => pack::Kind::Fifo,
        };
        let mut attributes = attributes(&member.records);
        attributes.retain(|name, _| rules::keeps_attribute(name));
        if !matches!(member.kind, Kind::File | Kind::Directory) {
            // Linux allows `user.` attributes only on files and directories (xattr(7)).
            // With one elsewhere, the first stage could not unpack the root.
            attributes.retain(|name, _| !name.starts_with(b"user."));
        }
        self.packer.add(&Entry {
            path: &member.path,
            kind,
            mode: (acl::narrowed(member.mode, &member.records) & 0o7777) as u16,
            owner: member.uid,
            group: member.gid,
            modified: member.time(),
            attributes,
        })
    }
}

impl Write for Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_replaced {
            return Ok(bytes.len());
        }
        self.packer.write(bytes).map_err(|error| {
            let kind = error.kind();
            self.failure = Some(error);
            kind.into()
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes the squashfs `out` from the members that `write` writes, and reuses the blocks of `earlier`.
/// `content` is the size of all members.
pub(super) fn squashfs(
    out: &Path,
    settings: Settings<'_>,
    content: Content,
    earlier: Option<Earlier>,
    write: impl FnOnce(&mut Stream<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<Packed> {
    let cannot_write = |source| space::cannot_write(out, content.bytes(), source);
    let explain = |error| match error {
        PackError::Write(source) => cannot_write(source),
        refused => anyhow::Error::new(refused).context("cannot pack the root"),
    };
    let file =
        File::options().read(true).write(true).create(true).truncate(true).open(out).map_err(cannot_write)?;
    let packer =
        Packer::new(file, settings.effort.root_level(), settings.newest, earlier).map_err(cannot_write)?;
    let mut stream = Stream { packer, settings, is_replaced: false, failure: None };
    let written = write(&mut stream);
    if let Some(source) = stream.failure {
        return Err(cannot_write(source));
    }
    written.map_err(|error| error.downcast().map_or_else(|other| other, explain))?;
    stream.packer.finish().map_err(explain)
}
