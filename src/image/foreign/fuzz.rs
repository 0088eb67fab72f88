//! Entry points for `tests/fuzz`. The program does not call them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fabric::trust::Arch;
use model::foreign::Manifest;
use model::foreign::arguments::missing_file;

use super::{arguments, programs, script};

/// Returns an image with a few files and a link.
fn image() -> Manifest {
    let mut files = BTreeMap::new();
    for name in ["vmlinuz", "boot/initrd", "seed/meta-data"] {
        files.insert(name.to_owned(), 0..1);
    }
    let links = BTreeMap::from([("boot/here".to_owned(), "boot".to_owned())]);
    Manifest { files, links, ..Manifest::default() }
}

/// Checks the arguments of a foreign image. The result must be one line.
pub fn foreign_arguments(text: &str) -> Option<()> {
    let line = arguments::checked(text, &[PathBuf::from("initrd")], &mut Vec::new()).ok()?;
    assert!(!line.contains('\n'), "{line:?}");
    let image = image();
    let _ = missing_file(&line, &image);
    let _ = arguments::incomplete_seed(&line, &image);
    Some(())
}

/// Reads a text as an iPXE script and as a configuration of GRUB. Each missing file must be in one of its lines.
pub fn foreign_script(text: &str) -> Option<()> {
    let image = image();
    let lines = 1..=text.lines().count();
    let mut missing = script::missing(text, "boot", &image);
    missing.extend(script::missing_of_grub(text, &image));
    assert!(missing.iter().all(|file| lines.contains(&file.line)), "{missing:?}");
    script::check_words("script", text).ok()
}

/// Checks the file `path` as an EFI program for x86-64.
pub fn efi_program(path: &Path) -> Option<()> {
    programs::efi(path, Arch::X86_64, "").ok()
}
