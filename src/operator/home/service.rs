//! Reads the environment file of the systemd service `bootfabric-up`.
//!
//! Commands that root runs take their default directories from this file, so they act on the same fabric as the service.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;

use anyhow::Context;
use model::paths;

/// The file, unless the program's own unit names another.
const USUAL: &str = "/etc/default/bootfabric";
/// The unit, below the prefix that the program is installed in.
const UNIT: &str = "lib/systemd/system/bootfabric-up.service";

/// The variables of the settings file.
#[derive(Debug, Default)]
struct Settings(BTreeMap<String, String>);

/// Returns the fabric's directory of the service, if its settings name one.
pub(super) fn directory() -> anyhow::Result<Option<PathBuf>> {
    Ok(Settings::read()?.directory())
}

/// Returns the state directory of this machine's node.
#[must_use]
pub fn state() -> PathBuf {
    // Every command computes this default, even `--help`, so it must not fail. `directory` reports an unreadable file.
    let settings = Settings::read().unwrap_or_default();
    // The node of a booted machine is not this service, although its image may have the file.
    let named = settings.path("BOOTFABRIC_STATE").filter(|_| !Path::new(paths::CONFIG).exists());
    named.unwrap_or_else(|| paths::STATE.into())
}

/// Returns the settings file that the unit beside this program names.
fn installed() -> Option<PathBuf> {
    let unit = fs::read_to_string(std::env::current_exe().ok()?.parent()?.parent()?.join(UNIT)).ok()?;
    let path = unit.lines().find_map(|line| line.strip_prefix("EnvironmentFile="))?;
    Some(path.trim_start_matches('-').into())
}

impl Settings {
    /// Reads the file. Other users than root have fabrics of their own.
    fn read() -> anyhow::Result<Self> {
        if !nix::unistd::geteuid().is_root() {
            return Ok(Self::default());
        }
        Self::read_file(&installed().unwrap_or_else(|| USUAL.into()))
    }

    /// Reads the file at `path`. A missing file sets nothing.
    fn read_file(path: &Path) -> anyhow::Result<Self> {
        match fs::read(path) {
            Ok(bytes) => Ok(Self::parse(&String::from_utf8_lossy(&bytes))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| {
                format!("cannot read {} (repair it, or name the directory with --fabric DIR)", path.display())
            }),
        }
    }

    /// Parses the format of `EnvironmentFile=` (systemd.exec(5)).
    fn parse(text: &str) -> Self {
        let mut rest = text.chars().peekable();
        let mut variables = BTreeMap::new();
        while rest.peek().is_some() {
            let name: String = std::iter::from_fn(|| rest.next_if(|c| !"=\n".contains(*c))).collect();
            if name.trim_start().starts_with(['#', ';']) {
                // Skip the rest of the comment.
                rest.find(|c| *c == '\n');
            } else if rest.next() == Some('=') {
                variables.insert(name.trim().to_owned(), value(&mut rest));
            }
        }
        Self(variables)
    }

    fn directory(&self) -> Option<PathBuf> {
        let options = self.0.get("OPTIONS").and_then(|text| shlex::split(text)).unwrap_or_default();
        let mut words = options.iter().map(String::as_str);
        while let Some(word) = words.next() {
            let path = if word == "--fabric" { words.next() } else { word.strip_prefix("--fabric=") };
            if let Some(path) = path {
                return absolute(path);
            }
        }
        self.path("BOOTFABRIC_DIR")
    }

    fn path(&self, variable: &str) -> Option<PathBuf> {
        absolute(self.0.get(variable)?)
    }
}

/// Resolves `path` as a service does, which runs in `/`.
fn absolute(path: &str) -> Option<PathBuf> {
    (!path.is_empty()).then(|| Path::new("/").join(path))
}

/// Reads a value, and the end of its last line.
fn value(rest: &mut Peekable<Chars<'_>>) -> String {
    let is_blank = |c: &char| " \t\r".contains(*c);
    let mut text = String::new();
    // Quotes count only before the first unquoted character.
    loop {
        while rest.next_if(is_blank).is_some() {}
        let Some(quote) = rest.next_if(|c| "'\"".contains(*c)) else { break };
        while let Some(c) = rest.next().filter(|c| *c != quote) {
            let may_escape = c == '\\' && quote == '"';
            let escaped = if may_escape { rest.next_if(|next| "\"\\`$\n".contains(*next)) } else { None };
            match escaped {
                None => text.push(c),
                Some('\n') => {}
                Some(escaped) => text.push(escaped),
            }
        }
    }
    let mut end = text.len();
    while let Some(c) = rest.next().filter(|c| *c != '\n') {
        if c != '\\' {
            text.push(c);
        } else if let Some(escaped) = rest.next()
            && escaped != '\n'
        {
            text.push(escaped);
        }
        if !is_blank(&c) {
            end = text.len();
        }
    }
    text.truncate(end);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_is_read_as_the_service_gets_it() {
        for (text, expected) in [
            (include_str!("../../../packaging/bootfabric.default"), None),
            ("BOOTFABRIC_DIR=/a\nBOOTFABRIC_DIR=\n", None),
            ("export BOOTFABRIC_DIR=/a\n ; it's=\"\n", None),
            ("# it's=\"\nno variable\n BOOTFABRIC_DIR = /a b's \r\n", Some("/a b's")),
            ("BOOTFABRIC_DIR='/a\\ ' \n#BOOTFABRIC_DIR=/b", Some("/a\\ ")),
            ("BOOTFABRIC_DIR=\"/a\\\"\\b\\\nc\"", Some("/a\"\\bc")),
            ("BOOTFABRIC_DIR=srv/a\\\nb\\ ", Some("/srv/ab ")),
            ("OPTIONS=\"--rack r1\n--fabric '/b c'\"\nBOOTFABRIC_DIR=/a", Some("/b c")),
            ("OPTIONS=--fabric=/b", Some("/b")),
        ] {
            assert_eq!(Settings::parse(text).directory(), expected.map(PathBuf::from), "{text}");
        }
    }

    #[test]
    fn only_a_missing_file_selects_the_default_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("settings");
        assert_eq!(Settings::read_file(&path).unwrap().directory(), None);
        fs::create_dir(&path).unwrap();
        let error = Settings::read_file(&path).unwrap_err().to_string();
        assert!(error.contains(path.to_str().unwrap()) && error.contains("--fabric"), "{error}");
    }
}
