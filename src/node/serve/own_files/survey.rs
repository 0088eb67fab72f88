//! Computes a digest of the operator's own files (`up --files`), so that `status` can name nodes whose files differ.
//!
//! [`FilesSurvey`] reads `release` and `held`. It alone writes `own_files`.

use std::collections::VecDeque;
use std::fs;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use fabric::id::Hash;
use model::secrets::is_history;
use model::secure_boot::BOOT_FILE;

use super::{OwnFiles, open_regular};
use crate::poll::next_poll;
use crate::serve::route::Route;
use crate::subjects::{FilesSummary, Releases, Writer, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

/// Most names that are compared, those nearest to the top first. The directory may hold a whole distribution.
const MAX_NAMES: usize = 1024;
/// Largest file whose content is compared. Loaders and menus are smaller; other files are compared by size.
const MAX_CONTENT: u64 = 4 << 20;
/// Most bytes that are read after a change.
const MAX_READ: u64 = 64 << 20;

pub(crate) struct FilesSurvey {
    pub(crate) own: OwnFiles,
    pub(crate) releases: Releases,
    pub(crate) own_files: Writer<Option<FilesSummary>>,
}

impl Task for FilesSurvey {
    const NAME: &'static str = "files-survey";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut known: Vec<Listed> = Vec::new();
        let mut digest = 0;
        loop {
            let own = self.own.clone();
            let files = tokio::task::spawn_blocking(move || list(&own)).await?;
            if files != known {
                for Listed { name, .. } in files.iter().filter(|file| !known.contains(*file)) {
                    if !matches!(Route::of(name), Route::File(_) | Route::Applicant(_)) {
                        tracing::warn!(
                            "the node has its own `{name}`, and does not serve that of --files: rename it"
                        );
                    }
                }
                known.clone_from(&files);
                let own = self.own.clone();
                digest = tokio::task::spawn_blocking(move || digest_of(&own, &files)).await?;
            }
            let replaces_loader =
                known.iter().any(|file| file.name == BOOT_FILE || self.releases.loader(&file.name).is_some());
            self.own_files.set(Some(FilesSummary { digest, replaces_loader }));
            tokio::select! {
                () = any_change([&mut self.releases.own, &mut self.releases.held]) => {}
                () = next_poll() => {}
            }
        }
    }
}

/// A file that is served.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Listed {
    name: String,
    size: u64,
    /// When the file's inode changed, in seconds and nanoseconds.
    changed: (i64, i64),
}

/// Lists the files in an order that depends only on their names. Does not follow links to directories.
fn list(own: &OwnFiles) -> Vec<Listed> {
    let mut files = Vec::new();
    let mut directories = VecDeque::from([String::new()]);
    let mut room = MAX_NAMES;
    while room > 0
        && let Some(directory) = directories.pop_front()
    {
        let Ok(entries) = fs::read_dir(format!("/proc/self/fd/{}/{directory}", own.0.as_raw_fd())) else {
            continue;
        };
        let mut entries: Vec<_> = entries.flatten().collect();
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        entries.truncate(room);
        room -= entries.len();
        for entry in entries {
            let name = format!("{directory}{}", entry.file_name().to_string_lossy());
            if is_history(&entry.file_name().to_string_lossy()) {
                continue;
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push_back(name + "/");
            } else if let Ok(Some((_, meta))) = open_regular(&own.0, &name) {
                files.push(Listed { name, size: meta.len(), changed: (meta.ctime(), meta.ctime_nsec()) });
            }
        }
    }
    files
}

/// Returns a number that is equal on all nodes with the same `files`.
fn digest_of(own: &OwnFiles, files: &[Listed]) -> u64 {
    let mut lines = Vec::new();
    let mut room = MAX_READ;
    for Listed { name, size, .. } in files {
        let mut content = Vec::new();
        if *size <= MAX_CONTENT.min(room)
            && let Ok(Some((file, _))) = open_regular(&own.0, name)
        {
            room -= size;
            // A file that cannot be read differs from one that can.
            let _ = file.take(*size).read_to_end(&mut content);
        }
        lines.push(format!("{} {size} {name}", Hash::of(&content)));
    }
    let hash = Hash::of(lines.join("\0").as_bytes());
    u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(files: &[(&str, &str)]) -> u64 {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("grub")).unwrap();
        for (name, content) in files {
            fs::write(directory.path().join(name), content).unwrap();
        }
        let own = OwnFiles::below(directory.path()).unwrap();
        digest_of(&own, &list(&own))
    }

    #[test]
    fn the_digest_depends_on_names_and_contents_only() {
        let usual = digest(&[("a.efi", "one"), ("grub/menu", "two")]);
        assert_eq!(usual, digest(&[("grub/menu", "two"), ("a.efi", "one")]));
        assert_ne!(usual, digest(&[("a.efi", "one"), ("grub/menu", "TWO")]));
        assert_ne!(usual, digest(&[("b.efi", "one"), ("grub/menu", "two")]));
        assert_ne!(usual, digest(&[("a.efi", "one")]));
    }
}
