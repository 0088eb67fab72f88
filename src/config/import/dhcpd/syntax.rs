//! Splits a dhcpd.conf and the files that it includes into statements, as dhcpd.conf(5) describes them.

use crate::import::draft::{Remarks, Unreadable};
use crate::import::files::{Files, MAX_DEPTH};

/// A word, or the text between two quotes with its escapes.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) text: String,
    pub(super) is_quoted: bool,
}

/// Words that end with a semicolon, or with further statements in braces.
#[derive(Debug)]
pub(super) struct Statement {
    pub(super) line: usize,
    pub(super) words: Vec<Word>,
    pub(super) block: Option<Vec<Statement>>,
}

impl Statement {
    /// Returns the words that follow these keywords, if it begins with them.
    pub(super) fn after(&self, keywords: &[&str]) -> Option<&[Word]> {
        let (start, rest) = self.words.split_at_checked(keywords.len())?;
        start.iter().zip(keywords).all(|(word, keyword)| word.is(keyword)).then_some(rest)
    }

    /// Whether a missing `;` has joined this statement with a following one about a host, which the import would then lose.
    fn lacks_semicolon(&self) -> bool {
        let rest = self.words.get(1..).unwrap_or_default();
        let has_host = matches!(rest, [.., word, _] if word.is("host")) && self.block.is_some();
        has_host
            || rest.iter().any(|word| word.is("fixed-address"))
            || rest.windows(2).any(|pair| matches!(pair, [a, b] if a.is("hardware") && b.is("ethernet")))
    }
}

impl Word {
    fn is(&self, keyword: &str) -> bool {
        !self.is_quoted && self.text.eq_ignore_ascii_case(keyword)
    }

    /// Returns the bytes of a quoted text, in which `\001` and `\x01` stand for one.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut rest = self.text.as_bytes();
        let number = |digits: &[u8], radix| u8::from_str_radix(std::str::from_utf8(digits).ok()?, radix).ok();
        while let Some(&first) = rest.first() {
            let (byte, length) = match rest {
                [b'\\', a @ b'0'..=b'3', b, c, ..] => (number(&[*a, *b, *c], 8), 4),
                [b'\\', b'x', a, b, ..] => (number(&[*a, *b], 16), 4),
                [b'\\', b't', ..] => (Some(b'\t'), 2),
                [b'\\', b'r', ..] => (Some(b'\r'), 2),
                [b'\\', b'n', ..] => (Some(b'\n'), 2),
                [b'\\', b'b', ..] => (Some(8), 2),
                [b'\\', other, ..] => (Some(*other), 2),
                _ => (Some(first), 1),
            };
            bytes.extend(byte);
            rest = rest.get(length..).unwrap_or_default();
        }
        bytes
    }
}

enum Token {
    Word(Word),
    Open,
    Close,
    Semicolon,
}

/// The rest of one file.
struct Tokens<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Tokens<'a> {
    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn take_until(&mut self, is_end: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(is_end).unwrap_or(self.rest.len()))
    }

    /// Returns the next token. Commas count as spaces.
    fn next(&mut self) -> Result<Option<Token>, Unreadable> {
        let is_space = |c: char| c.is_whitespace() || c == ',';
        self.take_until(|c| !is_space(c));
        while self.rest.starts_with('#') {
            self.take_until(|c| c == '\n');
            self.take_until(|c| !is_space(c));
        }
        let token = match self.rest.chars().next() {
            None => return Ok(None),
            Some('{') => Token::Open,
            Some('}') => Token::Close,
            Some(';') => Token::Semicolon,
            Some('"') => Token::Word(self.quoted()?),
            Some(_) => {
                let text = self.take_until(|c| is_space(c) || "{};\"#".contains(c)).to_owned();
                return Ok(Some(Token::Word(Word { text, is_quoted: false })));
            }
        };
        self.take(1);
        Ok(Some(token))
    }

    /// Reads up to the closing quote.
    fn quoted(&mut self) -> Result<Word, Unreadable> {
        self.take(1);
        let mut is_escaped = false;
        let end = self.rest.find(|c: char| {
            let is_end = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        });
        let end =
            end.ok_or_else(|| (self.line, "a quote is never closed, here or earlier: close it".to_owned()))?;
        Ok(Word { text: self.take(end).to_owned(), is_quoted: true })
    }
}

/// Returns the statements of `text`, with those of an included file in the place of its `include`.
pub(super) fn parse(
    text: &str,
    files: &mut Files<'_>,
    remarks: &mut Remarks,
) -> Result<Vec<Statement>, Unreadable> {
    Parser { files, remarks }.statements(&mut Tokens { rest: text, line: 1 }, None, 0)
}

struct Parser<'a, 'b> {
    files: &'a mut Files<'b>,
    remarks: &'a mut Remarks,
}

impl Parser<'_, '_> {
    /// Reads to the end of the block that began in the line `opened`, or else of the file.
    fn statements(
        &mut self,
        tokens: &mut Tokens<'_>,
        opened: Option<usize>,
        depth: usize,
    ) -> Result<Vec<Statement>, Unreadable> {
        let no_semicolon = |line| Err((line, "this statement lacks its `;`: add it".to_owned()));
        if depth > MAX_DEPTH {
            return Err((
                tokens.line,
                "the blocks are nested too deeply: close the earlier ones with `}`".into(),
            ));
        }
        let mut all = Vec::new();
        let mut words: Vec<Word> = Vec::new();
        let mut line = tokens.line;
        loop {
            let token = tokens.next()?;
            if words.is_empty() {
                line = tokens.line;
            }
            // As in `option routes code 121 = array of { ip-address, ip-address };`.
            let is_definition =
                matches!(words.as_slice(), [option, _, code, ..] if option.is("option") && code.is("code"));
            let block = match (token, opened) {
                (Some(Token::Word(word)), _) => {
                    words.push(word);
                    continue;
                }
                (Some(Token::Open | Token::Close), _) if is_definition => continue,
                (Some(Token::Open), _) => Some(self.statements(tokens, Some(line), depth + 1)?),
                (Some(Token::Semicolon), _) if words.is_empty() => continue,
                (Some(Token::Semicolon), _) => None,
                (Some(Token::Close) | None, _) if !words.is_empty() => return no_semicolon(line),
                (Some(Token::Close), Some(_)) | (None, None) => return Ok(all),
                (Some(Token::Close), None) => {
                    return Err((line, "this `}` closes nothing: remove it".into()));
                }
                (None, Some(opened)) => return Err((opened, "this block is never closed: add a `}`".into())),
            };
            let statement = Statement { line, words: std::mem::take(&mut words), block };
            match statement.after(&["include"]) {
                _ if statement.lacks_semicolon() => return no_semicolon(line),
                Some([path]) => all.extend(self.include(&path.text, line, depth)?),
                Some([_, ..]) => return no_semicolon(line),
                _ => all.push(statement),
            }
        }
    }

    fn include(&mut self, path: &str, line: usize, depth: usize) -> Result<Vec<Statement>, Unreadable> {
        match self.files.open(path, depth) {
            Ok(Some(file)) => {
                return self.statements(
                    &mut Tokens { rest: &file.text, line: file.first_line },
                    None,
                    depth + 1,
                );
            }
            Ok(None) => {
                self.remarks.note(line, "include", path, "a file is read only where it is included first");
            }
            Err(why) => self.remarks.error(line, "include", "", &why),
        }
        Ok(Vec::new())
    }
}
