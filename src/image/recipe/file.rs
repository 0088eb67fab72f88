//! Reads a recipe and reports all its errors at once.

mod options;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::anyhow;
use config::configuration::saved;
use config::review::ssh_keys;
use model::arch;
use serde::Deserialize;
use toml::Spanned;
use toml::value::Datetime;

use super::keys::Keys;
use super::{Content, PlacedFile, Problem, Recipe, credentials, date};

/// The variants of `mmdebstrap`: base sets of packages that are installed in addition to the named ones.
const VARIANTS: [&str; 7] = ["essential", "apt", "required", "minbase", "buildd", "important", "standard"];
/// Essential packages and apt.
const DEFAULT_VARIANT: &str = "minbase";

/// Permission bits of files.
const DEFAULT_MODE: u32 = 0o644;

/// A recipe as parsed from TOML, before validation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawRecipe {
    name: Option<String>,
    version: Option<String>,
    arch: Option<Spanned<String>>,
    from: Option<Spanned<String>>,
    suite: Option<Spanned<String>>,
    mirror: Option<Spanned<OneOrMany>>,
    #[serde(default)]
    repositories: Vec<Spanned<String>>,
    auth: Option<Spanned<String>>,
    #[serde(default)]
    components: Vec<Spanned<String>>,
    keyring: Option<Spanned<String>>,
    variant: Option<Spanned<String>>,
    date: Option<Spanned<Datetime>>,
    #[serde(default)]
    packages: Vec<Spanned<String>>,
    kernel: Option<Spanned<String>>,
    #[serde(default)]
    shim: bool,
    #[serde(default)]
    files: Vec<RawFile>,
    #[serde(default)]
    commands: Vec<Spanned<String>>,
    cmdline: Option<Spanned<String>>,
    root_mode: Option<Spanned<String>>,
    #[serde(default)]
    modules: Vec<Spanned<String>>,
    root_modules: Option<bool>,
    #[serde(default)]
    kernel_paths: Vec<Spanned<String>>,
    module_dir: Option<Spanned<String>>,
    firmware: Option<Spanned<toml::Value>>,
    #[serde(default)]
    tools: Vec<Spanned<String>>,
    #[serde(default)]
    disk: bool,
    #[serde(default)]
    loaders: BTreeMap<String, Spanned<String>>,
    program: Option<Spanned<String>>,
    shell: Option<bool>,
    #[serde(default)]
    fast: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    path: Spanned<String>,
    content: Option<Spanned<String>>,
    source: Option<Spanned<String>>,
    mode: Option<Spanned<String>>,
    owner: Option<Spanned<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OneOrMany {
    One(String),
    Many(Vec<String>),
}

impl Recipe {
    /// Reads the recipe `path`. The paths in it are relative to its directory.
    ///
    /// # Errors
    /// If it cannot be read or is invalid. The error lists all problems with their line numbers.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let recipe = Self::parse(&saved::read(path)?, path.parent().unwrap_or(Path::new("")));
        recipe.map_err(|problems| {
            let lines = problems.iter().map(|Problem { line, why }| format!("\n  line {line}: {why}"));
            anyhow!("{} has errors:{}", path.display(), lines.collect::<String>())
        })
    }

    /// Reads the `text` of a recipe in the directory `base`.
    pub(super) fn parse(text: &str, base: &Path) -> Result<Self, Vec<Problem>> {
        let mut checker = Checker {
            line_ends: text.match_indices('\n').map(|(at, _)| at).collect(),
            base,
            problems: Vec::new(),
        };
        let recipe = match toml::from_str(text) {
            Ok(raw) => checker.recipe(raw),
            Err(error) => {
                let mut why = saved::toml_error(text, &error);
                if why.contains("expected one of `path`") {
                    why.push_str(". A field of the recipe itself must stand above the first [[files]]");
                }
                checker.problem(error.span().unwrap_or_default(), why);
                return Err(checker.problems);
            }
        };
        if checker.problems.is_empty() { Ok(recipe) } else { Err(checker.problems) }
    }
}

struct Checker<'a> {
    /// The offsets of the line ends in the text.
    line_ends: Vec<usize>,
    base: &'a Path,
    problems: Vec<Problem>,
}

impl Checker<'_> {
    fn problem(&mut self, at: Range<usize>, why: impl AsRef<str>) {
        let why = credentials::hidden(why.as_ref());
        self.problems.push(Problem { line: 1 + self.line_ends.partition_point(|end| *end < at.start), why });
    }

    fn recipe(&mut self, raw: RawRecipe) -> Recipe {
        let options = self.options(&raw);
        self.origin(&raw);
        let files = self.files(raw.files);
        let mut keys = Keys {
            base: self.base,
            files: &files,
            uses_host_keyrings: true,
            has_base: raw.from.is_some(),
            found: Vec::new(),
        };
        let mirrors = raw.mirror.map_or_else(Vec::new, |mirror| self.mirrors(mirror, &mut keys));
        keys.uses_host_keyrings = false;
        let repositories = raw.repositories.iter().map(|line| self.repository(line, &mut keys)).collect();
        let (local, packages): (Vec<_>, Vec<_>) = raw.packages.into_iter().partition(|name| {
            Path::new(name.get_ref()).extension().is_some_and(|end| end == "deb" || end == "rpm")
        });
        let word = |text: &str| is_word(text, "+-./");
        let package = |text: &str| is_word(text, "+-.:=~/");
        let variant = raw.variant.map(|variant| {
            if !VARIANTS.contains(&variant.get_ref().as_str()) {
                let why = format!("`{}` is not a variant: {}", variant.get_ref(), VARIANTS.join(", "));
                self.problem(variant.span(), why);
            }
            variant.into_inner()
        });
        let arch = raw
            .arch
            .and_then(|name| arch::parse(name.get_ref()).map_err(|why| self.problem(name.span(), why)).ok());
        Recipe {
            name: raw.name,
            arch: arch.unwrap_or(arch::OWN),
            version: raw.version,
            from: raw.from.map(Spanned::into_inner),
            suite: raw.suite.map_or_default(|suite| self.word(suite, "a suite such as trixie", word)),
            mirrors,
            repositories,
            keys: keys.found,
            auth: raw.auth.and_then(|path| self.auth(&path)),
            components: self.words(raw.components, "a component such as main", word),
            keyring: raw.keyring.and_then(|keyring| self.existing(&keyring)),
            variant: variant.unwrap_or_else(|| DEFAULT_VARIANT.to_owned()),
            date: raw.date.and_then(|date| self.date(&date)),
            packages: self.words(packages, "the name of a package", package),
            local_packages: local.iter().filter_map(|path| self.package_file(path)).collect(),
            kernel: raw.kernel.map(|kernel| self.word(kernel, "the name of a package", package)),
            shim: raw.shim,
            options,
            package_pins: Vec::new(),
            files,
            commands: self
                .words(raw.commands, "a command", |text| !text.trim().is_empty() && !text.contains('\0')),
        }
    }

    /// Checks that the recipe either installs a system or changes an image.
    fn origin(&mut self, raw: &RawRecipe) {
        let Some(from) = &raw.from else {
            if raw.suite.is_none() {
                self.problem(
                    0..0,
                    "missing field `suite`: name a release such as \"trixie\", or an image in `from`",
                );
            }
            return;
        };
        for (field, at) in [
            ("suite", raw.suite.as_ref().map(Spanned::span)),
            ("mirror", raw.mirror.as_ref().map(Spanned::span)),
            ("components", raw.components.first().map(Spanned::span)),
            ("keyring", raw.keyring.as_ref().map(Spanned::span)),
            ("variant", raw.variant.as_ref().map(Spanned::span)),
            ("date", raw.date.as_ref().map(Spanned::span)),
            ("kernel", raw.kernel.as_ref().map(Spanned::span)),
        ] {
            if let Some(at) = at {
                self.problem(
                    at,
                    format!("`{field}` comes from the image `{}`: set it in its recipe", from.get_ref()),
                );
            }
        }
    }

    fn word(&mut self, word: Spanned<String>, what: &str, fits: impl Fn(&str) -> bool) -> String {
        if !fits(word.get_ref()) {
            self.problem(word.span(), format!("`{}` is not {what}", word.get_ref()));
        }
        word.into_inner()
    }

    fn words(&mut self, words: Vec<Spanned<String>>, what: &str, fits: impl Fn(&str) -> bool) -> Vec<String> {
        words.into_iter().map(|word| self.word(word, what, &fits)).collect()
    }

    fn mirrors(&mut self, mirror: Spanned<OneOrMany>, keys: &mut Keys<'_>) -> Vec<String> {
        let at = mirror.span();
        let mirrors = match mirror.into_inner() {
            OneOrMany::One(one) => vec![one],
            OneOrMany::Many(many) => many,
        };
        for mirror in &mirrors {
            let is_address = mirror.contains("://") && !mirror.contains(char::is_whitespace);
            let is_line = mirror.starts_with("deb ") && mirror.contains(":/");
            if !(is_address || is_line) || mirror.starts_with('-') || mirror.contains(char::is_control) {
                let why = "is neither an address (http://deb.debian.org/debian) nor a line `deb ADDRESS SUITE COMPONENTS`";
                self.problem(at.clone(), format!("`{mirror}` {why}"));
            }
        }
        mirrors.iter().map(|mirror| self.with_keys(at.clone(), mirror, keys)).collect()
    }

    fn repository(&mut self, line: &Spanned<String>, keys: &mut Keys<'_>) -> String {
        let text = line.get_ref();
        let has_suite = text.split_whitespace().skip_while(|word| !word.contains(":/")).count() >= 2;
        if !text.starts_with("deb ") || !has_suite || text.contains(char::is_control) {
            self.problem(
                line.span(),
                format!("`{text}` is not a line `deb [signed-by=KEY] ADDRESS SUITE COMPONENTS`"),
            );
        }
        self.with_keys(line.span(), text, keys)
    }

    /// Returns the apt source `line` with its `signed-by` keys replaced by their paths in the root.
    fn with_keys(&mut self, at: Range<usize>, line: &str, keys: &mut Keys<'_>) -> String {
        keys.resolve(line).map_err(|why| self.problem(at, why)).unwrap_or_default()
    }

    /// Checks that a file is a Debian package, which is an `ar` archive.
    fn package_file(&mut self, path: &Spanned<String>) -> Option<std::path::PathBuf> {
        const MAGIC: &[u8] = b"!<arch>\n";
        let found = self.existing(path)?;
        let why = match linux::file_head::read(&found, MAGIC.len() as u64) {
            Ok(head) if head == MAGIC => return Some(found),
            Ok(_) => "is not a Debian package: download the vendor's .deb file".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        self.problem(path.span(), format!("`{}` {why}", path.get_ref()));
        None
    }

    /// Reads a file of passwords (apt_auth.conf(5)). Errors never repeat its text.
    fn auth(&mut self, path: &Spanned<String>) -> Option<String> {
        let why = match saved::read(&self.existing(path)?) {
            Ok(text) if text.split_whitespace().any(|word| word == "machine") => return Some(text),
            Ok(_) => format!("`{}` has no line `machine HOST login USER password PASSWORD`", path.get_ref()),
            Err(error) => format!("{error:#}"),
        };
        self.problem(path.span(), why);
        None
    }

    fn date(&mut self, date: &Spanned<Datetime>) -> Option<i64> {
        let seconds = date::seconds(date.get_ref());
        if seconds.is_none() {
            let why =
                "is neither a date such as 2026-01-31 nor a time such as 2026-01-31T12:00:00Z, since 1970";
            self.problem(date.span(), format!("`{}` {why}", date.get_ref()));
        }
        seconds
    }

    /// Checks the path of a file on this machine.
    fn existing(&mut self, path: &Spanned<String>) -> Option<std::path::PathBuf> {
        let found = self.base.join(path.get_ref());
        let why = match fs::metadata(&found) {
            Ok(metadata) if metadata.is_file() => return Some(found),
            Ok(_) => "is not a file".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        self.problem(path.span(), format!("`{}` {why}", found.display()));
        None
    }

    fn files(&mut self, files: Vec<RawFile>) -> Vec<PlacedFile> {
        let mut seen = BTreeSet::new();
        files.into_iter().filter_map(|file| self.file(file, &mut seen)).collect()
    }

    fn file(&mut self, file: RawFile, seen: &mut BTreeSet<String>) -> Option<PlacedFile> {
        let at = file.path.span();
        let path = file.path.into_inner();
        let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
        if !path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(plain)) {
            self.problem(at, format!("`{path}` must be an absolute path without `.` and `..`"));
            return None;
        }
        if !seen.insert(path.clone()) {
            self.problem(at.clone(), format!("`{path}` is listed twice"));
        }
        let content = match (file.content, file.source) {
            (Some(text), None) => Some((text.span(), Content::Bytes(text.into_inner().into_bytes()))),
            (None, Some(source)) => self.existing(&source).map(|found| (source.span(), Content::File(found))),
            (one, _) => {
                let why = if one.is_some() { "not both" } else { "one of the two" };
                self.problem(at, format!("`{path}` needs `content` or `source`, {why}"));
                None
            }
        };
        let mode = file.mode.map(|mode| {
            let bits = u32::from_str_radix(mode.get_ref(), 8).ok().filter(|bits| *bits <= 0o7777);
            if bits.is_none() {
                self.problem(mode.span(), format!("`{}` is not a mode such as \"0644\"", mode.get_ref()));
            }
            bits.unwrap_or_default()
        });
        let owner = file.owner.map(|owner| {
            self.word(owner, "an owner such as \"root\" or \"www-data:www-data\"", |text| {
                let (user, group) = text.split_once(':').unwrap_or((text, "root"));
                is_word(user, "_-.") && is_word(group, "_-.")
            })
        });
        let (place, content) = content?;
        if ssh_keys::is_file_of_keys(&path)
            && let Err(why) = check_ssh_keys(&content)
        {
            self.problem(place, format!("`{path}`: {why}"));
        }
        Some(PlacedFile { path, content, mode: mode.unwrap_or(DEFAULT_MODE), owner })
    }
}

/// Checks a file of SSH keys. An image has no password, so a bad key locks its owner out of the machines.
fn check_ssh_keys(content: &Content) -> Result<(), String> {
    match content {
        Content::Bytes(bytes) => ssh_keys::check_file(bytes),
        Content::File(path) => {
            let bytes =
                fs::read(path).map_err(|error| format!("cannot read `{}`: {error}", path.display()))?;
            ssh_keys::check_file(&bytes)
        }
    }
}

/// Whether `text` begins with a letter, digit or underscore and contains only these and `more`.
fn is_word(text: &str, more: &str) -> bool {
    let usual = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    text.starts_with(usual) && text.chars().all(|letter| usual(letter) || more.contains(letter))
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
