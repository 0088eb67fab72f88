//! Computes the cache key of an installed system, by hashing every input that can change the installation.
//!
//! Passwords and proxies are not hashed. They only decide whether a repository answers, which every build checks anyway.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, ensure};
use linux::tool::MMDEBSTRAP;
use model::arch;

use super::cache::Label;
use super::hooks::HOST_FILES;
use super::mmdebstrap::{self, Archive};
use super::{Content, Recipe, credentials};

/// Returns the label of the system that `recipe` installs from `archive`, with `epoch` as the latest time of files.
pub(super) fn label(recipe: &Recipe, archive: &Archive, epoch: Option<&str>) -> anyhow::Result<Label> {
    ensure!(!archive.hashes.is_empty(), "`mmdebstrap` has not reported the state of the archive");
    let mut hasher = Hasher::default();
    add_request(&mut hasher, recipe)?;
    let request = hasher.finish();

    hasher.add(archive.hashes.join(" "));
    hasher.add(epoch.unwrap_or_default());
    hasher.add_file(&MMDEBSTRAP.find()?)?;
    for path in recipe.local_packages.iter().chain(&recipe.keyring) {
        hasher.add_file(path)?;
    }
    for file in recipe.keys.iter().chain(recipe.pins()) {
        hasher.add(&file.path);
        match &file.content {
            Content::Bytes(bytes) => hasher.add(bytes),
            Content::File(path) => hasher.add_file(path)?,
        }
    }
    // Packages copy the host's name and its name servers into their own files.
    for path in HOST_FILES {
        hasher.add(fs::read(path).unwrap_or_default());
    }
    Ok(Label {
        key: hasher.finish(),
        request,
        suite: recipe.suite.clone(),
        arch: arch::debian(recipe.arch).to_owned(),
    })
}

/// Adds what the recipe asks for. The command line has the packages, the options and the text of the hooks.
fn add_request(hasher: &mut Hasher, recipe: &Recipe) -> anyhow::Result<()> {
    // The same file has many relative paths.
    let mut recipe = recipe.clone();
    for path in recipe.local_packages.iter_mut().chain(&mut recipe.keyring) {
        *path = fs::canonicalize(&path).with_context(|| cannot_read(path))?;
    }
    for argument in mmdebstrap::install(&recipe, Path::new("/scratch"), &[])?.get_args() {
        hasher.add(argument.as_encoded_bytes());
    }
    for lines in [&recipe.mirrors, &recipe.repositories] {
        hasher.add(credentials::hidden(&lines.join("\n")));
    }
    hasher.add(recipe.date.map_or_default(|date| date.to_string()));
    Ok(())
}

fn cannot_read(path: &Path) -> String {
    format!("cannot read `{}`", path.display())
}

/// Hashes a list of values. Each value is hashed separately first, so the boundaries between values count.
#[derive(Default)]
struct Hasher(blake3::Hasher);

impl Hasher {
    fn add(&mut self, value: impl AsRef<[u8]>) {
        self.0.update(blake3::hash(value.as_ref()).as_bytes());
    }

    fn add_file(&mut self, path: &Path) -> anyhow::Result<()> {
        let mut hasher = blake3::Hasher::new();
        File::open(path).and_then(|file| hasher.update_reader(file)).with_context(|| cannot_read(path))?;
        self.0.update(hasher.finalize().as_bytes());
        Ok(())
    }

    fn finish(&self) -> String {
        self.0.finalize().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECIPE: &str = "suite = 'trixie'\npackages = ['vim', 'own.deb']\nkeyring = 'keyring'\nauth = 'auth'\n\
                          repositories = ['deb [signed-by=key] http://me:secret@host/ /']\n";
    const KEY: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----\n";

    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [("own.deb", "!<arch>\n"), ("keyring", ""), ("auth", "machine a "), ("key", KEY)]
        {
            fs::write(directory.path().join(name), text).unwrap();
        }
        directory
    }

    fn archive(hash: &str) -> Archive {
        Archive { hashes: vec![hash.to_owned()], published: None }
    }

    fn label_of(text: &str, base: &Path) -> Label {
        label(&Recipe::parse(text, base).unwrap(), &archive("a"), Some("1")).unwrap()
    }

    #[test]
    fn names_files_commands_and_passwords_do_not_change_the_key() {
        let directory = directory();
        let first = label_of(RECIPE, directory.path());
        fs::write(directory.path().join("auth"), "machine b").unwrap();
        let more = "name = 'a'\nversion = '2'\ncommands = ['true']\n[[files]]\npath = '/a'\ncontent = 'b'";
        let changed = format!("{}{more}", RECIPE.replace("secret", "other"));
        assert_eq!(label_of(&changed, &directory.path().join(".")), first);
    }

    #[test]
    fn every_other_field_changes_the_key() {
        let directory = directory();
        let first = label_of(RECIPE, directory.path());
        let replaced = [("trixie", "forky"), ("vim", "vim=2"), ("host", "other"), (", 'own.deb'", "")];
        let added = [
            "arch = 'arm64'",
            "mirror = 'http://mirror/'",
            "components = ['contrib']",
            "variant = 'apt'",
            "date = 2026-01-31",
            "kernel = 'linux'",
            "shim = true",
        ];
        let replaced = replaced.map(|(old, new)| RECIPE.replace(old, new));
        for text in replaced.into_iter().chain(added.map(|line| format!("{RECIPE}{line}"))) {
            let other = label_of(&text, directory.path());
            assert!(other.key != first.key && other.request != first.request, "{text}");
        }
    }

    #[test]
    fn the_archive_the_time_and_the_content_of_files_change_the_key_of_the_same_request() {
        let directory = directory();
        let recipe = Recipe::parse(RECIPE, directory.path()).unwrap();
        let mut labels = vec![
            label_of(RECIPE, directory.path()),
            label(&recipe, &archive("b"), Some("1")).unwrap(),
            label(&recipe, &archive("a"), Some("2")).unwrap(),
        ];
        for name in ["own.deb", "keyring", "key"] {
            let path = directory.path().join(name);
            fs::write(&path, fs::read_to_string(&path).unwrap() + "more").unwrap();
            labels.push(label_of(RECIPE, directory.path()));
        }
        let keys: std::collections::BTreeSet<_> = labels.iter().map(|label| &label.key).collect();
        assert_eq!(keys.len(), labels.len());
        assert!(labels.iter().all(|label| label.request == labels[0].request));
        assert!(label(&recipe, &Archive::default(), None).is_err());
    }
}
