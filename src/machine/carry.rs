//! Passes files to a kernel started by kexec: the root, so that nothing is downloaded again, the node's key with its
//! description, so that the node keeps its identity, and its step in a rollout.
//!
//! They are in a second archive appended to the first stage. The kernel unpacks it into [`DIRECTORY`].

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use cpio::NewcBuilder;
use fabric::store::Store;

/// Where the new kernel unpacks these files.
pub(crate) const DIRECTORY: &str = "/carried";
const ROOT: &str = "root";
const KEY: &str = "node.key";
const STEP: &str = "step.json";
/// The description of the key, which lies beside it.
pub(crate) const IDENTITY: &str = "identity.json";
/// Takes the place of a key that was moved.
const TAKEN: &str = "taken";
/// The kernel reads at most 2 GiB (kernel_read_file in fs/kernel_read_file.c), which includes the first stage.
const MAX_SIZE: u64 = (2 << 30) - (256 << 20);
/// Copies of the root in memory during the load: the blob, the file that the kernel reads, the kernel's buffer, and the
/// segment for the new kernel.
const COPIES: u64 = 4;

/// Whether a root of `bytes` can be carried, if `available` bytes are free before it is downloaded.
pub fn has_room(bytes: u64, available: u64) -> bool {
    bytes <= MAX_SIZE && available / COPIES >= bytes
}

/// What a kernel passes to the next one.
#[derive(Debug, Clone, Copy)]
pub struct Carried<'a> {
    /// The file of the root's blob.
    pub root: Option<&'a Path>,
    /// The file of the node's key.
    pub key: Option<&'a Path>,
    /// The machine's step in a rollout, encoded.
    pub step: Option<&'a [u8]>,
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

fn write(
    mut file: &File,
    first_stage: &mut File,
    Carried { root, key, step }: Carried<'_>,
) -> io::Result<()> {
    io::copy(first_stage, &mut file)?;
    if root.is_none() && key.is_none() && step.is_none() {
        return Ok(());
    }
    // Archives are aligned to four bytes.
    let length = file.stream_position()?;
    file.write_all(&[0; 4][..usize::try_from(length.next_multiple_of(4) - length).unwrap_or(0)])?;
    NewcBuilder::new(DIRECTORY.trim_start_matches('/')).mode(0o040_700).write(&mut file, 0).finish()?;
    let identity = key.map(|key| key.with_file_name(IDENTITY)).filter(|path| path.exists());
    for (entry, path) in [(ROOT, root), (KEY, key), (IDENTITY, identity.as_deref())] {
        let Some(path) = path else { continue };
        let source = File::open(path)?;
        write_entry(file, entry, source.metadata()?.len(), source)?;
    }
    if let Some(step) = step {
        write_entry(file, STEP, step.len() as u64, step)?;
    }
    cpio::newc::trailer(&mut file)?;
    Ok(())
}

fn write_entry(file: &File, entry: &str, size: u64, mut source: impl Read) -> io::Result<()> {
    let name = format!("{}/{entry}", DIRECTORY.trim_start_matches('/'));
    let size = u32::try_from(size).map_err(io::Error::other)?;
    let mut target = NewcBuilder::new(&name).mode(0o100_600).write(file, size);
    io::copy(&mut source, &mut target)?;
    target.finish().map(drop)
}

/// Moves the node's key and its description from `directory` to `state`. Returns whether the previous kernel passed a key.
pub(crate) fn take_key(directory: &Path, state: &Path) -> io::Result<bool> {
    let copy = |name: &str| match fs::read(directory.join(name)) {
        Ok(content) => fabric::whole_file::replace(&state.join(name), &content, 0o600).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    if !copy(KEY)? {
        return Ok(false);
    }
    copy(IDENTITY)?;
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

/// Moves the root into the store, if the previous kernel passed one.
pub fn take_root(store: &Store) -> anyhow::Result<()> {
    let root = Path::new(DIRECTORY).join(ROOT);
    if root.is_file() {
        store.adopt_file(&root, &|_| ())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::SeekFrom;

    use super::*;

    #[test]
    fn a_kernel_finds_root_key_and_step_behind_the_first_stage() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for (name, text) in
            [("stage", "first stage"), ("blob", "the root"), ("key", "secret"), (IDENTITY, "{}")]
        {
            fs::write(path(name), text).unwrap();
        }
        let mut stage = File::open(path("stage")).unwrap();
        let (root, key) = (path("blob"), path("key"));
        let carried = Carried { root: Some(&root), key: Some(&key), step: Some(b"starting") };
        let mut file = archive(directory.path(), &mut stage, carried).unwrap();
        file.seek(SeekFrom::Start(12)).unwrap();
        let mut found = Vec::new();
        loop {
            let entry = cpio::NewcReader::new(file).unwrap();
            if entry.entry().is_trailer() {
                break;
            }
            let (name, mode) = (entry.entry().name().to_owned(), entry.entry().mode());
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
    fn a_root_is_carried_only_if_it_fits_in_memory() {
        assert!(has_room(100 << 20, 400 << 20) && !has_room(101 << 20, 400 << 20));
        assert!(!has_room(4 << 30, u64::MAX));
    }
}
