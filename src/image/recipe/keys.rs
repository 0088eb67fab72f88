//! Finds the keys that `signed-by` names in a recipe's source lines, and gives them a place in the root.
//!
//! apt runs outside the root during the installation, and inside it afterwards. So a line names its key below [`ROOT`],
//! which hooks replace by the root's directory first, and by nothing later.

use std::fs;
use std::path::Path;

use super::{Content, PlacedFile};

/// Stands for the directory of the root in source lines.
pub(super) const ROOT: &str = "/bootfabric-root";
const OPTION: &str = "signed-by=";
/// The beginning of a key in text form, which apt reads only from files that end with `.asc`.
const ARMOR: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";

/// The keys of one recipe.
pub(super) struct Keys<'a> {
    /// The directory of the recipe.
    pub(super) base: &'a Path,
    /// The files that the recipe places.
    pub(super) files: &'a [PlacedFile],
    /// Whether an absolute path to a keyring of this computer is left as it is, and not copied into the root.
    /// True for mirrors: the root gets their keyring from a package.
    pub(super) uses_host_keyrings: bool,
    /// Whether the root comes from another image. That image already has numbered key files, so new ones are named by hash.
    pub(super) has_base: bool,
    /// The keys to place before the installation.
    pub(super) found: Vec<PlacedFile>,
}

impl Keys<'_> {
    /// Returns the source `line` with the places of its keys in the root.
    pub(super) fn resolve(&mut self, line: &str) -> Result<String, String> {
        let options = line.strip_prefix("deb ").and_then(|rest| rest.trim_start().strip_prefix('['));
        let Some((options, rest)) = options.and_then(|options| options.split_once(']')) else {
            return Ok(line.to_owned());
        };
        let mut words = Vec::new();
        for word in options.split_whitespace() {
            words.push(match word.strip_prefix(OPTION) {
                Some(list) => {
                    let keys = list.trim_matches('"').split(',').map(|key| self.place(key));
                    format!("{OPTION}{}", keys.collect::<Result<Vec<_>, _>>()?.join(","))
                }
                // apt ignores options that it does not know.
                None if word.to_lowercase().replace(['_', '-'], "").starts_with("signedby") => {
                    return Err(format!("`{word}` must be written `{OPTION}FILE`"));
                }
                None => word.to_owned(),
            });
        }
        Ok(format!("deb [{}]{rest}", words.join(" ")))
    }

    /// Returns the `signed-by` value for `name`, a fingerprint or a file. Adds a key that the root needs to `found`.
    fn place(&mut self, name: &str) -> Result<String, String> {
        let digits = name.trim_end_matches('!');
        if digits.len() >= 40 && digits.chars().all(|digit| digit.is_ascii_hexdigit()) {
            return Ok(name.to_owned());
        }
        let placed = self.files.iter().find(|file| file.path == name);
        let bytes = match placed.map(|file| &file.content) {
            Some(Content::Bytes(bytes)) => Ok(bytes.clone()),
            Some(Content::File(path)) => fs::read(path),
            None if self.uses_host_keyrings && name.starts_with('/') && Path::new(name).is_file() => {
                return Ok(name.to_owned());
            }
            None => fs::read(self.base.join(name)),
        };
        let bytes = bytes.map_err(|error| {
            format!("signed-by: cannot read `{name}`: {error}; name a file beside the recipe, or the `path` of one of its `files`")
        })?;
        let (bytes, ending) = normalised(bytes).ok_or_else(|| {
            format!("signed-by: `{name}` is not an OpenPGP public key: download it again, or write it with `gpg --export`")
        })?;
        let hash = blake3::hash(&bytes).to_hex();
        // apt refuses a repository that is listed twice with different keys.
        let content = Content::Bytes(bytes);
        if let Some(known) = self.found.iter().find(|known| known.content == content) {
            return Ok(format!("{ROOT}{}", known.path));
        }
        let path = match placed {
            Some(_) if name.ends_with(ending) => name.to_owned(),
            _ if self.has_base => format!("/etc/apt/keyrings/recipe-{hash:.16}{ending}"),
            _ => format!("/etc/apt/keyrings/recipe-{}{ending}", self.found.len() + 1),
        };
        let written = format!("{ROOT}{path}");
        self.found.push(PlacedFile { path, content, mode: 0o644, owner: None });
        Ok(written)
    }
}

/// Returns a key as apt reads it, and the ending that its file needs. Returns `None` for anything else.
fn normalised(bytes: Vec<u8>) -> Option<(Vec<u8>, &'static str)> {
    // The tag of a public key packet in the old and the new format (RFC 4880, section 4.2).
    if matches!(bytes.first(), Some(0x98..=0x9a | 0xc6)) {
        return Some((bytes, ".gpg"));
    }
    let text = String::from_utf8_lossy(&bytes);
    let key = text.get(text.find(ARMOR)?..)?;
    Some((key.lines().flat_map(|line| [line.trim_end(), "\n"]).collect::<String>().into_bytes(), ".asc"))
}
