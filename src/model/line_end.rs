//! Finds where the kernel stops reading arguments: at `--`, or at a quote that is never closed (`next_arg` in lib/cmdline.c).

use linux::module_index::rules::parameters as words;

/// Checks that the kernel would read the arguments that the fabric appends to `text`.
pub fn check_end(text: &str) -> Result<(), String> {
    check_quotes(text)?;
    if words(text).any(is_end_marker) {
        return Err("`--` would hide the arguments that the fabric appends: remove it, because the kernel passes the \
                    words that it does not know to init anyway"
            .to_owned());
    }
    Ok(())
}

/// Checks that `text` closes its quotes.
///
/// # Errors
/// With the argument that would swallow all later ones.
pub fn check_quotes(text: &str) -> Result<(), String> {
    match words(text).find(|word| is_open(word)) {
        Some(word) => {
            Err(format!("the quote in `{}` would swallow all later arguments: close it", word.trim_end()))
        }
        None => Ok(()),
    }
}

/// Returns the arguments before `--` or before one with an open quote, so that others can follow them.
///
/// Configurations and releases that are already signed may contain `--` or an open quote.
pub fn appendable(text: &str) -> String {
    words(text).take_while(|word| !is_end_marker(word) && !is_open(word)).collect::<Vec<_>>().join(" ")
}

/// Whether the kernel passes the words behind this one to init. It removes the quotes around a word first.
pub fn is_end_marker(word: &str) -> bool {
    matches!(word, "--" | "\"--\"")
}

fn is_open(word: &str) -> bool {
    word.matches('"').count() % 2 == 1
}
