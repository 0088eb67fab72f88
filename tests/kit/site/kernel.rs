//! Imitated kernels, whose content says which version they belong to.

use std::fmt;

/// Bytes of the header that `image build` reads.
const HEADER: usize = 0x400;

/// A version of an image.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub image: String,
    pub number: u32,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.image, self.number)
    }
}

/// What a kernel says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Kernel {
    pub(super) fabric: String,
    pub(super) version: Version,
    /// Bytes of noise after its title.
    pub(super) size: usize,
}

impl Kernel {
    /// Returns what follows the header: a line with the title, and noise that depends on it.
    pub(super) fn body(&self) -> Vec<u8> {
        let title = format!("{} {} {} {}\n", self.fabric, self.version.image, self.version.number, self.size);
        [title.as_bytes(), &noise(&title, self.size)].concat()
    }

    /// Returns the whole file, with the header of the kernel `other`.
    pub(super) fn file(&self, other: &[u8]) -> Vec<u8> {
        [&other[..HEADER], &self.body()].concat()
    }

    /// Recognises a kernel. Returns `None` if it is damaged or cut short.
    pub(super) fn read(file: &[u8]) -> Option<Self> {
        let body = file.get(HEADER..)?;
        let title = str::from_utf8(body.split(|byte| *byte == b'\n').next()?).ok()?;
        let [fabric, image, number, size] = title.split(' ').collect::<Vec<_>>()[..] else { return None };
        let version = Version { image: image.into(), number: number.parse().ok()? };
        let kernel = Self { fabric: fabric.into(), version, size: size.parse().ok()? };
        (kernel.body() == body).then_some(kernel)
    }
}

/// Returns bytes that do not compress, and share no chunk with those of another `title`.
pub(super) fn noise(title: &str, size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(title.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
