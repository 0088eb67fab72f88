//! Gives new files of a root the SELinux labels of that root's own policy.
//!
//! The kernel labels a new file after its directory, and not at all before the policy is loaded. Either is wrong for
//! files such as `/etc/shadow`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use xattr::FileExt;

use super::{MAX_FILE, RootDir, link};
use crate::selinux::{self, ATTRIBUTE, Class, Config, FileContexts};

/// The labels of a root.
#[derive(Debug)]
pub(super) struct Labels {
    root: RootDir,
    /// Read for the first new file. `None` inside if the root has no policy.
    contexts: OnceLock<Option<FileContexts>>,
}

impl RootDir {
    /// Opens the root at `path`. What is made in it gets the label that its SELinux policy asks for, if it has one.
    pub fn open_labelling(path: &Path) -> io::Result<Self> {
        let labels = Labels { root: Self::open(path)?, contexts: OnceLock::new() };
        Ok(Self { labels: Some(Arc::new(labels)), ..Self::open(path)? })
    }

    /// Reads the SELinux settings; `None` if the root loads no policy.
    pub fn selinux_config(&self) -> Option<Config> {
        let config = Config::parse(&self.lossy_text(selinux::CONFIG)?)?;
        Some(config.with_module(|path| self.file(path).is_ok()))
    }

    /// Reads the labels of the SELinux policy; `None` if the root loads no policy, or that has no list of labels.
    pub fn file_contexts(&self) -> Option<FileContexts> {
        FileContexts::read(|path| self.lossy_text(path))
    }

    /// Reads a text file whose comments may be in any encoding.
    pub fn lossy_text(&self, path: &str) -> Option<String> {
        let mut bytes = Vec::new();
        self.file(path).ok()?.take(MAX_FILE).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Labels a regular file that another program has made.
    pub fn label(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.label_open(&self.file(path)?, None)
    }

    /// Labels an open file or directory. If it is about to be renamed, `name` is its new name, which decides the label.
    pub(super) fn label_open(&self, file: &File, name: Option<&Path>) -> io::Result<()> {
        let Some((root, contexts)) = self.policy() else { return Ok(()) };
        let mut path = root.path_of(file)?;
        if let Some(name) = name {
            path.set_file_name(name);
        }
        let class = file.metadata()?.file_type().into();
        let Some(label) = contexts.label(&path.to_string_lossy(), class) else { return Ok(()) };
        selinux::explain(file.set_xattr(ATTRIBUTE, &selinux::value(label)), label)
    }

    /// Labels the symbolic link `now` in `directory`, whose name will be `name`.
    pub(super) fn label_link(&self, directory: &OwnedFd, now: &Path, name: &Path) -> io::Result<()> {
        let Some((root, contexts)) = self.policy() else { return Ok(()) };
        let path = root.path_of(directory)?.join(name);
        let Some(label) = contexts.label(&path.to_string_lossy(), Class::Link) else { return Ok(()) };
        let done = xattr::set(link(directory.as_raw_fd()).join(now), ATTRIBUTE, &selinux::value(label));
        selinux::explain(done, label)
    }

    fn policy(&self) -> Option<(&Self, &FileContexts)> {
        let Labels { root, contexts } = self.labels.as_deref()?;
        Some((root, contexts.get_or_init(|| root.file_contexts()).as_ref()?))
    }

    /// Returns the absolute path of an open file, with this root as `/`.
    fn path_of(&self, file: &impl AsRawFd) -> io::Result<PathBuf> {
        let top = fs::read_link(link(self.directory.as_raw_fd()))?;
        let path = fs::read_link(link(file.as_raw_fd()))?;
        Ok(Path::new("/").join(path.strip_prefix(top).map_err(io::Error::other)?))
    }
}
