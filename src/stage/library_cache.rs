//! Finds out whether a root's `/etc/ld.so.cache` knows all of its libraries, mostly from their names.
//!
//! systemd runs `ldconfig` at each boot of a pristine root, and that reads a part of every library. A root that is
//! still arriving should not do so for nothing.

use std::collections::HashSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use linux::root_dir::{RootDir, real_path};
use linux::wildcard;

/// Directories that `ldconfig` searches without being told.
const TRUSTED: [&str; 4] = ["/lib", "/usr/lib", "/lib64", "/usr/lib64"];
/// Distributions list directories below these that need not exist.
const USUAL: [&str; 6] = ["/lib", "/usr/lib", "/lib64", "/usr/lib64", "/usr/local/lib", "/usr/local/lib64"];
/// Where an image keeps system extensions (systemd-sysext(8)).
const EXTENSIONS: [&str; 2] = ["/etc/extensions", "/var/lib/extensions"];
/// Most levels of `include`.
const MAX_DEPTH: u8 = 4;

/// Whether each library in the directories of `ld.so.conf` is a file that the cache names, and each of those exists.
pub(crate) fn is_current(root: &Path) -> bool {
    let check = || {
        let opened = RootDir::open(root).ok()?;
        let mut cache = Vec::new();
        opened.file("/etc/ld.so.cache").ok()?.read_to_end(&mut cache).ok()?;
        // The cache's strings end with a zero byte. The first one follows binary data.
        let paths = cache
            .split(|byte| *byte == 0)
            .filter_map(|text| text.get(text.iter().position(|byte| *byte == b'/')?..));
        let paths = paths.filter_map(|path| str::from_utf8(path).ok()).filter(|path| path.contains(".so"));
        let known: HashSet<PathBuf> = paths.map(|path| real_path(root, path).ok()).collect::<Option<_>>()?;
        let mut directories = TRUSTED.map(str::to_owned).to_vec();
        configured(&opened, "/etc/ld.so.conf", MAX_DEPTH, &mut directories)?;
        // `ldconfig` runs when local filesystems and system extensions are mounted, and those may bring libraries.
        let names = |directory: &str| opened.names(directory).unwrap_or_default();
        let is_usual =
            |directory: &&String| USUAL.iter().any(|usual| Path::new(directory).starts_with(usual));
        if directories
            .iter()
            .filter(|directory| !is_usual(directory))
            .any(|directory| names(directory).is_empty())
            || EXTENSIONS.iter().any(|directory| !names(directory).is_empty())
        {
            return None;
        }
        for variants in directories.clone().iter().map(|directory| format!("{directory}/glibc-hwcaps")) {
            directories.extend(names(&variants).iter().map(|name| format!("{variants}/{}", name.display())));
        }
        let is_new = |path: &PathBuf| {
            let mut magic = [0; 4];
            real_path(root, path).is_ok_and(|real| !known.contains(&real))
                && opened.file(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
                && magic == *b"\x7fELF"
        };
        let libraries = |directory: &String| {
            let names = names(directory).into_iter().filter_map(|name| name.into_string().ok());
            let names = names
                .filter(|name| (name.starts_with("lib") || name.starts_with("ld-")) && name.contains(".so"));
            names.map(|name| Path::new(directory).join(name)).collect::<Vec<_>>()
        };
        Some(!known.is_empty() && !directories.iter().flat_map(libraries).any(|path| is_new(&path)))
    };
    check().unwrap_or(false)
}

/// Adds the directories that `file` names. Returns `None` if it has a line that only `ldconfig` understands.
fn configured(root: &RootDir, file: &str, depth: u8, directories: &mut Vec<String>) -> Option<()> {
    for line in root.read(file).unwrap_or_default().lines() {
        match line.split('#').next()?.split_whitespace().collect::<Vec<_>>()[..] {
            [] => {}
            [directory] if directory.starts_with('/') && !directory.contains('=') => {
                directories.push(directory.to_owned());
            }
            ["include", pattern] => {
                let pattern = Path::new(file).parent()?.join(pattern);
                let directory = pattern.parent()?.to_str()?;
                let pattern = pattern.file_name()?.to_str()?;
                if directory.contains(['*', '?', '[']) {
                    return None;
                }
                let names = root.names(directory).unwrap_or_default();
                let names = names.iter().filter_map(|name| name.to_str());
                for name in names.filter(|name| wildcard::matches_file(pattern, name)) {
                    configured(root, &format!("{directory}/{name}"), depth.checked_sub(1)?, directories)?;
                }
            }
            _ => return None,
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    /// The cache is one that the real `ldconfig` has written, for copies of this computer's libraries.
    #[test]
    fn a_cache_is_current_until_a_library_is_added_or_removed() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let opened = RootDir::open(directory.path()).unwrap();
        let listed =
            String::from_utf8(Command::new("/sbin/ldconfig").arg("-p").output().unwrap().stdout).unwrap();
        let add = |name: &str, to: &str| {
            let path = listed.split_whitespace().find(|word| word.ends_with(&format!("/{name}"))).unwrap();
            opened.write(to, &fs::read(path).unwrap(), 0o755).unwrap();
        };
        let refresh = || {
            assert!(!is_current(root));
            assert!(Command::new("/sbin/ldconfig").arg("-r").arg(root).status().unwrap().success());
            assert!(is_current(root));
        };
        opened.write("/etc/ld.so.conf", b"include ld.so.conf.d/*.conf\n", 0o644).unwrap();
        opened.write("/usr/lib/libscript.so", b"/* GNU ld script */", 0o644).unwrap();
        add("libm.so.6", "/usr/lib/libm.so.6");
        refresh();
        add("libresolv.so.2", "/opt/cuda/lib/libresolv.so.2.1");
        assert!(is_current(root), "no line names that directory");
        opened.write("/etc/ld.so.conf.d/cuda.conf", b"# CUDA\r\n/opt/cuda/lib\n", 0o644).unwrap();
        refresh();
        opened.remove("/usr/lib/libm.so.6").unwrap();
        refresh();
        add("libm.so.6", "/usr/lib/glibc-hwcaps/x86-64-v3/libm.so.6");
        refresh();
        opened.write("/etc/ld.so.conf.d/apps.conf", b"/apps/lib\n", 0o644).unwrap();
        assert!(!is_current(root), "something may be mounted there");
    }
}
