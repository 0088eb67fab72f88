//! Parses request targets (RFC 9112 section 3.2).

use percent_encoding::percent_decode_str;

use crate::files::{NameError, boot_file_name};

/// Why a target is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// Neither `/path` nor `http://host/path`.
    #[error("the request target is not a path")]
    NotAPath,
    /// The decoded name is not served.
    #[error(transparent)]
    Name(#[from] NameError),
}

/// Splits a target into the file name (decoded, without leading slashes) and the query (undecoded, without `?`).
///
/// # Errors
/// [`TargetError`]
pub fn parse(target: &str) -> Result<(String, String), TargetError> {
    let path = origin_form(target).ok_or(TargetError::NotAPath)?;
    let path = path.split('#').next().unwrap_or(path);
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let name = boot_file_name(&percent_decode_str(path).collect::<Vec<_>>())?;
    Ok((name, query.to_owned()))
}

/// Returns the decoded names and values of a query.
///
/// A `+` is no space here: iPXE and firmware send values without escaping them.
#[must_use]
pub fn fields(query: &str) -> Vec<(String, String)> {
    form_urlencoded::parse(query.replace('+', "%2B").as_bytes()).into_owned().collect()
}

/// Returns the decoded value of the first field of a query that has this `name`.
#[must_use]
pub fn field(query: &str, name: &str) -> Option<String> {
    fields(query).into_iter().find_map(|(key, value)| (key == name).then_some(value))
}

/// Returns `/path?query` of a target in origin form or absolute form: servers must accept both.
fn origin_form(target: &str) -> Option<&str> {
    if target.starts_with('/') {
        return Some(target);
    }
    let (scheme, rest) = target.split_once("://")?;
    if !scheme.eq_ignore_ascii_case("http") {
        return None;
    }
    Some(rest.find(['/', '?']).and_then(|path| rest.get(path..)).unwrap_or("/"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ok(name: &str, query: &str) -> Result<(String, String), TargetError> {
        Ok((name.into(), query.into()))
    }

    #[test]
    fn names_and_queries() {
        assert_eq!(parse("/boot.ipxe?mac=52:54&x=%20"), ok("boot.ipxe", "mac=52:54&x=%20"));
        assert_eq!(parse("//a%20b/c+d"), ok("a b/c+d", ""));
        assert_eq!(parse("http://192.0.2.1:80/vmlinuz"), ok("vmlinuz", ""));
        assert_eq!(parse("HTTP://host"), ok("", ""));
        assert_eq!(parse("http://host?q"), ok("", "q"));
        assert_eq!(parse("/"), ok("", ""));
        assert_eq!(parse("/a%zz%2"), ok("a%zz%2", ""));
        assert_eq!(parse("/%252e%252e/x"), ok("%2e%2e/x", ""));
    }

    #[test]
    fn a_field_is_decoded_but_keeps_its_plus() {
        let value = |name| field("xmac=0&mac=52%3A54%3a00:01&version=1+ab12&uuid=&mac=2", name);
        assert_eq!(value("mac").unwrap(), "52:54:00:01");
        assert_eq!(value("version").unwrap(), "1+ab12");
        assert_eq!([value("uuid"), value("arch")], [Some(String::new()), None]);
    }

    #[test]
    fn invalid_targets_are_refused() {
        assert_eq!(parse("*"), Err(TargetError::NotAPath));
        assert_eq!(parse("ftp://host/a"), Err(TargetError::NotAPath));
        for target in ["/../x", "/a/%2e%2E/x", "/a%00", "/a%5cb", "/a%0d%0aX: y", "/..%2fx"] {
            assert_eq!(parse(target), Err(TargetError::Name(NameError::Unsafe)), "{target}");
        }
        assert_eq!(parse("/%ff"), Err(TargetError::Name(NameError::NotText)));
    }

    proptest! {
        #[test]
        fn no_target_panics(target in "\\PC{0,40}") {
            let _ = parse(&target);
        }
    }
}
