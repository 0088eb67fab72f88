//! The kernel arguments of a third-party image, with placeholders such as `{url}` and `{name}`.

use anyhow::{bail, ensure};

use super::Manifest;

/// The forms in which iPXE can print a setting, as in `${mac:hexhyp}`.
const IPXE_TYPES: [&str; 8] = ["hex", "hexhyp", "hexraw", "string", "uristring", "ipv4", "uuid", "base64"];

/// The values of the placeholders for one boot.
#[derive(Debug, Clone, Copy)]
pub struct Values<'a> {
    /// The image's files at the node that serves them, without a slash at the end.
    pub url: &'a str,
    /// The machine's name.
    pub name: &'a str,
    /// The machine's address.
    pub address: &'a str,
    /// The machine's `kernel-args` in the configuration.
    pub kernel_args: &'a str,
}

impl<'a> Values<'a> {
    /// No values, for the names of the placeholders.
    pub const EMPTY: Self = Self { url: "", name: "", address: "", kernel_args: "" };

    /// Returns all placeholders with their values. Some values are iPXE variables, which iPXE expands on the machine.
    pub fn all(self) -> [(&'static str, &'a str); 8] {
        [
            ("url", self.url),
            ("name", self.name),
            ("address", self.address),
            ("netmask", "${netX/netmask}"),
            ("gateway", "${netX/gateway}"),
            ("mac", "${netX/mac}"),
            ("uuid", "${uuid}"),
            ("kernel-args", self.kernel_args),
        ]
    }

    fn get(self, placeholder: &str) -> Option<&'a str> {
        self.all().into_iter().find(|(name, _)| *name == placeholder).map(|(_, value)| value)
    }

    /// Replaces the placeholders in `arguments`. Values are not searched for further ones.
    pub fn fill(self, arguments: &str) -> String {
        let mut parts = arguments.split('{');
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |text, part| {
            match part.split_once('}').and_then(|(name, rest)| Some((self.get(name)?, rest))) {
                Some((value, rest)) => text + value + rest,
                None => text + "{" + part,
            }
        })
    }
}

/// Refuses a word in braces that is no placeholder.
///
/// # Errors
/// The first such word.
pub fn check_placeholders(arguments: &str) -> anyhow::Result<()> {
    let known = || Values::EMPTY.all().map(|(name, _)| format!("{{{name}}}")).join(" ");
    ensure!(
        !arguments.contains("${") && !arguments.contains("{{"),
        "the arguments have `${{` or `{{{{`: write placeholders as {}",
        known()
    );
    ensure!(!arguments.contains("://{url}"), "{{url}} begins with http:// already: leave that out");
    let is_word =
        |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | ' ' | '/'));
    for part in arguments.split('{').skip(1) {
        let Some((word, _)) = part.split_once('}') else { continue };
        if word.split_once(':').is_some_and(|(name, kind)| is_word(name) && IPXE_TYPES.contains(&kind)) {
            bail!(
                "`{{{word}}}` in the arguments is a setting of iPXE: use --script, and write ${{{word}}} there"
            );
        }
        let is_name = is_word(word) && !word.starts_with(|c: char| c.is_ascii_digit());
        if is_name && Values::EMPTY.get(word).is_none() {
            bail!("`{{{word}}}` in the arguments is no placeholder: use one of {}", known());
        }
    }
    Ok(())
}

/// Returns a path behind `{url}` that is neither a file of the `image` nor a directory of one.
pub fn missing_file<'a>(arguments: &'a str, image: &Manifest) -> Option<&'a str> {
    let mut paths = arguments
        .split("{url}")
        .skip(1)
        .filter_map(|rest| rest.split([' ', '"', '\'', ';', ',', '?', '#']).next());
    let exists = |path: &str| path.is_empty() || path.starts_with('/') && image.may_have(path);
    paths.find(|path| !exists(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_once_and_other_braces_stay() {
        let values = Values { url: "http://a/b", name: "n1", address: "10.0.0.2", kernel_args: "x={name}" };
        let line = "u={url}/{name}.yaml ip={address}:{netmask} j={\"a\":1} {kernel-args} {";
        check_placeholders(line).unwrap();
        assert_eq!(
            values.fill(line),
            "u=http://a/b/n1.yaml ip=10.0.0.2:${netX/netmask} j={\"a\":1} x={name} {"
        );
        for wrong in ["{URL}", "{hostname}", "${mac}", "{{ name }}", "{ name }"] {
            assert!(check_placeholders(wrong).unwrap_err().to_string().contains("{url} {name}"), "{wrong}");
        }
        for setting in ["{mac:hexhyp}", "{net0/mac:hexraw}"] {
            assert!(check_placeholders(setting).unwrap_err().to_string().contains("--script"), "{setting}");
        }
    }

    #[test]
    fn an_argument_names_a_file_or_a_directory_of_the_image() {
        let files =
            ["preseed.cfg", "repo/images/install.img", "hosts/n1.yaml"].map(|name| (name.to_owned(), 0..1));
        let image = Manifest { files: files.into(), ..Manifest::default() };
        let all = "a={url}/preseed.cfg?x b={url}/repo c=\"{url}/repo/images/\" d={url}/;e={url} f={url}/hosts/{name}.yaml";
        assert_eq!(missing_file(all, &image), None);
        for path in ["/preseed", "/rep", "preseed.cfg", "/hosts/{name}.yml", "/hosts/n2.yaml"] {
            assert_eq!(missing_file(&format!("{all} z={{url}}{path} quiet"), &image), Some(path));
        }
    }
}
