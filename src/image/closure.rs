//! Finds the files that a tool needs to run: itself, its dynamic loader, its libraries and theirs.
//!
//! Owns the search order of the dynamic loader (ld.so(8), without its cache). Names files only; [`crate::first_stage`]
//! copies them.

use std::collections::HashSet;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail, ensure};
use fabric::trust::Arch;
use linux::elf::{self, Elf};

use crate::cross;

/// Most libraries of one tool.
const MAX_LIBRARIES: usize = 256;

/// Where the dynamic loader looks by default, after Debian's directories for the architecture.
const LIBRARY_DIRS: [&str; 4] = ["/lib64", "/usr/lib64", "/lib", "/usr/lib"];

/// Returns the files that `tool` needs, itself first. Each must be at the same path in the first stage.
///
/// # Errors
/// If the path is not absolute, the file is not a program for `arch`, or a library is missing.
pub(crate) fn closure(tool: &Path, arch: Arch) -> anyhow::Result<Vec<PathBuf>> {
    if !tool.is_absolute() || tool.components().any(|part| part == Component::ParentDir) {
        bail!("`{}` is not an absolute path without `..`: give the tool's full path", tool.display());
    }
    let mut files = vec![tool.to_owned()];
    let mut known: HashSet<PathBuf> = files.iter().cloned().collect();
    let mut next = 0;
    while let Some(path) = files.get(next).cloned() {
        next += 1;
        ensure!(
            files.len() <= MAX_LIBRARIES,
            "`{}` needs more than {MAX_LIBRARIES} libraries",
            tool.display()
        );
        for found in direct(&path, arch)? {
            if known.insert(found.clone()) {
                files.push(found);
            }
        }
    }
    Ok(files)
}

/// Returns the direct dependencies of the ELF file at `path`: its dynamic loader and its libraries.
fn direct(path: &Path, arch: Arch) -> anyhow::Result<Vec<PathBuf>> {
    let file = std::fs::read(path).with_context(|| format!("cannot read `{}`", path.display()))?;
    cross::check_elf(path, "a program", &file, arch)?;
    let elf = Elf::parse(&file).with_context(|| {
        let path = path.display();
        format!("`{path}` cannot go into the first stage (a script needs its interpreter: name that instead)")
    })?;
    let mut found: Vec<PathBuf> = elf.interpreter.iter().map(PathBuf::from).collect();
    let dirs = search_dirs(path, &elf.search, arch);
    for library in &elf.needed {
        let candidates: Vec<PathBuf> = if library.contains('/') {
            vec![PathBuf::from(library)]
        } else {
            dirs.iter().map(|dir| dir.join(library)).collect()
        };
        let hit = candidates.into_iter().find(|candidate| is_library(candidate, arch));
        found.push(hit.with_context(|| {
            let searched = dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", ");
            format!(
                "`{}` needs the library `{library}`, which is in none of {searched}: install its package",
                path.display()
            )
        })?);
    }
    Ok(found)
}

fn search_dirs(path: &Path, own: &[String], arch: Arch) -> Vec<PathBuf> {
    let origin = path.parent().unwrap_or(Path::new("/")).display().to_string();
    own.iter()
        .map(|dir| lexical(Path::new(&dir.replace("${ORIGIN}", &origin).replace("$ORIGIN", &origin))))
        .filter(|dir| dir.is_absolute())
        .chain(["", "/usr"].map(|prefix| format!("{prefix}/lib/{arch}-linux-gnu").into()))
        .chain(LIBRARY_DIRS.iter().map(PathBuf::from))
        .collect()
}

/// Removes `.` and `..` from `path` without accessing the filesystem.
fn lexical(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => {
                out.pop();
            }
            Component::CurDir => {}
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => out.push(part),
        }
    }
    out
}

/// Whether `path` is a library for `arch`. The dynamic loader skips libraries of other architectures.
fn is_library(path: &Path, arch: Arch) -> bool {
    let mut head = [0; elf::MACHINE_HEAD];
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head));
    read.is_ok() && elf::machine(&head) == Some(cross::machine(arch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dynamic_tool_comes_with_its_loader_and_libraries() {
        let shell = std::fs::canonicalize("/bin/sh").unwrap();
        let files = closure(&shell, model::arch::OWN).unwrap();
        assert_eq!(files[0], shell);
        let names: Vec<_> = files.iter().filter_map(|path| path.file_name()?.to_str()).collect();
        assert!(
            names.contains(&"libc.so.6") && names.iter().any(|name| name.starts_with("ld-linux")),
            "{names:?}"
        );
    }

    #[test]
    fn scripts_relative_paths_and_missing_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("script");
        std::fs::write(&script, "#!/bin/sh\n").unwrap();
        let error = |tool: &Path| closure(tool, model::arch::OWN).unwrap_err().to_string();
        assert!(error(&script).contains("cannot go into the first stage"));
        assert!(error(Path::new("bin/sh")).contains("not an absolute path"));
        assert!(error(Path::new("/bin/../bin/sh")).contains("not an absolute path"));
        assert!(error(Path::new("/no/such/tool")).contains("cannot read"));
    }

    #[test]
    fn origin_is_replaced() {
        let own = ["$ORIGIN/../lib".to_owned(), "relative".to_owned()];
        assert_eq!(search_dirs(Path::new("/opt/x/bin/tool"), &own, Arch::X86_64)[0], Path::new("/opt/x/lib"));
    }
}
