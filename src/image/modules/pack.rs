//! Copies the chosen modules and their part of the index into the first stage.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use linux::archive;
use linux::module_index::{LEFT_OUT, Module, ModuleIndex};

use super::select::{Selection, unpacked_path};
use crate::cpio::Archive;
use crate::kernel::Kernel;
use crate::{cross, firmware};

/// Largest module, unpacked, in bytes; the largest of a distribution has 12 MB.
const MAX_MODULE: u64 = 256 << 20;

/// The copied modules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Packed {
    /// Files and bytes by the purpose of the modules.
    pub(crate) classes: BTreeMap<&'static str, (usize, u64)>,
    /// Firmware files that they may request.
    pub(crate) firmware: BTreeSet<String>,
}

/// Returns the purpose of the module at `path` of a kernel's directory.
fn class(path: &str) -> &'static str {
    const CLASSES: [(&str, &str); 14] = [
        ("kernel/drivers/net/", "network"),
        ("kernel/net/", "network"),
        ("kernel/fs/", "file systems"),
        ("kernel/drivers/ata/", "storage"),
        ("kernel/drivers/block/", "storage"),
        ("kernel/drivers/md/", "storage"),
        ("kernel/drivers/message/", "storage"),
        ("kernel/drivers/mmc/", "storage"),
        ("kernel/drivers/nvme/", "storage"),
        ("kernel/drivers/scsi/", "storage"),
        ("kernel/drivers/target/", "storage"),
        ("kernel/drivers/usb/storage/", "storage"),
        ("kernel/drivers/cdrom/", "storage"),
        ("kernel/block/", "storage"),
    ];
    CLASSES.iter().find(|(start, _)| path.starts_with(start)).map_or("other", |(_, class)| class)
}

/// Copies the modules of `selection` and their index into `archive`, as `lib/modules/VERSION` of `kernel`. Modules are
/// stored unpacked: the archive as a whole compresses better, and the first stage has no decompressor.
pub(crate) fn add_to(
    archive: &mut Archive,
    selection: &Selection,
    index: &ModuleIndex,
    kernel: &Kernel,
) -> anyhow::Result<Packed> {
    let mut packed = Packed::default();
    let target = format!("lib/modules/{}", kernel.version);
    archive.directory(&target)?;
    for name in &selection.modules {
        let Some(module) = index.modules.get(name) else { continue };
        let bytes = read(kernel, module)?;
        cross::check_elf(module.path.as_ref(), "a module", &bytes, kernel.arch)?;
        let class = packed.classes.entry(class(&module.path)).or_default();
        *class = (class.0 + 1, class.1 + bytes.len() as u64);
        packed.firmware.extend(firmware::wanted_by(&bytes));
        archive.file(&format!("{target}/{}", unpacked_path(&module.path)), 0o644, bytes)?;
    }
    // Modules extracted from an earlier first stage come with their list of omitted drivers. Otherwise computes that list.
    let left_out =
        std::fs::read_to_string(kernel.modules.join(LEFT_OUT)).unwrap_or_else(|_| selection.left_out(index));
    for (name, text) in selection.index_files(index).into_iter().chain([(LEFT_OUT, left_out)]) {
        archive.file(&format!("{target}/{name}"), 0o644, text.into_bytes())?;
    }
    Ok(packed)
}

/// Returns the content of a module of `kernel`, unpacked.
pub(crate) fn read(kernel: &Kernel, module: &Module) -> anyhow::Result<Vec<u8>> {
    let path = kernel.modules.join(&module.path);
    let read = || {
        let real = kernel.real_path(&path)?;
        let bytes = archive::read(&real, real.extension(), MAX_MODULE + 1)?;
        anyhow::ensure!(bytes.len() as u64 <= MAX_MODULE, "it is larger than {} MiB", MAX_MODULE >> 20);
        Ok(bytes)
    };
    read().with_context(|| format!("cannot read the module `{}` of the kernel package", path.display()))
}
