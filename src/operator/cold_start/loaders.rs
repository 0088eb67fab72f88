//! Which boot files nodes have, and which machines would be offered one that is missing.

use std::collections::{BTreeSet, HashMap};

use config::configuration::{Architecture, ClientClass, Loader};
use fabric::id::ObjectId;
use fabric::trust::Arch;
use model::arch;
use model::foreign::FORWARDED;
use model::secure_boot::{self, BOOT_FILE, SHIM};

use crate::cold_start::{ColdStart, Contents, Obstacle};

/// The name under which every client gets the shim of its release.
pub const SHIM_FILE: &str = "shimx64.efi";

/// Returns the file that `up --files` must have for a loader that is `written` like this in the configuration.
///
/// `is_in_image` says whether an image in use has a loader. Returns `None` if every node has the file, or if its name
/// is not known.
pub fn file_to_find(written: &str, is_in_image: impl Fn(&str) -> bool) -> Option<String> {
    let name = requested_name(written)?;
    let release = name.strip_prefix("boot/").and_then(|path| path.split('/').next());
    let is_built_in = ["boot.ipxe", FORWARDED].contains(&name.as_str())
        || release.is_some_and(|id| id.parse::<ObjectId>().is_ok())
        || name.starts_with("blob/")
        || is_boot_file(&name)
        || name == SHIM_FILE && is_in_image(SHIM)
        || loader_names(&name).any(&is_in_image);
    (!is_built_in).then_some(name)
}

/// Returns the name that a client requests for a loader `written` like this in the configuration.
/// Returns `None` if it has a `%` escape or a `$` variable, which the client would decode or fill in.
#[must_use]
pub fn requested_name(written: &str) -> Option<String> {
    (!written.contains(['%', '$'])).then(|| written.replace('\\', "/").trim_start_matches('/').to_owned())
}

/// Whether `name` is the file for which a node chooses a signed image, a shim or iPXE.
#[must_use]
pub fn is_boot_file(name: &str) -> bool {
    loader_names(name).any(|name| name == BOOT_FILE)
}

/// Lists the loaders that a client may mean by `name`, the most exact first.
///
/// Some proxy servers append `.0` to the names of BIOS loaders. Some iPXE builds and EDK2 forks put the hardware
/// address before the name, and a Raspberry Pi its serial number.
pub fn loader_names(name: &str) -> impl Iterator<Item = &str> {
    let mut names = vec![name];
    if let Some((directory, rest)) = name.split_once('/')
        && is_machine(directory)
    {
        names.push(rest);
    }
    let without_suffix: Vec<&str> = names.iter().filter_map(|name| name.strip_suffix(".0")).collect();
    names.into_iter().chain(without_suffix)
}

/// Whether a directory is a MAC address, `52:54:00:…` or `01-52-54-00-…`, or a serial number of eight digits.
fn is_machine(directory: &str) -> bool {
    let bytes: Vec<_> = directory.split([':', '-']).collect();
    let all_hex = bytes.iter().all(|byte| !byte.is_empty() && byte.bytes().all(|c| c.is_ascii_hexdigit()));
    all_hex
        && match bytes.len() {
            1 => directory.len() == 8,
            6 | 7 => bytes.iter().all(|byte| byte.len() == 2),
            _ => false,
        }
}

/// The client classes through which a machine of this architecture may boot.
///
/// Nodes forget the class of a machine once it runs, so each of them counts.
fn classes(arch: Arch) -> Vec<ClientClass> {
    let uefi = |pxe, http| {
        [ClientClass::UefiPxe { arch: pxe }, ClientClass::UefiHttp { arch: http }, ClientClass::UefiIpxe]
    };
    if arch == Arch::X86_64 {
        let bios = [ClientClass::BiosPxe, ClientClass::BiosIpxe];
        bios.into_iter().chain(uefi(Architecture::X64, Architecture::X64_Http)).collect()
    } else {
        uefi(Architecture::Arm64, Architecture::Arm64_Http).to_vec()
    }
}

/// The loaders of one client class.
struct ClassLoaders<'a> {
    arch: Arch,
    class: ClientClass,
    common: Option<&'a Loader>,
    by_machine: HashMap<&'a str, &'a Loader>,
}

/// The files of `loaders` that no node has, and the machines that get them.
#[derive(Default)]
pub(super) struct MissingLoaders<'a> {
    files: BTreeSet<&'a str>,
    classes: Vec<ClassLoaders<'a>>,
}

impl<'a> ColdStart<'a> {
    pub(super) fn missing_loaders(&self, contents: &dyn Contents) -> MissingLoaders<'a> {
        let configuration = self.configuration;
        let mut files = configuration.loader_files();
        if files.is_empty() {
            return MissingLoaders::default();
        }
        let releases: Vec<_> = self.in_use(None).into_iter().map(|id| contents.release(id)).collect();
        // A release that has not arrived may have any loader.
        let is_in_image = |name: &str| {
            let mut releases = releases.iter().map(Option::as_ref);
            releases.any(|known| known.is_none_or(|release| secure_boot::loader(release, name).is_some()))
        };
        files.retain(|file| file_to_find(file, is_in_image).is_some() && !contents.serves_file(file));
        let mut missing = MissingLoaders { files, classes: Vec::new() };
        if missing.files.is_empty() {
            return missing;
        }
        for arch in arch::ALL.into_iter().filter(|arch| arch::has_image(self.heads, *arch)) {
            for class in classes(arch) {
                let common = configuration.common_loader(class);
                let by_machine = configuration.own_loaders(class).collect();
                missing.classes.push(ClassLoaders { arch, class, common, by_machine });
            }
        }
        missing
    }
}

impl MissingLoaders<'_> {
    /// Returns the obstacles of a machine that is `listed_as` this. Without an architecture, it may have any.
    pub(super) fn obstacles(&self, listed_as: Option<&str>, arch: Option<Arch>) -> BTreeSet<Obstacle> {
        let mut obstacles = BTreeSet::new();
        for loaders in self.classes.iter().filter(|loaders| arch.is_none_or(|own| own == loaders.arch)) {
            let own = listed_as.and_then(|name| loaders.by_machine.get(name).copied());
            if let Some(file) = own.or(loaders.common).and_then(Loader::file)
                && self.files.contains(file)
            {
                obstacles
                    .insert(Obstacle::NoLoader { class: loaders.class.to_string(), file: file.to_owned() });
            }
        }
        obstacles
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(name: &str) -> Vec<&str> {
        loader_names(name).collect()
    }

    #[test]
    fn d36_bios_loaders_are_found_with_the_suffix_that_proxies_append() {
        assert_eq!(names("undionly.kpxe.0"), ["undionly.kpxe.0", "undionly.kpxe"]);
        assert_eq!(names("pxelinux.0"), ["pxelinux.0", "pxelinux"]);
    }

    #[test]
    fn t8_a_hardware_address_or_serial_number_before_the_name_is_ignored() {
        for machine in ["52:54:00:aa:bb:cc", "01-52-54-00-aa-bb-cc", "52-54-00-AA-BB-CC", "1a2b3c4d"] {
            let name = format!("{machine}/snponly.efi");
            assert_eq!(names(&name), [&name, "snponly.efi"], "{machine}");
        }
        for other in
            ["boot/snponly.efi", "52:54:00:aa:bb/x", "zz:54:00:aa:bb:cc/x", "1a2b3c4/x", "snponly.efi", ""]
        {
            assert_eq!(names(other), [other]);
        }
        assert_eq!(names("52:54:00:aa:bb:cc/undionly.kpxe.0").last(), Some(&"undionly.kpxe"));
    }

    #[test]
    fn only_files_that_nodes_lack_must_be_found() {
        let is_in_image = |name: &str| ["own.efi", SHIM].contains(&name);
        for written in ["boot.ipxe", "/boot.efi", "own.efi", "own.efi.0", SHIM_FILE, "${mac}.ipxe"] {
            assert_eq!(file_to_find(written, is_in_image), None, "{written}");
        }
        assert_eq!(file_to_find("\\boot\\core.0", is_in_image).unwrap(), "boot/core.0");
        assert_eq!(file_to_find(SHIM_FILE, |_| false).unwrap(), SHIM_FILE);
    }
}
