//! Keeps the user names and passwords in repository URLs out of messages, the root and the cache.

/// The source lists that the build writes, as patterns of a shell.
const LISTS: &str = "/etc/apt/sources.list /etc/apt/sources.list.d/0000* /etc/apt/sources.list.d/recipe.list";

/// Returns the script that strips credentials from the `LISTS`, except from the lists in `$@`. It runs in the root.
pub(super) fn remove() -> String {
    format!(
        r#"for list in {LISTS}; do
    case " $* " in *" $list "*) continue ;; esac
    if grep -qs '://[^/ ]*@' "$list"; then sed -i 's|://[^/ ]*@|://|g' "$list"; fi
done"#
    )
}

/// Returns the script that deletes each of the `LISTS` that contains credentials. It runs in the root.
pub(super) fn remove_lists() -> String {
    format!(r#"for list in {LISTS}; do if grep -qs '://[^/ ]*@' "$list"; then rm "$list"; fi; done"#)
}

/// Returns `text` with `***` in place of the credentials in its addresses.
///
/// Hides all of a word between `://` and its last `@`, because a password may hold a `/` by mistake.
pub(super) fn hidden(text: &str) -> String {
    replaced(text, "***@")
}

/// Returns `text` without the credentials in its addresses.
pub(super) fn removed(text: &str) -> String {
    replaced(text, "")
}

fn replaced(text: &str, by: &str) -> String {
    let replace = |word: &str| match word.split_once("://") {
        Some((scheme, rest)) if !rest.starts_with('/') => match rest.rsplit_once('@') {
            Some((_, host)) => format!("{scheme}://{by}{host}"),
            None => word.to_owned(),
        },
        _ => word.to_owned(),
    };
    text.split_inclusive(char::is_whitespace).map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden_and_the_rest_stays() {
        for (text, expected) in [
            ("E: https://me:p@ss@host/a  404\nhttp://token@h", "E: https://***@host/a  404\nhttp://***@h"),
            ("`deb http://me:a/b@host x`", "`deb http://***@host x`"),
            ("me@example.org http://host/a file:///a@b", "me@example.org http://host/a file:///a@b"),
        ] {
            assert_eq!(hidden(text), expected);
        }
    }
}
