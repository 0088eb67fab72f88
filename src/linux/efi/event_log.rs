//! Finds the option ROMs that firmware has started, in its log of measurements.
//!
//! The format is that of the TCG PC Client Platform Firmware Profile, section 10.

use crate::little_endian::{u16_at, u32_at};

/// The log, if the machine has a TPM and securityfs is mounted.
pub const FILE: &str = "/sys/kernel/security/tpm0/binary_bios_measurements";

/// The TPM register (PCR) into which firmware measures the drivers of PCI cards.
const DRIVERS: u32 = 2;
/// `EV_EFI_BOOT_SERVICES_DRIVER` and `EV_EFI_RUNTIME_SERVICES_DRIVER`.
const DRIVER_EVENTS: [u32; 2] = [0x8000_0004, 0x8000_0005];
const SHA256: u16 = 0x000b;
/// The first event has the format of TPM 1.2, and its data begins here.
const FIRST_DATA: usize = 32;

/// Returns the Authenticode SHA-256 hashes of the option ROMs; `None` if the log is damaged or has no such hashes.
pub fn option_roms(log: &[u8]) -> Option<Vec<[u8; 32]>> {
    let (first, mut events) =
        log.get(FIRST_DATA..)?.split_at_checked(u32_at(log, FIRST_DATA - 4)? as usize)?;
    if !first.starts_with(b"Spec ID Event03") {
        return None;
    }
    let sizes = first.get(28..)?.as_chunks::<4>().0.iter().take(u32_at(first, 24)? as usize);
    let size_of = |algorithm| {
        sizes.clone().find(|&pair| u16_at(pair, 0) == Some(algorithm)).and_then(|pair| u16_at(pair, 2))
    };
    size_of(SHA256)?;
    let mut roms = Vec::new();
    while !events.is_empty() {
        let is_rom = u32_at(events, 0)? == DRIVERS && DRIVER_EVENTS.contains(&u32_at(events, 4)?);
        let count = u32_at(events, 8)?;
        let mut rest = events.get(12..)?;
        for _ in 0..count {
            let algorithm = u16_at(rest, 0)?;
            let (digest, after) = rest.get(2..)?.split_at_checked(size_of(algorithm)?.into())?;
            if is_rom && algorithm == SHA256 {
                roms.push(digest.try_into().ok()?);
            }
            rest = after;
        }
        events = rest.get(4 + u32_at(rest, 0)? as usize..)?;
    }
    Some(roms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(events: &[(u32, u32, u8)]) -> Vec<u8> {
        let sizes = [4, 0, 20, 0, 0x0b, 0, 32, 0];
        let first = [&b"Spec ID Event03\0"[..], &[0; 8], &2_u32.to_le_bytes(), &sizes, &[0]].concat();
        let mut log = [&[0; 28][..], &u32::try_from(first.len()).unwrap().to_le_bytes(), &first].concat();
        for &(register, kind, digest) in events {
            log.extend([register, kind, 2].map(u32::to_le_bytes).as_flattened());
            log.extend([&[4, 0][..], &[9; 20], &[0x0b, 0], &[digest; 32], &[3, 0, 0, 0], b"abc"].concat());
        }
        log
    }

    #[test]
    fn only_drivers_in_the_register_of_cards_count() {
        let log = log(&[(0, 0x8000_0004, 1), (2, 0x8000_0004, 2), (2, 4, 3), (4, 0x8000_0003, 4)]);
        assert_eq!(option_roms(&log), Some(vec![[2; 32]]));
        assert_eq!(option_roms(&log[..log.len() - 1]), None);
        assert_eq!(option_roms(&[]), None);
    }
}
