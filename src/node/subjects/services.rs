//! Holds the handles of a node's running HTTP, TFTP and DHCP services, which its tasks share.
//!
//! Also builds the configuration of the DHCP service, including the boot files for Secure Boot and for arm64.

use std::net::Ipv4Addr;

use model::arch::ARM64_LOADER;
use model::families::Families;
use model::secure_boot::BOOT_FILE;
use pxe::dhcp::class::{Architecture, ClientClass};
use pxe::dhcp::config::ProxyStyle;
use pxe::dhcp::driver::DhcpHandle;
use pxe::dhcp::find_server::ServerOffer;
use pxe::dhcp::loader::{Loader, LoaderTable};
use pxe::dhcp::probe::FabricId;
use pxe::dhcp::{ClientKey, Config, Mode};
use pxe::http::HttpCounters;
use pxe::tftp::TftpCounters;

use super::{ActiveSettings, Shared};

/// The services that have started.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Services {
    pub(crate) http: Option<Shared<HttpCounters>>,
    /// The port of the HTTP service.
    pub(crate) http_port: u16,
    /// Why `http_port` is not the configured port.
    pub(crate) port_problem: Option<String>,
    /// The current HTTP port, and the earlier ones that are still open.
    pub(crate) open_http_ports: Vec<u16>,
    /// Why the node lacks an address that the configuration gives it.
    pub(crate) address_problem: Option<String>,
    pub(crate) tftp: Option<Shared<TftpCounters>>,
    pub(crate) dhcp: Option<Shared<Dhcp>>,
    /// Whether all required services have started, so that the node boots other machines.
    pub(crate) serves_boot: bool,
}

impl Services {
    /// Returns why the node listens elsewhere than the configuration says.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.port_problem.iter().chain(&self.address_problem).cloned().collect()
    }
}

/// What the DHCP service has seen of the site's own server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Site {
    /// The offer of the server that the node has yielded to.
    pub(crate) offer: Option<ServerOffer>,
    /// Rises when a server appears that was not seen lately.
    pub(crate) sightings: u64,
}

/// The running DHCP service.
pub(crate) struct Dhcp {
    pub(crate) handle: DhcpHandle,
    pub(crate) options: DhcpOptions,
}

/// The settings of the DHCP service that belong to this node, and do not come from the fabric's configuration.
#[derive(Debug, Clone)]
pub(crate) struct DhcpOptions {
    pub(crate) mode: Mode,
    pub(crate) proxy_style: ProxyStyle,
    pub(crate) fabric: FabricId,
    /// The key by which DHCP knows this node's own NIC.
    pub(crate) own: ClientKey,
    pub(crate) address: Ipv4Addr,
    pub(crate) families: Families,
    pub(crate) is_operator: bool,
}

impl DhcpOptions {
    /// Returns the whole configuration of the DHCP service.
    pub(crate) fn config(&self, settings: &ActiveSettings, http_port: u16) -> Config {
        let mut config = Config {
            mode: self.mode,
            proxy_style: self.proxy_style,
            fabric: self.fabric,
            families: self.families,
            is_operator: self.is_operator,
            http_port,
            ..settings.configuration.dhcp(self.address, self.own)
        };
        if settings.uefi.are_signed {
            use_signed_images(&mut config.loaders);
        } else if settings.uefi.has_shim {
            use_shim(&mut config.loaders);
        }
        add_arm64(&mut config.loaders, settings.uefi.has_arm64);
        config
    }
}

/// Gives arm64 firmware its loader, unless the configuration names another.
/// Without an image no node has that loader, and the name of the boot file is all that the console can show.
fn add_arm64(loaders: &mut LoaderTable, has_image: bool) {
    let name = if has_image { ARM64_LOADER } else { "bootfabric-has-no-image-for-arm64.efi" };
    for (class, file) in [
        (ClientClass::UefiPxe { arch: Architecture::Arm64 }, Loader::Tftp(name.into())),
        (ClientClass::UefiHttp { arch: Architecture::Arm64_Http }, Loader::Http(name.into())),
    ] {
        match loaders.get(class) {
            None if has_image => loaders.set(class, file),
            None => loaders.set_notice(class, file),
            Some(_) => {}
        }
    }
}

/// Offers [`BOOT_FILE`] to UEFI firmware that boots by PXE, unless the configuration names another loader.
///
/// The name is the same for all machines. The file server answers it with a shim or with iPXE, by the machine's image.
fn use_shim(loaders: &mut LoaderTable) {
    let class = ClientClass::UefiPxe { arch: Architecture::X64 };
    if loaders.get(class) == LoaderTable::default().get(class) {
        loaders.set(class, Loader::Tftp(BOOT_FILE.into()));
    }
}

/// Offers [`BOOT_FILE`] to UEFI firmware that boots by PXE or by HTTP, unless the configuration names another loader.
///
/// In a fabric with its own Secure Boot keys, the file server answers that name with the machine's signed image.
fn use_signed_images(loaders: &mut LoaderTable) {
    for (class, signed) in [
        (ClientClass::UefiPxe { arch: Architecture::X64 }, Loader::Tftp(BOOT_FILE.into())),
        (ClientClass::UefiHttp { arch: Architecture::X64_Http }, Loader::Http(BOOT_FILE.into())),
    ] {
        if loaders.get(class) == LoaderTable::default().get(class) {
            loaders.set(class, signed);
        }
    }
}
