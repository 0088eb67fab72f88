//! Writes the keys of Secure Boot or a VLAN into a file of OVMF's variables, as if somebody had used its setup.
//!
//! The format is that of EDK2's `VariableFormat.h`: a firmware volume's header, the store's header, then the variables.

use std::fs;
use std::path::Path;

use super::Uefi;
use crate::{Error, Mac, Result};

/// Vendor GUIDs of variables, in the byte order of UEFI.
const GLOBAL: [u8; 16] = *b"\x61\xdf\xe4\x8b\xca\x93\xd2\x11\xaa\x0d\x00\xe0\x98\x03\x2b\x8c";
const SECURITY_DATABASE: [u8; 16] = *b"\xcb\xb2\x19\xd7\x3a\x3d\x96\x45\xa3\xbc\xda\xd0\x0e\x67\x65\x6f";
const SECURE_BOOT_ENABLE: [u8; 16] = *b"\xc7\x0b\xa3\xf0\x08\xaf\x56\x45\x99\xc4\x00\x10\x09\xc9\x3a\x44";
const VLAN: [u8; 16] = *b"\x68\xd7\x23\x9e\xf3\xd2\x66\x43\x9f\xc3\x3a\x7a\xba\x86\x43\x74";
/// Attributes of a variable that only a signed update can change, and of one that only firmware can.
const SIGNED: u32 = 0x27;
const OF_FIRMWARE: u32 = 0x03;
/// Where the first variable of OVMF's store begins.
const FIRST: usize = 0x64;

impl Uefi {
    /// Returns [`Uefi::secure_boot`] with Secure Boot on, and writes its variables to the file `output`.
    /// The directory `keys` has the signature lists `PK.esl`, `KEK.esl` and `db.esl`.
    ///
    /// # Errors
    /// When a file cannot be read or written, or the firmware's empty store has another format.
    pub fn with_keys(keys: &Path, output: &Path) -> Result<Uefi> {
        let uefi = Uefi::secure_boot();
        let mut records = record("SecureBootEnable", SECURE_BOOT_ENABLE, OF_FIRMWARE, &[1]);
        for (name, vendor) in [("PK", GLOBAL), ("KEK", GLOBAL), ("db", SECURITY_DATABASE)] {
            let path = keys.join(format!("{name}.esl"));
            records.extend(record(
                name,
                vendor,
                SIGNED,
                &fs::read(&path).map_err(Error::file("read", &path))?,
            ));
        }
        uefi.with_records(&records, output)
    }

    /// Returns firmware that boots from the VLAN `id` of the NIC `mac`, and writes its variables to the file `output`.
    ///
    /// # Errors
    /// As [`Uefi::with_keys`].
    pub fn with_vlan(mac: Mac, id: u16, output: &Path) -> Result<Uefi> {
        let name = mac.to_string().replace(':', "").to_uppercase();
        Uefi::default().with_records(&record(&name, VLAN, OF_FIRMWARE, &id.to_le_bytes()), output)
    }

    /// Copies the empty variable store to `output`, with the encoded variables `records` in it.
    fn with_records(self, records: &[u8], output: &Path) -> Result<Uefi> {
        let mut store = fs::read(&self.variables).map_err(Error::file("read", &self.variables))?;
        let free =
            store.get_mut(FIRST..FIRST + records.len()).filter(|free| free.iter().all(|byte| *byte == 0xff));
        let not_empty =
            || Error::file("add variables to", &self.variables)(std::io::ErrorKind::InvalidData.into());
        free.ok_or_else(not_empty)?.copy_from_slice(records);
        fs::write(output, store).map_err(Error::file("write", output))?;
        Ok(Uefi { variables: output.into(), ..self })
    }
}

/// Encodes an `AUTHENTICATED_VARIABLE_HEADER` in the state "added", with name and value.
fn record(name: &str, vendor: [u8; 16], attributes: u32, value: &[u8]) -> Vec<u8> {
    let name: Vec<u8> = name.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect();
    let sizes = [name.len(), value.len()].map(|size| u32::try_from(size).unwrap_or(u32::MAX).to_le_bytes());
    // A counter, a time and the index of a key.
    let unused = [0; 28];
    let start = [0xaa, 0x55, 0x3f, 0];
    let mut bytes =
        [&start[..], &attributes.to_le_bytes(), &unused, sizes.as_flattened(), &vendor, &name, value]
            .concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0xff);
    bytes
}
