//! Exports images for other tools: the root as a tar, any blob as a file.
//!
//! Content is verified while a blob is copied, and before `sqfs2tar` reads a root. The output file gets its name when
//! it is complete. Until then it is unnamed (`O_TMPFILE`) where possible, so that a killed export leaves no file.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, anyhow, bail, ensure};
use fabric::content::BlobRef;
use fabric::store::Store;
use fabric::trust::Release;
use linux::squashfs::excerpt::Excerpt;
use linux::tool::{GZIP, SQFS2TAR, Tool, XZ};
use model::root_memory;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::linkat;

use crate::earlier::has_kernel;
use crate::progress::{Progress, Step};
use crate::space;
use crate::stored::Stored;
use crate::tar::{Kind, Member, padding};

/// The mode of an exported root, which has files that only root may read.
const ROOT_MODE: u32 = 0o600;

/// The size of GNU tar's records. `sqfs2tar` does not fill the last one, and `tar --delete` damages such an archive.
const RECORD: u64 = 10_240;
/// The context of errors of `sqfs2tar`.
const NO_TAR: &str = "cannot make a tar of the root";

/// What compresses a tar.
#[derive(Debug, Clone, Copy)]
enum Compressor {
    None,
    Zstd,
    Program(Tool),
}

/// Suffixes of tars, and their compressors.
const ENDINGS: [(&str, Compressor); 6] = [
    (".tar", Compressor::None),
    (".tar.zst", Compressor::Zstd),
    (".tar.gz", Compressor::Program(GZIP)),
    (".tgz", Compressor::Program(GZIP)),
    (".tar.xz", Compressor::Program(XZ)),
    (".txz", Compressor::Program(XZ)),
];

/// Writes the root of `release` to the tar `out`, compressed according to its suffix, with owners, permissions, times,
/// attributes, devices and hard links. Adds the kernel if the root has only its modules. Returns the size of `out`.
///
/// # Errors
/// If the root is incomplete or damaged, or `out` exists or cannot be written. No new file is left then.
pub fn export_root(
    store: &Store,
    release: &Release,
    out: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<u64> {
    let name = out.file_name().map_or_default(|name| name.to_string_lossy().into_owned());
    let Some((_, compressor)) = ENDINGS.iter().rfind(|(ending, _)| name.ends_with(ending)) else {
        bail!(
            "the name `{}` must end in .tar, .tar.zst, .tar.gz or .tar.xz (--blob root writes the squashfs)",
            out.display()
        );
    };
    SQFS2TAR.check().context(NO_TAR)?;
    let mut command = SQFS2TAR.command().context(NO_TAR)?;
    command.args(["--root-becomes", ".", "--no-skip"]);
    let target = Target::new(out, root_memory::unpacked_mib(release) << 20, ROOT_MODE)?;
    let path = copy_verified(store, &release.root, "the root", &mut io::sink(), &target, progress)?;
    let kernel = missing_kernel(store, release, &path, &target, progress)?;
    progress.begin(Step::Export, None);
    // If this process is killed, the broken pipe ends `sqfs2tar`.
    command.arg(&path).stdout(Stdio::piped());
    let mut running = SQFS2TAR.start(command).context(NO_TAR)?;
    let mut tar = kernel.as_slice().chain(running.child.stdout.take().context(NO_TAR)?);
    let mut file = target.file();
    let written = match compressor {
        Compressor::None => {
            io::copy(&mut tar, &mut file).and_then(|size| file.set_len(size.next_multiple_of(RECORD)))
        }
        Compressor::Zstd => zstd::stream::copy_encode(&mut tar, file, zstd::DEFAULT_COMPRESSION_LEVEL),
        Compressor::Program(tool) => {
            let mut command = tool.command()?;
            command.stdin(Stdio::piped()).stdout(file.try_clone()?);
            let mut compressing = tool.start(command)?;
            let copied = io::copy(&mut tar, &mut compressing.child.stdin.take().context(NO_TAR)?);
            compressing.finish().with_context(|| format!("cannot write `{}`", out.display()))?;
            copied.map(drop)
        }
    };
    written.map_err(|source| target.error(source))?;
    running.finish().context(NO_TAR)?;
    progress.end();
    target.finish()
}

/// Returns a tar entry that holds the kernel of `release`. Empty unless `root` has the modules and lacks the kernel.
fn missing_kernel(
    store: &Store,
    release: &Release,
    root: &Path,
    target: &Target,
    progress: &dyn Progress,
) -> anyhow::Result<Vec<u8>> {
    let root = Excerpt::open(root, Path::new("")).context("cannot read the image's root")?;
    let version = &release.kernel_version;
    let has_modules = ["lib", "usr/lib"].iter().any(|lib| root.has(&format!("{lib}/modules/{version}")));
    if !has_modules || has_kernel(&root, version) {
        return Ok(Vec::new());
    }
    let size = release.kernel.size;
    let path = format!("./boot/vmlinuz-{version}");
    let mut member = Member { size, ..Member::new(path.as_bytes(), Kind::File, 0o644) }.header();
    copy_verified(store, &release.kernel, "the kernel", &mut member, target, progress)?;
    member.extend(padding(size));
    Ok(member)
}

/// Writes the blob `name` of `release` (`root`, `kernel`, `first-stage` or a loader) to the file `out`.
/// Returns its size.
///
/// # Errors
/// The same as for [`export_root`].
pub fn export_blob(
    store: &Store,
    release: &Release,
    name: &str,
    out: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<u64> {
    let loaders = release.loaders.iter().map(|loader| (loader.name.as_str(), &loader.blob));
    let own = [("root", &release.root), ("kernel", &release.kernel), ("first-stage", &release.first_stage)];
    let all: Vec<_> = own.into_iter().chain(loaders).collect();
    let Some((_, blob)) = all.iter().find(|(one, _)| *one == name) else {
        let known: Vec<_> = all.iter().map(|(name, _)| *name).collect();
        bail!("the image has no blob `{name}`: it has {}", known.join(", "));
    };
    let target = Target::new(out, blob.size, if blob.blob == release.root.blob { ROOT_MODE } else { 0o666 })?;
    copy_verified(store, blob, name, &mut target.file(), &target, progress)?;
    target.finish()
}

/// Copies `blob` to `copy` and verifies its hash. Returns the blob's path in the store. Write errors name `target`.
fn copy_verified(
    store: &Store,
    blob: &BlobRef,
    what: &str,
    copy: &mut impl Write,
    target: &Target,
    progress: &dyn Progress,
) -> anyhow::Result<PathBuf> {
    let stored = Stored::find(store, *blob)
        .with_context(|| format!("{what} is incomplete in the store: fetch the image first"))?;
    progress.begin(Step::Export, Some(blob.size));
    let is_intact = stored.read(|piece| {
        copy.write_all(piece).map_err(|source| target.error(source))?;
        progress.advance(piece.len() as u64);
        Ok(())
    })?;
    progress.end();
    ensure!(
        is_intact,
        "{what} is damaged in the store (`{}`): `bootfabric store verify` shows what can be repaired",
        stored.path.display()
    );
    Ok(stored.path)
}

/// An output file, which gets its name when it is complete.
#[derive(Debug)]
struct Target {
    file: Output,
    path: PathBuf,
    /// Bytes that it needs at most.
    size: u64,
}

#[derive(Debug)]
enum Output {
    /// Without a name (open(2), `O_TMPFILE`).
    Unnamed(File),
    /// With another name, on filesystems without such files: NFS, FAT.
    Temporary(tempfile::NamedTempFile),
}

impl Target {
    fn new(path: &Path, size: u64, mode: u32) -> anyhow::Result<Self> {
        let directory = directory_of(path);
        let is_device = |metadata: std::fs::Metadata| {
            metadata.file_type().is_block_device() || metadata.file_type().is_char_device()
        };
        // Also refuses new names in /dev: the name of an absent disk would become a regular file in RAM.
        ensure!(
            !path.metadata().is_ok_and(is_device)
                && !directory.canonicalize().is_ok_and(|resolved| resolved == Path::new("/dev")),
            "`{}` is the name of a device: export to a file, or write a disk with `bootfabric image install`",
            path.display()
        );
        if path.symlink_metadata().is_ok() {
            return Err(exists(path));
        }
        let unnamed =
            File::options().write(true).mode(mode).custom_flags(nix::libc::O_TMPFILE).open(directory);
        let file = unnamed.map(Output::Unnamed).or_else(|_| {
            let permissions = std::os::unix::fs::PermissionsExt::from_mode(mode);
            let mut temporary = tempfile::Builder::new();
            temporary
                .prefix(".bootfabric-")
                .permissions(permissions)
                .tempfile_in(directory)
                .map(Output::Temporary)
        });
        let file = file.map_err(|source| space::cannot_write(path, size, source))?;
        Ok(Self { file, path: path.to_owned(), size })
    }

    fn file(&self) -> &File {
        match &self.file {
            Output::Unnamed(file) => file,
            Output::Temporary(file) => file.as_file(),
        }
    }

    fn error(&self, source: io::Error) -> anyhow::Error {
        space::cannot_write(&self.path, self.size, source)
    }

    fn finish(self) -> anyhow::Result<u64> {
        let synced = self.file().sync_all().and_then(|()| self.file().metadata());
        let bytes = synced.map_err(|source| self.error(source))?.len();
        let Self { file, path, size } = self;
        let named = match file {
            Output::Unnamed(file) => {
                // Linking through /proc needs no privileges (open(2), O_TMPFILE).
                let open = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
                linkat(AT_FDCWD, &open, AT_FDCWD, &path, AtFlags::AT_SYMLINK_FOLLOW).map_err(io::Error::from)
            }
            Output::Temporary(file) => file.persist_noclobber(&path).map(drop).map_err(|error| error.error),
        };
        // Without this, a power failure could lose the name. Not every directory can be opened or synced.
        let _ = File::open(directory_of(&path)).and_then(|directory| directory.sync_all());
        match named {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(exists(&path)),
            Err(source) => Err(space::cannot_write(&path, size, source)),
        }
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn exists(path: &Path) -> anyhow::Error {
    anyhow!("`{}` exists already: remove it, or use another name", path.display())
}
