//! Makes block devices of compressed memory (linux/Documentation/admin-guide/blockdev/zram.rst).
//!
//! A device is no larger than the memory that it may take if nothing compresses. So the filesystem on it reports "no
//! space left" before the machine runs out of memory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use model::kernel_cmdline::root::Compression;

/// Files that make and remove devices.
const CONTROL: &str = "/sys/class/zram-control";

/// Compressors in order of preference: the best ratio first.
const COMPRESSIONS: [Compression; 3] = [Compression::Zstd, Compression::Lz4, Compression::LzoRle];

/// The driver needs some memory beside the pages.
/// The memory limit exceeds the device size by `size / OVERHEAD`, so that writers never reach it.
const OVERHEAD: u64 = 16;

/// A zram device. Removed on drop, unless it is mounted.
#[derive(Debug)]
pub(crate) struct Zram {
    number: u32,
    compression: String,
}

impl Zram {
    /// Makes a device of `size` bytes. The driver must be loaded.
    pub(crate) fn new(compression: Option<Compression>, size: u64) -> anyhow::Result<Self> {
        let number = read(&Path::new(CONTROL).join("hot_add"))?;
        let number = number
            .trim()
            .parse()
            .with_context(|| format!("zram names its new device `{}`", number.trim()))?;
        let mut device = Self { number, compression: String::new() };
        device.compress(compression)?;
        device.set("disksize", &size.to_string())?;
        device.set("mem_limit", &(size + size / OVERHEAD).to_string())?;
        Ok(device)
    }

    /// Sets the compressor: `wanted`, or the best one that the kernel has.
    fn compress(&mut self, wanted: Option<Compression>) -> anyhow::Result<()> {
        let known = read(&self.file("comp_algorithm"))?;
        let known = names(&known);
        let chosen = match wanted {
            Some(wanted) => Some(wanted.name()),
            None => COMPRESSIONS.iter().map(|one| one.name()).find(|name| known.contains(name)),
        };
        if let Some(name) = chosen {
            self.set("comp_algorithm", name)?;
        }
        let now = read(&self.file("comp_algorithm"))?;
        self.compression = current(&now).unwrap_or("unknown").to_owned();
        Ok(())
    }

    /// Returns the device file.
    pub(crate) fn node(&self) -> PathBuf {
        PathBuf::from(format!("/dev/zram{}", self.number))
    }

    /// Returns the kernel's name of the compressor.
    pub(crate) fn compression(&self) -> String {
        self.compression.clone()
    }

    /// Returns the bytes of memory that it takes.
    pub(crate) fn usage(&self) -> anyhow::Result<u64> {
        let path = self.file("mm_stat");
        usage(&read(&path)?).with_context(|| format!("cannot read {}: invalid data", path.display()))
    }

    fn file(&self, name: &str) -> PathBuf {
        Path::new("/sys/block").join(format!("zram{}", self.number)).join(name)
    }

    fn set(&self, name: &str, value: &str) -> anyhow::Result<()> {
        let path = self.file(name);
        fs::write(&path, value).with_context(|| format!("cannot write `{value}` to {}", path.display()))
    }
}

impl Drop for Zram {
    fn drop(&mut self) {
        // The kernel refuses to remove a mounted device.
        let _ = fs::write(Path::new(CONTROL).join("hot_remove"), self.number.to_string());
    }
}

/// Frees the memory of all devices. Returns false if one is in use.
pub(crate) fn free_all() -> bool {
    let names = fs::read_dir("/sys/block").into_iter().flatten().flatten().map(|entry| entry.file_name());
    let numbers = names.filter_map(|name| name.to_str()?.strip_prefix("zram")?.parse::<u32>().ok());
    let free = |number: &u32| match number {
        // The driver creates zram0 when the module is loaded, and images expect that device.
        0 => fs::write("/sys/block/zram0/reset", "1"),
        _ => fs::write(Path::new(CONTROL).join("hot_remove"), number.to_string()),
    };
    numbers.filter(|number| free(number).is_err()).count() == 0
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Parses the names in `lzo [lzo-rle] zstd`.
fn names(text: &str) -> Vec<&str> {
    text.split_whitespace().map(|word| word.trim_matches(['[', ']'])).collect()
}

/// Finds the name in brackets.
fn current(text: &str) -> Option<&str> {
    text.split_whitespace().find_map(|word| word.strip_prefix('[')?.strip_suffix(']'))
}

/// Parses `mm_stat`, which begins with the bytes of the data, of the compressed data, and of all memory in use.
fn usage(text: &str) -> Option<u64> {
    text.split_whitespace().map_while(|number| number.parse().ok()).nth(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_driver_are_parsed() {
        let text = "lzo [lzo-rle] lz4 zstd \n";
        assert_eq!(names(text), ["lzo", "lzo-rle", "lz4", "zstd"]);
        assert_eq!(current(text), Some("lzo-rle"));
        assert_eq!(current("lzo"), None);
        let stat = " 12288     3504    16384        0    20480        1        0        0        0\n";
        assert_eq!(usage(stat), Some(16384));
        assert_eq!(usage("1 x 3"), None);
        assert_eq!(usage(""), None);
    }
}
