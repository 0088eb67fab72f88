//! Repairs kernel arguments that were copied from GRUB's configuration.
//!
//! GRUB removes backslashes and quotes before the kernel gets its line. iPXE passes them on.

/// The characters that need a backslash in GRUB's configuration, or in the shell script that writes it.
const ESCAPED: &str = ";$&|<>\"";

/// Returns `word` as GRUB would pass it on. Quotes around a text with spaces stay, because the kernel needs them.
pub fn mended(word: &str) -> String {
    let mut word = word.to_owned();
    for letter in ESCAPED.chars() {
        let escaped = format!("\\{letter}");
        // The shell script needs further backslashes.
        while word.contains(&escaped) {
            word = word.replace(&escaped, &letter.to_string());
        }
    }
    if let Some(inner) = unquoted(&word) {
        return inner.to_owned();
    }
    match word.split_once('=').and_then(|(key, value)| Some((key, unquoted(value)?))) {
        // An empty value in quotes stays: `acpi_osi=""` is written that way.
        Some((key, value)) if !value.is_empty() => format!("{key}={value}"),
        _ => word,
    }
}

/// Returns the name of a variable that GRUB would have replaced in `word`.
pub fn variable(word: &str) -> Option<&str> {
    let (_, rest) = word.split_once('$')?;
    let name = rest.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').next()?;
    // Password hashes have `$y$`, and `memmap=` has `$0x`.
    let is_name = name.starts_with(|letter: char| letter.is_ascii_alphabetic()) && !rest.contains('$');
    is_name.then_some(name)
}

/// Replaces the single quotes around a text with spaces by double quotes, the only ones that the kernel knows.
pub fn with_double_quotes(line: &str) -> String {
    let parts: Vec<&str> = line.split('\'').collect();
    let mut mended = String::new();
    let mut rest = parts.as_slice();
    while let [before, quoted, after, ..] = rest {
        let starts_word = before.ends_with([' ', '=']) || before.is_empty() && mended.is_empty();
        let ends_word = after.is_empty() || after.starts_with(' ');
        let is_argument = starts_word && ends_word && quoted.contains(' ') && !quoted.contains('"');
        let quote = if is_argument { '"' } else { '\'' };
        mended.push_str(&format!("{before}{quote}{quoted}{quote}"));
        rest = rest.get(2..).unwrap_or_default();
    }
    mended + &rest.join("'")
}

fn unquoted(text: &str) -> Option<&str> {
    let quote = text.chars().next().filter(|letter| matches!(letter, '"' | '\''))?;
    let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
    (!inner.contains(quote)).then_some(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_only_grub_needs_is_removed() {
        for word in [r"ds=nocloud\;s=u", r#""ds=nocloud;s=u""#, "'ds=nocloud;s=u'", r#"ds="nocloud;s=u""#] {
            assert_eq!(mended(word), "ds=nocloud;s=u");
        }
        assert_eq!(mended(r"memmap=4G\\\$0x100"), "memmap=4G$0x100");
        assert_eq!(with_double_quotes("'a=b c' d='e f' g='h' it's"), r#""a=b c" d="e f" g='h' it's"#);
        for word in [r"inst.stage2=hd:LABEL=Rocky\x209", r#"acpi_osi="Windows"#, r#"2020""#, r#"j={"a":1}"#] {
            assert_eq!(mended(word), word);
        }
    }

    #[test]
    fn variables_are_named() {
        assert_eq!(variable("BOOTIF=01-$net_default_mac"), Some("net_default_mac"));
        assert_eq!([variable("memmap=4G$0x100"), variable("pw=$y$j9T$abc")], [None, None]);
    }
}
