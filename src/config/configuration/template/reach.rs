//! Finds the files that templates can read, for any machine and without rendering them.
//!
//! A file name that a template computes counts as every name that it could become. So the result, the templates' *reach*,
//! may have too many files, and never too few.

mod variables;

use std::collections::{BTreeSet, HashSet};

use minijinja::machinery::{Token, tokenize};

use self::variables::Variables;
use crate::configuration::Configuration;
use crate::configuration::template::source;

/// The words that may follow the name in a statement that reads a file.
const MODIFIERS: [&str; 5] = ["ignore", "with", "without", "as", "import"];

/// The file names that an expression can evaluate to: one exact name, or any name with a given start and end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pattern {
    Exact(String),
    Between { start: String, end: String },
}

impl Pattern {
    fn any() -> Self {
        Self::Between { start: String::new(), end: String::new() }
    }

    /// Whether the expression has neither a fixed beginning nor a fixed end, so that it can name any file.
    pub(crate) fn is_any(&self) -> bool {
        match self {
            Self::Exact(_) => false,
            Self::Between { start, end } => {
                matches!(start.trim_start_matches("./"), "" | ".") && end.is_empty()
            }
        }
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        // The engine removes each `./` at the beginning of a name.
        match self {
            Self::Exact(exact) => exact.trim_start_matches("./") == name,
            Self::Between { start, end } => {
                let start = start.trim_start_matches("./");
                (name.starts_with(start) || start == ".") && (name.ends_with(end) || end.ends_with(name))
            }
        }
    }
}

/// What some templates can read, with all that they include.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    patterns: BTreeSet<Pattern>,
    /// Whether the templates can read the `vars` and the image of other machines.
    pub(crate) reads_other_machines: bool,
    /// Whether the templates can read which machines are in which group.
    pub(crate) reads_groups: bool,
    pub(crate) variables: Variables,
}

impl Reach {
    /// Follows the `templates` through the files of `configuration`.
    pub(crate) fn of<'a>(
        configuration: &Configuration,
        templates: impl IntoIterator<Item = &'a String>,
    ) -> Self {
        let mut reach = Self::default();
        let mut waiting: Vec<Pattern> = templates.into_iter().cloned().map(Pattern::Exact).collect();
        let mut read = HashSet::new();
        while let Some(pattern) = waiting.pop() {
            if !reach.patterns.insert(pattern.clone()) {
                continue;
            }
            for (name, content) in configuration.files.iter().filter(|(name, _)| pattern.matches(name)) {
                // No template can include a secret.
                if configuration.secrets.contains(name) || !read.insert(name) {
                    continue;
                }
                let (tokens, _) = tokens(str::from_utf8(content).unwrap_or_default());
                reach.reads_other_machines |= reads(&tokens, "nodes") || reads(&tokens, "hostvars");
                reach.reads_groups |= reads(&tokens, "groups");
                reach.variables.add(&tokens);
                waiting.extend(included(&tokens).into_iter().map(|(_, pattern)| pattern));
            }
        }
        reach
    }

    /// Whether the templates can read the file `name`, which need not exist.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(name))
    }
}

/// Returns the names in all statements of the template `text` that read a file, each with its line.
pub(crate) fn includes(text: &str) -> Vec<(usize, Pattern)> {
    let (tokens, lines) = tokens(text);
    let line_of = |index: usize| lines.get(index).copied().unwrap_or(1);
    included(&tokens).into_iter().map(|(index, pattern)| (line_of(index), pattern)).collect()
}

/// Returns the tokens of a template up to the first syntax error, and the line of each.
fn tokens(text: &str) -> (Vec<Token<'_>>, Vec<usize>) {
    let syntax = source::whitespace(text).0.syntax();
    let header = usize::from(source::has_header(text));
    let all = tokenize(source::body(text), false, syntax).map_while(Result::ok);
    all.map(|(token, span)| (token, header + span.start_line as usize)).unzip()
}

/// Whether the `tokens` have this `variable`. An attribute of that name does not count.
fn reads(tokens: &[Token<'_>], variable: &str) -> bool {
    tokens.windows(2).any(|pair| match pair {
        [Token::Dot, _] => false,
        [_, Token::Ident(name)] => *name == variable,
        _ => false,
    })
}

/// Returns the names in all statements that read a file, each with the index of the statement's first token.
fn included(tokens: &[Token<'_>]) -> Vec<(usize, Pattern)> {
    let mut patterns = Vec::new();
    let mut index = 0;
    for block in tokens.split(|token| matches!(token, Token::BlockStart | Token::BlockEnd)) {
        if let [Token::Ident("include" | "import" | "from" | "extends"), rest @ ..] = block {
            patterns.extend(of_choice(without_modifiers(rest)).into_iter().map(|pattern| (index, pattern)));
        }
        index += block.len() + 1;
    }
    patterns
}

/// Returns the names of all branches of `A if CONDITION else B`, or those of an expression without a condition.
fn of_choice(tokens: &[Token<'_>]) -> Vec<Pattern> {
    let mut patterns = Vec::new();
    let mut depth = 0_usize;
    // Where the current branch begins; `None` within a condition.
    let mut start = Some(0);
    for (index, token) in tokens.iter().enumerate() {
        match token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => depth += 1,
            Token::ParenClose | Token::BracketClose | Token::BraceClose => depth = depth.saturating_sub(1),
            // An attribute may have the name of a keyword.
            _ if depth > 0 || matches!(tokens.get(..index), Some([.., Token::Dot])) => {}
            Token::Ident("if") => {
                patterns
                    .extend(start.take().and_then(|start| tokens.get(start..index)).map_or_default(of_list));
            }
            Token::Ident("else") => start = Some(index + 1),
            _ => {}
        }
    }
    patterns.extend(start.and_then(|start| tokens.get(start..)).map_or_default(of_list));
    patterns
}

/// Returns the expression for the file name, without trailing words such as `ignore missing` or `as NAME`.
fn without_modifiers<'a, 'b>(tokens: &'a [Token<'b>]) -> &'a [Token<'b>] {
    // Anywhere but after a value, such a word is the name of a variable.
    let is_end = |pair: &[Token<'_>]| match pair {
        [Token::Ident(word), _] if source::KEYWORDS.contains(word) => false,
        [Token::Ident(_) | Token::Str(_) | Token::ParenClose | Token::BracketClose, Token::Ident(word)] => {
            MODIFIERS.contains(word)
        }
        _ => false,
    };
    tokens.windows(2).position(is_end).and_then(|last| tokens.get(..=last)).unwrap_or(tokens)
}

/// Returns a pattern for each item of a list, or for a single expression. Of a list, the engine reads the first existing file.
fn of_list(tokens: &[Token<'_>]) -> Vec<Pattern> {
    let opens = |token: &Token<'_>| matches!(token, Token::BracketOpen | Token::ParenOpen | Token::BraceOpen);
    match tokens {
        [Token::BracketOpen, items @ .., Token::BracketClose] if !items.iter().any(opens) => {
            let items = items.split(|token| matches!(token, Token::Comma));
            items.filter(|item| !item.is_empty()).map(of_expression).collect()
        }
        _ => vec![of_expression(tokens)],
    }
}

fn of_expression(tokens: &[Token<'_>]) -> Pattern {
    if let [Token::Str(name)] = tokens {
        return Pattern::Exact((*name).to_owned());
    }
    // With any other operator, the first and the last string need not be a part of the result.
    let only_joins = tokens.iter().all(|token| match token {
        Token::Ident(word) => !source::KEYWORDS.contains(word),
        Token::Tilde
        | Token::Plus
        | Token::Str(_)
        | Token::Int(_)
        | Token::Dot
        | Token::Pipe
        | Token::Comma => true,
        Token::ParenOpen | Token::ParenClose | Token::BracketOpen | Token::BracketClose => true,
        _ => false,
    });
    if !only_joins {
        return Pattern::any();
    }
    let start = if let [Token::Str(start), Token::Tilde | Token::Plus, ..] = tokens { start } else { "" };
    let end = if let [.., Token::Tilde | Token::Plus, Token::Str(end)] = tokens { end } else { "" };
    Pattern::Between { start: start.to_owned(), end: end.to_owned() }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::one_text;

    #[test]
    fn a_computed_name_counts_as_each_name_that_it_could_become() {
        let names = ["app/a.conf", "app/b.ini", "c.conf", "inner"];
        for (template, expected) in [
            ("app/a.conf {# {% include 'c.conf' %} #}{% raw %}{% include x %}{% endraw %}", ""),
            ("{% include './c.conf' ignore missing %}", "c.conf"),
            ("{%- from 'inner' import a, b %}", "app/b.ini inner"),
            ("{% include 'app/' ~ node.image ~ '.conf' with context %}", "app/a.conf"),
            ("{% include 'app/' + node.vars.as | lower %}", "app/a.conf app/b.ini"),
            ("{% include [node.name ~ '.ini', 'c.conf'] ignore missing %}", "app/b.ini c.conf"),
            ("{% include 'app/' ~ x if y else z ~ '.ini' %}", "app/a.conf app/b.ini"),
            ("{% include 'c.conf' if y else z %}", "app/a.conf app/b.ini c.conf inner"),
            ("#jinja2: {#\n{% extends ('x' ~ y) | replace('x', '') %}", "app/a.conf app/b.ini c.conf inner"),
        ] {
            let mut files = one_text("");
            files.insert("outer".into(), template.into());
            files.insert("inner".into(), b"{% import 'app/b.ini' as b %}".into());
            let configuration =
                Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
            let reach = Reach::of(&configuration, [&"outer".to_owned()]);
            let found: Vec<&str> = names.into_iter().filter(|name| reach.has(name)).collect();
            assert_eq!(found.join(" "), expected, "{template}");
        }
    }
}
