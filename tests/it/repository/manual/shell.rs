//! Splits shell text into commands and words. It expands nothing, and runs nothing.

use std::mem::take;
use std::str::Chars;

/// Returns the words of each simple command, without comments and redirections.
///
/// A quoted word that names the program is split too, as in `sh -c '…'` and `"$(…)"`.
pub(super) fn commands(script: &str) -> Vec<Vec<String>> {
    let mut splitter = Splitter::default();
    let mut letters = script.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => splitter.word.extend(letters.next().filter(|next| *next != '\n')),
            '\'' => splitter.word.extend(letters.by_ref().take_while(|next| *next != '\'')),
            '"' => splitter.word += &double_quoted(&mut letters),
            '#' if splitter.word.is_empty() => {
                letters.find(|next| *next == '\n');
                splitter.end_command();
            }
            '<' | '>' => {
                splitter.end_word();
                splitter.is_redirection = true;
            }
            ';' | '&' | '|' | '(' | ')' | '`' | '\n' => splitter.end_command(),
            ' ' | '\t' => splitter.end_word(),
            _ => splitter.word.push(letter),
        }
    }
    splitter.end_command();
    let mut all = splitter.commands;
    let scripts = all.iter().flatten().filter(|word| word.contains("bootfabric ") && *word != script);
    let inner: Vec<_> = scripts.flat_map(|word| commands(word)).collect();
    all.extend(inner);
    all
}

/// Reads up to the closing double quote.
fn double_quoted(letters: &mut Chars<'_>) -> String {
    let mut text = String::new();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => break,
            '\\' => text.extend(letters.next()),
            _ => text.push(letter),
        }
    }
    text
}

#[derive(Default)]
struct Splitter {
    commands: Vec<Vec<String>>,
    words: Vec<String>,
    word: String,
    /// Whether the next word is the file of a redirection.
    is_redirection: bool,
}

impl Splitter {
    fn end_word(&mut self) {
        let word = take(&mut self.word);
        if !word.is_empty() && !take(&mut self.is_redirection) {
            self.words.push(word);
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        self.is_redirection = false;
        if !self.words.is_empty() {
            self.commands.push(take(&mut self.words));
        }
    }
}

#[test]
fn commands_are_split_as_by_a_shell() {
    let script = "a 'b c' \\\n  \"d\\\"\" >e f | g#h # it's\nsh -c 'bootfabric i; j'";
    let found: Vec<_> = commands(script).iter().map(|words| words.join("/")).collect();
    assert_eq!(found, ["a/b c/d\"/f", "g#h", "sh/-c/bootfabric i; j", "bootfabric/i", "j"]);
}
