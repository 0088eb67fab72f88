//! Extracts the relevant statements from a TOML text, so that only those need parsing.
//!
//! Splitting a text takes a small part of the time that parsing it takes. So a comparison of two large configurations
//! parses only what differs, and a search for a field parses only the statements that contain its name.
//!
//! Each field of an excerpt has the same path and value as in the whole text. Lines and comments are lost.

use std::borrow::Cow;
use std::collections::HashSet;

use fabric::trust::ConfigurationFiles;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::configuration::text::is_text;

/// A key with its value, or a header without any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Statement<'a> {
    /// The header `[…]` of the statement's table; empty at the top level.
    header: &'a str,
    /// The text `KEY = VALUE`; empty if the table has no keys.
    text: &'a str,
}

/// Returns the texts among `files`, with only the statements in which a key can be one of `words`.
pub(crate) fn mentioning(files: &ConfigurationFiles, words: &[&str]) -> ConfigurationFiles {
    // A quoted key can spell any word with escapes.
    let mentions = |text: &str| text.contains('\\') || words.iter().any(|word| text.contains(word));
    let mut excerpts = ConfigurationFiles::new();
    for (name, text) in texts(files).filter(|(_, text)| mentions(text)) {
        let mut statements = split(&text);
        statements.retain(|statement| mentions(statement.header) || mentions(statement.text));
        excerpts.insert(name.clone(), join(&statements));
    }
    excerpts
}

/// Returns the texts of each of the `versions`, without the statements that all of them have in the same file.
pub(crate) fn differing(versions: &[&ConfigurationFiles]) -> Vec<ConfigurationFiles> {
    let mut excerpts = vec![ConfigurationFiles::new(); versions.len()];
    let names: HashSet<&String> =
        versions.iter().flat_map(|files| files.keys()).filter(|name| is_text(name)).collect();
    for name in names {
        let contents: Vec<&[u8]> =
            versions.iter().map(|files| files.get(name).map_or(&[][..], Vec::as_slice)).collect();
        if contents.windows(2).all(|pair| pair[0] == pair[1]) {
            continue;
        }
        let texts: Vec<Cow<'_, str>> = contents.into_iter().map(String::from_utf8_lossy).collect();
        let mut all: Vec<Vec<Statement<'_>>> = texts.iter().map(|text| split(text)).collect();
        let common = common(&all);
        for (excerpt, statements) in excerpts.iter_mut().zip(&mut all) {
            statements.retain(|statement| !common.contains(statement));
            excerpt.insert(name.clone(), join(statements));
        }
    }
    excerpts
}

fn common<'a>(versions: &[Vec<Statement<'a>>]) -> HashSet<Statement<'a>> {
    let mut common: HashSet<Statement<'a>> = versions.first().into_iter().flatten().copied().collect();
    for statements in versions.iter().skip(1) {
        common = statements.iter().copied().filter(|statement| common.contains(statement)).collect();
    }
    common
}

fn texts(files: &ConfigurationFiles) -> impl Iterator<Item = (&String, Cow<'_, str>)> {
    let texts = files.iter().filter(|(name, _)| is_text(name));
    texts.map(|(name, content)| (name, String::from_utf8_lossy(content)))
}

fn split(text: &str) -> Vec<Statement<'_>> {
    let mut statements: Vec<Statement<'_>> = Vec::new();
    let mut header = "";
    // From the first token of a statement to its last, so far.
    let mut span = None;
    let mut depth = 0_usize;
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Whitespace | TokenKind::Comment => continue,
            TokenKind::Newline if depth > 0 => continue,
            TokenKind::Newline | TokenKind::Eof => {}
            kind => {
                match kind {
                    TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => depth += 1,
                    TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                        depth = depth.saturating_sub(1);
                    }
                    _ => {}
                }
                span.get_or_insert(token.span().start()..0).end = token.span().end();
                continue;
            }
        }
        let Some(span) = span.take() else { continue };
        let rest = text.get(span.start..).unwrap_or_default();
        let own = text.get(span).unwrap_or_default();
        if own.starts_with("[[") {
            // After an array of tables, the meaning of a header depends on earlier headers. So the rest is one statement.
            statements.push(Statement { header: "", text: rest });
            break;
        }
        if own.starts_with('[') {
            header = own;
            statements.push(Statement { header, text: "" });
            continue;
        }
        statements.pop_if(|last| last.text.is_empty() && last.header == header);
        statements.push(Statement { header, text: own });
    }
    statements
}

fn join(statements: &[Statement<'_>]) -> Vec<u8> {
    let mut text = String::new();
    let mut header = "";
    for statement in statements {
        if statement.header != header {
            header = statement.header;
            text.extend([header, "\n"]);
        }
        text.extend([statement.text, "\n"]);
    }
    text.into_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::configuration::compare::{differing_fields, fields};
    use crate::configuration::one_text;

    /// Lines that look like other things than they are.
    const LINES: [&str; 20] = [
        "[all]",
        "[all.vars] # [node.x]",
        "  [ node . 'a]' ]\r",
        "[node.b.files.'/x']",
        "[node.b]",
        "[node.c.secret]",
        "[[all.list]]",
        "[all.list.inner]",
        "# secret = 1",
        "a = 1",
        "a = 2",
        "b.c = 'secret'",
        "b.d = {}",
        "secret = 'one'",
        "\"\\u0073ecret\" = 'two'",
        "e = '''\n[node.y]\nsecret = 3\n'''",
        "f = [\n[1], # ]\n[[2]],\n]",
        "g = {\n h = 1,\n secret = 'three' }",
        "i = \"[{\"",
        "",
    ];

    /// Any valid text of those lines.
    fn text() -> impl Strategy<Value = Vec<&'static str>> {
        proptest::collection::vec(proptest::sample::select(&LINES[..]), 0..16).prop_map(valid_part)
    }

    fn valid_part(lines: Vec<&'static str>) -> Vec<&'static str> {
        let mut valid = Vec::new();
        for line in lines {
            valid.push(line);
            if (valid.join("\n") + "\n").parse::<toml::Table>().is_err() {
                valid.pop();
            }
        }
        valid
    }

    fn files(lines: &[&str]) -> ConfigurationFiles {
        one_text(&(lines.join("\n") + "\n"))
    }

    #[test]
    fn a_changed_line_leaves_one_statement_at_any_size() {
        let old: String = (0..1000).map(|n| format!("[node.n{n}]\nrack = 'r1'\nvars.slot = {n}\n")).collect();
        let new = old.replace("slot = 500\n", "slot = 0 # moved\n");
        let expected = ["[node.n500]\nvars.slot = 500\n", "[node.n500]\nvars.slot = 0\n"].map(one_text);
        assert_eq!(differing(&[&one_text(&old), &one_text(&new)]), expected);
    }

    proptest! {
        #[test]
        fn a_search_finds_what_the_whole_text_has(lines in text()) {
            let found = |files: &ConfigurationFiles| {
                let mut all = fields(files);
                all.retain(|path, _| path.ends_with("secret"));
                all.retain(|_, value| value.is_str());
                all
            };
            prop_assert_eq!(found(&mentioning(&files(&lines), &["secret"])), found(&files(&lines)));
        }

        #[test]
        fn a_comparison_finds_what_differs_in_the_whole_texts(
            old in text(),
            added in text(),
            place in any::<prop::sample::Index>(),
            removed in 0..3_usize,
        ) {
            let mut new = old.clone();
            let start = place.index(new.len() + 1);
            new.splice(start..new.len().min(start + removed), added.into_iter().take(2));
            let versions = [files(&old), files(&valid_part(new))];
            let whole = versions.each_ref().map(fields);
            let found = differing_fields(&versions.each_ref());
            for (own, other) in [(0, 1), (1, 0)] {
                for (path, value) in &found[own] {
                    prop_assert_eq!(whole[own].get(path), Some(value));
                    prop_assert_eq!(found[other].get(path), whole[other].get(path));
                }
                // An empty section that gets its first field is no change of its own.
                for (path, value) in whole[own].iter().filter(|(_, value)| !value.is_table()) {
                    prop_assert!(found[own].contains_key(path) || whole[other].get(path) == Some(value));
                }
            }
        }
    }
}
