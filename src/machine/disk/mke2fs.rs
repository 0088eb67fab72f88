//! Makes ext4 filesystems with `mke2fs`, which can also fill them: owners, times, hard links, attributes and devices
//! are kept, and nothing has to be mounted.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use linux::tool::{DEBUGFS, MKE2FS, ToolError};

use super::layout::Extent;

/// Block size.
pub(super) const BLOCK: u64 = 4096;
/// A filesystem gets one inode for this many bytes: the default of `mke2fs` without a configuration.
pub(super) const BYTES_PER_INODE: u64 = 8192;
/// Features that all kernels since 4.5 support.
/// The list is complete, so that neither the version of `mke2fs` nor its configuration matters.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,\
                        dir_nlink,extra_isize,metadata_csum";

/// Makes a filesystem on a part of `disk`, with the files of `directory` if there is one.
pub(super) fn make(
    disk: &Path,
    extent: Extent,
    uuid: &str,
    label: &str,
    directory: Option<&Path>,
) -> Result<(), ToolError> {
    let mut command = MKE2FS.command()?;
    command
        .args(["-q", "-F", "-b", &BLOCK.to_string(), "-I", "256", "-m", "1", "-O", FEATURES])
        .args(["-E", &format!("offset={},nodiscard,root_owner=0:0", extent.start), "-U", uuid, "-L", label])
        .args(directory.map(|directory| ["-d".as_ref(), directory.as_os_str()]).into_iter().flatten())
        .arg(disk)
        .arg((extent.length / BLOCK).to_string())
        .env("MKE2FS_CONFIG", "/dev/null");
    MKE2FS.start(command)?.finish()?;
    directory.map_or(Ok(()), |directory| correct_late_times(disk, extent, directory))
}

/// Sets the times after 2038 again. Before e2fsprogs 1.47.1, `mke2fs` stores only their lower 32 bits.
fn correct_late_times(disk: &Path, extent: Extent, directory: &Path) -> Result<(), ToolError> {
    let failed = |source| DEBUGFS.io(source);
    let commands = late_times(directory).map_err(failed)?;
    if commands.is_empty() {
        return Ok(());
    }
    let mut script = tempfile::NamedTempFile::new().map_err(failed)?;
    script.write_all(&commands).map_err(failed)?;
    let device = format!("{}?offset={}", disk.display(), extent.start);
    DEBUGFS.run([Path::new("-w"), Path::new("-f"), script.path(), Path::new(&device)])
}

/// Returns a command of `debugfs` for each file below `top` whose time is after 2038.
fn late_times(top: &Path) -> io::Result<Vec<u8>> {
    let mut commands = Vec::new();
    let mut left = vec![top.to_owned()];
    while let Some(directory) = left.pop() {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            let metadata = path.symlink_metadata()?;
            let name = path.trim_prefix(top).as_os_str().as_bytes();
            // No command can name a file with a line break.
            if metadata.mtime() > i32::MAX.into() && !name.contains(&b'\n') && !name.contains(&b'\r') {
                let quoted = name.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
                commands.extend([b"set_inode_field \"/", quoted.as_slice()].concat());
                writeln!(commands, "\" mtime @{}", metadata.mtime())?;
            }
            if metadata.is_dir() {
                left.push(path);
            }
        }
    }
    Ok(commands)
}
