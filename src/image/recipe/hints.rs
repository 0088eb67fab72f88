//! Finds cause and remedy for errors of `mmdebstrap` that do not suggest a fix themselves.

use super::keys::ROOT;
use super::{Recipe, credentials};

/// What gpgv and, from Debian 13 on, sqv say about a signature whose key apt lacks or that has expired.
const UNKNOWN_KEY: [&str; 4] = ["NO_PUBKEY", "EXPKEYSIG", "Missing key", "Expired on"];
/// What apt says about a server or a proxy that it cannot reach.
const UNREACHABLE: [&str; 6] = [
    "Temporary failure resolving",
    "Could not resolve",
    "Could not connect",
    "Unable to connect",
    "Cannot initiate the connection",
    "Connection failed",
];

/// Who has chosen the mirrors of a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    Recipe,
    /// The sources of this computer's apt.
    Machine,
    /// The default of `mmdebstrap`, because this computer's apt has only the sources `others`, each as `ADDRESS (SUITE)`.
    Distribution {
        others: Vec<String>,
    },
}

/// How a build reaches its archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) origin: Origin,
    /// Whether apt's configuration has settings for proxies.
    pub(super) has_proxy: bool,
}

/// Returns the hint for the messages `stderr` of a build.
pub(super) fn of(stderr: &str, recipe: &Recipe, access: &Access) -> Option<String> {
    let has = |known: &[&str]| known.iter().any(|known| stderr.contains(known));
    let of_download = |hint: &str| format!("{hint}{}", way_to_archive(recipe, access));
    Some(match () {
        () if has(&["No space left on device"]) => format!(
            "no space left: installing needs about 2 GB in `{}`, which TMPDIR can change, and 2 GB in the store; `bootfabric image cache clear` may free some",
            std::env::temp_dir().display()
        ),
        () if has(&UNKNOWN_KEY) && names_vendor(stderr, recipe) => {
            "the repository that apt names below is signed with another key: download its vendor's current key, and name it with `[signed-by=FILE]`".into()
        }
        () if has(&UNKNOWN_KEY) => of_keyring(recipe, &access.origin),
        () if has(&["Certificate verification failed", "certificate verify failed"]) => {
            "the archive's certificate is not trusted: copy that of its authority to /usr/local/share/ca-certificates/NAME.crt on this computer, and run `update-ca-certificates`; apt's `CaInfo` and the recipe's `files` do not apply".into()
        }
        () if has(&["407  Proxy", " 407 Proxy"]) => {
            "the proxy refuses access: write the user name and password in its address, or in `auth`".into()
        }
        () if has(&UNREACHABLE) || has(&["Invalid response from proxy"]) => {
            of_download("the archive cannot be reached: check the network, the proxy in apt's configuration or http_proxy, and `mirror`")
        }
        () if has(&["401  Unauthorized", "403  Forbidden"]) => {
            of_download("the archive refuses access: check the user name and password in `auth` or in its address")
        }
        () if has(&["/var/lib/dkms/"]) => {
            "DKMS cannot build a driver: check that its version supports this kernel".into()
        }
        () if has(&["does not have a Release file", "404  Not Found"]) => {
            of_download("the archive has no such suite: check `suite` and `mirror`")
        }
        () if has(&["subuid", "newuidmap", "unshare"]) => {
            "without root this needs user namespaces: the Debian package uidmap, and lines for this user in /etc/subuid and /etc/subgid".into()
        }
        () => return None,
    })
}

/// Describes the mirror and the proxy of a failed download, if they did not come from the recipe.
fn way_to_archive(recipe: &Recipe, access: &Access) -> String {
    let mut sentences = Vec::new();
    if let Origin::Distribution { others } = &access.origin
        && !others.is_empty()
    {
        sentences.push(format!(
            ". The build asked the distribution's own servers, because apt on this computer has no source for `{0}`, \
             only {1}. If one of these has `{0}` too, write `mirror = \"ADDRESS\"`",
            recipe.suite,
            credentials::hidden(&others.join(", "))
        ));
    }
    if access.has_proxy {
        let how = ". The build uses apt's proxy, which `apt-config dump | grep -i proxy` shows; \
                   `Acquire::http::Proxy::HOST \"DIRECT\";` exempts a host";
        sentences.push(how.to_owned());
    }
    sentences.concat()
}

/// Whether apt complains about a repository that has a key of its own.
fn names_vendor(stderr: &str, recipe: &Recipe) -> bool {
    let with_keys = recipe.mirrors.iter().filter(|line| line.contains(ROOT));
    let words = with_keys.chain(&recipe.repositories).flat_map(|line| line.split_whitespace());
    let mut addresses = words.filter(|word| word.contains(":/")).map(credentials::removed);
    let complaints: Vec<&str> =
        stderr.lines().filter(|line| line.starts_with("E: ") || line.starts_with("W: ")).collect();
    addresses.any(|address| {
        // apt writes `file:///a/` as `file:/a`.
        let place = address.split_once(":/").unwrap_or_default().1.trim_matches('/');
        complaints.iter().any(|line| line.contains(place))
    })
}

/// Returns the hint for a keyring that lacks the key of the distribution's archive.
fn of_keyring(recipe: &Recipe, origin: &Origin) -> String {
    let suite = &recipe.suite;
    let upgrade = "install the newest debian-archive-keyring or ubuntu-keyring";
    let unpack = format!(
        "download that package of `{suite}`, unpack it with `dpkg-deb -x`, and name its file in `keyring`"
    );
    let hint = match (&recipe.keyring, origin) {
        // These sources name their keyring themselves.
        (_, Origin::Machine) => {
            format!("this computer's keyring is too old for `{suite}`, or missing: {upgrade}")
        }
        (None, _) => {
            format!(
                "this computer's keyring is too old for `{suite}`, or missing: {upgrade}. If you have it, {unpack}"
            )
        }
        (Some(keyring), _) => format!(
            "`{}` is too old for `{suite}`, or is for another archive. Its keys are in debian-archive-keyring or \
             ubuntu-keyring: {unpack}",
            keyring.display()
        ),
    };
    format!("{hint}; any other repository names its key with `[signed-by=FILE]`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(recipe: &str, stderr: &str) -> String {
        let recipe = Recipe::parse(recipe, std::path::Path::new("/")).unwrap();
        of(stderr, &recipe, &Access { origin: Origin::Recipe, has_proxy: false }).unwrap()
    }

    #[test]
    fn an_unknown_authority_is_not_taken_for_a_missing_suite() {
        let stderr = "Certificate verification failed: The certificate is NOT trusted.\n\
                      E: The repository does not have a Release file.";
        assert!(hint("suite = 'bookworm'", stderr).contains("update-ca-certificates"));
    }

    #[test]
    fn a_vendor_is_blamed_only_for_its_own_key() {
        let recipe = "suite = 'trixie'\nrepositories = ['deb http://me:secret@vendor/apt/ /']";
        let about = |address: &str| {
            let stderr = format!(
                "Get:1 http://vendor/apt  InRelease\n  NO_PUBKEY 1\nE: The repository '{address} InRelease' is not signed."
            );
            hint(recipe, &stderr)
        };
        assert!(about("http://vendor/apt ").contains("its vendor's current key"));
        assert!(about("http://deb.debian.org/debian trixie").contains("keyring is too old for `trixie`"));
    }
}
