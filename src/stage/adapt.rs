//! The phase `adapt`: creates the machine-specific files of the root before its init starts.
//!
//! Images carry neither SSH host keys nor a machine id: every machine would have the same, and anybody on the network
//! could download them. A root that was copied from an installed machine names that machine's disks. Each root gets
//! the command `bootfabric`. If a step fails, the phase prints a warning and the boot continues.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use fabric::swarm::NodeKey;
use linux::root_dir::RootDir;
use machine::disk::KEY_FILE;
use machine::disk::new_root;
use machine::identity::host_key::HostKey;
use model::paths::{PROGRAM, STATE, STORE};

use crate::boot::Boot;
use crate::hand_over::bind;
use crate::mounted::SYSROOT;
use crate::phase::PhaseError;
use crate::trust_root;

/// An SSH server, and how it gets host keys.
struct Server {
    programs: [&'static str; 2],
    /// The directory with its keys, which are named by prefix, type and suffix.
    directory: &'static str,
    prefix: &'static str,
    suffix: &'static str,
    /// The program that generates a key, and its first arguments; the type and the file follow.
    generator: (&'static str, &'static [&'static str]),
    /// Returns the content of its file for a key of the type [`DERIVED`].
    encode: fn(&HostKey) -> Vec<u8>,
}

const SERVERS: [Server; 2] = [
    Server {
        programs: ["/usr/sbin/sshd", "/usr/bin/sshd"],
        directory: "/etc/ssh",
        prefix: "ssh_host_",
        suffix: "_key",
        generator: ("/usr/bin/ssh-keygen", &["-q", "-N", "", "-C", ""]),
        encode: |key| key.openssh().into_bytes(),
    },
    Server {
        programs: ["/usr/sbin/dropbear", "/usr/bin/dropbear"],
        directory: "/etc/dropbear",
        prefix: "dropbear_",
        suffix: "_host_key",
        generator: ("/usr/bin/dropbearkey", &[]),
        encode: HostKey::dropbear,
    },
];

/// Where a store on a disk keeps the machine's host keys.
const KEPT_KEYS: &str = "/ssh";
/// Types of host keys that are made: every supported client accepts one of them.
/// An RSA key takes seconds where the processor is emulated.
const KEY_TYPES: [&str; 2] = [DERIVED, "ecdsa"];
/// The type of the host key that is derived from the node's key.
const DERIVED: &str = "ed25519";

const MACHINE_ID: &str = "/etc/machine-id";
/// The command of the booted system. Some distributions leave `/usr/local/bin` out of the `PATH` of `sudo`.
const COMMAND: &str = "/usr/bin/bootfabric";

/// Adapts the root to this machine.
pub(crate) fn adapt(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    let root = RootDir::open_labelling(Path::new(SYSROOT))?;
    // On a root that was installed earlier the administrator may have changed these files.
    if !boot.is_local() {
        let uuid = boot.disks.target.as_ref().and_then(|target| target.root_uuid());
        let changes = new_root::adapt(Path::new(SYSROOT), uuid).unwrap_or_else(|error| {
            boot.console.print(&format!("Warning: {error:#}"));
            Vec::new()
        });
        for change in changes {
            boot.console.print(&format!("changed in the root: {change}"));
        }
    }
    match root.symlink(PROGRAM, COMMAND) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            boot.console.print(&format!("Warning: cannot make {COMMAND}, use {PROGRAM}: {error}"));
        }
        _ => {}
    }
    let mut made = Vec::new();
    for (what, outcome) in
        [("machine id", machine_id(boot, &root)), ("SSH host keys", host_keys(boot, &root))]
    {
        match outcome {
            Ok(true) => made.push(what),
            Ok(false) => {}
            Err(error) => boot.console.print(&format!("Warning: no {what}: {}", error.chain())),
        }
    }
    Ok(if made.is_empty() { "nothing to make".to_owned() } else { format!("made {}", made.join(" and ")) })
}

/// Generates the machine id if the image leaves it empty, and returns whether it did.
/// The id is derived from the MAC address, so that it is the same at every boot.
fn machine_id(boot: &Boot, root: &RootDir) -> Result<bool, PhaseError> {
    // A missing file, or `uninitialized` in it, asks systemd for its first-boot setup, which makes the id as well.
    if !root.read(MACHINE_ID).is_ok_and(|id| id.trim().is_empty()) {
        return Ok(false);
    }
    let mut material = [0; 32];
    let material = match &boot.nic {
        Some(nic) => format!("{} {}", nic.mac, trust_root::read()?).into_bytes(),
        None => {
            getrandom::fill(&mut material).map_err(io::Error::from)?;
            material.to_vec()
        }
    };
    root.write(MACHINE_ID, format!("{}\n", id_of(&material)).as_bytes(), 0o444)?;
    Ok(true)
}

/// Derives an id with the form of a random UUID (machine-id(5)).
fn id_of(material: &[u8]) -> String {
    let mut bytes = blake3::derive_key("bootfabric machine id", material);
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    hex::encode(bytes.get(..16).unwrap_or_default())
}

/// Makes the host keys of SSH servers that have none. Some distributions make them only when the package is installed.
/// Returns whether any server lacked keys.
fn host_keys(boot: &mut Boot, root: &RootDir) -> Result<bool, PhaseError> {
    let mut any = false;
    for server in SERVERS.iter().filter(|server| server.programs.iter().any(|path| root.file(path).is_ok())) {
        if !server.keys_in(root, server.directory)?.is_empty() {
            continue;
        }
        any = true;
        // A store on a disk preserves the keys, so that SSH clients recognize the machine after its root is replaced.
        let store = if boot.disks.store { Some(RootDir::open(Path::new(STORE))?) } else { None };
        if let Some(store) = &store
            && server.copy_keys((store, KEPT_KEYS), (root, server.directory))?
        {
            continue;
        }
        let mut types = key_types(&root.read("/etc/ssh/sshd_config").unwrap_or_default());
        let lasts = machine::identity::read(Path::new(STATE)).is_some_and(|own| own.source.is_derived());
        if types.contains(&DERIVED) {
            server.write_key(
                root,
                &HostKey::of(&NodeKey::load_or_create(&Path::new(STATE).join(KEY_FILE))?)?,
            )?;
            // With a lasting identity, make no keys of other types: they would change at each boot.
            types.retain(|kind| *kind != DERIVED && !lasts);
        } else if lasts {
            boot.console
                .print("Warning: the SSH host key changes at each boot: sshd_config names no Ed25519 key");
        }
        if !types.is_empty() {
            // `ssh-keygen` opens /dev/null.
            bind("/dev")?;
            server.generate(&types)?;
        }
        for name in server.keys_in(root, server.directory)? {
            root.label(format!("{}/{name}", server.directory))?;
        }
        if let Some(store) = &store {
            server.copy_keys((root, server.directory), (store, KEPT_KEYS))?;
        }
    }
    Ok(any)
}

impl Server {
    fn keys_in(&self, root: &RootDir, directory: &str) -> io::Result<Vec<String>> {
        let names = root.names(directory)?.into_iter().filter_map(|name| name.into_string().ok());
        Ok(names.filter(|name| name.starts_with(self.prefix)).collect())
    }

    /// Copies all host keys. Returns false, and copies nothing, if there are none or one is empty, which happens
    /// after a power cut or on a full disk.
    fn copy_keys(&self, from: (&RootDir, &str), to: (&RootDir, &str)) -> io::Result<bool> {
        let names = self.keys_in(from.0, from.1)?;
        let read = |name: &String| {
            let mut key = Vec::new();
            from.0.file(format!("{}/{name}", from.1))?.read_to_end(&mut key).map(|_| key)
        };
        let keys = names.iter().map(read).collect::<io::Result<Vec<_>>>()?;
        if keys.iter().any(Vec::is_empty) {
            return Ok(false);
        }
        for (name, key) in names.iter().zip(keys) {
            let mode = if name.ends_with(".pub") { 0o644 } else { 0o600 };
            to.0.write(format!("{}/{name}", to.1), &key, mode)?;
        }
        Ok(!names.is_empty())
    }

    fn path(&self, kind: &str) -> String {
        format!("{}/{}{kind}{}", self.directory, self.prefix, self.suffix)
    }

    fn write_key(&self, root: &RootDir, key: &HostKey) -> io::Result<()> {
        root.write(self.path(DERIVED), &(self.encode)(key), 0o600)?;
        root.write(format!("{}.pub", self.path(DERIVED)), key.public().as_bytes(), 0o644)
    }

    /// Makes a key of each type, all at the same time.
    fn generate(&self, types: &[&str]) -> Result<(), PhaseError> {
        let children: Vec<_> = types.iter().map(|kind| self.start_generator(kind)).collect();
        // Waits for all of them, even if one fails.
        let outputs: Vec<_> = children.into_iter().map(|child| child?.wait_with_output()).collect();
        for output in outputs {
            let Output { status, stderr, .. } = output?;
            if !status.success() {
                let program = self.generator.0;
                let stderr = String::from_utf8_lossy(&stderr);
                return Err(PhaseError::message(format!("{program}: {}", stderr.trim())));
            }
        }
        Ok(())
    }

    #[expect(unsafe_code, reason = "`pre_exec` is the only way to change the root between fork and exec")]
    fn start_generator(&self, kind: &str) -> io::Result<Child> {
        let path = self.path(kind);
        let (program, options) = self.generator;
        let mut command = Command::new(program);
        command.args(options).args(["-t", kind, "-f", &path]).env_clear().stdin(Stdio::null());
        // SAFETY: both are system calls on strings that exist already, which a forked child may make.
        unsafe {
            command.pre_exec(|| Ok(nix::unistd::chroot(SYSROOT).and_then(|()| nix::unistd::chdir("/"))?))
        };
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    }
}

/// Returns the key types in sshd's configuration (`HostKey /etc/ssh/ssh_host_rsa_key`), by default [`KEY_TYPES`].
fn key_types(config: &str) -> Vec<&'static str> {
    let named = config.lines().filter_map(|line| line.trim().strip_prefix("HostKey")).collect::<String>();
    let types = ["ed25519", "ecdsa", "rsa"].into_iter().filter(|kind| named.contains(&format!("_{kind}_")));
    let types: Vec<_> = types.collect();
    if types.is_empty() { KEY_TYPES.to_vec() } else { types }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_id_is_stable_and_unique() {
        let id = id_of(b"52:54:00:00:00:01");
        assert!(id.len() == 32 && id.as_bytes()[12] == b'4', "{id}");
        assert_eq!(id, id_of(b"52:54:00:00:00:01"));
        assert_ne!(id, id_of(b"52:54:00:00:00:02"));
    }

    #[test]
    fn the_server_s_configuration_determines_the_required_keys() {
        assert_eq!(key_types("#HostKey /etc/ssh/ssh_host_rsa_key\nPort 22\n"), KEY_TYPES);
        assert_eq!(key_types("HostKey /etc/ssh/ssh_host_rsa_key\n"), ["rsa"]);
    }

    #[test]
    fn host_keys_outlive_the_root_in_the_store() {
        let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [root, store] = directories.each_ref().map(|directory| RootDir::open(directory.path()).unwrap());
        let sshd = &SERVERS[0];
        assert!(!sshd.copy_keys((&store, KEPT_KEYS), (&root, sshd.directory)).unwrap());
        store.write("/ssh/ssh_host_ecdsa_key", b"secret", 0o600).unwrap();
        store.write("/ssh/ssh_host_ed25519_key", b"", 0o600).unwrap();
        assert!(!sshd.copy_keys((&store, KEPT_KEYS), (&root, sshd.directory)).unwrap(), "one is empty");
        assert!(root.names(sshd.directory).unwrap().is_empty());
        store.remove("/ssh/ssh_host_ecdsa_key").unwrap();
        root.write("/etc/ssh/ssh_host_ed25519_key", b"secret", 0o600).unwrap();
        root.write("/etc/ssh/sshd_config", b"", 0o644).unwrap();
        assert!(sshd.copy_keys((&root, sshd.directory), (&store, KEPT_KEYS)).unwrap());
        assert_eq!(store.names(KEPT_KEYS).unwrap(), ["ssh_host_ed25519_key"]);
        let key = std::fs::metadata(directories[1].path().join("ssh/ssh_host_ed25519_key")).unwrap();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&key.permissions()) & 0o777, 0o600);
    }
}
