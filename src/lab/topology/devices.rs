//! The NICs and disks of a lab machine, as a topology file and `lab try` name them.

use std::collections::HashSet;
use std::fmt;
use std::str::FromStr;

use netlab::{DiskBus, Hardware, Nic};
use serde::Deserialize;

use crate::units::Mebibytes;

const NICS: [(&str, Nic); 3] = [("virtio", Nic::Virtio), ("e1000e", Nic::E1000e), ("vmxnet3", Nic::Vmxnet3)];
const BUSES: [(&str, DiskBus); 3] =
    [("virtio", DiskBus::Virtio), ("nvme", DiskBus::Nvme), ("sata", DiskBus::Sata)];

/// The model of a machine's NICs: `e1000e`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct NicModel(pub(crate) Nic);

/// A disk: `BUS:SIZE` or `BUS:SIZE:SERIAL`, like `nvme:4G:S100`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "String")]
pub struct Disk {
    pub(crate) bus: DiskBus,
    pub(crate) size: Mebibytes,
    serial: Option<String>,
}

fn value_of<T: Copy>(table: &[(&str, T)], text: &str, what: &str) -> Result<T, String> {
    table.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = table.iter().map(|(name, _)| *name).collect();
        format!("`{text}` is not {what}: use one of {}", names.join(", "))
    })
}

fn name_of<T: PartialEq>(table: &[(&'static str, T)], wanted: &T) -> &'static str {
    table.iter().find(|(_, value)| value == wanted).map_or("", |(name, _)| name)
}

impl FromStr for NicModel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        value_of(&NICS, text, "a NIC of the lab").map(Self)
    }
}

impl TryFrom<String> for NicModel {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for NicModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(&NICS, &self.0))
    }
}

impl FromStr for Disk {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.splitn(3, ':');
        let (Some(bus), Some(size), serial) = (parts.next(), parts.next(), parts.next()) else {
            return Err(format!("`{text}` is not a disk like nvme:4G, or nvme:4G:S100 with a serial number"));
        };
        let is_serial = |serial: &&str| {
            (1..=Hardware::MAX_SERIAL).contains(&serial.len())
                && serial.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        if let Some(serial) = serial.filter(|serial| !is_serial(serial)) {
            let most = Hardware::MAX_SERIAL;
            return Err(format!(
                "`{serial}` is not a serial number: use 1 to {most} letters, digits, `-`, `_` and `.`"
            ));
        }
        Ok(Self {
            bus: value_of(&BUSES, bus, "a kind of disk")?,
            size: size.parse()?,
            serial: serial.map(str::to_owned),
        })
    }
}

impl TryFrom<String> for Disk {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}M", name_of(&BUSES, &self.bus), self.size.0)?;
        self.serial.iter().try_for_each(|serial| write!(f, ":{serial}"))
    }
}

/// Returns the serial numbers of a machine's disks. The defaults are `disk1`, `disk2` and so on.
pub(crate) fn serials(disks: &[Disk]) -> impl Iterator<Item = String> {
    disks.iter().zip(1..).map(|(disk, number)| disk.serial.clone().unwrap_or_else(|| format!("disk{number}")))
}

/// Checks that one machine can have all these disks.
///
/// # Errors
/// If they are too many, or two have the same serial number.
pub fn check_disks(disks: &[Disk]) -> Result<(), String> {
    let most = Hardware::MAX_DISKS;
    let most_sata = Hardware::MAX_SATA_DISKS;
    if disks.len() > most || disks.iter().filter(|disk| disk.bus == DiskBus::Sata).count() > most_sata {
        return Err(format!("a machine takes {most} disks, of which {most_sata} on SATA: remove some"));
    }
    let mut seen = HashSet::new();
    match serials(disks).find(|serial| !seen.insert(serial.clone())) {
        Some(serial) => Err(format!("two disks have the serial number `{serial}`: change one")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks(texts: &[&str]) -> Result<Vec<Disk>, String> {
        let disks = texts.iter().map(|text| text.parse()).collect::<Result<Vec<Disk>, _>>()?;
        check_disks(&disks).map(|()| disks)
    }

    #[test]
    fn disks_have_a_bus_a_size_and_a_serial_number() {
        let read = disks(&["nvme:4G:S-1", "sata:640M"]).unwrap();
        assert_eq!(read.iter().map(Disk::to_string).collect::<Vec<_>>(), ["nvme:4096M:S-1", "sata:640M"]);
        assert_eq!(serials(&read).collect::<Vec<_>>(), ["S-1", "disk2"]);
    }

    #[test]
    fn mistakes_are_explained() {
        for (texts, expected) in [
            (["4G"].as_slice(), "like nvme:4G"),
            (&["scsi:4G"], "virtio, nvme, sata"),
            (&["nvme:4"], "like 640M"),
            (&["nvme:4G:"], "not a serial number"),
            (&["nvme:4G:a b"], "not a serial number"),
            (&["nvme:4G:disk2", "sata:1G"], "two disks have the serial number `disk2`"),
            (&["sata:1G"; 7], "6 on SATA"),
            (&["nvme:1G"; 9], "8 disks"),
        ] {
            let why = disks(texts).unwrap_err();
            assert!(why.contains(expected), "{texts:?}: {why}");
        }
        assert!("e1000".parse::<NicModel>().unwrap_err().contains("virtio, e1000e, vmxnet3"));
    }
}
