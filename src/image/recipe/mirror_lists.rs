//! Copies the local mirror lists that sources name (apt-transport-mirror(1)), so that apt in the root finds them too.
//!
//! Debian's cloud images have such sources. A copy keeps the priorities and the fallback that one address would lose.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Context;

use super::{Content, PlacedFile, credentials};

/// The beginnings of addresses that name a list on this computer.
const SCHEMES: [&str; 2] = ["mirror+file:", "mirror+copy:"];

/// Returns the lists that the text `sources` names, without their passwords.
pub(super) fn named_in(sources: &str) -> anyhow::Result<Vec<PlacedFile>> {
    let paths: BTreeSet<String> = sources.split_whitespace().filter_map(path_of).collect();
    let mut lists = Vec::new();
    for path in paths {
        let text = fs::read_to_string(&path).with_context(|| {
            format!("cannot read the mirror list `{path}` as text: write one of its addresses in `mirror`")
        })?;
        let content = Content::Bytes(credentials::removed(&text).into_bytes());
        lists.push(PlacedFile { path, content, mode: 0o644, owner: None });
    }
    Ok(lists)
}

/// Returns the path in the `address` of a local list.
fn path_of(address: &str) -> Option<String> {
    let path = SCHEMES.iter().find_map(|scheme| address.strip_prefix(scheme))?;
    Some(format!("/{}", path.trim_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_local_list_gives_one_copy_without_passwords() {
        let list = tempfile::NamedTempFile::new().unwrap();
        fs::write(&list, "http://me:secret@a/debian\tpriority:1\nhttp://b/debian\n").unwrap();
        let path = list.path().display();
        let sources =
            format!("URIs: mirror+file://{path} mirror+http://c/list\ndeb mirror+copy:{path}/ a main");
        let [copy] = named_in(&sources).unwrap().try_into().unwrap();
        assert_eq!(copy.path, path.to_string());
        assert_eq!(copy.content, Content::Bytes(b"http://a/debian\tpriority:1\nhttp://b/debian\n".into()));
        let missing = named_in("mirror+file:/nowhere/list").unwrap_err().to_string();
        assert!(missing.contains("`/nowhere/list`") && missing.contains("`mirror`"), "{missing}");
    }
}
