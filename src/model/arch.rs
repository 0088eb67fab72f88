//! Processor architectures: their names, and which of them a fabric has images for.

use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::Arch;
use pxe::dhcp::class::{Architecture, ClientClass};

/// All architectures.
pub const ALL: [Arch; 2] = [Arch::X86_64, Arch::Aarch64];
/// The architecture of this program.
pub const OWN: Arch = if cfg!(target_arch = "aarch64") { Arch::Aarch64 } else { Arch::X86_64 };
/// The loader of arm64 firmware. Nodes find loaders by name, so it cannot share one with x86-64.
pub const ARM64_LOADER: &str = "ipxe-arm64.efi";
/// The loader that UEFI firmware requests on x86-64.
pub const UEFI_LOADER: &str = "snponly.efi";
/// The name of the loader for a BIOS.
pub const BIOS_LOADER: &str = "undionly.kpxe";
/// The loaders that DHCP names unless the configuration has `loaders`.
pub const USUAL_LOADERS: [&str; 3] = [BIOS_LOADER, UEFI_LOADER, ARM64_LOADER];

/// Parses the name of an architecture, as Linux or Debian writes it.
///
/// # Errors
/// If there is no such architecture.
pub fn parse(name: &str) -> Result<Arch, String> {
    match name.trim().to_ascii_lowercase().as_str() {
        "x86_64" | "x86-64" | "amd64" => Ok(Arch::X86_64),
        "aarch64" | "arm64" => Ok(Arch::Aarch64),
        _ => Err(format!(
            "`{}` is not an architecture of images: write x86_64 (or amd64), or aarch64 (or arm64)",
            name.escape_debug()
        )),
    }
}

/// Returns the name that Debian and container images use.
pub fn debian(arch: Arch) -> &'static str {
    match arch {
        Arch::X86_64 => "amd64",
        Arch::Aarch64 => "arm64",
    }
}

/// Returns the usual serial console.
pub fn serial_console(arch: Arch) -> &'static str {
    match arch {
        Arch::X86_64 => "ttyS0",
        Arch::Aarch64 => "ttyAMA0",
    }
}

/// Returns the architecture that a DHCP client class reveals. The class of iPXE under UEFI reveals none.
pub fn of_class(class: ClientClass) -> Option<Arch> {
    match class {
        ClientClass::BiosPxe | ClientClass::BiosIpxe => Some(Arch::X86_64),
        ClientClass::UefiPxe { arch } | ClientClass::UefiHttp { arch } => match arch {
            Architecture::X64 | Architecture::X64_Http => Some(Arch::X86_64),
            Architecture::Arm64 | Architecture::Arm64_Http => Some(Arch::Aarch64),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the releases of all images for `arch`.
pub fn releases(heads: &Heads, arch: Arch) -> impl Iterator<Item = ObjectId> {
    let end = format!("/{arch}");
    heads
        .below("version/")
        .filter(move |known| known.head.name.ends_with(&end))
        .filter_map(|known| known.head.object())
}

/// Whether some version of an image is for `arch`.
pub fn has_image(heads: &Heads, arch: Arch) -> bool {
    releases(heads, arch).next().is_some()
}
