//! Finds passwords and tokens in kernel arguments, which everybody can download with a boot script.

use std::fmt;

use linux::module_index::rules::parameters;

use super::passwords::{has_login, is_locked};
use super::redact::SWITCHES;

/// Ends of the names of secrets, in lower case and without punctuation. Debian's installer has the last three.
const ENDINGS: [&str; 12] = [
    "password",
    "passwd",
    "passphrase",
    "rootpw",
    "secret",
    "token",
    "psk",
    "apikey",
    "authkey",
    "passwordagain",
    "passwordcrypted",
    "wirelesswpa",
];
/// Endings that mark a secret only as a whole word, because ordinary words such as `bypass` end in them too.
const WORDS: [&str; 3] = ["pass", "pw", "pwd"];

/// A kernel argument that contains a secret. Only its name is ever printed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretArgument<'a>(&'a str);

impl<'a> SecretArgument<'a> {
    /// Returns the text in front of `=`; `None` if that is no plain name, and so may be a part of the secret.
    pub fn name(self) -> Option<&'a str> {
        let (name, _) = self.0.trim_start_matches('"').split_once('=')?;
        name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-/".contains(letter)).then_some(name)
    }
}

impl fmt::Display for SecretArgument<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "the argument `{name}`"),
            None => f.write_str("an argument"),
        }
    }
}

/// Returns the arguments of a kernel command `line`, or the parameters of a module, that contain a secret.
pub fn in_arguments(line: &str) -> impl Iterator<Item = SecretArgument<'_>> {
    parameters(line).filter(|argument| has_secret(argument)).map(SecretArgument)
}

fn has_secret(argument: &str) -> bool {
    // A value may have fields of its own, as the query of a URL does.
    let mut fields = argument.split(['?', '&', ';', ',']).filter_map(|field| field.split_once('='));
    fields.any(|(name, value)| is_secret_field(name, value))
        || has_login(argument)
        || has_iscsi_login(argument)
}

fn is_secret_field(name: &str, value: &str) -> bool {
    let name = name.trim_start_matches('"').to_ascii_lowercase();
    let value = value.trim_matches(['"', '\'']);
    // systemd.system-credentials(7) has the form NAME:VALUE, and public keys among its names.
    if name.starts_with("systemd.set_credential") || name.starts_with("systemd.set-credential") {
        return value.split_once(':').is_some_and(|(credential, _)| {
            credential.contains("-password")
                || credential.starts_with("network.wireguard.")
                || is_secret_name(&credential.to_ascii_lowercase())
        });
    }
    // A path, a URL, a placeholder or a variable says where the secret is.
    let is_elsewhere = ["/", "{", "${", "http://", "https://"].iter().any(|start| value.starts_with(start));
    if is_elsewhere || is_locked(value) || SWITCHES.contains(&value) {
        return false;
    }
    // The first field follows the name of the argument, as in `rootflags=password=…`.
    is_secret_name(&name)
        || value
            .split_once('=')
            .is_some_and(|(name, value)| !value.contains('=') && is_secret_field(name, value))
}

fn is_secret_name(name: &str) -> bool {
    let letters: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
    let last_word = name.rsplit(['.', '_', '-', '/']).next().unwrap_or_default();
    ENDINGS.iter().any(|ending| letters.ends_with(ending)) || WORDS.contains(&last_word)
}

/// Whether an argument has the form `iscsi:USER:PASSWORD@SERVER…` (dracut.cmdline(7)).
fn has_iscsi_login(argument: &str) -> bool {
    let login = argument.split_once("=iscsi:").and_then(|(_, rest)| rest.split_once('@'));
    login.is_some_and(|(login, _)| login.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_and_tokens_are_found_and_never_printed() {
        for argument in [
            "rd.iscsi.password=walnut",
            "ISCSI_IN_PASSWORD=walnut",
            "netroot=iscsi:me:walnut@10.0.0.1::::iqn.x",
            "inst.vncpassword=\"a walnut\"",
            "passwd/root-password-crypted=$6$walnut$x",
            "inst.repo=https://me:walnut@repo.example/os",
            "https://me:walnut@repo.example/?a=b",
            "ds=nocloud;s=http://seed.example/?id=1&token=walnut",
            "rootflags=password=walnut,user=me",
            "systemd.set_credential=passwd.plaintext-password.root:walnut",
            "site.pass=walnut",
            "netcfg/wireless_wpa=walnut",
            "systemd.set_credential=network.wireguard.private.wg0:walnut",
        ] {
            let found: Vec<String> =
                in_arguments(&format!("quiet {argument} ro")).map(|found| found.to_string()).collect();
            assert!(found.len() == 1 && !found[0].contains("walnut"), "{argument}: {found:?}");
        }
    }

    #[test]
    fn ordinary_arguments_pass() {
        let line = "iommu.passthrough=1 arm-smmu.disable_bypass=force rd.luks.key=/key:LABEL=k passwd/root-login=false \
            passwd/root-password-crypted=! site.token=/etc/token password= site.password=no url={url}/a@b \
            netroot=iscsi:@10.0.0.1::::iqn.x repo=ftp://me@host/ systemd.set_credential=ssh.authorized_keys.root:AAAA \
            rd.luks.options=token-timeout=10s keyboard-configuration/xkb-keymap=us";
        let found: Vec<String> = in_arguments(line).map(|found| found.to_string()).collect();
        assert_eq!(found, [""; 0]);
    }
}
