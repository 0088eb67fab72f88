//! Adds what a root lacks as an image: directories to mount on, an empty machine id, and the modules of a kernel from
//! elsewhere.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::pack::Stream;
use super::survey::Survey;
use super::{cannot_read, rules, walk};
use crate::kernel::{Kernel, NAMES_IN_MODULES};
use crate::progress::Progress;
use crate::tar::{Kind, Member};

/// An added directory or file, which belongs to root and is dated 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Added {
    Directory { path: String, mode: u32 },
    File { path: String, from: PathBuf, size: u64 },
}

impl Added {
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Directory { .. } => 0,
            Self::File { size, .. } => *size,
        }
    }
}

/// Returns what to add to the root of `survey`, parents first.
pub(super) fn added(survey: &Survey, modules: Option<&Kernel>) -> anyhow::Result<Vec<Added>> {
    let mut added = Vec::new();
    for (name, mode) in rules::NEEDED {
        if !survey.directories.contains(name) {
            added.push(Added::Directory { path: name.to_owned(), mode });
        }
    }
    if survey.has_systemd {
        added.push(Added::File { path: rules::MACHINE_ID.to_owned(), from: "/dev/null".into(), size: 0 });
    }
    if let Some(kernel) = modules {
        let parent = survey.module_parent();
        for (end, _) in parent.match_indices('/').chain([(parent.len(), "")]) {
            let part = parent.get(..end).unwrap_or(parent);
            if !survey.directories.contains(part) {
                added.push(Added::Directory { path: part.to_owned(), mode: 0o755 });
            }
        }
        let is_new = |(Added::Directory { path, .. } | Added::File { path, .. }): &Added| {
            !survey.module_paths.contains(path)
        };
        added.extend(
            module_files(kernel, &format!("{parent}/{}", kernel.version))?.into_iter().filter(is_new),
        );
    }
    Ok(added)
}

/// Lists the files of a kernel's module directory by their paths in `target`.
fn module_files(kernel: &Kernel, target: &str) -> anyhow::Result<Vec<Added>> {
    // Sorted by path: parents come first, and the order does not depend on which directory holds the index files.
    let mut entries = BTreeMap::new();
    for directory in [&kernel.modules, &kernel.index] {
        collect(kernel, directory, target, &mut entries)?;
    }
    Ok(entries.into_values().collect())
}

fn collect(
    kernel: &Kernel,
    from: &Path,
    target: &str,
    entries: &mut BTreeMap<String, Added>,
) -> anyhow::Result<()> {
    let at = |source| cannot_read(from, source);
    entries.insert(target.to_owned(), Added::Directory { path: target.to_owned(), mode: 0o755 });
    for entry in fs::read_dir(from).map_err(at)? {
        let entry = entry.map_err(at)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let path = format!("{target}/{name}");
        let mut from = entry.path();
        let mut metadata = entry.metadata().map_err(at)?;
        if metadata.is_symlink() {
            // Links to modules of other kernels are followed. `build` and `source` lead to the kernel's source code.
            let module = kernel.real_path(&from).ok().filter(|real| name.contains(".ko") && !real.is_dir());
            let Some(module) = module else { continue };
            metadata = fs::metadata(&module).map_err(at)?;
            from = module;
        }
        if metadata.is_dir() {
            collect(kernel, &from, &path, entries)?;
        } else if metadata.is_file() && !NAMES_IN_MODULES.contains(&name.as_str()) {
            entries.insert(path.clone(), Added::File { path, from, size: metadata.len() });
        }
    }
    Ok(())
}

/// Writes the added directories and files.
pub(super) fn write(added: &[Added], stream: &mut Stream<'_>, progress: &dyn Progress) -> anyhow::Result<()> {
    for entry in added {
        match entry {
            Added::Directory { path, mode } => {
                stream.begin(&Member::new(path.as_bytes(), Kind::Directory, *mode))?;
            }
            Added::File { path, from, size } => {
                stream.begin(&Member { size: *size, ..Member::new(path.as_bytes(), Kind::File, 0o644) })?;
                walk::copy_exactly(from, *size, stream)?;
            }
        }
        progress.advance(entry.size());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::{self, KernelSource};

    #[test]
    fn a_module_that_links_to_a_directory_is_left_out() {
        let root = kernel::tests::tree(&["6.1"]);
        std::os::unix::fs::symlink(".", root.path().join("usr/lib/modules/6.1/loop.ko")).unwrap();
        let kernel = Kernel::open(&KernelSource::Directory(root.path().into())).unwrap();
        // The directory, its subdirectory `kernel`, and `modules.dep`.
        assert_eq!(module_files(&kernel, "modules").unwrap().len(), 3);
    }
}
