//! Parses the firmware's tables (SMBIOS, DMTF DSP0134) for what `/sys` does not show. Does no I/O.

use std::collections::HashSet;

use super::Module;

/// Types of structures (section 7).
const PROCESSOR: u8 = 4;
const MEMORY_DEVICE: u8 = 17;
const IPMI_DEVICE: u8 = 38;
const END: u8 = 127;
/// Types of memory devices that are no RAM: ROM, flash, EEPROM, FEPROM and EPROM (section 7.18.2).
const NOT_RAM: std::ops::RangeInclusive<u8> = 0x08..=0x0c;

/// What the tables say.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tables {
    /// The model of the first processor.
    pub(super) processor: String,
    pub(super) modules: Vec<Module>,
    pub(super) has_bmc: bool,
}

/// Fields at fixed offsets, and the strings that they refer to by number.
struct Structure<'a> {
    fields: &'a [u8],
    strings: &'a [u8],
}

impl<'a> Structure<'a> {
    /// Splits the first structure off `bytes`.
    fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let length = usize::from(*bytes.get(1).filter(|length| **length >= 4)?);
        let (fields, rest) = bytes.split_at_checked(length)?;
        let (strings, rest) = rest.split_at(rest.windows(2).position(|pair| pair == [0, 0])?);
        Some((Self { fields, strings }, rest.get(2..)?))
    }

    /// Returns a number; 0 if the structure is of an older version that ends before it.
    fn number(&self, at: usize, length: usize) -> u32 {
        let bytes = self.fields.get(at..at + length).unwrap_or_default();
        bytes.iter().rev().fold(0, |number, byte| (number << 8) | u32::from(*byte))
    }

    fn string(&self, at: usize) -> String {
        let index = self.fields.get(at).and_then(|number| number.checked_sub(1));
        let string = index.and_then(|index| self.strings.split(|byte| *byte == 0).nth(index.into()));
        String::from_utf8_lossy(string.unwrap_or_default()).trim().to_owned()
    }

    /// Returns the module in a slot, with the name of its bank (section 7.18).
    fn module(&self) -> Option<(String, Module)> {
        let kind = self.fields.get(0x12).copied().filter(|kind| !NOT_RAM.contains(kind))?;
        let size = match self.number(0x0c, 2) {
            0 | 0xffff => return None,
            0x7fff => u64::from(self.number(0x1c, 4) & 0x7fff_ffff) << 20,
            kib @ 0x8000.. => u64::from(kib & 0x7fff) << 10,
            mib => u64::from(mib) << 20,
        };
        let kind = match kind {
            0x18 => "DDR3",
            0x1a => "DDR4",
            0x1e => "LPDDR4",
            0x20 | 0x21 | 0x24 => "HBM",
            0x22 => "DDR5",
            0x23 => "LPDDR5",
            _ => "",
        };
        // The configured speed, else the highest.
        let speed =
            [0x20, 0x15].into_iter().map(|at| self.number(at, 2)).find(|speed| (1..0xffff).contains(speed));
        Some((self.string(0x11), Module { slot: self.string(0x10), size, kind: kind.to_owned(), speed }))
    }
}

impl Tables {
    /// Parses the structures up to the first damaged one.
    pub(super) fn parse(mut bytes: &[u8]) -> Self {
        let mut tables = Self::default();
        let mut modules = Vec::new();
        while let Some((structure, rest)) = Structure::split(bytes) {
            match structure.fields.first().copied() {
                Some(PROCESSOR) if tables.processor.is_empty() => tables.processor = structure.string(0x10),
                Some(MEMORY_DEVICE) => modules.extend(structure.module()),
                Some(IPMI_DEVICE) => tables.has_bmc = true,
                Some(END) => break,
                _ => {}
            }
            bytes = rest;
        }
        // Some boards number the slots of each bank from the start.
        let slots: HashSet<&String> = modules.iter().map(|(_, module)| &module.slot).collect();
        let needs_bank = slots.len() < modules.len();
        for (bank, mut module) in modules {
            if needs_bank {
                module.slot = format!("{bank} {}", module.slot);
            }
            tables.modules.push(module);
        }
        tables
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn slot(strings: &str, size: u16, extended: u32, kind: u8) -> Vec<u8> {
        let mut fields = [0; 0x28];
        fields[..2].copy_from_slice(&[MEMORY_DEVICE, 0x28]);
        fields[0x0c..0x0e].copy_from_slice(&size.to_le_bytes());
        fields[0x10..0x13].copy_from_slice(&[1, 2, kind]);
        fields[0x15..0x17].copy_from_slice(&5600_u16.to_le_bytes());
        fields[0x1c..0x20].copy_from_slice(&extended.to_le_bytes());
        fields[0x20..0x22].copy_from_slice(&4800_u16.to_le_bytes());
        [&fields[..], strings.as_bytes(), &b"\0\0"[..]].concat()
    }

    #[test]
    fn filled_slots_are_listed_with_their_size_and_speed() {
        let tables = [
            slot("A1\0P0", 16384, 0, 0x22),
            slot("A2\0P0", 0, 0, 0x02),
            vec![IPMI_DEVICE, 4, 0, 0, 0, 0],
            slot("A3\0P0", 0x7fff, 65536, 0x22),
            slot("ROM\0P0", 16, 0, 0x09),
        ];
        let Tables { modules, has_bmc, .. } = Tables::parse(&tables.concat());
        let module = |slot: &str, gib: u64| Module {
            slot: slot.into(),
            size: gib << 30,
            kind: "DDR5".into(),
            speed: Some(4800),
        };
        assert_eq!((modules, has_bmc), (vec![module("A1", 16), module("A3", 64)], true));
        let banks = [slot("DIMM 0\0A", 1024, 0, 0x1a), slot("DIMM 0\0B", 1024, 0, 0x1a)].concat();
        assert_eq!(Tables::parse(&banks).modules[1].slot, "B DIMM 0");
    }

    proptest! {
        #[test]
        fn damaged_tables_give_no_more_than_they_had(at in 0..94_usize, byte: u8, length in 0..=94_usize) {
            let mut bytes = slot("A1\0P0", 1024, 0, 0x22).repeat(2);
            bytes[at] = byte;
            prop_assert!(Tables::parse(&bytes[..length]).modules.len() <= 2);
        }
    }
}
