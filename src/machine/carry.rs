//! Passes ("carries") files from the running system to the first stage of the next boot:
//!
//! - the blobs of the next version, so that nothing is downloaded again;
//! - the node's key with its description, so that the node keeps its identity;
//! - the machine's current step in a rollout.
//!
//! For kexec they are in a second archive appended to the first stage. The kernel unpacks it into `DIRECTORY`. A boot
//! loader can put the kernel there too, with [`kernel_header`].

pub mod room;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use cpio::NewcBuilder;
use fabric::store::Store;
use linux::{initrd, memory};

use crate::microcode;

/// Where the new kernel unpacks these files.
pub(crate) const DIRECTORY: &str = "/carried";
const ROOT: &str = "root";
const KERNEL: &str = "kernel";
const FIRST_STAGE: &str = "first-stage";
const KEY: &str = "node.key";
pub(crate) const STEP: &str = "step.json";
/// The description of the key, which lies beside it.
pub(crate) const IDENTITY: &str = "identity.json";
/// The files that accompany the key: its description and its voucher. A kexec makes no PXE request, so it gets no new voucher.
const BESIDE_KEY: [&str; 2] = [IDENTITY, model::identity::voucher::FILE];
/// An empty marker file that `take_key` leaves behind, to show that a key was carried.
const TAKEN: &str = "taken";
/// The initramfs that the kernel has retained is read only if it is at most the free memory divided by this.
const RETAINED_PART: u64 = 4;

/// What a kernel passes to the next one.
#[derive(Debug, Clone, Copy)]
pub struct Carried<'a> {
    /// The file of the root's blob.
    pub root: Option<&'a Path>,
    /// The file of the kernel's blob.
    pub kernel: &'a Path,
    /// The file of the first stage's blob.
    pub first_stage: &'a Path,
    /// The file of the node's key.
    pub key: Option<&'a Path>,
    /// The machine's step in a rollout, encoded.
    pub step: Option<&'a [u8]>,
}

impl Carried<'_> {
    /// Returns the names and files of the blobs.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        let blobs = [(ROOT, self.root), (KERNEL, Some(self.kernel)), (FIRST_STAGE, Some(self.first_stage))];
        blobs.into_iter().filter_map(|(name, path)| Some((name, path?.to_owned())))
    }

    /// Returns the names and files of the key, its description and its voucher.
    pub(crate) fn identity(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        let key = self.key.map(Path::to_owned);
        key.into_iter().flat_map(|key| {
            let beside = BESIDE_KEY.map(|name| (name, key.with_file_name(name)));
            std::iter::once((KEY, key)).chain(beside.into_iter().filter(|(_, path)| path.exists()))
        })
    }
}

/// Returns [`DIRECTORY`] below `top`.
pub(crate) fn directory_in(top: &Path) -> PathBuf {
    top.join(DIRECTORY.trim_start_matches('/'))
}

/// Returns an unlinked file in `directory` that contains the first stage, and then what is `carried`.
pub fn archive(directory: &Path, first_stage: &mut File, carried: Carried<'_>) -> io::Result<File> {
    let named = tempfile::NamedTempFile::new_in(directory)?;
    write(named.as_file(), first_stage, carried)?;
    // The kernel refuses a file that is open for writing.
    let read = File::open(named.path())?;
    named.close()?;
    Ok(read)
}

fn write(mut file: &File, first_stage: &mut File, carried: Carried<'_>) -> io::Result<()> {
    let length = io::copy(first_stage, &mut file)?;
    begin(file, length)?;
    for (entry, path) in carried.blobs().chain(carried.identity()) {
        let source = File::open(path)?;
        write_entry(file, entry, source.metadata()?.len(), source)?;
    }
    if let Some(step) = carried.step {
        write_entry(file, STEP, step.len() as u64, step)?;
    }
    cpio::newc::trailer(&mut file)?;
    Ok(())
}

/// Begins the archive that follows a first stage of `length` bytes.
fn begin(mut output: impl Write, length: u64) -> io::Result<()> {
    // Archives are aligned to four bytes.
    io::copy(&mut io::repeat(0).take(length.next_multiple_of(4) - length), &mut output)?;
    NewcBuilder::new(DIRECTORY.trim_start_matches('/')).mode(0o040_700).write(output, 0).finish().map(drop)
}

/// Returns the bytes that a loader puts between a first stage and a kernel of these sizes, so that the kernel is carried.
pub fn kernel_header(first_stage: u64, kernel: u32) -> Vec<u8> {
    let mut header = Vec::new();
    // Writing to memory cannot fail. The first write to an entry, even an empty one, writes its header.
    let _ =
        begin(&mut header, first_stage).and_then(|()| entry(KERNEL).write(&mut header, kernel).write(&[]));
    header
}

fn entry(name: &str) -> NewcBuilder {
    NewcBuilder::new(&format!("{}/{name}", DIRECTORY.trim_start_matches('/'))).mode(0o100_600)
}

fn write_entry(file: &File, name: &str, size: u64, mut source: impl Read) -> io::Result<()> {
    let size = u32::try_from(size).map_err(io::Error::other)?;
    let mut target = entry(name).write(file, size);
    io::copy(&mut source, &mut target)?;
    target.finish().map(drop)
}

/// Moves the node's key, its description and its voucher from `directory` to `state`. Returns whether the previous kernel passed a key.
pub(crate) fn take_key(directory: &Path, state: &Path) -> io::Result<bool> {
    let copy = |name: &str| match fs::read(directory.join(name)) {
        Ok(content) => fabric::whole_file::replace(&state.join(name), &content, 0o600).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    if !copy(KEY)? {
        return Ok(false);
    }
    for name in BESIDE_KEY {
        copy(name)?;
    }
    fs::write(directory.join(TAKEN), "")?;
    fs::remove_file(directory.join(KEY)).map(|()| true)
}

/// Whether the node's key came from the previous kernel.
pub fn has_arrived() -> bool {
    Path::new(DIRECTORY).join(TAKEN).exists()
}

/// Returns the step that the previous kernel passed. It stays there, for an agent that PID 1 starts again.
pub fn step() -> Option<Vec<u8>> {
    fs::read(Path::new(DIRECTORY).join(STEP)).ok()
}

/// Moves the blobs that came with this boot into the store. `state` is the state directory, where a soft reboot leaves them.
///
/// `progress` gets the bytes of a blob that are hashed, and its size.
pub fn take_blobs(store: &Store, state: &Path, progress: &dyn Fn(u64, u64)) -> anyhow::Result<()> {
    let mut has_first_stage = false;
    for directory in [PathBuf::from(DIRECTORY), directory_in(state)] {
        for name in [ROOT, KERNEL, FIRST_STAGE].into_iter().filter(|name| directory.join(name).is_file()) {
            let size = fs::metadata(directory.join(name))?.len();
            store.adopt_file(&directory.join(name), &|bytes| progress(bytes, size))?;
            has_first_stage |= name == FIRST_STAGE;
        }
    }
    // Else recover the first stage from the initramfs. The size limit lets a machine with too little memory survive to report it.
    if !has_first_stage && let Some(initramfs) = initrd::retained(memory::available()? / RETAINED_PART)? {
        store.add_bytes(first_stage_in(&initramfs))?;
    }
    Ok(())
}

/// Returns the first stage without the archives that a loader or a signed image has appended.
fn first_stage_in(initramfs: &[u8]) -> &[u8] {
    let find = || {
        let start = usize::try_from(microcode::skip(&mut io::Cursor::new(initramfs)).ok()?).ok()?;
        let length: usize = crate::first_stage::frames(initramfs.get(start..)?).map(<[u8]>::len).sum();
        initramfs.get(..start + length).filter(|_| length > 0)
    };
    find().unwrap_or(initramfs)
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, SeekFrom};

    use super::*;

    #[test]
    fn a_kernel_finds_blobs_key_and_step_behind_the_first_stage() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for (name, text) in [
            ("stage", "first stage"),
            ("linux", "vmlinuz"),
            ("blob", "the root"),
            ("key", "secret"),
            (IDENTITY, "{}"),
        ] {
            fs::write(path(name), text).unwrap();
        }
        let mut stage = File::open(path("stage")).unwrap();
        let root = path("blob");
        let key = path("key");
        let kernel = &path("linux");
        let first_stage = &path("stage");
        let carried =
            Carried { root: Some(&root), kernel, first_stage, key: Some(&key), step: Some(b"starting") };
        let mut file = archive(directory.path(), &mut stage, carried).unwrap();
        file.seek(SeekFrom::Start(12)).unwrap();
        let mut found = Vec::new();
        loop {
            let entry = cpio::NewcReader::new(file).unwrap();
            if entry.entry().is_trailer() {
                break;
            }
            let name = entry.entry().name().to_owned();
            let mode = entry.entry().mode();
            let mut content = Vec::new();
            file = entry.to_writer(&mut content).unwrap();
            found.push((name, mode & 0o777, String::from_utf8(content).unwrap()));
        }
        let entry = |name: &str, mode, text: &str| (name.to_owned(), mode, text.to_owned());
        assert_eq!(
            found,
            [
                entry("carried", 0o700, ""),
                entry("carried/root", 0o600, "the root"),
                entry("carried/kernel", 0o600, "vmlinuz"),
                entry("carried/first-stage", 0o600, "first stage"),
                entry("carried/node.key", 0o600, "secret"),
                entry("carried/identity.json", 0o600, "{}"),
                entry("carried/step.json", 0o600, "starting")
            ]
        );
        fs::write(path("node.key"), "secret").unwrap();
        fs::create_dir(path("kept")).unwrap();
        assert!(take_key(directory.path(), &path("kept")).unwrap());
        assert_eq!(fs::read(path("kept/node.key")).unwrap(), b"secret");
        assert_eq!(fs::read(path("kept/identity.json")).unwrap(), b"{}");
        assert!(!path("node.key").exists() && !take_key(directory.path(), &path("kept")).unwrap());
    }

    #[test]
    fn a_header_makes_the_kernel_a_file_behind_a_first_stage_of_any_length() {
        for length in 100..104 {
            let initramfs = [vec![7; length], kernel_header(length as u64, 8), b"vmlinuz!".to_vec()].concat();
            let directory = cpio::NewcReader::new(&initramfs[length.next_multiple_of(4)..]).unwrap();
            assert_eq!(directory.entry().name(), "carried");
            let mut kernel = cpio::NewcReader::new(directory.finish().unwrap()).unwrap();
            assert_eq!(kernel.entry().name(), "carried/kernel");
            assert_eq!(io::read_to_string(&mut kernel).unwrap(), "vmlinuz!");
        }
    }

    #[test]
    fn the_first_stage_ends_where_other_archives_begin() {
        let first_stage = zstd::encode_all(&b"the program"[..], 1).unwrap();
        let initramfs = [first_stage.clone(), kernel_header(first_stage.len() as u64, 0)].concat();
        assert_eq!(first_stage_in(&initramfs), first_stage);
    }
}
