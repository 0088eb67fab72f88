//! Finds the entries of `vars` that a template can read, of any machine and without rendering it.
//!
//! The answer may have too many names, and never too few.

use std::collections::BTreeSet;

use minijinja::machinery::Token;

/// The entries of `vars` that templates can read.
#[derive(Debug, Default)]
pub(crate) struct Variables {
    /// The identifiers that do not follow a dot. Each may name an entry of the machine's own `vars`.
    words: BTreeSet<String>,
    /// The names that may select an entry of any machine: identifiers after a dot, strings, `groups` and `group_names`.
    attributes: BTreeSet<String>,
    /// Whether a template computes a name, or takes the `vars` of a machine as a whole.
    reads_any: bool,
}

impl Variables {
    /// Adds what the template with these `tokens` can read.
    pub(super) fn add(&mut self, tokens: &[Token<'_>]) {
        let mut previous = None;
        let mut rest = tokens;
        while let Some((token, after)) = rest.split_first() {
            let follows_dot = matches!(previous, Some(&Token::Dot));
            match token {
                Token::Ident("groups") if !follows_dot && matches!(attribute(after), Some(("all", _))) => {}
                Token::Ident(word) if !follows_dot && !matches!(*word, "groups" | "group_names") => {
                    self.words.insert((*word).to_owned());
                    self.reads_any |= !names_its_value(word, previous, after);
                }
                Token::Ident(word) | Token::Str(word) => drop(self.attributes.insert((*word).to_owned())),
                Token::String(text) => drop(self.attributes.insert(text.to_string())),
                _ => {}
            }
            previous = Some(token);
            rest = after;
        }
    }

    /// Whether the templates can read the entry `name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.has_of_others(name) || self.words.contains(name)
    }

    /// Whether the templates can read the entry `name` of another machine than the one that they are rendered for.
    pub(crate) fn has_of_others(&self, name: &str) -> bool {
        self.reads_any || self.attributes.contains(name)
    }
}

/// Whether this use of the variable `word` can read only entries of `vars` that the template names literally.
fn names_its_value(word: &str, previous: Option<&Token<'_>>, after: &[Token<'_>]) -> bool {
    // `nodes | length` and `for name in nodes` read only the names of the machines.
    let lists_names = matches!(after, [Token::Pipe, Token::Ident("length" | "count"), ..])
        || matches!(
            (previous, after),
            (Some(Token::Ident("in")), [Token::BlockEnd | Token::Ident("if"), ..])
        );
    match word {
        "node" => names_field(after),
        "nodes" => lists_names || after_machine(after).is_some_and(names_field),
        "hostvars" => lists_names || after_machine(after).and_then(attribute).is_some(),
        // `debug()` prints all variables.
        "debug" => false,
        _ => true,
    }
}

/// Whether the `tokens` after a machine take one of its fields, or one entry of its `vars`.
fn names_field(tokens: &[Token<'_>]) -> bool {
    attribute(tokens).is_some_and(|(name, rest)| name != "vars" || attribute(rest).is_some())
}

/// Returns the name in a leading `.NAME` or `["NAME"]`, and the tokens after it. A call of a method does not count.
fn attribute<'a, 'b>(tokens: &'a [Token<'b>]) -> Option<(&'b str, &'a [Token<'b>])> {
    let ([Token::Dot, Token::Ident(name), rest @ ..]
    | [Token::BracketOpen, Token::Str(name), Token::BracketClose, rest @ ..]) = tokens
    else {
        return None;
    };
    // The engine takes `(a.b)()` for `a.b()`.
    let next = rest.iter().find(|token| !matches!(token, Token::ParenClose));
    (!matches!(next, Some(Token::ParenOpen))).then_some((*name, rest))
}

/// Returns the tokens after a leading `.NAME` or `[EXPRESSION]`, which chooses one machine.
fn after_machine<'a, 'b>(tokens: &'a [Token<'b>]) -> Option<&'a [Token<'b>]> {
    if !matches!(tokens.first(), Some(Token::BracketOpen)) {
        return attribute(tokens).map(|(_, rest)| rest);
    }
    let mut depth = 0_usize;
    for (index, token) in tokens.iter().enumerate() {
        match token {
            Token::BracketOpen => depth += 1,
            Token::BracketClose if depth == 1 => return tokens.get(index + 1..),
            Token::BracketClose => depth -= 1,
            // A slice has several machines.
            Token::Colon if depth == 1 => return None,
            _ => {}
        }
    }
    None
}
