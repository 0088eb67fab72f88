//! Finds out which distribution is in a root.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use anyhow::Context;
use config::configuration::system::Os;
use linux::root_dir::RootDir;

/// Where a distribution describes itself (os-release(5)).
const OS_RELEASE: [&str; 2] = ["/etc/os-release", "/usr/lib/os-release"];

/// Reads which distribution is in a root. It is unknown if [`read_distribution`] fails.
pub fn distribution(root: &Path) -> Os {
    read_distribution(root).unwrap_or_default()
}

/// Reads which distribution is in a root. That of a root without an os-release file is unknown.
///
/// # Errors
/// If the root has such files, and none can be read.
pub fn read_distribution(root: &Path) -> anyhow::Result<Os> {
    let mut failure = None;
    for path in OS_RELEASE {
        match read(root, path) {
            // A name in another encoding must not hide the `ID`.
            Ok(bytes) => return Ok(Os::read(&String::from_utf8_lossy(&bytes))),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => failure = Some((path, error)),
        }
    }
    match failure {
        Some((path, error)) => Err(error).with_context(|| format!("cannot read {path}")),
        None => Ok(Os::default()),
    }
}

fn read(root: &Path, path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    RootDir::open(root)?.file(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_root_without_the_file_has_an_unknown_distribution() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(read_distribution(root.path()).unwrap(), Os::default());

        let file = root.path().join("etc/os-release");
        fs::create_dir_all(&file).unwrap();
        assert_eq!(read_distribution(root.path()).unwrap_err().to_string(), "cannot read /etc/os-release");

        fs::remove_dir(&file).unwrap();
        fs::write(&file, b"NAME=\"R\xe9seau\"\nID=debian\n").unwrap();
        assert_eq!(distribution(root.path()), Os::read("ID=debian"));
    }
}
