//! Enrols the fabric's Secure Boot keys in firmware that is in setup mode, if the signed EFI image that has booted carries them.

use std::path::Path;
use std::{fs, io};

use linux::efi::signatures::{self, DB, Entry, KEK, PK, REPLACE};
use linux::efi::{self, SETUP_MODE, Variable, Variables, event_log};
use linux::kexec::{self, Restart};
use model::event::Event;
use model::kernel_cmdline::Parsed;
use model::kernel_cmdline::sealed::NotEnrolled;
use model::secure_boot::ENROLMENT;
use nix::mount::MsFlags;

use super::DRAIN;
use crate::boot::Boot;
use crate::mount_point::{mount_on, unmount};

/// The platform key comes last, because it ends the setup mode.
const ORDER: [Variable; 3] = [DB, KEK, PK];
const SECURITYFS: &str = "/sys/kernel/security";
const TPM: &str = "/sys/class/tpm/tpm0";

/// The signed updates, in [`ORDER`].
type Updates = [Vec<u8>; 3];

/// Enrols the keys and reboots; `line` has the machine's own arguments. Returns if there is nothing to do, or it cannot be done.
pub(super) fn enrol(boot: &mut Boot, line: &str) -> Result<(), NotEnrolled> {
    let updates = ORDER.map(|variable| {
        fs::read(Path::new(ENROLMENT).join(format!("{}.auth", variable.name))).unwrap_or_default()
    });
    if updates.iter().any(Vec::is_empty) || efi::is_secure_boot_on() {
        return Ok(());
    }
    let disk = Parsed::read(line).line.disk;
    let uses_disk = boot.disks.store || disk.name.is_some() || disk.root.is_some();
    let mut warn = |text: &str| boot.console.print(&format!("Warning: {text}"));
    let written = match Variables::of_this_machine() {
        None => Err(NotEnrolled::Unsupported),
        Some(_) if uses_disk => Err(NotEnrolled::Disk),
        Some(variables) => write(&variables, &updates, started_roms().as_deref(), &mut warn),
    };
    written.inspect_err(|why| warn(&format!("no Secure Boot: {why}")))?;
    boot.console.print("the fabric's keys are enrolled; rebooting with Secure Boot");
    boot.emit(Event::KeysEnrolled);
    boot.events.drain(DRAIN);
    boot.console.drain();
    kexec::restart_at_once(Restart::Firmware).map_err(|_| NotEnrolled::SwitchedOff)
}

/// Returns the hashes of the option ROMs that the firmware has started; `None` if its log lacks them.
/// A machine without a TPM has no log, and the operator has been warned of that.
fn started_roms() -> Option<Vec<[u8; 32]>> {
    let _ = mount_on("securityfs", "securityfs", Path::new(SECURITYFS), MsFlags::MS_RDONLY, "");
    let log = fs::read(event_log::FILE);
    let _ = unmount(&[SECURITYFS]);
    log.map_or_else(|_| (!Path::new(TPM).exists()).then(Vec::new), |log| event_log::option_roms(&log))
}

/// Writes the keys, unless Secure Boot would then block an option ROM. `roms` has the hashes of the option ROMs.
fn write(
    variables: &Variables,
    updates: &Updates,
    roms: Option<&[[u8; 32]]>,
    warn: &mut dyn FnMut(&str),
) -> Result<(), NotEnrolled> {
    let [db, _, pk] = updates.each_ref().map(|update| signatures::of_update(update));
    // Some firmware reports setup mode until its menu has been used. Check the platform key first, to avoid a reboot loop.
    match variables.read(PK).ok().flatten().filter(|key| !key.is_empty()) {
        Some(key) if signatures::decode(&key) == pk => return Err(NotEnrolled::SwitchedOff),
        Some(_) => return Err(NotEnrolled::NotInSetupMode),
        None if variables.is_set(SETUP_MODE) => {}
        None if matches!(variables.read(SETUP_MODE), Ok(Some(_))) => return Err(NotEnrolled::NotInSetupMode),
        None => return Err(NotEnrolled::Unsupported),
    }
    // The log does not say who signed a ROM, so a further certificate may allow all of them.
    let has_vendor = db.iter().filter(|entry| matches!(entry, Entry::Certificate(_))).count() > 1;
    let roms = if has_vendor { &[] } else { roms.ok_or(NotEnrolled::UnknownRoms)? };
    let stopped: Vec<_> = roms.iter().filter(|rom| !db.contains(&Entry::Hash(**rom))).collect();
    if !stopped.is_empty() {
        stopped.into_iter().for_each(|rom| warn(&format!("option ROM {}", hex::encode(rom))));
        return Err(NotEnrolled::OptionRom);
    }
    for (variable, update) in ORDER.into_iter().zip(updates) {
        variables.write(variable, REPLACE, update).map_err(|error| {
            warn(&format!("cannot write the variable {}: {error}", variable.name));
            if error.kind() == io::ErrorKind::StorageFull {
                NotEnrolled::StoreFull
            } else {
                NotEnrolled::Refused
            }
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use linux::efi::PERSISTENT;

    use super::*;

    fn certificate(name: &str) -> Entry {
        Entry::Certificate(name.into())
    }

    /// Returns the result and the number of keys that were written.
    fn outcome(
        before: &[(Variable, &[u8])],
        db: &[Entry],
        full: Option<Variable>,
    ) -> (Result<(), NotEnrolled>, usize) {
        let directory = tempfile::tempdir().unwrap();
        let variables = Variables::in_directory(directory.path());
        before.iter().for_each(|(variable, value)| variables.write(*variable, PERSISTENT, value).unwrap());
        if let Some(full) = full {
            std::os::unix::fs::symlink("/dev/full", variables.path(full)).unwrap();
        }
        let update = |entries: &[Entry]| [&[0; 16][..], &[4, 0, 0, 0], &signatures::encode(entries)].concat();
        let updates = [update(db), update(&[certificate("kek")]), update(&[certificate("pk")])];
        let result = write(&variables, &updates, Some(&[[5; 32]]), &mut |_| ());
        let is_written = |(variable, update): &(Variable, &Vec<u8>)| {
            variables.path(*variable).is_file()
                && variables.read(*variable).unwrap().as_ref() == Some(*update)
        };
        (result, ORDER.into_iter().zip(&updates).filter(is_written).count())
    }

    #[test]
    fn keys_are_written_only_in_setup_mode_and_if_the_cards_keep_their_roms() {
        let setup = [(SETUP_MODE, &[1][..])];
        let db = [certificate("db"), Entry::Hash([5; 32])];
        assert_eq!(outcome(&setup, &db, None), (Ok(()), 3));
        assert_eq!(outcome(&setup, &[certificate("db"), certificate("vendor")], None), (Ok(()), 3));
        assert_eq!(outcome(&setup, &db[..1], None), (Err(NotEnrolled::OptionRom), 0));
        assert_eq!(outcome(&[], &db, None), (Err(NotEnrolled::Unsupported), 0));
        assert_eq!(outcome(&[(SETUP_MODE, &[0])], &db, None), (Err(NotEnrolled::NotInSetupMode), 0));
        for (owner, why) in [("pk", NotEnrolled::SwitchedOff), ("vendor", NotEnrolled::NotInSetupMode)] {
            let key = signatures::encode(&[certificate(owner)]);
            assert_eq!(outcome(&[setup[0], (PK, &key)], &db, None), (Err(why), 0));
        }
    }

    #[test]
    fn a_full_store_leaves_the_firmware_in_setup_mode() {
        let db = [certificate("db"), Entry::Hash([5; 32])];
        assert_eq!(outcome(&[(SETUP_MODE, &[1])], &db, Some(KEK)), (Err(NotEnrolled::StoreFull), 1));
    }
}
