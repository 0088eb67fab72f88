//! A YAML document as a tree of texts with their lines. Nothing is read as a number: `00:11:22:33:44:55` stays as it is.

use std::collections::{BTreeMap, HashMap};

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

/// The line at which a file cannot be read, and the reason.
pub(crate) type Unreadable = (usize, String);

/// Deepest nesting. Warewulf needs 7 levels.
const MAX_DEPTH: usize = 32;
/// Most bytes that anchors and aliases may copy, which bounds the memory that a small file can claim.
const MAX_COPIED: usize = 64 << 20;

/// A value, and the line of its key.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) line: usize,
    pub(crate) value: Value,
}

#[derive(Debug, Clone)]
pub(crate) enum Value {
    /// Empty for `null`.
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

impl Node {
    /// Returns about how many bytes it takes, and its depth.
    fn size(&self) -> (usize, usize) {
        let add = |(bytes, depth): (usize, usize), (key, node): (usize, &Node)| {
            let (more, below) = node.size();
            (bytes + key + more, depth.max(below + 1))
        };
        let own = (size_of::<Self>(), 0);
        match &self.value {
            Value::Text(text) => (own.0 + text.len(), 0),
            Value::List(all) => all.iter().map(|node| (0, node)).fold(own, add),
            Value::Map(all) => all.iter().map(|(key, node)| (key.len(), node)).fold(own, add),
        }
    }
}

/// Parses a file with one document.
pub(crate) fn parse(text: &str) -> Result<Node, Unreadable> {
    let mut reader = Reader { parser: Parser::new_from_str(text), anchors: HashMap::new(), copied: 0 };
    let mut document: Option<Node> = None;
    loop {
        match reader.next()? {
            (Event::StreamEnd, _) => return document.ok_or_else(|| (1, "the file is empty".into())),
            (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
            (event, line) => match reader.node(event, line, 0)? {
                Node { value: Value::Text(text), .. } if text.is_empty() => {}
                _ if document.is_some() => {
                    return Err((line, "a second document begins: remove the `---`".into()));
                }
                node => document = Some(node),
            },
        }
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    copied: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), Unreadable> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err((error.marker().line(), format!("this is not YAML: {}", error.info()))),
            None => Ok((Event::StreamEnd, 1)),
        }
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Node, Unreadable> {
        let too_large = || (line, "the file is nested too deeply, or its aliases are too large".to_owned());
        let (value, anchor) = match event {
            _ if depth > MAX_DEPTH => return Err(too_large()),
            Event::Scalar(text, style, anchor, _) => {
                let is_null = style == ScalarStyle::Plain && matches!(&*text, "~" | "null" | "Null" | "NULL");
                (Value::Text(if is_null { String::new() } else { text.trim().to_owned() }), anchor)
            }
            Event::SequenceStart(anchor, _) => (Value::List(self.list(depth + 1)?), anchor),
            Event::MappingStart(anchor, _) => (Value::Map(self.map(depth + 1)?), anchor),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).ok_or_else(too_large)?;
                let (bytes, below) = node.size();
                self.copied += bytes;
                let fits = self.copied <= MAX_COPIED && depth + below <= MAX_DEPTH;
                return if fits { Ok(node.clone()) } else { Err(too_large()) };
            }
            _ => return Err((line, "this is not YAML: a value is missing".into())),
        };
        let node = Node { line, value };
        if anchor != 0 {
            self.copied += node.size().0;
            if self.copied > MAX_COPIED {
                return Err(too_large());
            }
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Node>, Unreadable> {
        let mut all = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(all),
                (event, line) => all.push(self.node(event, line, depth)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<BTreeMap<String, Node>, Unreadable> {
        let mut all = BTreeMap::new();
        let mut merged = Vec::new();
        loop {
            let (event, line) = self.next()?;
            if event == Event::MappingEnd {
                break;
            }
            let Value::Text(key) = self.node(event, line, depth)?.value else {
                return Err((line, "this key is not a text".into()));
            };
            let (event, _) = self.next()?;
            let node = self.node(event, line, depth)?;
            if key == "<<" {
                merged.extend(if let Value::List(several) = node.value { several } else { vec![node] });
            } else if let Some(Node { line: first, .. }) = all.insert(key.clone(), Node { line, ..node }) {
                return Err((line, format!("line {first} has `{key}` too: remove one")));
            }
        }
        // `<<: *other` adds the keys that this map lacks.
        for Node { line, value } in merged {
            let Value::Map(other) = value else { return Err((line, "`<<` needs a map".into())) };
            for (key, node) in other {
                all.entry(key).or_insert(node);
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_cannot_claim_much_memory_or_stack() {
        let levels = (1..30).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}, *a{0}, *a{0}]\n", n - 1));
        let many = format!("a0: &a0 {}\n{}", "x".repeat(10_000), levels.collect::<String>());
        for text in [many.as_str(), "- ".repeat(1000).as_str(), "a: &a [*a]"] {
            assert!(parse(text).unwrap_err().1.contains("nested too deeply"));
        }
        assert_eq!(
            parse("a: 1\nb:\n  c: 2\na: 3\n").unwrap_err(),
            (4, "line 1 has `a` too: remove one".into())
        );
    }
}
