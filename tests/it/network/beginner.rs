//! The computer of `docs/01-getting-started/01-first-boot.md`: the default directories, a strict umask, and a user who sometimes forgets sudo.

mod messages;
mod ssh;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use testkit::{TIMEOUT, this_program};

/// Takes `/etc`, `/run` and `/var/lib` from the current directory, and installs the program `$0`. Then runs its arguments.
const ENTER: &str = r#"mount --bind "$0" run/bin/bootfabric; mount --bind etc /etc; mount --bind lib /var/lib
mount --rbind run /run; cd /run/ann; umask 077; exec "$@""#;
const PASSWD: &str = "root:*:0:0::/:/bin/sh\nann:*:1001:1001::/run/ann:/bin/sh\nsshd:*:100:0::/:/bin/sh\n";
const AS_ANN: [&str; 4] = ["setpriv", "--reuid=1001", "--regid=1001", "--clear-groups"];

/// A host with the users root and ann.
struct HostWithUsers {
    host: Host,
    directory: PathBuf,
}

impl HostWithUsers {
    fn new(host: &Host, directory: PathBuf) -> anyhow::Result<Self> {
        for name in ["etc/ssh/ssh_config.d", "lib", "run/ann", "run/bin", "run/sshd"] {
            fs::create_dir_all(directory.join(name))?;
        }
        std::os::unix::fs::chown(directory.join("run/ann"), Some(1001), Some(1001))?;
        fs::write(directory.join("run/bin/bootfabric"), "")?;
        fs::write(directory.join("etc/passwd"), PASSWD)?;
        Ok(Self { host: host.clone(), directory })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn shell(&self, prefix: &[&str], script: &str) -> Command {
        let path = format!("/run/bin:{}", std::env::var("PATH").unwrap());
        let mut command = self.host.command("unshare");
        command
            .args(["--mount", "sh", "-ec", ENTER, this_program()])
            .args(prefix)
            .args(["sh", "-ec", script]);
        command.current_dir(&self.directory).stdin(Stdio::null()).env_clear().env("PATH", path);
        command
    }

    fn as_ann(&self, script: &str) -> Command {
        let mut command = self.shell(&AS_ANN, script);
        command.env("HOME", "/run/ann");
        command
    }

    /// Returns a command that runs a script as root for ann. `sudo` in that script does nothing more.
    fn with_sudo(&self, script: &str) -> Command {
        let mut command = self.shell(&[], &format!("sudo() {{ \"$@\"; }}\n{script}"));
        command.env("SUDO_USER", "ann");
        command
    }

    /// Starts the node, with these `options` of `up`.
    fn up(&self, options: &str) -> anyhow::Result<Process> {
        let events = self.host.events().from_now();
        let script = format!(
            "exec bootfabric up --interface {} --events {} {options}",
            self.host.interface(),
            self.host.events_path().display()
        );
        let process = self.host.spawn("up", &mut self.with_sudo(&script))?;
        events.wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        Ok(process)
    }
}

/// Runs a command that must succeed without a message, and returns its output.
fn quietly(mut command: Command) -> anyhow::Result<String> {
    let output = command.output()?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && printed.is_empty(), "{}: {printed}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command that must fail with these `words`, and returns its message.
fn fails(mut command: Command, words: &str) -> anyhow::Result<String> {
    let output = command.output()?;
    let printed = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success() && printed.contains(words), "no failure with `{words}`: {printed}");
    Ok(printed)
}
