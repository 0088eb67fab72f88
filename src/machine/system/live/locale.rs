//! Compiles a locale that the image has only the sources of (localedef(1)).

use linux::command::{execute, is_installed, output};

use super::TIMEOUT;

/// Makes sure that programs find the locale `name`.
pub(super) async fn provide(name: &str) -> Result<(), String> {
    // musl has no such program, and accepts every name.
    if !is_installed("locale") {
        return Ok(());
    }
    let listed = output(&["locale", "-a"], TIMEOUT).await.map_err(|failed| failed.why)?;
    if listed.lines().any(|known| normalised(known) == normalised(name)) {
        return Ok(());
    }
    let (source, charset) = parts(name);
    let compiled = execute(&["localedef", "-i", &source, "-f", charset, name], TIMEOUT).await;
    compiled.map_err(|failed| {
        format!("correct the name, or add the package locales or glibc-langpack to the image: {failed}")
    })
}

/// Returns the name with its character set as `locale -a` prints it: `en_US.utf8`.
fn normalised(name: &str) -> String {
    let (language, rest) = name.split_once('.').unwrap_or((name, ""));
    format!("{language}.{}", rest.to_lowercase().replace('-', ""))
}

/// Splits `LANGUAGE.CHARSET@MODIFIER` into the name of its source and that of its character map.
fn parts(name: &str) -> (String, &str) {
    let (start, modifier) = name.split_at(name.find('@').unwrap_or(name.len()));
    let (language, charset) = start.split_once('.').unwrap_or((start, "UTF-8"));
    let is_utf8 = charset.replace('-', "").eq_ignore_ascii_case("utf8");
    (format!("{language}{modifier}"), if is_utf8 { "UTF-8" } else { charset })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_locale_of_the_system_is_found_by_any_spelling() {
        assert_eq!(provide("C.UTF-8").await, Ok(()));
        assert_eq!(normalised("en_US.UTF-8"), normalised("en_US.utf8"));
        assert_eq!(parts("sr_RS.utf8@latin"), ("sr_RS@latin".to_owned(), "UTF-8"));
    }
}
