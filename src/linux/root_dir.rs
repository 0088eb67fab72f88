//! Files of a mounted or unpacked root, opened as the system in it would open them.
//!
//! An image may contain `/etc -> /etc` or a device node in place of a file. Read and write its files only through
//! [`RootDir`]: links and `..` stay inside the root (`openat2(2)`, `RESOLVE_IN_ROOT`), and only regular files are
//! opened. Paths may begin with `/`.
//!
//! Users of a running system can make links at any moment. So [`RootDir::node`] and [`RootDir::set_node`] follow no link
//! below a directory that a user can change. They open the parent directory once, and then use only its file descriptor.

mod labels;
mod walk;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, open, openat, openat2, readlinkat, renameat};
use nix::sys::stat::{Mode, SFlag, fstatat, mkdirat};
use nix::unistd::{UnlinkatFlags, symlinkat, unlinkat};
use serde::{Deserialize, Serialize};

use labels::Labels;
use walk::Links;

/// Largest file that is read whole (bytes).
const MAX_FILE: u64 = 64 << 20;

/// The top directory of a root, or one in it.
#[derive(Debug)]
pub struct RootDir {
    directory: OwnedFd,
    links: Links,
    /// `None` if new files get no SELinux labels.
    labels: Option<Arc<Labels>>,
}

/// What is at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Node {
    /// The path does not exist.
    Nothing,
    /// A regular file.
    File {
        /// The content of the file.
        content: Vec<u8>,
        /// The permissions and ownership of the file.
        owner: Owner,
    },
    /// A symbolic link to this target.
    Link(String),
    /// A directory.
    Directory(Owner),
    /// A device, a socket or a pipe.
    Special,
}

/// Permissions and ownership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Permissions, such as 0o644.
    pub mode: u32,
    /// The numeric user.
    pub uid: u32,
    /// The numeric group.
    pub gid: u32,
}

impl RootDir {
    /// Opens the root at `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let directory = open(path, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        Ok(Self { directory, links: Links::All, labels: None })
    }

    /// Opens a directory whose content is not trusted. No link in it is followed.
    pub fn foreign(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        let directory = self.directory(path.as_ref())?;
        Ok(Self { directory, links: Links::None, labels: self.labels.clone() })
    }

    /// Returns an error if the path to the directory `path` contains a link that a user may have made.
    pub fn redirection(&self, path: impl AsRef<Path>) -> Option<io::Error> {
        let error = self.guarded_directory(path.as_ref()).err()?;
        (error.kind() == ErrorKind::PermissionDenied && error.raw_os_error().is_none()).then_some(error)
    }

    /// Whether a user may have planted the file `path` in a shared directory, such as `/tmp`.
    ///
    /// That is the case if the file, whose owner is `owner`, or a directory above it belongs to a user, and its parent belongs to
    /// somebody else and is writable for others. Always false for a file that root owns.
    pub fn is_planted(&self, path: impl AsRef<Path>, owner: Owner) -> bool {
        let is_planted = || {
            let mut uid = owner.uid;
            for above in path.as_ref().ancestors().skip(1) {
                let directory = self.guarded_directory(above)?;
                let own = nix::sys::stat::fstat(&directory)?.st_uid;
                if uid != 0 && uid != own && walk::is_shared(&directory)? {
                    return Ok(true);
                }
                uid = own;
            }
            io::Result::Ok(false)
        };
        owner.uid != 0 && is_planted().unwrap_or(true)
    }

    /// Returns what is at `path`. Does not follow a final symlink.
    pub fn node(&self, path: impl AsRef<Path>) -> io::Result<Node> {
        let (parent, name) = match self.parent(path.as_ref()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Node::Nothing),
            found => found?,
        };
        let stat = match fstatat(&parent, &name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => return Ok(Node::Nothing),
            stat => stat?,
        };
        let owner = Owner { mode: stat.st_mode & 0o7777, uid: stat.st_uid, gid: stat.st_gid };
        Ok(match SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits()) {
            SFlag::S_IFDIR => Node::Directory(owner),
            SFlag::S_IFLNK => Node::Link(readlinkat(&parent, &name)?.to_string_lossy().into_owned()),
            SFlag::S_IFREG => {
                let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
                let file = File::from(openat(&parent, &name, flags, Mode::empty())?);
                let found = file.metadata()?;
                let mut content = Vec::new();
                if found.len() > MAX_FILE
                    || (&file).take(MAX_FILE).read_to_end(&mut content)? as u64 != found.len()
                {
                    return Err(io::Error::other("the file is too large, or changed while it was read"));
                }
                Node::File {
                    content,
                    owner: Owner { mode: found.mode() & 0o7777, uid: found.uid(), gid: found.gid() },
                }
            }
            _ => Node::Special,
        })
    }

    /// Creates, replaces or removes `path` to match `node`. The parent directory must exist. A file or link is replaced
    /// atomically. An existing directory keeps its content, and must be empty to be removed.
    pub fn set_node(&self, path: impl AsRef<Path>, node: &Node) -> io::Result<()> {
        let (parent, name) = self.parent(path.as_ref())?;
        let fresh = PathBuf::from(format!(".{}.bootfabric", name.display()));
        match node {
            Node::Nothing => {
                return match unlinkat(&parent, &name, UnlinkatFlags::NoRemoveDir) {
                    Err(Errno::EISDIR) => Ok(unlinkat(&parent, &name, UnlinkatFlags::RemoveDir)?),
                    Err(Errno::ENOENT) => Ok(()),
                    done => Ok(done?),
                };
            }
            Node::Directory(owner) => {
                match self.make_directory(&parent, &name, Mode::S_IRWXU) {
                    Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                    _ => {}
                }
                return owner.apply(&open_directory(&parent, &name)?);
            }
            Node::Special => return Err(io::Error::other("cannot create a device, socket or pipe")),
            Node::Link(target) => {
                let _ = unlinkat(&parent, &fresh, UnlinkatFlags::NoRemoveDir);
                symlinkat(target.as_str(), &parent, &fresh)?;
                self.label_link(&parent, &fresh, &name)?;
            }
            Node::File { content, owner } => {
                let _ = unlinkat(&parent, &fresh, UnlinkatFlags::NoRemoveDir);
                let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
                let mut file = File::from(openat(&parent, &fresh, flags, Mode::S_IRUSR | Mode::S_IWUSR)?);
                self.label_open(&file, Some(&name))?;
                file.write_all(content)?;
                owner.apply(&file)?;
                // A power failure leaves the old or the new content.
                file.sync_data()?;
            }
        }
        Ok(renameat(&parent, &fresh, &parent, &name)?)
    }

    fn make_directory(&self, parent: &OwnedFd, name: &Path, mode: Mode) -> io::Result<()> {
        mkdirat(parent, name, mode)?;
        let directory = open_directory(parent, name)?;
        // Undoes the umask, and keeps the setgid bit that the directory has inherited.
        let made = Mode::from_bits_truncate(nix::sys::stat::fstat(&directory)?.st_mode);
        if !made.contains(mode) {
            nix::sys::stat::fchmod(&directory, made | mode)?;
        }
        self.label_open(&directory, None)
    }

    /// Opens the directory of `path`, and returns the last part of the path.
    fn parent(&self, path: &Path) -> io::Result<(OwnedFd, PathBuf)> {
        let (parent, name) = split(path)?;
        Ok((self.guarded_directory(parent)?, name.into()))
    }

    /// Opens a directory, and follows no link that a user may have made.
    fn guarded_directory(&self, path: &Path) -> io::Result<OwnedFd> {
        let links = if self.links == Links::None { Links::None } else { Links::OfRoot };
        self.resolve_with(links, path, OFlag::O_PATH | OFlag::O_DIRECTORY, 0)
    }

    /// Opens a regular file for reading.
    pub fn file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.regular(path.as_ref(), OFlag::O_RDONLY, 0)
    }

    /// Reads a text file.
    pub fn read(&self, path: impl AsRef<Path>) -> io::Result<String> {
        let mut text = String::new();
        self.file(path)?.read_to_string(&mut text)?;
        Ok(text)
    }

    /// Replaces a file's content. A new file gets `mode`; missing directories are made.
    pub fn write(&self, path: impl AsRef<Path>, content: &[u8], mode: u32) -> io::Result<()> {
        let mut file = self.create(path, mode)?;
        file.set_len(0)?;
        file.write_all(content)
    }

    /// Opens an existing file for writing.
    pub fn change(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.regular(path.as_ref(), OFlag::O_WRONLY, 0)
    }

    /// Opens a file for writing. A new file gets `mode`; missing directories are made.
    pub fn create(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
        let path = path.as_ref();
        if let Some(parent) = path.parent() {
            self.create_dir_all(parent)?;
        }
        let is_new = self.resolve(path, OFlag::O_PATH, 0).is_err();
        let file = self.regular(path, OFlag::O_WRONLY | OFlag::O_CREAT, mode)?;
        if is_new {
            // The caller's umask says nothing about an image.
            nix::sys::stat::fchmod(&file, Mode::from_bits_truncate(mode))?;
            self.label_open(&file, None)?;
        }
        Ok(file)
    }

    /// Makes a directory and those above it.
    pub fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        match self.directory(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            found => return found.map(drop),
        }
        let (parent, name) = split(path)?;
        self.create_dir_all(parent)?;
        self.make_directory(&self.directory(parent)?, name.as_ref(), Mode::from_bits_truncate(0o755))
    }

    /// Makes the symbolic link `path` to `target`, and missing directories above it. Fails if the name exists.
    pub fn symlink(&self, target: &str, path: impl AsRef<Path>) -> io::Result<()> {
        let (parent, name) = split(path.as_ref())?;
        self.create_dir_all(parent)?;
        let directory = self.directory(parent)?;
        symlinkat(target, &directory, name)?;
        self.label_link(&directory, name.as_ref(), name.as_ref())
    }

    /// Deletes a file or a symbolic link.
    pub fn remove(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let (parent, name) = split(path.as_ref())?;
        Ok(unlinkat(self.directory(parent)?, name, UnlinkatFlags::NoRemoveDir)?)
    }

    /// Lists the names in a directory, sorted; a missing directory is empty.
    pub fn names(&self, path: impl AsRef<Path>) -> io::Result<Vec<OsString>> {
        let directory = match self.directory(path.as_ref()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            directory => directory?,
        };
        let entries = fs::read_dir(link(directory.as_raw_fd()))?;
        let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    fn directory(&self, path: &Path) -> io::Result<OwnedFd> {
        self.resolve(path, OFlag::O_PATH | OFlag::O_DIRECTORY, 0)
    }

    /// Opens `path` if it is a regular file. A device or pipe is opened without blocking, and never read or written.
    fn regular(&self, path: &Path, flags: OFlag, mode: u32) -> io::Result<File> {
        let file = File::from(self.resolve(path, flags | OFlag::O_NONBLOCK | OFlag::O_NOCTTY, mode)?);
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
    }

    fn resolve(&self, path: &Path, flags: OFlag, mode: u32) -> io::Result<OwnedFd> {
        self.resolve_with(self.links, path, flags, mode)
    }

    fn resolve_with(&self, links: Links, path: &Path, flags: OFlag, mode: u32) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new("/") } else { path };
        let mode = Mode::from_bits_truncate(mode);
        let mut resolve = ResolveFlag::RESOLVE_IN_ROOT;
        resolve.set(ResolveFlag::RESOLVE_NO_SYMLINKS, links != Links::All);
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).mode(mode).resolve(resolve);
        match openat2(&self.directory, path, how) {
            // Linux has the call since 5.6. `EAGAIN` means that a rename or mount anywhere has disturbed a `..`.
            Err(Errno::ENOSYS | Errno::EAGAIN) => walk::open(&self.directory, path, flags, mode, links),
            // The path has a link, and `openat2` cannot tell whether a user may have made it.
            Err(Errno::ELOOP) if links == Links::OfRoot => {
                walk::open(&self.directory, path, flags, mode, links)
            }
            opened => Ok(opened?),
        }
    }
}

impl Owner {
    fn apply(self, file: &File) -> io::Result<()> {
        let found = file.metadata()?;
        if (found.uid(), found.gid()) != (self.uid, self.gid) {
            fchown(file, Some(self.uid), Some(self.gid))?;
        }
        // After `chown`, which may clear bits.
        file.set_permissions(Permissions::from_mode(self.mode))
    }
}

/// Returns where `path` of the root at `root` really is on this machine, with all links followed inside the root.
pub fn real_path(root: &Path, path: impl AsRef<Path>) -> io::Result<PathBuf> {
    let found = RootDir::open(root)?.resolve(path.as_ref(), OFlag::O_PATH, 0)?;
    fs::read_link(link(found.as_raw_fd()))
}

/// Opens the directory `name` in `parent`, which must not be a link.
fn open_directory(parent: &OwnedFd, name: &Path) -> io::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}

fn link(fd: i32) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{fd}"))
}

/// Splits a path into its directory and its last part.
fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    path.parent().zip(path.file_name()).ok_or_else(|| ErrorKind::InvalidInput.into())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    /// Returns a root whose links lead to files beside it, and that directory.
    fn hostile() -> (tempfile::TempDir, RootDir) {
        let outer = tempfile::tempdir().unwrap();
        fs::create_dir_all(outer.path().join("root/usr")).unwrap();
        fs::create_dir(outer.path().join("etc")).unwrap();
        fs::write(outer.path().join("etc/fstab"), "the operator's").unwrap();
        let root = outer.path().join("root");
        symlink(outer.path().join("etc"), root.join("etc")).unwrap();
        symlink("../../../../../../etc", root.join("up")).unwrap();
        symlink(outer.path().join("etc/fstab"), root.join("fstab")).unwrap();
        let opened = RootDir::open(&root).unwrap();
        (outer, opened)
    }

    /// Returns a root with a small policy.
    pub(crate) fn with_policy() -> (tempfile::TempDir, RootDir) {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            nix::unistd::geteuid().is_root() && !crate::selinux::is_in_kernel(),
            "invented labels need root, and a kernel without SELinux"
        );
        let plain = RootDir::open(dir.path()).unwrap();
        plain.write(crate::selinux::CONFIG, b"# \xe4\nSELINUX=enforcing\n", 0o644).unwrap();
        let rules = "/.* default_t\n/.* -l link_t\n/ root_t\n/etc(/.*)? etc_t\n/etc/shadow -- shadow_t\n\
                     /var/home/[^/]+ -d home_t\n/var/home/[^/]+/\\.ssh(/.*)? ssh_t\n";
        plain.write("/etc/selinux/targeted/contexts/files/file_contexts", rules.as_bytes(), 0o644).unwrap();
        let root = RootDir::open_labelling(dir.path()).unwrap();
        (dir, root)
    }

    /// Returns the label of a file; empty if it has none.
    pub(crate) fn label_of(path: &Path) -> String {
        let value = xattr::get(path, crate::selinux::ATTRIBUTE).unwrap().unwrap_or_default();
        String::from_utf8(value).unwrap().trim_end_matches('\0').to_owned()
    }

    #[test]
    fn everything_new_has_the_label_of_its_real_path() {
        let (dir, root) = with_policy();
        let owner = Owner { mode: 0o700, uid: 0, gid: 0 };
        let file = Node::File { content: b"x".into(), owner };
        for _ in 0..2 {
            root.set_node("/etc/shadow", &file).unwrap();
        }
        root.write("/var/home/new", b"x", 0o644).unwrap();
        root.symlink("var/home", "/home").unwrap();
        root.set_node("/var/link", &Node::Link("/etc/shadow".into())).unwrap();
        root.set_node("/home/ann", &Node::Directory(owner)).unwrap();
        let home = root.foreign("/home/ann").unwrap();
        home.set_node("/.ssh", &Node::Directory(owner)).unwrap();
        home.set_node("/.ssh/keys", &file).unwrap();
        fs::write(dir.path().join("etc/key"), "").unwrap();
        root.label("/etc/key").unwrap();
        let paths =
            "etc/shadow var var/home/new home var/link home/ann home/ann/.ssh home/ann/.ssh/keys etc/key etc";
        let labels: Vec<_> = paths.split(' ').map(|path| label_of(&dir.path().join(path))).collect();
        assert_eq!(labels.join(" "), "shadow_t default_t default_t link_t link_t home_t ssh_t ssh_t etc_t ");
    }

    #[test]
    fn links_never_lead_out_of_the_root() {
        let (outer, root) = hostile();
        for path in ["/etc/fstab", "etc/fstab", "fstab", "up/fstab", "../etc/fstab"] {
            assert!(root.read(path).is_err(), "{path} is read");
            let _ = root.write(path, b"the image's", 0o644);
            let _ = root.remove(path);
            let _ = root.create_dir_all(Path::new(path).join("made"));
            let _ = root.symlink("/", Path::new(path).with_file_name("made"));
        }
        assert_eq!(fs::read_to_string(outer.path().join("etc/fstab")).unwrap(), "the operator's");
        assert_eq!(fs::read_dir(outer.path().join("etc")).unwrap().count(), 1);
    }

    #[test]
    fn links_within_the_root_work() {
        let (outer, root) = hostile();
        symlink("/usr/lib", outer.path().join("root/lib")).unwrap();
        fs::create_dir(outer.path().join("root/usr/lib")).unwrap();
        root.write("/lib/deep/er/file", b"long content", 0o600).unwrap();
        root.write("lib/deep/er/file", b"content", 0o644).unwrap();
        let file = outer.path().join("root/usr/lib/deep/er/file");
        assert_eq!(
            (root.read("/lib/deep/er/file").unwrap().as_str(), fs::metadata(&file).unwrap().mode() & 0o777),
            ("content", 0o600)
        );
        assert_eq!(root.names("lib/deep/er").unwrap(), ["file"]);
        let real = real_path(&outer.path().join("root"), "lib/deep/er/file").unwrap();
        assert_eq!(real, fs::canonicalize(&file).unwrap());
        root.remove("lib/deep/er/file").unwrap();
        assert!(!file.exists() && root.names("none").unwrap().is_empty());
        root.symlink("/run/program", "/lib/new/program").unwrap();
        let link = outer.path().join("root/usr/lib/new/program");
        assert_eq!(fs::read_link(&link).unwrap(), Path::new("/run/program"));
        assert_eq!(root.symlink("/other", "/lib/new/program").unwrap_err().kind(), ErrorKind::AlreadyExists);
    }

    #[test]
    fn no_link_is_followed_that_a_user_could_have_made() {
        let file = Node::File { content: Vec::new(), owner: Owner { mode: 0o644, uid: 0, gid: 0 } };
        // The owner, the group and the mode of `/srv`, and whether links in it and in root's directory below it count.
        for (uid, gid, mode, followed) in [
            (0, 0, 0o755, [true, true]),
            (0, 0, 0o775, [true, true]),
            (0, 0, 0o1777, [false, true]),
            (0, 0, 0o777, [false, false]),
            (0, 990, 0o775, [false, false]),
            (990, 0, 0o555, [false, false]),
        ] {
            let top = tempfile::tempdir().unwrap();
            let root = RootDir::open(top.path()).unwrap();
            root.create_dir_all("/etc").unwrap();
            root.symlink("/etc", "/srv/link").unwrap();
            root.symlink("/etc", "/srv/below/link").unwrap();
            root.symlink("srv", "/alias").unwrap();
            root.set_node("/srv", &Node::Directory(Owner { mode, uid, gid })).unwrap();
            for start in ["/srv", "/alias"] {
                let is_written = |link| root.set_node(format!("{start}/{link}/file"), &file).is_ok();
                assert_eq!(["link", "below/link"].map(is_written), followed, "{start} {uid}:{gid} {mode:o}");
                assert_eq!(root.redirection(format!("{start}/link")).is_none(), followed[0]);
                root.set_node(format!("{start}/file"), &file).unwrap();
            }
        }
    }

    #[test]
    fn a_link_that_comes_and_goes_redirects_no_write() {
        let top = tempfile::tempdir().unwrap();
        let root = RootDir::open(top.path()).unwrap();
        root.create_dir_all("/etc").unwrap();
        root.create_dir_all("/srv/conf").unwrap();
        root.symlink("/etc", "/srv/trap").unwrap();
        root.set_node("/srv", &Node::Directory(Owner { mode: 0o755, uid: 990, gid: 990 })).unwrap();
        let user = File::open(top.path().join("srv")).unwrap();
        let mut outcomes = [0; 2];
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                while outcomes.iter().any(|count| *count < 200) {
                    let written = root.set_node("/srv/conf/link", &Node::Link("any".into()));
                    outcomes[usize::from(written.is_ok())] += 1;
                }
            });
            while !writer.is_finished() {
                rustix::fs::renameat_with(&user, "conf", &user, "trap", rustix::fs::RenameFlags::EXCHANGE)
                    .unwrap();
            }
        });
        assert!(root.names("/etc").unwrap().is_empty());
    }

    #[test]
    fn only_regular_files_are_opened() {
        let (outer, root) = hostile();
        nix::unistd::mkfifo(&outer.path().join("root/pipe"), Mode::S_IRWXU).unwrap();
        for path in ["pipe", "usr", "/"] {
            assert!(root.file(path).is_err() && root.write(path, b"x", 0o644).is_err(), "{path}");
        }
    }
}
