//! Maps each client class to the boot file that it loads first.
//!
//! Owns names and transports of loaders. Does not know packets, nor whether a file exists.

use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::class::{Architecture, ClientClass, canonical as canonical_arch};

/// A boot file: how it is fetched and under which name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loader {
    /// By TFTP from the answering node.
    Tftp(String),
    /// By HTTP from the answering node: the path without leading slash.
    Http(String),
    /// A complete URL, anywhere.
    Url(String),
    /// No boot file: the client gets an address only. Unlike a missing entry, this overrides a default loader.
    Nothing,
}

impl Loader {
    /// Returns the name of the file, without a query, if a node serves it.
    #[must_use]
    pub fn file(&self) -> Option<&str> {
        match self {
            Self::Tftp(name) => Some(name.trim_start_matches('/')),
            Self::Http(path) => path.split('?').next(),
            Self::Url(_) | Self::Nothing => None,
        }
    }

    /// Returns the text for option 67 and the `file` field: a name for TFTP, a URL for HTTP.
    /// URLs contain addresses, because not all firmware resolves names.
    #[must_use]
    pub fn boot_file(&self, server: Ipv4Addr, http_port: u16) -> Option<String> {
        match self {
            Self::Tftp(name) => Some(name.clone()),
            _ => self.url_at(&server, http_port),
        }
    }

    /// Returns the URL for DHCPv6, which names TFTP that way too (RFC 5970).
    #[must_use]
    pub fn ipv6_url(&self, server: Ipv6Addr, http_port: u16) -> Option<String> {
        self.url_at(&format_args!("[{server}]"), http_port)
    }

    fn url_at(&self, host: &dyn std::fmt::Display, http_port: u16) -> Option<String> {
        match self {
            Self::Tftp(name) => Some(format!("tftp://{host}/{}", name.trim_start_matches('/'))),
            Self::Http(path) if http_port == 80 => Some(format!("http://{host}/{path}")),
            Self::Http(path) => Some(format!("http://{host}:{http_port}/{path}")),
            Self::Url(url) => Some(url.clone()),
            Self::Nothing => None,
        }
    }
}

impl FromStr for Loader {
    type Err = BadLoader;

    /// Parses `tftp:NAME`, `http:PATH`, a URL, or `none`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let named = |name: &str| (!name.is_empty()).then(|| name.to_owned()).ok_or(BadLoader);
        match text.split_once(':') {
            _ if text == "none" => Ok(Self::Nothing),
            _ if text.contains("://") => Ok(Self::Url(text.to_owned())),
            Some(("tftp", name)) => named(name).map(Self::Tftp),
            Some(("http", path)) => named(path.trim_start_matches('/')).map(Self::Http),
            _ => Err(BadLoader),
        }
    }
}

/// The boot files that this node lacks, each with a node that has it, if there is one.
pub type MissingFiles = BTreeMap<String, Option<Ipv4Addr>>;

/// The text is not a loader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a loader: write tftp:NAME, http:PATH, a whole URL, or none")]
pub struct BadLoader;

/// The loader of each client class. Classes without an entry get an address and no boot file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoaderTable {
    loaders: HashMap<ClientClass, Loader>,
    notices: HashMap<ClientClass, Loader>,
}

impl Default for LoaderTable {
    /// BIOS ROMs and x86-64 UEFI get an iPXE that uses the firmware's network driver. Every iPXE gets the boot script.
    fn default() -> Self {
        let tftp = |name: &str| Loader::Tftp(name.into());
        let http = |path: &str| Loader::Http(path.into());
        let loaders = HashMap::from([
            (ClientClass::BiosPxe, tftp("undionly.kpxe")),
            (ClientClass::BiosIpxe, http("boot.ipxe")),
            (ClientClass::UefiPxe { arch: Architecture::X64 }, tftp("snponly.efi")),
            (ClientClass::UefiHttp { arch: Architecture::X64_Http }, http("snponly.efi")),
            (ClientClass::UefiIpxe, http("boot.ipxe")),
        ]);
        Self { loaders, ..Self::empty() }
    }
}

impl LoaderTable {
    /// Makes a table without entries.
    #[must_use]
    pub fn empty() -> Self {
        Self { loaders: HashMap::new(), notices: HashMap::new() }
    }

    /// Sets the loader of a class.
    pub fn set(&mut self, class: ClientClass, loader: Loader) {
        self.loaders.insert(canonical(class), loader);
    }

    /// Sets a file whose name says why a class has no loader. Firmware prints the name, and fails to load the file.
    /// A node offers the file only if it is the link's sole DHCP server, because another server may have a real loader.
    pub fn set_notice(&mut self, class: ClientClass, file: Loader) {
        self.notices.insert(canonical(class), file);
    }

    /// Returns the notice of a class.
    pub(super) fn notice(&self, class: ClientClass) -> Option<&Loader> {
        self.notices.get(&canonical(class))
    }

    /// Adds the entries of `other`; they replace those of the same class.
    pub fn extend(&mut self, other: &Self) {
        self.loaders.extend(other.loaders.clone());
        self.notices.extend(other.notices.clone());
    }

    /// Returns the files that nodes serve for these loaders.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.loaders.values().filter_map(Loader::file)
    }

    /// Returns the loader of a class.
    #[must_use]
    pub fn get(&self, class: ClientClass) -> Option<&Loader> {
        self.loaders.get(&canonical(class))
    }
}

/// Returns the key of a class in the table, so that all codes of one architecture find the same loader.
///
/// x86-64 firmware sends 7 or 9 as its architecture (option 93). Firmware for HTTP boot has codes of its own, but may
/// send the one for PXE.
fn canonical(class: ClientClass) -> ClientClass {
    match class {
        ClientClass::UefiPxe { arch } => ClientClass::UefiPxe { arch: canonical_arch(arch) },
        ClientClass::UefiHttp { arch } if canonical_arch(arch) == Architecture::X64 => {
            ClientClass::UefiHttp { arch: Architecture::X64_Http }
        }
        ClientClass::UefiHttp { arch: Architecture::Arm64 } => {
            ClientClass::UefiHttp { arch: Architecture::Arm64_Http }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_codes_of_x86_64_get_the_same_loader() {
        let table = LoaderTable::default();
        let loader = table.get(ClientClass::UefiPxe { arch: Architecture::BC });
        assert_eq!(loader, table.get(ClientClass::UefiPxe { arch: Architecture::X64 }));
        assert!(loader.is_some());
        assert_eq!(table.get(ClientClass::Plain), None);
    }

    #[test]
    fn loaders_are_parsed() {
        assert_eq!("tftp:grubx64.efi".parse(), Ok(Loader::Tftp("grubx64.efi".into())));
        assert_eq!("http:/uki.efi".parse(), Ok(Loader::Http("uki.efi".into())));
        assert_eq!("https://a/b".parse(), Ok(Loader::Url("https://a/b".into())));
        assert_eq!("none".parse(), Ok(Loader::Nothing));
        for bad in ["", "grub", "tftp:", "ftp:x"] {
            assert!(bad.parse::<Loader>().is_err(), "{bad}");
        }
    }

    #[test]
    fn urls_contain_addresses_and_no_default_port() {
        let server = Ipv4Addr::new(10, 0, 0, 1);
        let script = Loader::Http("boot.ipxe".into());
        assert_eq!(script.boot_file(server, 80), Some("http://10.0.0.1/boot.ipxe".into()));
        assert_eq!(script.boot_file(server, 8080), Some("http://10.0.0.1:8080/boot.ipxe".into()));
    }
}
