//! Reads other programs' configuration files as the programs will see them: the image's files, overlaid with those in `files`.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use config::configuration::system::Content;
use linux::root_dir::Node;
use linux::wildcard;

use super::{Planner, ROOT};

/// Maximum number of symbolic links to follow.
pub(super) const MAX_LINKS: usize = 8;

impl Planner<'_> {
    /// Returns what the image or an entry of `files` puts at `path`.
    pub(in crate::system) fn given(&self, path: &str) -> Node {
        match self.system.files.get(path).map(|file| file.as_ref().map(|file| &file.content)) {
            Some(Some(Content::Bytes(content) | Content::Secret(content))) => {
                Node::File { content: content.clone(), owner: ROOT }
            }
            Some(Some(Content::Link(target))) => Node::Link(target.clone()),
            // The entry's content cannot be rendered now, so the file stays as it is.
            Some(None) => self.root.node(path).unwrap_or(Node::Special),
            None => self.before(path),
        }
    }

    /// Follows the links at `path`. Returns the path and the text of the file.
    pub(in crate::system) fn followed(&self, path: &str) -> Option<(String, String)> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            match self.given(&path) {
                Node::File { content, .. } => {
                    return Some((path, String::from_utf8_lossy_owned(content)));
                }
                Node::Link(target) => path = link_target(&path, &target),
                _ => break,
            }
        }
        None
    }

    /// Returns the text of a file.
    pub(in crate::system) fn content(&self, path: &str) -> Option<String> {
        self.followed(path).map(|(_, text)| text)
    }

    /// Lists the names in a directory that exist now, have existed, or are in `files`.
    pub(in crate::system) fn names_in(&self, directory: &str) -> BTreeSet<String> {
        let found = self.root.at(directory).names(directory).unwrap_or_default();
        let planned = self.system.files.keys().chain(self.backup.nodes.keys());
        let planned =
            planned.filter_map(|path| path.strip_prefix(directory)?.strip_prefix('/')?.split('/').next());
        found.iter().filter_map(|name| name.to_str()).chain(planned).map(str::to_owned).collect()
    }

    /// Returns the paths that match a pattern, sorted. Only its last part may have wildcards.
    pub(in crate::system) fn matching(&self, pattern: &str) -> Vec<String> {
        let Some((directory, pattern)) = pattern.rsplit_once('/') else { return Vec::new() };
        let names = self.names_in(directory).into_iter();
        let names = names.filter(|name| wildcard::matches_file(pattern, name));
        names.map(|name| format!("{directory}/{name}")).collect()
    }
}

/// Returns the absolute path of the target of the link at `link`.
pub(in crate::system) fn link_target(link: &str, target: &str) -> String {
    let mut path = PathBuf::new();
    for part in Path::new(link).with_file_name(target).components() {
        match part {
            Component::ParentDir => {
                path.pop();
            }
            part => path.push(part),
        }
    }
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_links_are_resolved() {
        assert_eq!(link_target("/etc/a/b", "../c/./d"), "/etc/c/d");
        assert_eq!(link_target("/etc/a/b", "/usr/d"), "/usr/d");
    }
}
