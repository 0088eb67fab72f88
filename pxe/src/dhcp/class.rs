//! Classifies the sender of a packet: firmware, iPXE, Raspberry Pi, or operating system.
//!
//! Reads vendor class, user class, architecture and iPXE options. The table in [`super::loader`] and the core decide
//! which reply each class gets.

use std::fmt;
use std::str::FromStr;

use super::client::ClientKey;
use super::identity::{ClientIdentity, MachineId};
pub use super::packet::Architecture;
use super::packet::{IPXE_OPTIONS, OptionCode, Packet, sub_option};

/// The type of firmware that an architecture code implies (option 93, RFC 4578 §2.1).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Firmware {
    Bios,
    Uefi,
    Http,
    RaspberryPi,
    Other,
}

impl Firmware {
    const fn of(arch: Architecture) -> Self {
        match arch.0 {
            0 => Self::Bios,
            2 | 6..=11 | 25 | 27 | 29 | 33..=37 | 39 => Self::Uefi,
            15..=20 | 26 | 28 | 30 | 38 | 40 => Self::Http,
            41 => Self::RaspberryPi,
            _ => Self::Other,
        }
    }
}

/// Replaces "EFI byte code" by x86-64: both codes are sent by the same firmware.
pub(super) fn canonical(arch: Architecture) -> Architecture {
    if arch == Architecture::BC { Architecture::X64 } else { arch }
}

/// The kind of a client. It decides which loader the client gets and which options a reply has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClientClass {
    /// A BIOS PXE ROM other than iPXE, or an iPXE that cannot run the boot script.
    BiosPxe,
    /// iPXE under BIOS: an option ROM, or the loader that a node served.
    BiosIpxe,
    /// UEFI firmware that loads by TFTP.
    UefiPxe {
        /// The architecture that it sends.
        arch: Architecture,
    },
    /// UEFI firmware that loads by HTTP.
    UefiHttp {
        /// The architecture that it sends.
        arch: Architecture,
    },
    /// iPXE under UEFI.
    UefiIpxe,
    /// A Raspberry Pi's boot ROM or EEPROM.
    RaspberryPi,
    /// A boot client of another architecture (U-Boot, OPAL, …).
    Other {
        /// The architecture that it sends.
        arch: Architecture,
    },
    /// An operating system or an appliance: a client that needs no boot file.
    Plain,
}

impl ClientClass {
    /// Whether this is a boot stage, which gets a short lease and a boot file.
    #[must_use]
    pub fn boots(self) -> bool {
        self != Self::Plain
    }

    /// Whether this is iPXE.
    #[must_use]
    pub fn is_ipxe(self) -> bool {
        matches!(self, Self::BiosIpxe | Self::UefiIpxe)
    }
}

impl fmt::Display for ClientClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BiosPxe => f.write_str("bios-pxe"),
            Self::BiosIpxe => f.write_str("bios-ipxe"),
            Self::UefiPxe { arch } => write!(f, "uefi-pxe-{}", arch.0),
            Self::UefiHttp { arch } => write!(f, "uefi-http-{}", arch.0),
            Self::UefiIpxe => f.write_str("uefi-ipxe"),
            Self::RaspberryPi => f.write_str("raspberry-pi"),
            Self::Other { arch } => write!(f, "other-{}", arch.0),
            Self::Plain => f.write_str("plain"),
        }
    }
}

/// The text is not the name of a class.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a client class: use bios-pxe, bios-ipxe, uefi-ipxe, raspberry-pi, plain, or uefi-pxe-N, uefi-http-N, \
     other-N with an architecture number, as in uefi-pxe-7"
)]
pub struct BadClass(String);

impl FromStr for ClientClass {
    type Err = BadClass;

    /// Parses the output of `Display`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let arch = |number: &str| number.parse().map(Architecture).map_err(|_| BadClass(text.to_owned()));
        Ok(match text {
            "bios-pxe" => Self::BiosPxe,
            "bios-ipxe" => Self::BiosIpxe,
            "uefi-ipxe" => Self::UefiIpxe,
            "raspberry-pi" => Self::RaspberryPi,
            "plain" => Self::Plain,
            _ => match text.rsplit_once('-') {
                Some(("uefi-pxe", number)) => Self::UefiPxe { arch: arch(number)? },
                Some(("uefi-http", number)) => Self::UefiHttp { arch: arch(number)? },
                Some(("other", number)) => Self::Other { arch: arch(number)? },
                _ => return Err(BadClass(text.to_owned())),
            },
        })
    }
}

/// The sender of one packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The key of the client's lease.
    pub key: ClientKey,
    /// The client id in the packet; empty if none.
    pub id: Vec<u8>,
    /// The UUID of the client's machine, unless that is missing or a placeholder.
    pub machine: Option<MachineId>,
    /// The kind of client.
    pub class: ClientClass,
}

impl Client {
    /// Classifies the sender of a packet; `None` if it sends neither a MAC address nor a client id.
    #[must_use]
    pub fn classify(packet: &Packet) -> Option<Self> {
        let key = ClientKey::of(packet)?;
        let id = packet.option(OptionCode::ClientIdentifier).unwrap_or_default().to_vec();
        let machine = packet.option(OptionCode::ClientMachineIdentifier).and_then(MachineId::from_option);
        Some(Self { key, id, machine, class: classify(packet, &key) })
    }

    /// Returns the identity to look up reservations by.
    #[must_use]
    pub fn identity(&self) -> ClientIdentity<'_> {
        ClientIdentity { key: self.key, id: (!self.id.is_empty()).then_some(&self.id), machine: self.machine }
    }
}

fn classify(packet: &Packet, key: &ClientKey) -> ClientClass {
    let vendor_class = packet.option(OptionCode::ClassIdentifier).unwrap_or_default();
    let http_client = vendor_class.starts_with(b"HTTPClient");
    let archs = packet.option(OptionCode::ClientSystemArchitecture).unwrap_or_default().as_chunks::<2>().0;
    let boots = http_client || vendor_class.starts_with(b"PXEClient") || !archs.is_empty();
    // Firmware may list several architectures; use the first known one.
    let mut archs = archs.iter().map(|&pair| Architecture(u16::from_be_bytes(pair)));
    let first = archs.next();
    let known = first.into_iter().chain(archs).find(|arch| Firmware::of(*arch) != Firmware::Other);
    let arch = known.or(first);

    if let Some(uefi) = ipxe_under_uefi(packet) {
        let is_uefi = |arch| matches!(Firmware::of(arch), Firmware::Uefi | Firmware::Http);
        let uefi = uefi || arch.is_some_and(is_uefi);
        // An iPXE that cannot run the boot script counts as firmware, and gets an iPXE that can.
        if can_run_script(packet, uefi) {
            return if uefi { ClientClass::UefiIpxe } else { ClientClass::BiosIpxe };
        }
    }
    // A Raspberry Pi's REQUEST has no vendor class, but only its boot ROM sends a machine id.
    if is_raspberry_pi(key) && (boots || packet.option(OptionCode::ClientMachineIdentifier).is_some()) {
        return ClientClass::RaspberryPi;
    }
    if !boots {
        return ClientClass::Plain;
    }
    let arch = arch.or_else(|| arch_of_vendor_class(vendor_class)).unwrap_or(Architecture::X86_Bios);
    match Firmware::of(arch) {
        Firmware::RaspberryPi => ClientClass::RaspberryPi,
        Firmware::Http => ClientClass::UefiHttp { arch },
        _ if http_client => ClientClass::UefiHttp { arch },
        Firmware::Bios => ClientClass::BiosPxe,
        Firmware::Uefi => ClientClass::UefiPxe { arch: canonical(arch) },
        Firmware::Other => ClientClass::Other { arch },
    }
}

/// Reads the architecture from a vendor class such as `PXEClient:Arch:00007:UNDI:003000` (PXE 2.1 §2.2.1).
fn arch_of_vendor_class(vendor_class: &[u8]) -> Option<Architecture> {
    let text = std::str::from_utf8(vendor_class).ok()?;
    let mut parts = text.split(':').skip_while(|part| *part != "Arch");
    parts.nth(1)?.parse().ok().map(Architecture)
}

/// Whether iPXE runs under UEFI (option 175, sub-option 36); `None` for clients other than iPXE. User
/// class and option 175 identify iPXE; its vendor class is that of the firmware.
fn ipxe_under_uefi(packet: &Packet) -> Option<bool> {
    match packet.option(IPXE_OPTIONS) {
        Some(options) => Some(sub_option(options, 36).is_some_and(|value| value != [0])),
        None => is_ipxe_user_class(packet.option(OptionCode::UserClass)?).then_some(false),
    }
}

/// Whether an iPXE has HTTP, and can start Linux. Its features are sub-options of option 175 (iPXE, `features.h`).
fn can_run_script(packet: &Packet, is_uefi: bool) -> bool {
    const HTTP: u8 = 19;
    const TFTP: u8 = 21;
    const BZIMAGE: u8 = 24;
    let features = packet.option(IPXE_OPTIONS).unwrap_or_default();
    let has = |feature| sub_option(features, feature).is_some();
    // An iPXE that does not list TFTP lists no features at all, or could not load another iPXE either.
    !has(TFTP) || has(HTTP) && (is_uefi || has(BZIMAGE))
}

/// Recognises iPXE's user class, with and without the length byte of RFC 3004 §4: iPXE omits it.
fn is_ipxe_user_class(bytes: &[u8]) -> bool {
    bytes == b"iPXE" || bytes == b"\x04iPXE"
}

/// Whether a packet comes from U-Boot. Before it loads a UEFI program, U-Boot replaces its own vendor class by that of
/// UEFI. That class names UNDI 3.0, while its option 94 always names UNDI 0.0 (U-Boot, `net/bootp.c`).
pub(super) fn is_u_boot(packet: &Packet) -> bool {
    let vendor_class = packet.option(OptionCode::ClassIdentifier).unwrap_or_default();
    let has_no_undi = packet.option(OptionCode::ClientNetworkInterface) == Some(&[1, 0, 0]);
    vendor_class.starts_with(b"U-Boot") || has_no_undi && vendor_class.ends_with(b":UNDI:003000")
}

/// Address blocks of Raspberry Pi Ltd and the Foundation (IEEE MA-L).
const RASPBERRY_PI_OUIS: [[u8; 3]; 8] = [
    [0x28, 0xcd, 0xc1],
    [0x2c, 0xcf, 0x67],
    [0x3a, 0x35, 0x41],
    [0x88, 0xa2, 0x9e],
    [0xb8, 0x27, 0xeb],
    [0xd8, 0x3a, 0xdd],
    [0xdc, 0xa6, 0x32],
    [0xe4, 0x5f, 0x01],
];

fn is_raspberry_pi(key: &ClientKey) -> bool {
    key.mac().is_some_and(|[a, b, c, ..]| RASPBERRY_PI_OUIS.contains(&[a, b, c]))
}

impl serde::Serialize for ClientClass {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.to_string())
    }
}

impl<'de> serde::Deserialize<'de> for ClientClass {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests;
