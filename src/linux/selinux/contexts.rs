//! Finds the label of a path in the lists of a policy (`selabel_file(5)`).
//!
//! A rule is a regular expression, optionally a class of files, and a label. The last rule that matches wins, and rules
//! for one fixed path come after all others. A policy has about 6,000 rules, so an expression is compiled and run only
//! if the path contains its fixed text.

use std::collections::HashMap;
use std::fs::FileType;
use std::os::unix::fs::FileTypeExt;
use std::sync::OnceLock;

use regex_lite::{Regex, RegexBuilder};

use super::{CONFIG, Config};

/// Stands for a label in the rules for files that get theirs when they are made.
const NONE: &str = "<<none>>";

/// The class of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Link,
    /// A character device.
    Character,
    /// A block device.
    Block,
    /// A named pipe.
    Fifo,
    /// A socket.
    Socket,
}

impl Class {
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "--" => Self::File,
            "-d" => Self::Directory,
            "-l" => Self::Link,
            "-c" => Self::Character,
            "-b" => Self::Block,
            "-p" => Self::Fifo,
            "-s" => Self::Socket,
            _ => return None,
        })
    }
}

impl From<FileType> for Class {
    fn from(kind: FileType) -> Self {
        match () {
            () if kind.is_dir() => Self::Directory,
            () if kind.is_symlink() => Self::Link,
            () if kind.is_char_device() => Self::Character,
            () if kind.is_block_device() => Self::Block,
            () if kind.is_fifo() => Self::Fifo,
            () if kind.is_socket() => Self::Socket,
            () => Self::File,
        }
    }
}

/// The labels that a policy gives to paths.
#[derive(Debug, Default)]
pub struct FileContexts {
    /// Sorted by precedence: of two rules that match, the later ("stronger") one wins.
    rules: Vec<Rule>,
    /// Indexes into `rules`, by the directory that contains all paths that the rule can match. The key of `/` is empty.
    by_directory: HashMap<String, Vec<usize>>,
    /// Directories that are labelled like others: the administrator's list, then the distribution's.
    aliases: [Vec<(String, String)>; 2],
    /// The lines that are not rules, with their places.
    malformed: Vec<String>,
}

#[derive(Debug)]
struct Rule {
    expression: String,
    class: Option<Class>,
    label: String,
    text: FixedText,
    /// `None` inside if the expression needs a feature that only PCRE has.
    compiled: OnceLock<Option<Regex>>,
}

impl FileContexts {
    /// Reads the lists of the policy that a root uses. `read` returns the text of one of its files.
    /// Returns `None` if the root uses no policy, or if that has no list.
    pub fn read(read: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let main = Config::parse(&read(CONFIG)?)?.file_contexts();
        let mut this = Self::default();
        this.add(&main, &read(&main)?);
        for path in [format!("{main}.homedirs"), format!("{main}.local")] {
            this.add(&path, &read(&path).unwrap_or_default());
        }
        this.rules.sort_by_key(|rule| rule.text.is_whole);
        for (number, rule) in this.rules.iter().enumerate() {
            let directory = rule.text.start.rsplit_once('/').map_or("", |(directory, _)| directory);
            this.by_directory.entry(directory.to_owned()).or_default().push(number);
        }
        this.aliases = ["subs", "subs_dist"].map(|list| {
            let text = read(&format!("{main}.{list}")).unwrap_or_default();
            let pairs = lines(&text).filter_map(|(_, words)| Some((*words.first()?, *words.get(1)?)));
            pairs.map(|(from, to)| (from.to_owned(), to.to_owned())).collect()
        });
        Some(this)
    }

    fn add(&mut self, path: &str, text: &str) {
        for (number, words) in lines(text) {
            let (expression, class, label) = match words.as_slice() {
                [expression, label] => (expression, None, label),
                [expression, class, label, ..] if Class::parse(class).is_some() => {
                    (expression, Class::parse(class), label)
                }
                _ => {
                    self.malformed.push(format!("{path}, line {number}"));
                    continue;
                }
            };
            self.rules.push(Rule {
                expression: (*expression).to_owned(),
                class,
                label: (*label).to_owned(),
                text: FixedText::of(expression),
                compiled: OnceLock::new(),
            });
        }
    }

    /// Returns the label of the file `path`, which is absolute and has no link above it.
    pub fn label(&self, path: &str, class: Class) -> Option<&str> {
        self.label_of_links(&[path], class)
    }

    /// Returns the label of a file with several names: that of the strongest rule.
    /// If the policy leaves the label open, it is that of the directory, as for a new file.
    pub fn label_of_links(&self, paths: &[&str], class: Class) -> Option<&str> {
        let label = |number: usize| self.rules.get(number).map(|rule| rule.label.as_str());
        let with_label = |number: &usize| label(*number) != Some(NONE);
        let own = paths.iter().filter_map(|path| self.rule(path, class)).filter(with_label).max();
        let inherited = || {
            let above = std::path::Path::new(paths.first()?).ancestors().skip(1);
            above.filter_map(|path| self.rule(path.to_str()?, Class::Directory)).find(with_label)
        };
        label(own.or_else(inherited)?)
    }

    /// Describes the rules that were ignored so far, because they are malformed or cannot be compiled.
    pub fn ignored(&self) -> Vec<String> {
        let failed = self.rules.iter().filter(|rule| matches!(rule.compiled.get(), Some(None)));
        self.malformed.iter().cloned().chain(failed.map(|rule| format!("`{}`", rule.expression))).collect()
    }

    /// Returns the number of the strongest rule that matches.
    fn rule(&self, path: &str, class: Class) -> Option<usize> {
        let path = self.aliases.iter().fold(path.to_owned(), |path, aliases| replace(aliases, path));
        let mut best = None;
        // Begin with the deepest directory. Its rules are usually the strongest, so most weaker ones need not be tried.
        for (end, _) in path.rmatch_indices('/') {
            let numbers = path.get(..end).and_then(|directory| self.by_directory.get(directory));
            let mut stronger = numbers.into_iter().flatten().rev().take_while(|number| Some(**number) > best);
            let matches =
                |number: &&usize| self.rules.get(**number).is_some_and(|rule| rule.matches(&path, class));
            best = stronger.find(matches).copied().or(best);
        }
        best
    }
}

/// Returns the numbers and words of the lines that are neither empty nor comments.
fn lines(text: &str) -> impl Iterator<Item = (usize, Vec<&str>)> {
    let all = (1..).zip(text.lines().map(|line| line.split_ascii_whitespace().collect::<Vec<_>>()));
    all.filter(|(_, words)| words.first().is_some_and(|first| !first.starts_with('#')))
}

/// Replaces the start of `path` by the last alias that fits.
fn replace(aliases: &[(String, String)], path: String) -> String {
    let replaced = aliases.iter().rev().find_map(|(from, to)| {
        let rest =
            path.strip_prefix(from.as_str()).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
        Some(if to == "/" && !rest.is_empty() { rest.to_owned() } else { format!("{to}{rest}") })
    });
    replaced.unwrap_or(path)
}

impl Rule {
    fn matches(&self, path: &str, class: Class) -> bool {
        let FixedText { start, inner, is_whole } = &self.text;
        if !path.starts_with(start.as_str()) || self.class.is_some_and(|own| own != class) {
            return false;
        }
        if *is_whole && start.len() + self.expression.matches('\\').count() == self.expression.len() {
            return path == start;
        }
        let compile =
            || RegexBuilder::new(&format!("^{}$", self.expression)).dot_matches_new_line(true).build();
        path.contains(inner.as_str())
            && self.compiled.get_or_init(|| compile().ok()).as_ref().is_some_and(|regex| regex.is_match(path))
    }
}

/// The literal text that every match of a regular expression contains.
#[derive(Debug, Default, PartialEq, Eq)]
struct FixedText {
    /// Every match begins with it.
    start: String,
    /// The longest literal text after `start`.
    inner: String,
    /// Whether the expression has no operator, by the rule of libselinux.
    is_whole: bool,
}

impl FixedText {
    fn of(expression: &str) -> Self {
        let mut runs = Vec::new();
        let mut run = String::new();
        let mut depth = 0_usize;
        let mut is_whole = true;
        let mut letters = expression.chars();
        while let Some(letter) = letters.next() {
            let fixed = match letter {
                '\\' => letters.next().filter(char::is_ascii_punctuation),
                '.' | '^' | '$' | '?' | '*' | '+' | '|' | '[' | '(' | '{' | ')' => {
                    is_whole = false;
                    None
                }
                _ => Some(letter),
            };
            if let Some(fixed) = fixed {
                run.extend((depth == 0).then_some(fixed));
                continue;
            }
            match letter {
                '|' if depth == 0 => return Self::default(),
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                '[' => skip_set(&mut letters),
                '?' | '*' | '{' => {
                    // The quantifier can make the character before it optional.
                    run.pop();
                    if letter == '{' {
                        letters.find(|letter| *letter == '}');
                    }
                }
                // The digits of `\x2d` are no text.
                '\\' => {
                    letters = letters.as_str().trim_start_matches(|c: char| c.is_ascii_hexdigit()).chars();
                }
                _ => {}
            }
            runs.push(std::mem::take(&mut run));
        }
        runs.push(run);
        let mut runs = runs.into_iter();
        let start = runs.next().unwrap_or_default();
        Self { start, inner: runs.max_by_key(String::len).unwrap_or_default(), is_whole }
    }
}

/// Skips the rest of a set such as `[^/]` or `[[:digit:]a]`. A `]` at its start is a member.
fn skip_set(letters: &mut std::str::Chars<'_>) {
    let rest = letters.as_str();
    let rest = rest.trim_prefix('^');
    *letters = rest.trim_prefix(']').chars();
    while let Some(letter) = letters.next() {
        match letter {
            ']' => return,
            '\\' => {
                letters.next();
            }
            '[' if letters.as_str().starts_with(':') => {
                letters.find(|letter| *letter == ']');
            }
            _ => {}
        }
    }
}

#[cfg(test)]
#[path = "contexts_tests.rs"]
mod tests;
