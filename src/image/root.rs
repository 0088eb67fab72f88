//! An image's root filesystem: from a directory, a tar or the layers of a container image to a squashfs.
//!
//! The source is read twice. The survey checks all of it before anything is made, and keeps the parts of its kernel if
//! they are needed. Packing writes it into the squashfs, together with what an image adds to a root.
//! Nothing is unpacked beside other files, so no privileges are needed and no name in an archive can do harm.
//! A source that changes between the survey and the end of packing gives no squashfs.
//!
//! The same source gives the same bytes: members in the order of the archive, or sorted by name, with their own times.

mod acl;
mod add;
mod archive;
mod container;
mod contents;
mod dropped;
mod firmware;
mod ids;
mod modules;
mod pack;
mod rules;
mod secrets;
mod selinux;
mod survey;
mod tree;
mod walk;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use fabric::trust::Arch;
use linux::elf;
use linux::root_dir::RootDir;
use linux::squashfs::pack::{Earlier, Packed};
use tempfile::TempDir;

use crate::kernel::{Kernel, is_part_of_kernel};
use crate::progress::{Progress, Step};
use crate::space::TemporaryError;
use crate::tar::{Kind, Member};
use crate::{Effort, accounts, cross, microcode, shim};
use archive::ArchiveFile;
use contents::Contents;
use ids::{AccountFile, NewIds};
pub use pack::squashfs_options;
pub(crate) use rules::is_left_out;
pub use secrets::{Secret, secrets_in};
use selinux::Policy;
use survey::Survey;
use tree::{Plan, Tree};
pub(crate) use walk::Snapshot;

/// Where to take the root from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RootSource {
    /// A directory with a root in it.
    Directory(PathBuf),
    /// A tar with a root in it, plain or compressed with gzip, xz or zstd.
    Tar(PathBuf),
    /// The layers of a container image, the lowest first; each is a tar like the above.
    Layers {
        /// Display name of the image.
        name: String,
        /// The layers.
        layers: Vec<PathBuf>,
    },
}

impl RootSource {
    /// Detects whether `path` is a directory or a tar.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn detect(path: &Path) -> anyhow::Result<Self> {
        let metadata = fs::metadata(path).map_err(|source| cannot_read(path, source))?;
        Ok(if metadata.is_dir() { Self::Directory(path.to_owned()) } else { Self::Tar(path.to_owned()) })
    }

    /// Returns its name for errors.
    fn path(&self) -> &Path {
        match self {
            Self::Directory(path) | Self::Tar(path) => path,
            Self::Layers { name, .. } => Path::new(name),
        }
    }

    /// Opens the archives that it consists of.
    fn open_archives(&self) -> anyhow::Result<Vec<ArchiveFile>> {
        match self {
            Self::Directory(_) => Ok(Vec::new()),
            Self::Tar(path) => Ok(vec![ArchiveFile::open(path, true)?]),
            Self::Layers { layers, .. } => layers.iter().map(|path| ArchiveFile::open(path, false)).collect(),
        }
    }
}

/// Returns the error of reading the file or directory `path` of the source.
fn cannot_read(path: &Path, source: io::Error) -> anyhow::Error {
    let hint = match source.kind() {
        io::ErrorKind::PermissionDenied => " (run as root to read all of a root, or build from a tar)",
        _ => "",
    };
    anyhow::Error::new(source).context(format!("cannot read `{}`{hint}", path.display()))
}

/// Returns the error of a source whose file `path` has changed.
fn changed(path: &Path) -> anyhow::Error {
    anyhow::anyhow!(
        "`{}` changed while it was read: build again when nothing writes to the source",
        path.display()
    )
}

/// The page sizes of kernels, in bytes.
const PAGES: [u64; 3] = [4 << 10, 16 << 10, 64 << 10];

/// The size of a root when unpacked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// Bytes of its files in whole pages, holes included, for each of [`PAGES`].
    by_page: [u64; 3],
    /// Number of entries of any kind; each hard link counts.
    pub(crate) inodes: u64,
}

impl Content {
    /// Counts a file of `size` bytes.
    fn add(&mut self, size: u64) {
        for (bytes, page) in self.by_page.iter_mut().zip(PAGES) {
            *bytes += size.next_multiple_of(page);
        }
        self.inodes += 1;
    }

    /// Returns it without the `holes` of sparse files, which take no memory.
    pub(crate) fn without(self, holes: u64) -> Self {
        Self { by_page: self.by_page.map(|bytes| bytes.saturating_sub(holes)), ..self }
    }

    /// Returns the bytes of its files in the smallest pages.
    fn bytes(self) -> u64 {
        self.by_page[0]
    }

    /// Returns the kernel argument with its size, for a kernel whose pages have `page` bytes.
    pub(crate) fn argument(self, page: u64) -> String {
        let counted = PAGES.into_iter().zip(self.by_page).find(|(size, _)| *size == page);
        model::root_memory::unpacked_arg(counted.map_or(self.bytes(), |(_, bytes)| bytes), self.inodes)
    }
}

/// A root that was checked and can be packed.
#[derive(Debug)]
pub(crate) struct Root {
    source: RootSource,
    /// The source's open archives, or the state of its directory.
    archives: Vec<ArchiveFile>,
    snapshot: Option<Snapshot>,
    survey: Survey,
    /// The files of a directory; empty for archives.
    found: Vec<Member>,
    /// The files of archives; empty for a directory.
    plan: Plan,
    /// The paths of non-empty files that the image leaves out, for a note to the operator.
    dropped: Vec<Vec<u8>>,
    /// The names that a directory lists but that lead to nothing, such as the whiteouts of an overlay.
    hidden: Vec<Vec<u8>>,
    /// A temporary directory with the kernel files from archives. Its subdirectory `root` has them at their paths in the root.
    kernels: Option<TempDir>,
    /// The root's SELinux policy, if its init loads one.
    policy: Option<Policy>,
    account_files: Vec<AccountFile>,
    new_ids: Option<NewIds>,
}

impl Root {
    /// Reads `source` and checks it. `keep_kernel` keeps the parts of its kernels for [`Root::kernel_directory`];
    /// `skip` is a directory to leave out if the source contains it: the store that the image goes to.
    pub(crate) fn survey(
        source: &RootSource,
        keep_kernel: bool,
        skip: &Path,
        progress: &dyn Progress,
    ) -> anyhow::Result<Self> {
        progress.begin(Step::Survey, None);
        let mut root = Self {
            source: source.clone(),
            archives: source.open_archives()?,
            snapshot: None,
            hidden: Vec::new(),
            survey: Survey::default(),
            found: Vec::new(),
            plan: Plan::default(),
            dropped: Vec::new(),
            kernels: None,
            policy: None,
            account_files: Vec::new(),
            new_ids: None,
        };
        if let RootSource::Directory(path) = source {
            let (listing, snapshot) = walk::walk(path, skip)?;
            root.found = listing.found;
            root.dropped = listing.dropped;
            root.hidden = listing.hidden;
            root.snapshot = Some(snapshot);
            for member in &root.found {
                root.survey.observe(member);
                let size = Survey::head_size(&member.path, member.size);
                if member.kind == Kind::File && size > 0 {
                    let head = walk::head(path, &member.path, size)?;
                    survey::examine(&member.path, &head).iter().for_each(|found| root.survey.record(found));
                }
            }
            let opened = RootDir::open(path).map_err(|source| cannot_read(path, source))?;
            root.policy = Policy::of_directory(&opened, &root.found);
            root.account_files = ids::of_directory(&opened, &root.found);
        } else {
            if keep_kernel {
                root.kernels = Some(TempDir::new().map_err(TemporaryError::from)?);
            }
            let surveyed = root.survey_archives(progress);
            root.check_unchanged()?;
            // A file that begins with zeros reads as an empty tar.
            if let RootSource::Tar(path) = source
                && (surveyed.is_err() || !root.survey.has_init)
            {
                crate::formats::refuse_as_root(path)?;
            }
            surveyed?;
        }
        progress.end();
        if !root.survey.has_init {
            return Err(root.without_init());
        }
        if let Some(path) = &root.survey.in_the_way {
            anyhow::bail!(
                "/{path} in the root must be a directory, because a machine mounts on it: remove that file"
            );
        }
        Ok(root)
    }

    /// Fails if the source has changed since the survey began. Such a change explains other errors, so callers report it first.
    fn check_unchanged(&self) -> anyhow::Result<()> {
        self.archives.iter().try_for_each(ArchiveFile::check_unchanged)?;
        self.snapshot.iter().try_for_each(Snapshot::check_unchanged)
    }

    /// Returns all members with each of their names.
    fn members(&self) -> impl Iterator<Item = (&[u8], &Member)> {
        let nodes = self.plan.nodes().iter();
        let archived = nodes.flat_map(|node| node.names.iter().map(|name| (name.as_slice(), &node.member)));
        archived.chain(self.found.iter().map(|member| (member.path.as_slice(), member)))
    }

    /// Refuses a root whose init or shells cannot run on `arch`.
    pub(crate) fn check_arch(&self, arch: Arch) -> anyhow::Result<()> {
        let mut programs = self.survey.programs.iter();
        programs.find(|(_, machine)| !elf::runs(cross::machine(arch), *machine)).map_or(
            Ok(()),
            |(program, machine)| {
                let what =
                    format!("judging by its `{program}`, `{}` is a root", self.source.path().display());
                Err(cross::mismatch(&what, *machine, arch))
            },
        )
    }

    /// Explains a source that has no init where a root has it.
    fn without_init(&self) -> anyhow::Error {
        let source = self.source.path();
        let path = self.source.path().display();
        let names: Vec<&str> =
            self.members().filter_map(|(name, _)| std::str::from_utf8(name).ok()).collect();
        // A file `init` alone is too common to show a root.
        let has_init = |(_, rest): &(&str, &str)| rest.contains('/') && rules::INITS.contains(rest);
        let below = names.iter().filter_map(|name| name.split_once('/')).find(has_init).map(|(top, _)| top);
        let hint = match (below, &self.source) {
            (Some(top), RootSource::Directory(_)) => {
                format!("the root is one level down: name `{}`", source.join(top).display())
            }
            (Some(top), _) => format!(
                "the root is in its directory `{0}/`: unpack it as root with `tar --numeric-owner --xattrs \
                 --xattrs-include='*' -xf FILE`, and name `{0}`",
                top.escape_debug()
            ),
            (None, RootSource::Tar(_))
                if names.iter().any(|name| ["manifest.json", "oci-layout"].contains(name)) =>
            {
                format!("it contains a container image: name it as oci-archive:{path}")
            }
            (None, _) => "is it a root filesystem? On Debian, systemd-sysv provides one".to_owned(),
        };
        anyhow::anyhow!("`{path}` has no init (looked for {}): {hint}", rules::INITS.join(", "))
    }

    /// Returns the directory with the root's kernels, microcode and shim, laid out like `/`.
    pub(crate) fn kernel_directory(&self) -> PathBuf {
        self.kernels.as_ref().map_or(self.source.path().to_owned(), |dir| dir.path().join("root"))
    }

    /// Whether the root has the modules of kernel `version`.
    pub(crate) fn has_modules(&self, version: &str) -> bool {
        self.survey.module_versions.contains(version)
    }

    /// Returns the kernel versions that it has modules for.
    pub(crate) fn module_versions(&self) -> impl Iterator<Item = &String> {
        self.survey.module_versions.iter()
    }

    /// Returns the files that look secret.
    pub(crate) fn secrets(&self) -> &[Secret] {
        &self.survey.secrets
    }

    /// Orders the files of a directory as in an earlier squashfs, where they began at `offsets`.
    /// Consecutive small files share one chunk, and nodes can reuse that chunk only if the order is the same.
    pub(crate) fn order_like(&mut self, offsets: &HashMap<&Path, u64>) {
        self.found.sort_by_key(|member| match member.kind {
            Kind::Directory => (0, 0),
            Kind::HardLink => (2, 0),
            _ => (1, offsets.get(Path::new(OsStr::from_bytes(&member.path))).copied().unwrap_or(u64::MAX)),
        });
    }

    /// Packs the root, with the modules of `add_modules`, into the squashfs `out`.
    /// `earlier` receives the number of bytes to pack, and returns an earlier squashfs whose compressed blocks can be reused.
    pub(crate) fn pack(
        &self,
        add_modules: Option<&Kernel>,
        effort: Effort,
        earlier: impl FnOnce(u64) -> Option<Earlier>,
        out: &Path,
        progress: &dyn Progress,
    ) -> anyhow::Result<(Content, Packed)> {
        let mut added = add::added(&self.survey, add_modules)?;
        added.extend(self.link_targets());
        let mut content = self.survey.content;
        for one in &added {
            content.add(one.size());
        }
        let settings = pack::Settings {
            newest: self.survey.newest,
            effort,
            policy: self.policy.as_ref(),
            ids: self.new_ids.as_ref(),
        };
        let total = self.survey.bytes + added.iter().map(add::Added::size).sum::<u64>();
        let earlier = earlier(total);
        progress.begin(Step::Root, Some(total));
        let packed = pack::squashfs(out, settings, content, earlier, |stream| {
            match &self.source {
                RootSource::Directory(path) => walk::write(path, &self.found, stream, progress)?,
                _ => self.write_archives(stream, progress)?,
            }
            add::write(&added, stream, progress)
        });
        self.check_unchanged()?;
        progress.end();
        Ok((content, packed?))
    }

    fn survey_archives(&mut self, progress: &dyn Progress) -> anyhow::Result<()> {
        let mut tree = Tree::default();
        let mut contents = Contents::new(self.kernels.as_ref());
        let whiteouts = matches!(self.source, RootSource::Layers { .. });
        for (layer, file) in self.archives.iter().enumerate() {
            let mut archive = file.read()?;
            while let Some((number, member)) = archive.next()? {
                progress.advance(member.size);
                let Member { kind, size, .. } = member;
                let real =
                    tree.apply(layer, number, member, whiteouts).map_err(|source| file.refuse(source))?;
                if let Some(real) = real.filter(|_| kind == Kind::File) {
                    contents.take(&mut archive, (layer, number), &real, size)?;
                }
            }
            archive.finish()?;
        }
        self.dropped = tree.dropped();
        self.plan = tree.finish();
        contents.take_linked(&self.archives, &self.plan)?;
        self.policy = Policy::of_archives(&self.plan, &contents.texts);
        for node in self.plan.nodes() {
            for (at, name) in node.names.iter().enumerate() {
                let size = if at == 0 { node.member.size } else { 0 };
                self.survey.observe(&Member { path: name.clone(), size, ..node.member.clone() });
                if let Some(text) = contents.texts.get(&node.place()).filter(|_| accounts::is_file(name)) {
                    self.account_files.push(AccountFile {
                        name: name.clone(),
                        names: node.names.clone(),
                        text: text.clone(),
                    });
                }
            }
            contents.findings.get(&node.place()).into_iter().for_each(|found| self.survey.record(found));
        }
        for path in &self.plan.implied {
            self.survey.observe(&Member::new(path, Kind::Directory, 0o755));
        }
        self.lay_out_kernels().map_err(|source| TemporaryError::of(source, contents.copied).into())
    }

    /// Links the extracted kernel files to their paths in the root, and recreates the root's symbolic links to them.
    fn lay_out_kernels(&self) -> io::Result<()> {
        let Some(dir) = &self.kernels else { return Ok(()) };
        fs::create_dir(self.kernel_directory())?;
        for node in self.plan.nodes() {
            let names = node.names.iter().filter_map(|name| std::str::from_utf8(name).ok());
            for name in names {
                let target = self.kernel_directory().join(name);
                let is_link = node.member.kind == Kind::Symlink;
                // Links may lead through a link of a directory, such as /lib.
                let is_directory_link = is_link && matches!(name, "boot" | "lib" | "usr/lib");
                if !is_for_boot(name) && !is_directory_link {
                    continue;
                }
                if let Some(parent) = target.parent() {
                    fs::create_dir_all(parent)?;
                }
                let part = part_of_kernel(dir, node.place());
                if is_link {
                    symlink(OsStr::from_bytes(&node.member.link), target)?;
                } else if part.exists() {
                    fs::hard_link(part, target)?;
                }
            }
        }
        Ok(())
    }

    /// Writes the members of all archives in order, except those that were replaced or removed.
    fn write_archives(&self, stream: &mut pack::Stream<'_>, progress: &dyn Progress) -> anyhow::Result<()> {
        for path in &self.plan.implied {
            stream.begin(&Member::new(path, Kind::Directory, 0o755))?;
        }
        for (layer, file) in self.archives.iter().enumerate() {
            let mut archive = file.read()?;
            while let Some((number, member)) = archive.next()? {
                let Some(node) = self.plan.of_member(layer, number) else { continue };
                let Some(first) = node.names.iter().find(|name| **name == member.path).or(node.names.first())
                else {
                    continue;
                };
                let size = member.size;
                stream.begin(&Member { path: first.clone(), ..member })?;
                archive.reader.copy(stream).map_err(|source| file.refuse(source))?;
                for name in node.names.iter().filter(|name| *name != first) {
                    let link = Member::new(name, Kind::HardLink, 0o644);
                    stream.begin(&Member { link: first.clone(), ..link })?;
                }
                progress.advance(size);
            }
            archive.finish()?;
        }
        Ok(())
    }
}

/// Whether the file `path` of a root may go into the release beside the root.
fn is_for_boot(path: &str) -> bool {
    is_part_of_kernel(path) || microcode::is_part(path) || shim::is_part(path)
}

/// Returns the path in `dir` for an extracted kernel file: the member with this `number` in the archive of `layer`.
fn part_of_kernel(dir: &TempDir, (layer, number): (usize, usize)) -> PathBuf {
    dir.path().join(format!("{layer}-{number}"))
}

#[cfg(test)]
#[path = "root_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "root/property_tests.rs"]
mod property_tests;

#[cfg(test)]
#[path = "root/change_tests.rs"]
mod change_tests;
