//! Configures systemd in the root: runs the agent as a service, and leaves the boot interface to it.
//!
//! Writes to `/run` only, so that the root does not change.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use config::network::links::{Link, Links};
use linux::root_dir::RootDir;
use machine::lazy_root::WAITER;
use machine::network::{self, managers, online};
use model::paths::{PROGRAM, PROGRAM_DIRECTORY, STATE, STORE};

use crate::library_cache;
use crate::nic::Nic;
use crate::selinux::OwnLabels;

/// The service that takes over from the agent of the first stage.
const SERVICE: &str = include_str!("bootfabric.service");
/// The target that is reached when the root is complete, and the service that waits for that.
const ROOT_TARGET: &str = "\
# Written by the first stage. Order a unit after it that needs all of the root's memory to be taken, or cuts the network.
[Unit]
Description=bootfabric: the root is complete
DefaultDependencies=no
";
const ROOT_SERVICE: &str = "\
[Unit]
Description=bootfabric: wait until the root is complete
DefaultDependencies=no
Before=bootfabric-root.target shutdown.target
Conflicts=shutdown.target

[Service]
Type=oneshot
RemainAfterExit=yes
";
/// A drop-in with a condition that is never true.
const SKIP_LDCONFIG: &str = "\
# Written by the first stage: /etc/ld.so.cache is up to date, and the root has not arrived yet.
[Unit]
ConditionPathExists=!/
";
/// A drop-in for the services that run this program.
const AFTER_LABELS: &str = "\
# Written by the first stage, because this system has SELinux.
[Unit]
Wants=label-bootfabric.service
After=label-bootfabric.service

[Service]
# It would keep the service, and the programs that it starts, from entering their domains.
NoNewPrivileges=no
";
/// Updates the boot loader that bootc has installed, and fails without one (fedora-coreos-tracker, issue 2139).
const LOADER_UPDATE: &str = "bootloader-update.service";
/// The units that extend a register of the TPM at each boot, and the libraries that they need for that.
const MEASUREMENTS: [&str; 3] =
    ["systemd-pcrphase.service", "systemd-pcrphase-sysinit.service", "systemd-pcrmachine.service"];
const TPM_LIBRARIES: [&str; 4] =
    ["libtss2-esys.so.0", "libtss2-mu.so.0", "libtss2-rc.so.0", "libtss2-tcti-device.so.0"];

/// Writes the units below `run`, the machine's `/run`. Safe to repeat.
///
/// `state` is the agent's directory, where it records the interfaces that it created for the configuration.
pub(crate) fn write_units(run: &Path, state: &Path, nic: &Nic) -> io::Result<()> {
    let units = run.join("systemd/system");
    let wants = units.join("multi-user.target.wants");
    fs::create_dir_all(&wants)?;
    fs::write(units.join("bootfabric.service"), SERVICE)?;
    link("../bootfabric.service", &wants.join("bootfabric.service"))?;
    let state = network::State::read(state);
    if let Some(text) = state.as_ref().and_then(online::unit) {
        let wants = units.join("network-online.target.wants");
        fs::create_dir_all(&wants)?;
        fs::write(units.join(online::UNIT), text)?;
        link(&format!("../{}", online::UNIT), &wants.join(online::UNIT))?;
    }
    let links = state.map(|state| state.links);
    let of_stage =
        || Links::from([nic.name.clone(), network::nic_of(&nic.name).0].map(|name| (name, Link::port())));
    managers::write(run, &links.unwrap_or_else(of_stage))
}

/// Writes `bootfabric-root.target`. With `is_lazy`, `root` is still downloading, and the target waits for it. Safe to repeat.
pub(crate) fn write_root_units(run: &Path, root: &Path, is_lazy: bool) -> io::Result<()> {
    let units = run.join("systemd/system");
    fs::create_dir_all(&units)?;
    let requires = if is_lazy { "Requires=bootfabric-root.service\n" } else { "" };
    fs::write(units.join("bootfabric-root.target"), format!("{ROOT_TARGET}{requires}"))?;
    if !is_lazy {
        return Ok(());
    }
    fs::write(
        units.join("bootfabric-root.service"),
        format!("{ROOT_SERVICE}ExecStart=@{PROGRAM} {WAITER}\n"),
    )?;
    if library_cache::is_current(root) {
        fs::create_dir_all(units.join("ldconfig.service.d"))?;
        fs::write(units.join("ldconfig.service.d/bootfabric.conf"), SKIP_LDCONFIG)?;
    }
    Ok(())
}

/// Masks the units of `root` that would fail, and leave the system degraded. Safe to repeat.
pub(crate) fn mask_units(run: &Path, root: &RootDir) -> io::Result<()> {
    if root.file(format!("/usr/lib/systemd/system/{LOADER_UPDATE}")).is_ok() {
        mask(run, &[LOADER_UPDATE])?;
    }
    mask_measurements(run, root)
}

/// Masks the units that measure the boot into the TPM, if `root` lacks the libraries that they load.
///
/// They start whenever systemd's stub has started the kernel on a machine with a TPM. Without the libraries, those of
/// systemd 252 fail, and the system is degraded. Debian does not install the libraries with systemd.
fn mask_measurements(run: &Path, root: &RootDir) -> io::Result<()> {
    let multiarch = format!("/{}-linux-gnu", std::env::consts::ARCH);
    let directories =
        ["/usr/lib", "/lib"].map(|base| ["", "64", &multiarch].map(|end| format!("{base}{end}")));
    let has = |name: &&str| {
        directories.as_flattened().iter().any(|directory| root.file(format!("{directory}/{name}")).is_ok())
    };
    if TPM_LIBRARIES.iter().all(has) {
        return Ok(());
    }
    mask(run, &MEASUREMENTS)
}

fn mask(run: &Path, names: &[&str]) -> io::Result<()> {
    let units = run.join("systemd/system");
    fs::create_dir_all(&units)?;
    names.iter().try_for_each(|unit| link("/dev/null", &units.join(unit)))
}

/// Makes a symbolic link, unless it exists.
fn link(target: &str, path: &Path) -> io::Result<()> {
    symlink(target, path)
        .or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })
}

/// Writes the unit that labels the node's files, which are on a tmpfs and older than the SELinux policy.
pub(crate) fn write_labels(run: &Path, labels: &OwnLabels) -> io::Result<()> {
    let units = run.join("systemd/system");
    // The second directory counts for all units whose names begin like that (systemd.unit(5)).
    for directory in ["bootfabric.service.d", "bootfabric-.service.d"] {
        fs::create_dir_all(units.join(directory))?;
        fs::write(units.join(directory).join("selinux.conf"), AFTER_LABELS)?;
    }
    let mounts = fs::read("/proc/self/mounts")?;
    fs::write(
        units.join("label-bootfabric.service"),
        label_commands(labels, &String::from_utf8_lossy(&mounts)),
    )
}

/// Returns the unit that sets `labels`. `mounts` is the table of mounts.
fn label_commands(OwnLabels { program, state }: &OwnLabels, mounts: &str) -> String {
    // An upgrade of the node puts a new file there, which gets the label of the directory.
    let programs = Path::new(PROGRAM_DIRECTORY);
    let own = |point: &Path| point == STATE || point == STORE || point == programs;
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
    // The layers of an overlay are mounted there as well, and have labels of their own.
    let below = if points.any(|point| point.starts_with(STATE) && !own(point)) { "" } else { "-R " };
    // The first stage has written to a store on a disk without any label.
    let store =
        if below.is_empty() { format!("ExecStart=-/bin/chcon -R {state} {STORE}\n") } else { String::new() };
    format!(
        "# Written by the first stage, because this system has SELinux.\n\
         [Unit]\n\
         Description=bootfabric: label the program and its state\n\
         DefaultDependencies=no\n\
         [Service]\n\
         Type=oneshot\n\
         RemainAfterExit=yes\n\
         ExecStart=-/bin/chcon {below}{state} {STATE}\n\
         {store}\
         ExecStart=-/bin/chcon -R {program} {}\n",
        programs.display()
    )
}

#[cfg(test)]
mod tests {
    use machine::network::netlink::LinkIndex;

    use super::*;

    #[test]
    fn the_service_runs_the_kept_program_over_the_same_state() {
        assert!(SERVICE.contains(&format!("\nExecStart={PROGRAM} agent --take-over {STATE}\n")), "{SERVICE}");
    }

    #[test]
    fn labelling_the_state_never_reaches_the_layers_of_a_root() {
        let labels = OwnLabels { program: "bin_t".into(), state: "run_t".into() };
        let own = format!("a /run x\nb {STATE} x\nc {STATE}/bin x\nd {STORE} x\n");
        assert!(label_commands(&labels, &own).contains(&format!("chcon -R run_t {STATE}\n")));
        let overlay = label_commands(&labels, &format!("{own}e {STATE}/upper x\n"));
        assert!(overlay.contains(&format!("chcon -R run_t {STORE}\n")), "{overlay}");
        assert!(
            overlay.contains("chcon run_t") && overlay.ends_with(&format!("chcon -R bin_t {STATE}/bin\n")),
            "{overlay}"
        );
    }

    #[test]
    fn measurements_are_masked_only_in_a_root_that_lacks_a_library() {
        let is_masked = |directory: &str, libraries: &[&str]| {
            let run = tempfile::tempdir().unwrap();
            let system = tempfile::tempdir().unwrap();
            let root = RootDir::open(system.path()).unwrap();
            libraries.iter().for_each(|name| root.write(format!("{directory}/{name}"), b"", 0o644).unwrap());
            (0..2).for_each(|_| mask_measurements(run.path(), &root).unwrap());
            run.path().join("systemd/system/systemd-pcrphase.service").is_symlink()
        };
        assert!(is_masked("/usr/lib64", &[]) && is_masked("/usr/lib64", &TPM_LIBRARIES[..2]));
        let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
        assert!(!is_masked("/usr/lib64", &TPM_LIBRARIES) && !is_masked(&debian, &TPM_LIBRARIES));
    }

    #[test]
    fn bootc_does_not_update_a_boot_loader() {
        let top = tempfile::tempdir().unwrap();
        let root = RootDir::open(top.path()).unwrap();
        root.write(format!("/usr/lib/systemd/system/{LOADER_UPDATE}"), b"", 0o644).unwrap();
        mask_units(top.path(), &root).unwrap();
        assert!(top.path().join("systemd/system").join(LOADER_UPDATE).is_symlink());
    }

    #[test]
    fn units_are_written_and_wanted() {
        let run = tempfile::tempdir().unwrap();
        let nic = Nic {
            name: "eth0".into(),
            index: LinkIndex(2),
            mac: "52:54:00:12:34:56".parse().unwrap(),
            carrier: true,
        };
        for _ in 0..2 {
            write_units(run.path(), run.path(), &nic).unwrap();
        }
        let wanted = run.path().join("systemd/system/multi-user.target.wants/bootfabric.service");
        assert_eq!(fs::read_to_string(wanted).unwrap(), SERVICE);
        let network = fs::read_to_string(run.path().join("systemd/network/10-bootfabric.network")).unwrap();
        assert!(network.contains("Name=eth0\n\n[Link]\nUnmanaged=yes"), "{network}");
    }
}
