//! The TPM of these tests is swtpm. The variables are files in a directory.

use std::assert_matches;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::trust::RootKey;
use linux::efi::{PERSISTENT, SECURE_BOOT, Variable};
use netlab::wait_until;
use tempfile::TempDir;

use super::host_key::HostKey;
use super::tpm::{PASSWORD, SHA256, sized};
use super::*;

const OWNER: u32 = 0x4000_0001;
const LOCKOUT: u32 = 0x4000_000a;
const PLATFORM: u32 = 0x4000_000c;

fn fabric(seed: u8) -> TrustRoot {
    RootKey::from_bytes(&[seed; 32]).public()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A TPM with power.
struct Swtpm(std::process::Child, UnixStream);

impl Swtpm {
    fn tpm(&self) -> Tpm<&UnixStream> {
        Tpm(&self.1)
    }

    fn run(&self, command: u32, handle: u32, parameters: &[&[u8]]) {
        self.tpm().run(command, handle, Some(PASSWORD), parameters).unwrap();
    }
}

impl Drop for Swtpm {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// What outlasts a power cycle: the TPM's state, and the variables.
struct Board(TempDir);

/// A first stage that has chosen its key.
struct Booted {
    state: TempDir,
    identity: Identity,
    node: NodeId,
}

impl Board {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn variables(&self) -> Variables {
        Variables::in_directory(self.0.path())
    }

    /// Powers the TPM on. The firmware measures `boot_state` into PCR 7, unless it is 0.
    fn power_on(&self, boot_state: u8) -> Swtpm {
        let socket = self.0.path().join("socket");
        let _ = fs::remove_file(&socket);
        let mut command = Command::new("swtpm");
        command.args(["socket", "--tpm2", "--flags", "not-need-init,startup-clear", "--tpmstate"]);
        command.arg(format!("dir={}", self.0.path().display()));
        command.arg("--server").arg(format!("type=unixio,path={}", socket.display()));
        let child = command.spawn().expect("swtpm is missing: run tests/setup.sh");
        let stream = wait_until("swtpm", Duration::from_secs(60), || UnixStream::connect(&socket).ok());
        let swtpm = Swtpm(child, stream.unwrap());
        if boot_state != 0 {
            swtpm.tpm().extend(7, &[boot_state; 32]).unwrap();
        }
        swtpm
    }

    /// Runs a first stage. `prepare` puts into its state directory and into the carried one what it finds there.
    fn start(&self, tpm: Option<&Swtpm>, keep: KeepIdentity, prepare: impl FnOnce(&Path, &Path)) -> Booted {
        let state = tempfile::tempdir().unwrap();
        let carried = tempfile::tempdir().unwrap();
        prepare(state.path(), carried.path());
        let establish = || {
            let open_tpm = || tpm.map(|swtpm| Ok(swtpm.tpm()));
            let sources = Sources {
                carried: carried.path().to_owned(),
                variables: Some(self.variables()),
                open_tpm,
                uuid: None,
                mac: String::new(),
            };
            let identity = sources.establish(state.path(), keep, &fabric(1)).unwrap();
            (
                identity,
                NodeKey::from_bytes(&fs::read(state.path().join(KEY_FILE)).unwrap()).unwrap().node_id(),
            )
        };
        let (identity, node) = establish();
        assert_eq!(establish(), (identity.clone(), node), "a phase may be repeated");
        assert_eq!(mode(&state.path().join(KEY_FILE)), 0o600);
        Booted { state, identity, node }
    }

    fn boot(&self, tpm: Option<&Swtpm>) -> Booted {
        self.start(tpm, KeepIdentity::Always, |_, _| ())
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn copy(names: &[&str], from: &Booted, to: &Path) {
    for name in names {
        fs::copy(from.state.path().join(name), to.join(name)).unwrap();
    }
}

#[test]
fn the_key_from_a_tpm_outlasts_power_cycles_and_nothing_else() {
    let board = Board::new();
    let first = board.boot(Some(&board.power_on(1)));
    assert_eq!((first.identity.source, first.identity.problem.as_str()), (KeySource::Tpm, ""));
    assert_eq!(board.boot(Some(&board.power_on(1))).node, first.node);
    assert_eq!(board.variables().read(variable::SECRET).unwrap(), None);
    let secrets = [1, 2].map(|seed| board.power_on(1).tpm().secret(&fabric(seed)).unwrap().secret);
    assert_ne!(secrets[0], secrets[1], "each fabric has its own");

    let changed = |booted: Booted, reason: &str| {
        let why = booted.identity.why_changed(Some(&first.identity));
        assert!(booted.node != first.node && why.contains(reason), "{why}");
    };
    changed(board.boot(Some(&board.power_on(2))), "PCR 7");
    let swtpm = board.power_on(1);
    // TPM2_Clear
    swtpm.run(0x126, PLATFORM, &[]);
    changed(board.boot(Some(&swtpm)), "cleared");
}

/// A device that keeps the commands.
struct Recorder<'a>(&'a UnixStream, Vec<String>);

impl Read for Recorder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Recorder<'_> {
    fn write(&mut self, command: &[u8]) -> io::Result<usize> {
        self.1.push(hex(command));
        self.0.write_all(command).map(|()| command.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The policy for a PCR 7 that was extended with 32 bytes of 1, and a PCR 15 of zeros.
const POLICY: &str = "70c70abe0ed03983c5237807e9f0d85550aa7f6148d95c6685f7ada6c7746c9a";

/// If one of these values changes, every machine gets a new identity.
#[test]
fn the_template_and_the_derivations_are_frozen() {
    let board = Board::new();
    let swtpm = board.power_on(1);
    let mut tpm = Tpm(Recorder(&swtpm.1, Vec::new()));
    tpm.secret(&fabric(1)).unwrap();
    let sent = |code: &str| tpm.0.1.iter().find(|command| &command[12..20] == code).unwrap();
    let owner_without_password = "4000000100000009400000090000010000";
    let template = format!("00300008000b000404b20020{POLICY}0005000b0000");
    assert_eq!(sent("00000131")[20..], format!("{owner_without_password}000400000000{template}000000000000"));
    let message = format!("0035{}{}000b", hex(b"bootfabric 1 identity"), fabric(1));
    assert!(sent("00000155").ends_with(&message));

    let key = node_key(&[7; 32], &fabric(1)).unwrap();
    assert_eq!(key.node_id().to_string(), "150b6336474e609b397c7bb23e72297b66c7e35fa423339894d0ba43af697a87");
    assert_eq!(
        HostKey::of(&key).unwrap().public(),
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKzJbRxiagF+Mud1Vv09zdzDm5BQ5iDVVccmw2AfJJbH\n"
    );
    let variable = board.variables().path(variable::SECRET);
    assert!(variable.ends_with("BootfabricIdentity-7d1c6b0e-52a4-4f0b-9c3d-b7e81f6a2d95"));
}

#[test]
fn the_booted_system_cannot_get_the_secret_from_the_tpm() {
    let board = Board::new();
    let policy = *POLICY.parse::<Hash>().unwrap().as_bytes();
    let with_session =
        |swtpm: &Swtpm| swtpm.tpm().in_session(|tpm, session| tpm.hmac_with(&policy, session, b"text"));
    let on_disk = |state: &Path, _: &Path| drop(NodeKey::load_or_create(&state.join(KEY_FILE)).unwrap());
    for has_disk in [false, true] {
        let swtpm = board.power_on(1);
        let before = with_session(&swtpm).unwrap();
        assert!(swtpm.tpm().hmac_with(&policy, PASSWORD, b"text").is_err(), "the policy is not optional");
        let booted = if has_disk {
            board.start(Some(&swtpm), KeepIdentity::Always, on_disk)
        } else {
            board.boot(Some(&swtpm))
        };
        assert_eq!(booted.identity.source, if has_disk { KeySource::Disk } else { KeySource::Tpm });
        // TPM_RC_POLICY_FAIL
        assert_matches!(with_session(&swtpm), Err(TpmError::Refused { code: 0x99d, .. }));
        assert_ne!(swtpm.tpm().hmac(b"text").unwrap(), before);
        // TPM2_PCR_Reset
        assert!(swtpm.tpm().run(0x13d, 15, Some(PASSWORD), &[]).is_err());
    }
}

#[test]
fn a_tpm_that_fails_is_reported_and_the_machine_gets_a_new_key() {
    let fails = |board: &Board, swtpm: &Swtpm, problem: &str| {
        let Booted { identity, .. } = board.boot(Some(swtpm));
        assert!(identity.source == KeySource::Memory && identity.problem.contains(problem), "{identity:?}");
        assert_eq!(board.variables().read(variable::SECRET).unwrap(), None, "a variable is weaker");
    };
    let board = Board::new();
    fails(&board, &board.power_on(0), "measures nothing");

    let swtpm = board.power_on(1);
    let first = board.boot(Some(&swtpm));
    fails(&board, &swtpm, "reboot through the firmware");
    // TPM2_DictionaryAttackParameters: no tries are left.
    swtpm.run(0x13a, LOCKOUT, &[&[0; 4], &[0, 0, 1, 0], &[0, 0, 1, 0]]);
    drop(swtpm);
    assert_eq!(board.boot(Some(&board.power_on(1))).node, first.node, "a lockout does not affect the key");

    let swtpm = board.power_on(1);
    // TPM2_HierarchyControl
    swtpm.run(0x121, PLATFORM, &[&OWNER.to_be_bytes(), &[0]]);
    fails(&board, &swtpm, "locked or disabled");
    drop(swtpm);

    let swtpm = board.power_on(1);
    // TPM2_HierarchyChangeAuth
    swtpm.run(0x129, OWNER, &[&sized(b"password")]);
    fails(&board, &swtpm, "owner password");
    // TPM2_PCR_Allocate: all of SHA-1, none of SHA-256.
    swtpm.run(0x12b, PLATFORM, &[&[0, 0, 0, 2], &[0, 4, 3, 0xff, 0xff, 0xff], &SHA256, &[3, 0, 0, 0]]);
    drop(swtpm);
    fails(&board, &board.power_on(0), "no SHA-256 bank");
}

#[test]
fn without_a_tpm_a_variable_keeps_the_key_and_only_root_can_read_it() {
    let board = Board::new();
    let auto = |board: &Board| board.start(None, KeepIdentity::Auto, |_, _| ());
    let path = board.variables().path(variable::SECRET);
    assert_eq!((auto(&board).identity.source, path.exists()), (KeySource::Memory, false));
    board.variables().write(SECURE_BOOT, PERSISTENT, &[1]).unwrap();
    let first = auto(&board);
    assert_eq!((first.identity.source, auto(&board).node), (KeySource::Variable, first.node));

    // Behind a shim, anybody's first stage could read it.
    let of_shim = Variable { name: "MokListRT", vendor: "605dab50-e046-4300-abb6-3dd810dd8b23" };
    board.variables().write(of_shim, PERSISTENT, &[0]).unwrap();
    let Booted { identity, .. } = auto(&board);
    assert_eq!((identity.source, identity.secure_boot), (KeySource::Memory, false));
    fs::remove_file(board.variables().path(of_shim)).unwrap();

    // A new kernel shows it to all users, whether or not this boot uses it.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    assert_ne!(board.start(None, KeepIdentity::Never, |_, _| ()).node, first.node);
    assert_eq!(mode(&path), 0o600);

    fs::write(&path, b"\x07\0\0\0short").unwrap();
    assert!(auto(&board).identity.problem.contains("damaged"));
    assert_eq!(fs::read(&path).unwrap(), b"\x07\0\0\0short");
    fs::remove_file(&path).unwrap();
    symlink("missing/variable", &path).unwrap();
    let Booted { identity, .. } = auto(&board);
    assert!(
        identity.source == KeySource::Memory && identity.problem.contains("cannot write"),
        "{identity:?}"
    );
    let full = io::Error::from_raw_os_error(nix::libc::ENOSPC);
    assert!(variable::explain(&full).contains("variable store is full"));
}

#[test]
fn a_carried_key_comes_first_and_keeps_its_source() {
    let board = Board::new();
    let swtpm = board.power_on(1);
    let first = board.boot(Some(&swtpm));
    let next = board.start(Some(&swtpm), KeepIdentity::Always, |state, carried| {
        NodeKey::load_or_create(&state.join(KEY_FILE)).unwrap();
        copy(&[KEY_FILE, carry::IDENTITY], &first, carried);
    });
    assert_eq!((next.node, &next.identity), (first.node, &first.identity));
    // An earlier release carries only the key.
    let next = board.start(None, KeepIdentity::Always, |_, carried| copy(&[KEY_FILE], &first, carried));
    assert_eq!((next.node, next.identity.source), (first.node, KeySource::Memory));
}

#[test]
fn a_key_from_the_list_stays_one_on_a_disk_until_it_is_replaced() {
    let board = Board::new();
    let earlier = tempfile::tempdir().unwrap();
    let store = tempfile::tempdir().unwrap();
    let listed = Identity { source: KeySource::List, ..Identity::default() };
    save(earlier.path(), &listed, Some(&NodeKey::generate())).unwrap();
    copy_key(earlier.path(), store.path()).unwrap();
    let source = || {
        board
            .start(None, KeepIdentity::Auto, |state, _| copy_key(store.path(), state).unwrap())
            .identity
            .source
    };
    assert_eq!(source(), KeySource::List);
    fs::remove_file(store.path().join(KEY_FILE)).unwrap();
    NodeKey::load_or_create(&store.path().join(KEY_FILE)).unwrap();
    assert_eq!(source(), KeySource::Disk);
}
