//! Prepares the text of a template for the engine.
//!
//! Ansible reads options from a first line `#jinja2:`. It also has three expressions that the engine lacks. They are
//! rewritten into filters, within their lines, so that errors keep their line numbers:
//!
//! | written | becomes | because |
//! |---|---|---|
//! | `a.b \| default(1)`, `a.b is defined` | `(a\|_or_empty).b …` | `a` may be undefined, too |
//! | `'%d' % n` | `'%d'\|_percent(n)` | `%` is only for numbers |
//! | `[]`, `{}` | `([]\|_mutable)` | values cannot change; only in templates that call `append` or the like |

use std::collections::BTreeMap;
use std::ops::Range;

use minijinja::formatting::{FormatStyle, format};
use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Tuple;
use minijinja::{Environment, Error, State, Value};

use super::methods;

/// Begins a first line with options.
const HEADER: &str = "#jinja2:";
/// Words in an expression that are not values.
pub(super) const KEYWORDS: [&str; 7] = ["and", "or", "not", "in", "is", "if", "else"];

/// How white space around blocks is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Whitespace {
    trim_blocks: bool,
    lstrip_blocks: bool,
}

impl Whitespace {
    pub(super) fn syntax(self) -> SyntaxConfig {
        let mut builder = SyntaxConfig::builder();
        builder.trim_blocks(self.trim_blocks).lstrip_blocks(self.lstrip_blocks).keep_trailing_newline(true);
        // Building fails only for custom delimiters, and none are set.
        builder.build().unwrap_or_default()
    }
}

/// Whether the first line of a template has options.
pub(super) fn has_header(text: &str) -> bool {
    text.starts_with(HEADER)
}

/// Returns the options of a template: Ansible's defaults, and those of its first line. Also returns an unknown one.
pub(super) fn whitespace(text: &str) -> (Whitespace, Option<&str>) {
    let mut whitespace = Whitespace { trim_blocks: true, lstrip_blocks: false };
    let mut unknown = None;
    let options = text.strip_prefix(HEADER).and_then(|rest| rest.lines().next()).unwrap_or_default();
    for option in options.split(',').map(str::trim).filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once(':').unwrap_or_default();
        // Ansible takes any quoted word for true, even "False".
        let is_true = value.trim().trim_matches(['"', '\'']).eq_ignore_ascii_case("true");
        match (name.trim(), is_true || value.trim() == "False") {
            ("trim_blocks", true) => whitespace.trim_blocks = is_true,
            ("lstrip_blocks", true) => whitespace.lstrip_blocks = is_true,
            _ => unknown = Some(option),
        }
    }
    (whitespace, unknown)
}

/// Returns a template without its line of options.
pub(super) fn body(text: &str) -> &str {
    if has_header(text) { text.split_once('\n').map_or("", |(_, rest)| rest) } else { text }
}

/// Returns a template without its line of options, and with the expressions rewritten.
pub(super) fn prepare(text: &str, whitespace: Whitespace) -> String {
    let text = body(text);
    // The engine reports a syntax error better in the original.
    let Some(tokens) = Tokens::of(text, whitespace) else { return text.to_owned() };
    let mut edits = Vec::new();
    let is_mutating = (0..tokens.all.len()).any(|at| tokens.is_mutation(at));
    for at in 0..tokens.all.len() {
        tokens.rewrite_percent(at, &mut edits);
        tokens.rewrite_chain(at, &mut edits);
        if is_mutating {
            tokens.rewrite_literal(at, &mut edits);
        }
    }
    // Where two expressions end together, the inner one closes first. It was found later.
    edits.reverse();
    edits.sort_by_key(|(at, _)| (at.start, at.end));
    let mut result = String::new();
    let mut done = 0;
    for (at, new) in edits {
        result.extend([text.get(done..at.start).unwrap_or_default(), new]);
        done = at.end;
    }
    result + text.get(done..).unwrap_or_default()
}

/// Byte ranges with the text that replaces them.
type Edits = Vec<(Range<usize>, &'static str)>;

/// The tokens of a template, which the methods address by index.
struct Tokens<'a> {
    all: Vec<(Token<'a>, Range<usize>)>,
    /// The closing bracket for each opening one.
    closers: BTreeMap<usize, usize>,
}

impl<'a> Tokens<'a> {
    fn of(text: &'a str, whitespace: Whitespace) -> Option<Self> {
        let mut all = Vec::new();
        let mut closers = BTreeMap::new();
        let mut open = Vec::new();
        for token in tokenize(text, false, whitespace.syntax()) {
            let (token, span) = token.ok()?;
            match token {
                Token::BracketOpen | Token::ParenOpen | Token::BraceOpen => open.push(all.len()),
                Token::BracketClose | Token::ParenClose | Token::BraceClose => {
                    closers.insert(open.pop()?, all.len());
                }
                _ => {}
            }
            all.push((token, span.start_offset as usize..span.end_offset as usize));
        }
        open.is_empty().then_some(Self { all, closers })
    }

    fn get(&self, at: usize) -> Option<&Token<'a>> {
        self.all.get(at).map(|(token, _)| token)
    }

    fn before(&self, at: usize) -> Option<&Token<'a>> {
        self.get(at.checked_sub(1)?)
    }

    fn word(&self, at: usize) -> Option<&'a str> {
        match self.get(at)? {
            Token::Ident(word) => Some(word),
            _ => None,
        }
    }

    fn span(&self, at: usize) -> Range<usize> {
        self.all.get(at).map_or_default(|(_, span)| span.clone())
    }

    /// Returns the empty range in front of a token.
    fn start(&self, at: usize) -> Range<usize> {
        self.span(at).start..self.span(at).start
    }

    /// Returns the empty range behind a token.
    fn end(&self, at: usize) -> Range<usize> {
        self.span(at).end..self.span(at).end
    }

    /// Whether a token is a name, and neither a keyword nor the name of a statement.
    fn is_name(&self, at: usize) -> bool {
        let is_keyword = |word| KEYWORDS.contains(&word) && !matches!(self.before(at), Some(Token::Dot));
        self.word(at).is_some_and(|word| !is_keyword(word))
            && !matches!(self.before(at), Some(Token::BlockStart))
    }

    /// Returns the last token of the attribute or subscript that follows the token `at`.
    fn access_after(&self, at: usize) -> Option<usize> {
        match self.get(at + 1)? {
            Token::Dot => Some(at + 2),
            Token::BracketOpen => self.closers.get(&(at + 1)).copied(),
            _ => None,
        }
    }

    /// Rewrites a chain of attributes that begins at `at`, if it is allowed to be undefined.
    fn rewrite_chain(&self, at: usize, edits: &mut Edits) {
        if !self.is_name(at) || matches!(self.before(at), Some(Token::Dot | Token::Pipe)) {
            return;
        }
        let mut ends: Vec<usize> = std::iter::successors(Some(at), |end| self.access_after(*end)).collect();
        let next = ends.pop().unwrap_or(at) + 1;
        let may_be_undefined = match (self.get(next), self.word(next + 1), self.word(next + 2)) {
            (Some(Token::Pipe), Some(filter), _) => ["default", "d"].contains(&filter),
            (Some(Token::Ident("is")), Some("not"), Some(test))
            | (Some(Token::Ident("is")), Some(test), _) => ["defined", "undefined"].contains(&test),
            _ => false,
        };
        for end in ends.into_iter().filter(|_| may_be_undefined) {
            edits.extend([(self.start(at), "("), (self.end(end), "|_or_empty)")]);
        }
    }

    /// Rewrites a `%` at `at` that follows a string.
    fn rewrite_percent(&self, at: usize, edits: &mut Edits) {
        if !matches!(
            (self.before(at), self.get(at)),
            (Some(Token::Str(_) | Token::String(_)), Some(Token::Mod))
        ) {
            return;
        }
        let first = at + 1 + usize::from(matches!(self.get(at + 1), Some(Token::Minus)));
        // Attributes, calls and filters bind more tightly than `%`.
        let next = |end: &usize| match self.get(end + 1)? {
            Token::Pipe => Some(end + 2),
            Token::ParenOpen => self.closers.get(&(end + 1)).copied(),
            _ => self.access_after(*end),
        };
        let last = std::iter::successors(Some(*self.closers.get(&first).unwrap_or(&first)), next).last();
        if let Some(last) = last.filter(|last| *last < self.all.len()) {
            edits.extend([(self.span(at), "|_percent("), (self.end(last), ")")]);
        }
    }

    /// Whether a call of a method that changes its list or dictionary begins at `at`.
    fn is_mutation(&self, at: usize) -> bool {
        matches!((self.get(at), self.get(at + 2)), (Some(Token::Dot), Some(Token::ParenOpen)))
            && self.word(at + 1).is_some_and(|method| methods::MUTATING.contains(&method))
    }

    /// Rewrites a list or dictionary that begins at `at`.
    fn rewrite_literal(&self, at: usize, edits: &mut Edits) {
        let follows_value = || match self.before(at) {
            Some(Token::BracketClose | Token::ParenClose | Token::BraceClose) => true,
            Some(Token::Str(_) | Token::String(_) | Token::Int(_)) => true,
            _ => self.is_name(at.saturating_sub(1)),
        };
        if matches!(self.get(at), Some(Token::BracketOpen | Token::BraceOpen))
            && !follows_value()
            && let Some(last) = self.closers.get(&at)
        {
            edits.extend([(self.start(at), "("), (self.end(*last), "|_mutable)")]);
        }
    }
}

/// Adds the filters that rewritten templates use.
pub(super) fn register(environment: &mut Environment<'static>) {
    environment.add_filter("_or_empty", |value: Value| {
        if value.is_undefined() { Value::from(BTreeMap::<String, Value>::new()) } else { value }
    });
    environment.add_filter("_percent", percent);
    environment.add_filter("_mutable", methods::mutable);
}

fn percent(state: &mut State<'_, '_>, text: &str, values: Value) -> Result<String, Error> {
    let is_tuple = values.downcast_object_ref::<Tuple>().is_some();
    let values = if is_tuple { values.try_iter()?.collect() } else { vec![values] };
    super::filters::require_all(state, &values)?;
    format(FormatStyle::Printf, text, &values)
}
