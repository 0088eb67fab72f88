//! Runs the external programs that an operator's commands need.
//!
//! Lists their names, their Debian packages and their oldest usable versions. Each runs in a fixed environment, so that the
//! caller's environment cannot change the result. An error quotes the end of the program's stderr. Never uses a shell.

use std::ffi::OsStr;
use std::fmt;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::command::{find_in, path_with};

/// How much of a failed program's messages an error repeats, in bytes: the last lines say why.
const MAX_STDERR: u64 = 2048;

/// Directories of administrators' programs, which `PATH` may lack.
const ADMIN_DIRS: &str = "/usr/sbin:/sbin";

/// A program and its Debian package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tool {
    name: &'static str,
    package: &'static str,
    /// The first version with all that we use, and the option that prints the version.
    oldest: Option<(Version, &'static str)>,
}

/// The first two numbers of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u32, u32);

impl Version {
    /// Finds the first version in what a program has printed.
    fn in_text(text: &str) -> Option<Self> {
        text.split(|letter: char| !letter.is_ascii_digit() && letter != '.').find_map(|word| {
            let mut numbers = word.split('.');
            Some(Self(numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
        })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// Turns a packed root into a tar.
pub const SQFS2TAR: Tool = Tool::new("sqfs2tar", "squashfs-tools-ng").since(1, 0, "--version");
/// Installs the Debian of a recipe. It gives hooks apt's configuration from 0.8 on.
pub const MMDEBSTRAP: Tool = Tool::new("mmdebstrap", "mmdebstrap").since(0, 8, "--version");
/// Prints the configuration of apt.
pub const APT_CONFIG: Tool = Tool::new("apt-config", "apt");
/// Tests whether programs of another architecture run here.
pub const ARCH_TEST: Tool = Tool::new("arch-test", "arch-test");
/// Reads Debian packages.
pub const DPKG_DEB: Tool = Tool::new("dpkg-deb", "dpkg");
/// Unpacks the files of Debian packages.
pub const TAR: Tool = Tool::new("tar", "tar");
/// Indexes kernel modules.
pub const DEPMOD: Tool = Tool::new("depmod", "kmod");
/// Packs and unpacks gzip files.
pub const GZIP: Tool = Tool::new("gzip", "gzip");
/// Copies container images.
pub const SKOPEO: Tool = Tool::new("skopeo", "skopeo");
/// Packs and unpacks xz files.
pub const XZ: Tool = Tool::new("xz", "xz-utils");
/// Makes ext4 filesystems. It fills them from 1.43 on.
pub const MKE2FS: Tool = Tool::new("mke2fs", "e2fsprogs").since(1, 43, "-V");
/// Changes inodes of ext4.
pub const DEBUGFS: Tool = Tool::new("debugfs", "e2fsprogs");
/// Sets the privileges of a program, and the signal that it gets when its parent ends.
pub const SETPRIV: Tool = Tool::new("setpriv", "util-linux");
/// Makes the boot loader of disks.
pub const GRUB_MKIMAGE: Tool = Tool::new("grub-mkimage", "grub-common");
/// Makes the boot loader of disks: the name of [`GRUB_MKIMAGE`] on Enterprise Linux.
pub const GRUB2_MKIMAGE: Tool = Tool::new("grub2-mkimage", "grub-common");
/// Speaks IPMI.
pub const IPMITOOL: Tool = Tool::new("ipmitool", "ipmitool");
/// Speaks HTTPS, for Redfish.
pub const CURL: Tool = Tool::new("curl", "curl");
/// Lists the signer of a kernel module.
pub const MODINFO: Tool = Tool::new("modinfo", "kmod");
/// Makes keys and certificates.
pub const OPENSSL: Tool = Tool::new("openssl", "openssl");
/// Signs UEFI programs.
pub const SBSIGN: Tool = Tool::new("sbsign", "sbsigntool");
/// Checks the signatures of UEFI programs.
pub const SBVERIFY: Tool = Tool::new("sbverify", "sbsigntool");
/// Signs updates of the databases of Secure Boot.
pub const SIGN_LIST: Tool = Tool::new("sign-efi-sig-list", "efitools");
/// Hashes UEFI programs as firmware does.
pub const HASH_TO_LIST: Tool = Tool::new("hash-to-efi-sig-list", "efitools");

/// Why an external program did not do its work.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The program is not installed.
    #[error("the program `{name}` is missing: install it (Debian: apt install {package})")]
    Missing {
        /// Name of the program.
        name: &'static str,
        /// The Debian package that contains the program.
        package: &'static str,
    },
    /// The program lacks something that we use.
    #[error("`{name}` has version {found}, and bootfabric needs {oldest} or later")]
    TooOld {
        /// Name of the program.
        name: &'static str,
        /// The installed version.
        found: Version,
        /// The first version that would do.
        oldest: Version,
    },
    /// The program could not be started, or a pipe to it failed.
    #[error("cannot run `{name}`")]
    Run {
        /// Name of the program.
        name: &'static str,
        /// The cause.
        source: std::io::Error,
    },
    /// The program failed.
    #[error("`{name}` failed ({status}): {stderr}")]
    Failed {
        /// Name of the program.
        name: &'static str,
        /// Exit status or signal.
        status: ExitStatus,
        /// The end of its messages.
        stderr: String,
    },
}

/// A running program whose messages are kept in case it fails.
#[derive(Debug)]
pub struct Running {
    tool: Tool,
    /// The process.
    pub child: Child,
    stderr: std::fs::File,
}

impl Tool {
    const fn new(name: &'static str, package: &'static str) -> Self {
        Self { name, package, oldest: None }
    }

    const fn since(self, major: u32, minor: u32, option: &'static str) -> Self {
        Self { oldest: Some((Version(major, minor), option)), ..self }
    }

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Finds the program.
    pub fn find(self) -> Result<PathBuf, ToolError> {
        find_in(&path_with(ADMIN_DIRS), self.name)
            .ok_or(ToolError::Missing { name: self.name, package: self.package })
    }

    /// Checks that the program is installed and not too old. One that prints no version passes.
    pub fn check(self) -> Result<(), ToolError> {
        let mut command = self.command()?;
        let Some((oldest, option)) = self.oldest else { return Ok(()) };
        let output = command.arg(option).stdout(Stdio::piped()).output().map_err(|source| self.io(source))?;
        match Version::in_text(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat())) {
            Some(found) if found < oldest => Err(ToolError::TooOld { name: self.name, found, oldest }),
            _ => Ok(()),
        }
    }

    /// Returns a command with no input and a fixed environment.
    pub fn command(self) -> Result<Command, ToolError> {
        let mut command = Command::new(self.find()?);
        command.env_clear().env("LC_ALL", "C").env("PATH", "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin");
        command.env("TMPDIR", tempfile::env::temp_dir());
        if self == OPENSSL {
            // Nothing here needs the system's CA certificates, and each call would read them for 0.1 s.
            command.env("SSL_CERT_FILE", "/dev/null");
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        Ok(command)
    }

    /// Starts `command`.
    pub fn start(self, mut command: Command) -> Result<Running, ToolError> {
        let stderr = tempfile::tempfile().map_err(|source| self.io(source))?;
        command.stderr(stderr.try_clone().map_err(|source| self.io(source))?);
        let child = command.spawn().map_err(|source| self.io(source))?;
        Ok(Running { tool: self, child, stderr })
    }

    /// Runs the program with `arguments` and waits for it.
    pub fn run<A: AsRef<OsStr>>(self, arguments: impl IntoIterator<Item = A>) -> Result<(), ToolError> {
        let mut command = self.command()?;
        command.args(arguments);
        self.start(command)?.finish()
    }

    /// Runs the program with the file `input` as its input and returns its output.
    pub fn filter(self, arguments: &[&str], input: &Path) -> Result<Vec<u8>, ToolError> {
        let mut command = self.command()?;
        command.args(arguments).stdin(std::fs::File::open(input).map_err(|source| self.io(source))?);
        command.stdout(Stdio::piped());
        let mut running = self.start(command)?;
        let mut output = Vec::new();
        if let Some(stdout) = running.child.stdout.as_mut() {
            stdout.read_to_end(&mut output).map_err(|source| self.io(source))?;
        }
        running.finish()?;
        Ok(output)
    }

    /// Turns an I/O error with this program into its error.
    pub fn io(self, source: std::io::Error) -> ToolError {
        ToolError::Run { name: self.name, source }
    }
}

impl Running {
    /// Waits for the program; an error contains its last messages.
    pub fn finish(mut self) -> Result<(), ToolError> {
        drop(self.child.stdin.take());
        let status = self.child.wait().map_err(|source| self.tool.io(source))?;
        if status.success() {
            return Ok(());
        }
        let stderr = self.stderr_tail().unwrap_or_default();
        Err(ToolError::Failed { name: self.tool.name, status, stderr })
    }

    fn stderr_tail(&mut self) -> std::io::Result<String> {
        let length = self.stderr.seek(SeekFrom::End(0))?;
        self.stderr.seek(SeekFrom::Start(length.saturating_sub(MAX_STDERR)))?;
        let mut bytes = Vec::new();
        self.stderr.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
    }
}

/// Ends the program if the build fails before it does.
impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_names_its_package() {
        let tool = Tool::new("no-such-program", "some-package");
        let error = tool.command().unwrap_err().to_string();
        assert!(error.contains("apt install some-package"), "{error}");
    }

    #[test]
    fn versions_are_read_from_the_real_programs() {
        for tool in [SQFS2TAR, MKE2FS] {
            tool.check().unwrap();
            let error = tool.since(99, 0, tool.oldest.unwrap().1).check().unwrap_err();
            assert!(error.to_string().contains("needs 99.0 or later"), "{error}");
        }
        assert_eq!(Version::in_text("mksquashfs version 4.4-git.1 (2020/02/17)"), Some(Version(4, 4)));
        assert!(Version::in_text("mke2fs 1.5") < Version::in_text("mke2fs 1.43.4"));
    }

    #[test]
    fn errors_contain_the_last_messages() {
        let error = GZIP.run(["--decompress", "/no/such/file"]).unwrap_err().to_string();
        assert!(error.contains("No such file"), "{error}");
    }
}
