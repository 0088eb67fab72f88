//! Resolves a file name that a script, a loader or an installer requests to a file of a third-party image.

use std::ops::Range;

use percent_encoding::percent_decode_str;

use super::Manifest;

/// What stands for any text in a pattern.
const ANY: &str = "{}";

impl Manifest {
    /// Returns the file that a client requests as `name`: its own name, and its bytes in the blob.
    ///
    /// A copy of an ISO image may have upper-case names where its loader requests lower-case ones. So without an exact match,
    /// a case-insensitive match counts if it is unique.
    pub fn find(&self, name: &str) -> Option<(&String, &Range<u64>)> {
        let name = self.resolve(name);
        if let Some(exact) = self.files.get_key_value(&name) {
            return Some(exact);
        }
        let mut alike = self.files.iter().filter(|(known, _)| known.eq_ignore_ascii_case(&name));
        let first = alike.next()?;
        alike.next().is_none().then_some(first)
    }

    /// Whether the `path` of a URL can be a file or a directory. Placeholders in it stand for any text.
    pub fn may_have(&self, path: &str) -> bool {
        let path = with_placeholders(path);
        let pattern = self.resolve(&percent_decode_str(&path).decode_utf8_lossy()).to_ascii_lowercase();
        let fits = |file: &String| {
            let file = file.to_ascii_lowercase();
            let directories = file.match_indices('/').filter_map(|(at, _)| file.get(..at));
            directories.chain([file.as_str()]).any(|name| matches(&pattern, name))
        };
        pattern.is_empty() || self.files.keys().any(fits)
    }

    /// Follows the links in `name`, and removes what installers add when they join URLs.
    fn resolve(&self, name: &str) -> String {
        let mut path = String::new();
        for part in name.split(['/', '\\']).filter(|part| !matches!(*part, "" | ".")) {
            if !path.is_empty() {
                path.push('/');
            }
            path.push_str(part);
            if let Some(target) = self.links.get(&path) {
                path.clone_from(target);
            }
        }
        path
    }
}

/// Turns what cloud-init fills in, `%s` and `__dmi.NAME__`, into placeholders.
fn with_placeholders(path: &str) -> String {
    let mut path = path.replace("%s", ANY);
    while let Some((before, rest)) = path.split_once("__dmi.")
        && let Some((_, after)) = rest.split_once("__")
    {
        path = format!("{before}{ANY}{after}");
    }
    path
}

/// Whether `name` fits a `pattern`, in which the text from the first to the last placeholder stands for any.
fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('{').zip(pattern.rsplit_once('}')) {
        Some(((before, _), (_, after))) => {
            name.strip_prefix(before).is_some_and(|rest| rest.ends_with(after))
        }
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> Manifest {
        let files = ["dvd/dists/Release", "B.B00", "a", "A", "ab", "AB", "x y", "seed/4711/user-data"];
        Manifest {
            files: files.map(|name| (name.to_owned(), 0..1)).into(),
            links: [("dvd/debian", "dvd"), ("top", "")].map(|(name, to)| (name.into(), to.into())).into(),
            ..Manifest::default()
        }
    }

    #[test]
    fn a_name_may_lead_through_links_and_differ_in_case() {
        let image = image();
        let find = |name| image.find(name).map(|(name, _)| name.as_str());
        for name in
            ["dvd/debian/dists/Release", "top/dvd//debian/./debian/dists/release", "dvd\\dists\\Release"]
        {
            assert_eq!(find(name), Some("dvd/dists/Release"), "{name}");
        }
        assert_eq!([find("b.b00"), find("a"), find("A")], [Some("B.B00"), Some("a"), Some("A")]);
        assert_eq!([find("aB"), find("dvd/debian")], [None, None]);
    }

    #[test]
    fn a_url_may_be_encoded_and_have_variables() {
        for path in
            ["/x%20y", "/dvd/debian/", "/seed/__dmi.chassis-serial-number__/", "/seed/4711/%s", "/b.b00"]
        {
            assert!(image().may_have(path), "{path}");
        }
        for path in ["/x%2", "/dvd/ubuntu/", "/other/__dmi.x__/"] {
            assert!(!image().may_have(path), "{path}");
        }
    }
}
