//! Labels the files of a mounted root that have no label: those that were made while the kernel had no policy.
//!
//! The top directory is labelled last, so a root whose top has a label is skipped. The top of a squashfs that was made from
//! a tar never has a label. Nothing else may change the root during the sweep.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use anyhow::Context;

use super::{ATTRIBUTE, Class, FileContexts, explain, value};

/// Labels what has no label in the root at `top`, without other filesystems that are mounted in it.
/// Calls `turn` before each directory, so that the caller can do other work. Returns the number of new labels.
///
/// # Errors
/// If a file cannot be read or labelled.
pub fn label_missing(top: &Path, contexts: &FileContexts, mut turn: impl FnMut()) -> anyhow::Result<u64> {
    let cannot = |path: &Path| format!("cannot label {}", path.display());
    let label = |path: &Path, class| -> io::Result<u64> {
        if xattr::get(path, ATTRIBUTE)?.is_some() {
            return Ok(0);
        }
        let inside = Path::new("/").join(path.trim_prefix(top));
        let Some(label) = contexts.label(&inside.to_string_lossy(), class) else { return Ok(0) };
        explain(xattr::set(path, ATTRIBUTE, &value(label)), label).map(|()| 1)
    };
    if xattr::get(top, ATTRIBUTE).with_context(|| cannot(top))?.is_some() {
        return Ok(0);
    }
    let device = fs::metadata(top).with_context(|| cannot(top))?.dev();
    let mut open = vec![top.to_owned()];
    let mut count = 0;
    while let Some(directory) = open.pop() {
        turn();
        for entry in fs::read_dir(&directory).with_context(|| cannot(&directory))? {
            let entry = entry.with_context(|| cannot(&directory))?;
            let path = entry.path();
            let class = Class::from(entry.file_type().with_context(|| cannot(&path))?);
            if class == Class::Directory {
                if entry.metadata().with_context(|| cannot(&path))?.dev() != device {
                    continue;
                }
                open.push(path.clone());
            }
            count += label(&path, class).with_context(|| cannot(&path))?;
        }
    }
    Ok(count + label(top, Class::Directory).with_context(|| cannot(top))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root_dir::tests::{label_of, with_policy};

    #[test]
    fn only_files_without_a_label_get_one() {
        let (dir, root) = with_policy();
        let top = dir.path();
        fs::write(top.join("etc/shadow"), "").unwrap();
        fs::write(top.join("etc/own"), "").unwrap();
        xattr::set(top.join("etc/own"), ATTRIBUTE, &value("own_t")).unwrap();
        std::os::unix::fs::symlink("/nowhere", top.join("link")).unwrap();
        let contexts = root.file_contexts().unwrap();
        assert!(label_missing(top, &contexts, || ()).unwrap() > 3);
        let labels = ["", "etc", "etc/shadow", "etc/own", "link"].map(|path| label_of(&top.join(path)));
        assert_eq!(labels, ["root_t", "etc_t", "shadow_t", "own_t", "link_t"]);
        assert_eq!(label_missing(top, &contexts, || panic!("a labelled root is read again")).unwrap(), 0);
    }
}
