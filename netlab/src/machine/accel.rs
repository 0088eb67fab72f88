//! Checks whether KVM can run a guest.
//!
//! `/dev/kvm` may exist and not work: inside some virtual machines it refuses registers, and inside others it runs
//! SeaBIOS and then hangs a kernel. So the first lab after a boot starts OVMF under KVM, which needs long mode and
//! timers, and uses KVM only if OVMF reaches its boot manager.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::spec::Uefi;
use crate::{Error, Result, state, wait_until};

/// The program that runs machines.
pub(crate) const QEMU: &str = "qemu-system-x86_64";

const DEVICE: &str = "/dev/kvm";

/// Timeout for OVMF's boot manager, which OVMF reaches after about one second.
const PROBE_WAIT: Duration = Duration::from_secs(10);

/// What OVMF's boot manager prints.
const BOOT_MANAGER: &[u8] = b"BdsDxe";

/// Limit of the output that is searched.
const MAX_OUTPUT: usize = 1 << 20;

/// How QEMU runs guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accel {
    /// Translates instructions: works everywhere, 10 to 30 times slower.
    Tcg,
    /// Uses the processor's virtualisation.
    Kvm,
}

impl Accel {
    /// Returns `NETLAB_ACCEL`, or finds out whether KVM works. The first check after a boot takes up to ten seconds.
    ///
    /// # Errors
    /// When `NETLAB_ACCEL` is neither `tcg` nor `kvm`, or `/run/netlab` cannot be written.
    pub fn detect() -> Result<Accel> {
        static KNOWN: OnceLock<Accel> = OnceLock::new();
        if let Some(&known) = KNOWN.get() {
            return Ok(known);
        }
        let found = match std::env::var("NETLAB_ACCEL").as_deref() {
            Ok("tcg") => Accel::Tcg,
            Ok("kvm") => Accel::Kvm,
            Ok("") | Err(_) => cached_or_probed()?,
            Ok(other) => {
                return Err(Error::Name { name: other.into(), problem: "NETLAB_ACCEL must be tcg or kvm" });
            }
        };
        Ok(*KNOWN.get_or_init(|| found))
    }

    /// Returns its name: `tcg` or `kvm`.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Accel::Tcg => "tcg",
            Accel::Kvm => "kvm",
        }
    }
}

/// Returns the result of an earlier process since the last boot, or tests KVM.
fn cached_or_probed() -> Result<Accel> {
    let Ok(device) = fs::metadata(DEVICE) else { return Ok(Accel::Tcg) };
    // The device's ctime changes when the module is loaded again.
    let known = |accel: Accel| format!("{} {}.{}\n", accel.label(), device.ctime(), device.ctime_nsec());
    let path = state::directory()?.join("accel");
    let _lock = state::lock()?;
    let remembered = fs::read_to_string(&path).unwrap_or_default();
    if let Some(accel) = [Accel::Tcg, Accel::Kvm].into_iter().find(|&accel| remembered == known(accel)) {
        return Ok(accel);
    }
    let accel = if kvm_runs_a_guest() { Accel::Kvm } else { Accel::Tcg };
    tracing::info!(accel = accel.label(), "tested KVM");
    state::write_whole(&path, known(accel).as_bytes())?;
    Ok(accel)
}

fn kvm_runs_a_guest() -> bool {
    let uefi = Uefi::default();
    let code = uefi.code.display();
    let variables = uefi.variables.display();
    let mut command = Command::new(QEMU);
    command
        .args([
            "-accel",
            "kvm",
            "-cpu",
            "max",
            "-machine",
            "q35",
            "-m",
            "128",
            "-nodefaults",
            "-display",
            "none",
        ])
        .args(["-no-user-config", "-chardev", "stdio,id=c,signal=off", "-serial", "chardev:c"])
        .args(["-drive", &format!("if=pflash,unit=0,format=raw,readonly=on,file={code}")])
        .args(["-drive", &format!("if=pflash,unit=1,format=raw,snapshot=on,file={variables}")])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let Ok(mut child) = command.spawn() else { return false };
    let output = Arc::new(Mutex::new(Output::default()));
    if let Some(stdout) = child.stdout.take() {
        let output = Arc::clone(&output);
        std::thread::spawn(move || collect(stdout, &output));
    }
    let proven = wait_until("OVMF to run under KVM", PROBE_WAIT, || {
        let output = output.lock().unwrap_or_else(PoisonError::into_inner);
        let proven = output.bytes.windows(BOOT_MANAGER.len()).any(|window| window == BOOT_MANAGER);
        (proven || output.ended).then_some(proven)
    });
    end(child);
    proven.unwrap_or(false)
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    ended: bool,
}

fn collect(mut stdout: impl Read, output: &Mutex<Output>) {
    let mut buffer = [0; 4096];
    loop {
        let length = stdout.read(&mut buffer).unwrap_or(0);
        let mut output = output.lock().unwrap_or_else(PoisonError::into_inner);
        output.bytes.extend_from_slice(buffer.get(..length).unwrap_or_default());
        if length == 0 || output.bytes.len() > MAX_OUTPUT {
            output.ended = true;
            return;
        }
    }
}

/// Ends QEMU. A thread reaps it, because it may be stuck in the kernel for a long time.
fn end(mut child: Child) {
    // Fails only when QEMU has ended already.
    let _ = child.kill();
    std::thread::spawn(move || child.wait());
}
