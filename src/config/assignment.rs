//! Checks that machines can boot a third-party image, before an operator assigns it.

use std::collections::BTreeSet;

use fabric::heads::Heads;
use fabric::store::Store;
use fabric::trust::Release;
use model::secure_boot::{BOOT_FILE, certificate};
use pxe::dhcp::class::{Architecture, ClientClass};
use pxe::dhcp::loader::Loader;

use crate::configuration::Configuration;
use model::foreign::Manifest;
use model::foreign::arguments::missing_file;

const SECURE_BOOT: &str = "the fabric has Secure Boot, and foreign images are not signed. If a machine has a BIOS, or \
    Secure Boot is off in its firmware, say so in its group or node section: loaders.uefi-pxe-7 = \"tftp:snponly.efi\"";

/// A foreign image that is about to be assigned.
pub struct Assignment<'a> {
    /// In a fabric with Secure Boot: the machines that get another loader than the signed image.
    unsigned: Option<BTreeSet<&'a str>>,
    /// The image's arguments and files, if the store has them.
    content: Option<(String, Manifest)>,
}

impl<'a> Assignment<'a> {
    /// Collects what the checks need. `release` is `None` for the local disk, and if the store does not have it.
    pub fn new(
        heads: &Heads,
        store: &Store,
        configuration: &'a Configuration,
        release: Option<Release>,
    ) -> Self {
        let unsigned = certificate(heads).map(|_| {
            let loaders = configuration.own_loaders(ClientClass::UefiPxe { arch: Architecture::X64 });
            let signed = Loader::Tftp(BOOT_FILE.into());
            loaders.filter(|(_, loader)| **loader != signed).map(|(name, _)| name).collect()
        });
        let content = release
            .and_then(|release| Manifest::of(store, &release).ok().map(|files| (release.cmdline, files)));
        Self { unsigned, content }
    }

    /// Returns why `machine` cannot boot the image. A `machine` of `None` stands for all unlisted machines.
    pub fn obstacle(&self, machine: Option<&str>) -> Option<String> {
        if self.unsigned.as_ref().is_some_and(|names| machine.is_none_or(|name| !names.contains(name))) {
            return Some(SECURE_BOOT.to_owned());
        }
        let ((arguments, manifest), name) = self.content.as_ref().zip(machine)?;
        let lacks = |word: &&str| missing_file(&word.replace("{name}", name), manifest).is_some();
        let word = arguments.split(' ').filter(|word| word.contains("{name}")).find(lacks)?;
        Some(format!("the image lacks the file that its argument `{word}` names: add a version that has it"))
    }
}
