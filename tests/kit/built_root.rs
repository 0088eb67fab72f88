//! Machines in namespaces whose files are those of the root that `image build` has made, for tests that follow a guide.
//!
//! The image has busybox, and scripts in place of systemd. Each machine sees the same directory as `/cluster`, where
//! imitated programs keep their state.

mod machine;

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use netlab::Host;
use serde_json::Value;

pub use self::machine::Machine;
use crate::link::Link;
use crate::operator::{ETC, ORIGIN, Operator, PARTS, get};
use crate::parts::run;
use crate::{TIMEOUT, eventually};

/// The subnet that contains the addresses that the guides use.
pub const SUBNET: &str = "10.77.0.0/21";
const APPLETS: &str = "cat cut date grep head ls mv rm sed sh sort tail timeout touch tr uniq wc";
/// Says that every unit runs, unless there is a file `UNIT.off`. A reboot leaves a file, for which a test can wait.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
    reboot | kexec) : >/run/shutdown ;;
    'show --property=UnitFileState '*) echo UnitFileState=disabled ;;
    show*) shift 3; for unit; do [ -e "/cluster/$unit.off" ] || echo ActiveState=active; echo; done ;;
esac
"#;
/// Starts the command in the background.
const SYSTEMD_RUN: &str = r#"#!/bin/sh
while [ "${1#--}" != "$1" ]; do shift; done
"$@" >/dev/null 2>&1 &
"#;
/// A program that does nothing.
pub const EMPTY_PROGRAM: &str = "#!/bin/sh\n";

/// An operator, and the switch of the machines.
pub struct Site {
    pub operator: Operator,
    pub link: Link,
    pub computer: Host,
    /// Whether machines are configured before their init starts. Only then do they record their kernel arguments.
    pub configures_first: bool,
    is_private: bool,
}

impl Site {
    /// Makes a fabric with these `options` of `init`, and the source of an image. Returns `None` where labs cannot run.
    pub fn new(name: &'static str, options: &str) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let operator = link.operator("operator")?;
        let computer = link.host("laptop", &format!("{ORIGIN}/21"))?;
        let site = Self {
            operator,
            link,
            computer,
            configures_first: false,
            is_private: options.contains("--private"),
        };
        site.run(&format!("init --subnet {SUBNET} --pool 10.77.4.1-10.77.4.99 {options}"))?;
        fs::create_dir(site.cluster(""))?;
        site.make_source()?;
        Ok(Some(site))
    }

    fn make_source(&self) -> anyhow::Result<()> {
        self.operator.make_parts()?;
        for (name, text) in ETC {
            self.put(&format!("etc/{name}"), text)?;
        }
        self.put("usr/lib/systemd/systemd", EMPTY_PROGRAM)?;
        self.put("bin/systemctl", SYSTEMCTL)?;
        self.put("bin/systemd-run", SYSTEMD_RUN)?;
        let root = self.operator.path("root");
        fs::remove_file(root.join("sbin/init"))?;
        symlink("../usr/lib/systemd/systemd", root.join("sbin/init"))?;
        fs::copy("/bin/busybox", root.join("bin/busybox"))?;
        for name in APPLETS.split(' ') {
            symlink("busybox", root.join("bin").join(name))?;
        }
        Ok(())
    }

    /// Writes a file of the image's source. A text that starts with `#!` makes a program.
    pub fn put(&self, path: &str, text: &str) -> anyhow::Result<()> {
        let path = self.operator.path("root").join(path);
        fs::create_dir_all(path.parent().context("no directory")?)?;
        fs::write(&path, text)?;
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
    }

    /// Copies a program of this computer to the image's source, with its libraries.
    pub fn install(&self, name: &str) -> anyhow::Result<()> {
        /// Prints its file and what `ldd` says. A wrapper of `tests/setup.sh` names both in its last line.
        const LIST: &str = r#"file=$(command -v "$0")
if [ "$(head -c 2 "$file")" = '#!' ]; then eval "export $(sed -n 's/ exec \(.*\) "$@".*/ file=\1/p' "$file")"; fi
echo "$file"; ldd "$file""#;
        let listed = String::from_utf8(run(Command::new("bash").args(["-ec", LIST, name])).stdout)?;
        let copy = |from: &str, to: &str| -> anyhow::Result<u64> {
            let to = self.operator.path(&format!("root{to}"));
            fs::create_dir_all(to.parent().unwrap_or(Path::new("/")))?;
            Ok(fs::copy(from, to)?)
        };
        let (program, libraries) = listed.split_once('\n').context("no libraries")?;
        copy(program, &format!("/usr/bin/{name}"))?;
        for line in libraries.lines().filter_map(|line| Some(line.trim().rsplit_once(" (")?.0)) {
            if let Some((library, file)) = line.split_once(" => ") {
                copy(file, &format!("/usr/lib/{library}"))?;
            } else if line.starts_with('/') {
                copy(line, line)?;
            }
        }
        Ok(())
    }

    /// Waits until `config status` shows a machine in this state, with a problem that contains `words`.
    pub fn config_status(&self, state: &str, words: &str) -> anyhow::Result<()> {
        let is_it = |machine: &Value| {
            machine["state"] == state
                && machine["problem"].as_str().is_some_and(|problem| problem.contains(words))
        };
        let mut last = Value::Null;
        // A machine repeats a step at least once a minute.
        let found = eventually(state, 2 * TIMEOUT, || {
            last = serde_json::from_slice(&self.operator.run("config status --json").stdout).ok()?;
            last["machines"].as_array()?.iter().any(is_it).then_some(())
        });
        found.with_context(|| format!("{words:?} in {last}"))
    }

    /// Builds the next version of an image from the source.
    pub fn build(&self, image: &str) -> anyhow::Result<()> {
        self.run(&format!("image build --name {image} --fast {PARTS}")).map(drop)
    }

    /// Writes a file in the directory of the configuration.
    pub fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        self.operator.write(&format!("configuration/{name}"), text);
        Ok(())
    }

    /// Sets the configuration, with this text as its `cluster.toml`.
    pub fn configure(&self, text: &str) -> anyhow::Result<()> {
        self.write("cluster.toml", text)?;
        self.run("config set --yes configuration").map(drop)
    }

    /// Starts the operator's node.
    pub fn up(&self) -> anyhow::Result<()> {
        self.operator.up_on(&self.computer).map(drop)
    }

    /// Runs a command that must succeed, and returns what it prints on standard output.
    pub fn run(&self, words: &str) -> anyhow::Result<String> {
        self.operator.printed(words)
    }

    /// Returns the path of a file that machines see in `/cluster`.
    pub fn cluster(&self, name: &str) -> PathBuf {
        self.link.lab.directory().join("cluster").join(name)
    }

    /// Downloads a file from a node.
    pub fn get(&self, node: Ipv4Addr, path: &str) -> anyhow::Result<String> {
        let (_, body) = get(&self.computer, node, path)?;
        Ok(String::from_utf8(body)?)
    }

    /// Waits until `explain` describes a machine as `wanted`, and returns that description.
    pub fn explains(&self, name: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let is_wanted = |explained: &Value| explained.get("machine").is_some_and(&wanted);
        Ok(self.operator.wait(&format!("explain {name}"), is_wanted)?["machine"].take())
    }
}
