//! Parses Kea's JSON, which may have comments, extra commas, and `<?include "FILE"?>` in place of any text.
//!
//! The result is the same `Node` tree that the YAML parser returns, in which numbers and booleans are strings too.

use std::collections::BTreeMap;

use crate::import::draft::Unreadable;
use crate::import::files::{Files, MAX_DEPTH};
use crate::yaml::{Node, Value};

/// Most tokens of all files. A reservation has about twenty.
const MAX_TOKENS: usize = 4 << 20;
/// The characters that are tokens by themselves.
const SIGNS: &str = "{}[]:,";

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Sign(char),
    /// A string, a number, `true` or `false`. Empty for `null`.
    Text(String),
}

/// Parses the first file of `files`, which has this `text`.
pub(super) fn parse(text: &str, files: &mut Files<'_>) -> Result<Node, Unreadable> {
    let mut tokens = Vec::new();
    Lexer { rest: text, line: 1 }.read(files, 0, &mut tokens)?;
    let last_line = tokens.last().map_or(1, |(line, _)| *line);
    let mut parser = Parser { tokens: tokens.into_iter().peekable(), last_line };
    let document = parser.node(0)?;
    match parser.tokens.next() {
        Some((line, _)) => Err((line, "the outermost `}` is before this: remove one `}`".into())),
        None => Ok(document),
    }
}

/// The rest of one file.
struct Lexer<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Lexer<'a> {
    /// Appends the tokens of this file and of those that it includes, each with its line.
    fn read(
        &mut self,
        files: &mut Files<'_>,
        depth: usize,
        tokens: &mut Vec<(usize, Token)>,
    ) -> Result<(), Unreadable> {
        loop {
            self.skip_space_and_comments()?;
            let line = self.line;
            let Some(first) = self.rest.chars().next() else { return Ok(()) };
            if tokens.len() >= MAX_TOKENS {
                return Err((line, "the files are too large: import the subnets one by one".into()));
            }
            if self.rest.starts_with("<?") {
                let path = self.include()?;
                let file = files.open_again(&path, depth).map_err(|why| (line, why))?;
                Lexer { rest: &file.text, line: file.first_line }.read(files, depth + 1, tokens)?;
            } else if SIGNS.contains(first) {
                self.take(1);
                tokens.push((line, Token::Sign(first)));
            } else if first == '"' {
                tokens.push((line, Token::Text(self.string()?)));
            } else {
                tokens.push((line, Token::Text(self.word()?)));
            }
        }
    }

    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn take_until(&mut self, is_end: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(is_end).unwrap_or(self.rest.len()))
    }

    fn skip_space_and_comments(&mut self) -> Result<(), Unreadable> {
        loop {
            self.take_until(|c| !c.is_whitespace());
            if self.rest.starts_with('#') || self.rest.starts_with("//") {
                self.take_until(|c| c == '\n');
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let unclosed = || (self.line, "this comment is never closed: add a `*/`".to_owned());
                let length = comment.find("*/").ok_or_else(unclosed)?;
                self.take("/*".len() + length + "*/".len());
            } else {
                return Ok(());
            }
        }
    }

    /// Reads `<?include "FILE"?>`, and returns the path.
    fn include(&mut self) -> Result<String, Unreadable> {
        let malformed = (self.line, "write an include like <?include \"hosts.json\"?>".to_owned());
        let Some((inside, _)) = self.rest.split_once("?>") else { return Err(malformed) };
        self.take(inside.len() + "?>".len());
        let quoted = inside.trim_start_matches("<?").trim().strip_prefix("include").map(str::trim);
        let path = quoted.and_then(|quoted| quoted.strip_prefix('"')?.strip_suffix('"'));
        path.map(str::to_owned).ok_or(malformed)
    }

    fn string(&mut self) -> Result<String, Unreadable> {
        let line = self.line;
        let mut is_escaped = false;
        for (at, c) in self.rest.char_indices().skip(1).take_while(|(_, c)| *c != '\n') {
            if c == '"' && !is_escaped {
                let text = serde_json::from_str(self.take(at + 1));
                return text.map_err(|_| (line, "this string has a tab or a wrong `\\`: correct it".into()));
            }
            is_escaped = c == '\\' && !is_escaped;
        }
        Err((line, "this string is never closed: add a `\"`".into()))
    }

    /// Reads a value without quotes. It may be a password, so no error repeats it.
    fn word(&mut self) -> Result<String, Unreadable> {
        match self.take_until(|c| c.is_whitespace() || SIGNS.contains(c) || "\"#/<".contains(c)) {
            "null" => Ok(String::new()),
            word if matches!(word, "true" | "false") || word.parse::<f64>().is_ok() => Ok(word.to_owned()),
            _ => Err((self.line, "this is not JSON: put each text in double quotes".into())),
        }
    }
}

struct Parser {
    tokens: std::iter::Peekable<std::vec::IntoIter<(usize, Token)>>,
    last_line: usize,
}

impl Parser {
    fn next(&mut self) -> Result<(usize, Token), Unreadable> {
        self.tokens
            .next()
            .ok_or_else(|| (self.last_line, "the file ends too early: add a `}` or a `]`".into()))
    }

    /// Takes the next token if it is this `sign`.
    fn skip(&mut self, sign: char) -> bool {
        self.tokens.next_if(|(_, token)| *token == Token::Sign(sign)).is_some()
    }

    /// Takes the commas after an element, or before the first. Returns false at the `end` of the list or map.
    fn has_element(&mut self, end: char, is_first: bool) -> Result<bool, Unreadable> {
        let mut is_separated = is_first;
        while self.skip(',') {
            is_separated = true;
        }
        if self.skip(end) {
            return Ok(false);
        }
        if is_separated {
            Ok(true)
        } else {
            Err((self.next()?.0, format!("a `,` or a `{end}` is missing before this")))
        }
    }

    fn node(&mut self, depth: usize) -> Result<Node, Unreadable> {
        let (line, token) = self.next()?;
        let value = match token {
            _ if depth > MAX_DEPTH => return Err((line, "the values are nested too deeply".into())),
            Token::Text(text) => Value::Text(text),
            Token::Sign('[') => Value::List(self.list(depth + 1)?),
            Token::Sign('{') => Value::Map(self.map(depth + 1)?),
            Token::Sign(sign) => return Err((line, format!("a value is missing before this `{sign}`"))),
        };
        Ok(Node { line, value })
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Node>, Unreadable> {
        let mut all = Vec::new();
        while self.has_element(']', all.is_empty())? {
            all.push(self.node(depth)?);
        }
        Ok(all)
    }

    fn map(&mut self, depth: usize) -> Result<BTreeMap<String, Node>, Unreadable> {
        let mut all = BTreeMap::new();
        while self.has_element('}', all.is_empty())? {
            let (line, token) = self.next()?;
            let key = match token {
                Token::Text(key) if self.skip(':') => key,
                _ => {
                    return Err((
                        line,
                        "a map has only entries like \"name\": value. Correct this one".into(),
                    ));
                }
            };
            let node = Node { line, ..self.node(depth)? };
            if all.insert(key, node).is_some() {
                return Err((line, "the map has this name twice: remove one".into()));
            }
        }
        Ok(all)
    }
}
