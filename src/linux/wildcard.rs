//! Matches names against patterns with `*`, `?` and `[…]`, as glob(7) defines them. A backslash is an ordinary character.
//!
//! Other programs define these patterns, and accept a few forms that the `glob` crate refuses or reads differently.

use std::path::PathBuf;

use glob::Pattern;

/// Whether `pattern` matches all of `text`. At worst, the time is the product of their lengths.
pub fn matches(pattern: &str, text: &str) -> bool {
    compile(pattern).is_some_and(|pattern| pattern.matches(text))
}

/// Whether `pattern` matches the file name `name`. Only a pattern that begins with a dot matches a hidden file.
pub fn matches_file(pattern: &str, name: &str) -> bool {
    name.starts_with('.') == pattern.starts_with('.') && matches(pattern, name)
}

/// Returns the existing paths that match `pattern`. Directories that cannot be read are skipped.
pub fn paths(pattern: &str) -> Vec<PathBuf> {
    let found = compile(pattern).and_then(|pattern| glob::glob(pattern.as_str()).ok());
    found.into_iter().flatten().flatten().collect()
}

/// Compiles a pattern in which `[^` means `[!`, `**` means `*`, and a `[` that is never closed stands for itself.
fn compile(pattern: &str) -> Option<Pattern> {
    let mut pattern = pattern.replace("[^", "[!");
    while pattern.contains("**") {
        pattern = pattern.replace("**", "*");
    }
    let unclosed = match Pattern::new(&pattern) {
        Ok(compiled) => return Some(compiled),
        Err(error) => pattern.char_indices().nth(error.pos)?.0,
    };
    let (valid, rest) = pattern.split_at_checked(unclosed)?;
    Pattern::new(&format!("{valid}{}", rest.replace('[', "[[]"))).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_a_shell() {
        for (pattern, text, other) in [
            ("*.conf", "a.conf", "a.conf.old"),
            ("a?c*c", "abcbc", "acc"),
            ("", "", "a"),
            ("[0-9]*", "50-a", "a"),
            ("[!a-c.]", "d", "."),
            ("[^a-c]", "d", "b"),
            ("[]a]", "]", "b"),
            ("[!]]", "x", "]"),
            ("ä[a[b*", "ä[a[bc", "äa"),
            ("a***b", "a/b", "a"),
            ("**b", "ab", "a"),
            (r"site\*", r"site\ann", "site*"),
        ] {
            assert!(matches(pattern, text) && !matches(pattern, other), "{pattern}");
        }
        assert!(matches_file(".*", ".a") && !matches_file("*", ".a"));
    }

    #[test]
    fn many_stars_take_no_time() {
        assert!(!matches(&"*a".repeat(2000), &"a".repeat(1999)));
        assert!(!matches(&format!("{}b", "*a".repeat(100)), &"a".repeat(2000)));
        assert!(matches(&"*a".repeat(2000), &"a".repeat(2000)));
    }
}
