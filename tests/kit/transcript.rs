//! Writes down a command and all that it has printed, for `insta::assert_snapshot!`.
//!
//! What differs between two runs becomes a placeholder: the working directory, ids, dates and the program's version.

use std::path::Path;
use std::process::Output;
use std::sync::LazyLock;

use regex_lite::Regex;

/// Patterns of what differs between two runs, with their placeholders.
static VARYING: LazyLock<[(Regex, &str); 2]> = LazyLock::new(|| {
    [(r"\b[0-9a-f]{8,}\b", "[ID]"), (r"\b\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d)?(Z| UTC)?", "[TIME]")]
        .map(|(pattern, placeholder)| (Regex::new(pattern).unwrap(), placeholder))
});

/// Returns the transcript of `bootfabric WORDS`, which has run in `directory`.
pub fn of(words: &str, output: &Output, directory: &Path) -> String {
    let mut text = format!("$ bootfabric {words}\n");
    for (name, printed) in [("stdout", &output.stdout), ("stderr", &output.stderr)] {
        if !printed.is_empty() {
            text += &format!("--- {name}\n{}\n", String::from_utf8_lossy(printed).trim_end());
        }
    }
    text += &format!("--- {}\n\n", output.status);
    text = text.replace(directory.to_str().unwrap(), "[DIR]");
    text = text.replace(concat!("bootfabric ", env!("CARGO_PKG_VERSION")), "bootfabric [VERSION]");
    for (pattern, placeholder) in VARYING.iter() {
        text = pattern.replace_all(&text, *placeholder).into_owned();
    }
    text
}
