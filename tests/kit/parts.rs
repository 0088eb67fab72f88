//! Test helpers: a minimal kernel and loader for building images, an unprivileged user, and checks of outputs.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::this_program;

/// The version of the kernel.
pub const KERNEL: &str = "6.1.0-1-amd64";

/// Runs `command`, which must succeed.
pub fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output
}

/// Writes a file and the directories above it.
fn write(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Makes a kernel with one module in the directory `kernel` of `dir`, and a file `loader`.
pub fn make(dir: &Path) {
    let file = |path: &str, content: &[u8]| write(&dir.join(path), content);
    // A minimal kernel header: boot flag, magic and version offset (Linux, Documentation/arch/x86/boot.rst).
    let mut kernel = vec![0; 0x400];
    kernel[0x1fe..0x200].copy_from_slice(&[0x55, 0xaa]);
    kernel[0x202..0x206].copy_from_slice(b"HdrS");
    kernel[0x20e..0x210].copy_from_slice(&[0, 1]);
    kernel[0x236] = 1;
    kernel[0x300..0x300 + KERNEL.len()].copy_from_slice(KERNEL.as_bytes());
    file(&format!("kernel/boot/vmlinuz-{KERNEL}"), &kernel);
    let modules = format!("kernel/lib/modules/{KERNEL}");
    file(&format!("{modules}/modules.dep"), b"kernel/virtio_net.ko:\n");
    file(&format!("{modules}/kernel/virtio_net.ko"), b"virtio_net");
    let builtin = b"kernel/loop.ko\nkernel/squashfs.ko\nkernel/overlay.ko\n";
    file(&format!("{modules}/modules.builtin"), builtin);
    file("loader", b"loader");
}

/// The user and group `nobody`.
const NOBODY: u32 = 65534;

/// An unprivileged user with the program in a directory.
pub struct User(tempfile::TempDir);

impl User {
    pub fn new() -> Self {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        fs::copy(this_program(), directory.path().join("bootfabric")).unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        chown(directory.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        Self(directory)
    }

    /// Returns a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a file in the directory, as root.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        write(&self.path(name), content.as_ref());
    }

    /// Runs a shell script in the directory, as root. Returns what it prints on standard output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        succeeded(&Command::new("sh").args(["-euc", script]).current_dir(self.0.path()).output().unwrap())
    }

    /// Returns a command of the program as this user types it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.other(&self.path("bootfabric"));
        command.args(arguments);
        command
    }

    /// Returns the command of any program, run by this user.
    pub fn other(&self, program: &Path) -> Command {
        let nobody = NOBODY.to_string();
        let mut command = Command::new("setpriv");
        command.args(["--reuid", &nobody, "--regid", &nobody, "--clear-groups"]);
        command.arg(program).current_dir(self.0.path());
        command.env("HOME", self.0.path()).env("TMPDIR", self.0.path()).env("PATH", "/usr/bin:/bin");
        command.env_remove("XDG_CACHE_HOME").env_remove("BOOTFABRIC_ASSETS");
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// As [`User::run`], for a user who also has a range of user ids (subuid(5)). This machine's own files stay as they are.
    pub fn with_ids(&self, arguments: &[&str]) -> Output {
        self.run_with_ids(&self.command(arguments))
    }

    /// Runs any `command` of this user with a range of user ids (subuid(5)).
    pub fn run_with_ids(&self, command: &Command) -> Output {
        let ids = self.path("ids");
        fs::write(&ids, "nobody:200000:65536\n").unwrap();
        let script = "mount --bind $0 /etc/subuid && mount --bind $0 /etc/subgid && exec \"$@\"";
        let mut inside = Command::new("unshare");
        inside
            .args(["--mount", "sh", "-c", script])
            .arg(&ids)
            .arg(command.get_program())
            .args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => inside.env(name, value),
                None => inside.env_remove(name),
            };
        }
        inside.current_dir(self.0.path()).output().unwrap()
    }
}

impl Default for User {
    fn default() -> Self {
        Self::new()
    }
}

/// Checks that a command succeeded.
pub fn done(output: &Output) {
    let printed = [&output.stdout[..], &output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

/// Checks that a command failed, and returns why.
pub fn refused(output: &Output) -> String {
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Checks that a command succeeded, and returns what it printed on standard output.
#[track_caller]
pub fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Checks that a command failed with the exit status 1, and returns what it printed on standard error.
#[track_caller]
pub fn failed(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Checks that a command succeeded, and returns its JSON.
#[track_caller]
pub fn json_of(output: &Output) -> serde_json::Value {
    serde_json::from_str(&succeeded(output)).unwrap()
}

/// Asserts that `text` has all `words`.
#[track_caller]
pub fn has(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "no `{word}` in:\n{text}");
    }
}
