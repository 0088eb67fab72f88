//! Finds what looks like a password or a token.

use super::{Found, Kind, in_arguments, is_text};

/// Files that are secret whatever they contain, by the suffix of their name.
const NAMES: [(&str, &str); 8] = [
    ("munge.key", "munge key"),
    (".keytab", "Kerberos key"),
    ("corosync/authkey", "corosync key"),
    (".erlang.cookie", "Erlang cookie"),
    (".vault-token", "token"),
    ("/.git-credentials", "password"),
    ("/.netrc", "password"),
    ("/.pgpass", "password"),
];

/// Prefixes of lines that contain a secret, without white space. A non-empty value must follow.
const LINES: [(&str, &str); 20] = [
    ("PrivateKey=", "private key"),
    ("psk=", "Wi-Fi password"),
    ("wpa_passphrase=", "Wi-Fi password"),
    ("aws_secret_access_key=", "token"),
    ("client-key-data:", "private key"),
    ("token:", "token"),
    ("\"auth\":\"", "password"),
    ("//registry.npmjs.org/:_authToken=", "token"),
    ("key=AQ", "Ceph key"),
    // The answers for cloud-init, Proxmox and Debian's installer.
    ("password:", "password"),
    ("plain_text_passwd:", "password"),
    ("hashed_passwd:", "password hash"),
    ("root_password=", "password"),
    ("root-password=", "password"),
    ("root-password-hashed=", "password hash"),
    ("root_password_hashed=", "password hash"),
    // `nsswitch.conf` has `passwd:` lines too, so these require the `$` that begins a hash.
    ("passwd:$", "password hash"),
    ("passwd:\"$", "password hash"),
    ("passwd:'$", "password hash"),
    ("d-inetcfg/wireless_wpastring", "Wi-Fi password"),
];

/// Keywords of Ignition, Windows and cloud-init that count anywhere in a line. The password follows there or in the next lines.
const WORDS: [(&str, &str); 3] = [
    ("\"passwordHash\":", "password hash"),
    ("<AdministratorPassword>", "password"),
    ("chpasswd:", "password"),
];

/// The commands with which iPXE, GRUB and pxelinux take kernel arguments.
const LOADER_COMMANDS: [&str; 6] = ["kernel", "imgargs", "linux", "linuxefi", "linux16", "append"];

/// The settings of package managers in a root, whose repositories may need a password.
const REPOSITORIES: [&str; 7] =
    ["etc/apt/", "etc/yum", "etc/dnf/", "etc/zypp/", "etc/apk/", "etc/pacman", "etc/pip.conf"];

pub(super) fn find(path: &str, content: &[u8]) -> Option<Found> {
    let whole_path = format!("/{path}");
    if let Some((_, words)) = NAMES.iter().find(|(end, _)| whole_path.ends_with(end)) {
        return Some(Found { kind: Kind::Likely(words), line: 1 });
    }
    if !is_text(content) {
        return None;
    }
    let is_shadow = ["etc/shadow", "etc/gshadow"].contains(&path.trim_end_matches('-'));
    let has_addresses =
        whole_path.ends_with("/.git/config") || REPOSITORIES.iter().any(|start| path.starts_with(start));
    let text = String::from_utf8_lossy(content);
    // One search in the whole file spares one in each line.
    let may_be_inside = text.contains("://") || WORDS.iter().any(|(word, _)| text.contains(word));
    for (line, text) in (1..).zip(text.lines()) {
        let words = if has_addresses && has_password(text) {
            Some("password")
        } else if is_shadow {
            has_hash(text).then_some("password hash")
        } else {
            in_any_file(text, may_be_inside)
        };
        if let Some(words) = words {
            return Some(Found { kind: Kind::Likely(words), line });
        }
    }
    None
}

/// Whether a line has a password: in an address, in apt's `auth.conf`, or as `password=`.
fn has_password(line: &str) -> bool {
    let has_login = |rest: &str| rest.split(['/', ' ', '\t']).next().is_some_and(|host| host.contains('@'));
    let mut words = line.split([' ', '\t', '=']).filter(|word| !word.is_empty());
    let is_comment = ["#", "//", ";"].iter().any(|start| line.trim_start().starts_with(start));
    let in_field = words.any(|word| matches!(word, "password" | "proxy_password")) && words.next().is_some();
    // An address for SSH has only a user's name.
    let in_address = !line.contains("ssh://") && line.split("://").skip(1).any(has_login);
    !is_comment && (in_field || in_address)
}

/// Whether a line of shadow(5) has a hash. Without a password the field is empty, or has `*` or `!`.
fn has_hash(line: &str) -> bool {
    let hash = line.split(':').nth(1).unwrap_or_default();
    !hash.is_empty() && !hash.starts_with(['*', '!'])
}

/// Returns a description of the secret in `line`, by the rules that apply to every file.
/// `may_be_inside` is false if the file has no URL and none of `WORDS`, which skips those two searches.
fn in_any_file(line: &str, may_be_inside: bool) -> Option<&'static str> {
    let command = line.split_whitespace().next().filter(|word| !word.starts_with('#'))?;
    if may_be_inside && let Some((_, words)) = WORDS.iter().find(|(word, _)| line.contains(word)) {
        return Some(words);
    }
    let starts_kernel = LOADER_COMMANDS.iter().any(|known| known.eq_ignore_ascii_case(command));
    let has_answer = has_kickstart_password(line) || command == "d-i" && has_preseed_password(line);
    if may_be_inside && has_login(line) || has_answer || starts_kernel && in_arguments(line).next().is_some()
    {
        return Some("password");
    }
    if !LINES.iter().any(|(start, _)| start.starts_with(command) || command.starts_with(start)) {
        return None;
    }
    let line: String = line.chars().filter(|letter| !letter.is_whitespace()).collect();
    let starts = |start: &str| line.strip_prefix(start).is_some_and(|value| !is_locked(value));
    LINES.iter().find(|(start, _)| starts(start)).map(|(_, words)| *words)
}

/// Whether `text` has a URL with a password. A variable stands for a password that is somewhere else.
pub(super) fn has_login(text: &str) -> bool {
    let is_login =
        |login: &str| login.contains(':') && !login.contains(['/', ' ', '$', '{', '<']) && !has_format(login);
    text.split("://").skip(1).any(|rest| rest.split_once('@').is_some_and(|(login, _)| is_login(login)))
}

/// Whether `login` has a `%` that begins a placeholder such as `%s`, and not an escape such as `%40`.
fn has_format(login: &str) -> bool {
    let is_escape =
        |rest: &str| rest.get(..2).is_some_and(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit()));
    !login.split('%').skip(1).all(is_escape)
}

/// Whether the `value` of a password's field is empty, or only locks the account.
pub(super) fn is_locked(value: &str) -> bool {
    value.chars().all(|letter| "!*\"'".contains(letter))
}

/// Whether a line of Debian's installer has the form `d-i QUESTION password VALUE`.
fn has_preseed_password(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().take(4).collect();
    matches!(words.as_slice(), ["d-i", _, "password", value] if !is_locked(value))
}

/// Whether a line of a kickstart file has a password or its hash.
fn has_kickstart_password(line: &str) -> bool {
    /// The length of the shortest hash of crypt(5). A shorter word matches no password.
    const SHORTEST_HASH: usize = 13;
    let is_secret = |value: &str| {
        !is_locked(value)
            && (!line.contains(" --iscrypted") || value.contains('$') || value.len() >= SHORTEST_HASH)
    };
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
    match words.next() {
        Some("rootpw") => words.any(|word| !word.starts_with("--") && is_secret(word)),
        Some("sshpw") if !line.contains(" --sshkey") => {
            let values = words.filter(|word| !word.starts_with("--"));
            values.skip(usize::from(line.contains(" --username "))).any(is_secret)
        }
        Some(
            "user" | "bootloader" | "vnc" | "rdp" | "iscsi" | "autopart" | "part" | "partition" | "logvol"
            | "raid" | "rhsm",
        ) => [" --password", " --passphrase", " --activation-key"]
            .iter()
            .filter_map(|option| line.split_once(option)?.1.trim_start_matches('=').split_whitespace().next())
            .any(is_secret),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_name_and_content() {
        for (path, content, words) in [
            ("etc/shadow", "daemon:*:19000::::::\nroot:$y$j9T$abc$def:19000::::::\n", "password hash"),
            ("etc/munge/munge.key", "\u{1}\0", "munge key"),
            ("etc/wireguard/wg0.conf", "[Interface]\nPrivateKey = aGVsbG8=\n", "private key"),
            ("home/me/.docker/config.json", "{ \"auths\": { \"x\": {\n \"auth\": \"dTpw\" } } }", "password"),
            ("etc/apt/sources.list", "deb https://me:word@repo.example/debian trixie main\n", "password"),
            ("etc/apt/auth.conf.d/x.conf", "machine repo.example login me password word\n", "password"),
            ("etc/yum.repos.d/x.repo", "[x]\nusername=me\npassword = word\n", "password"),
            ("root/.kube/config", "users:\n- user:\n    client-key-data: LS0t\n", "private key"),
            ("opt/site/.git/config", "\turl = https://me:token@git.example/site.git\n", "password"),
            ("user-data", "identity:\n  password: \"$6$x\"\n", "password"),
            ("config.ign", r#"{"passwd":{"users":[{"passwordHash":"$y$x"}]}}"#, "password hash"),
            ("ks.cfg", "url --url=https://me:token@repo.example/os\n", "password"),
            (".netrc", "machine x\n", "password"),
            ("ks.cfg", "text\nrootpw --plaintext word\n", "password"),
            ("ks.cfg", "rootpw word\n", "password"),
            ("ks.cfg", "user --name=ann --password=word\n", "password"),
            ("ks.cfg", "url --url=https://me:a%40b@repo.example/os\n", "password"),
            ("preseed.cfg", "d-i passwd/root-password-crypted password $y$j9T$abc\n", "password"),
            ("preseed.cfg", "d-i partman-crypto/passphrase password word\n", "password"),
            ("user-data", "users:\n  - name: ann\n    passwd: $6$salt$hash\n", "password hash"),
            ("ks.cfg", "sshpw --username root --plaintext word\n", "password"),
            ("ks.cfg", "rhsm --organization=1 --activation-key=word\n", "password"),
            ("a.ipxe", "#!ipxe\nkernel vmlinuz rd.iscsi.password=word\n", "password"),
        ] {
            assert_eq!(find(path, content.as_bytes()).map(|found| found.kind.words()), Some(words), "{path}");
        }
    }

    #[test]
    fn ordinary_files_are_not_reported() {
        for (path, content) in [
            ("etc/shadow", "root:*:19000:0:99999:7:::\nsshd:!:19000::::::\nempty::19000::::::\n"),
            ("etc/apt/sources.list", "# deb http://me:word@host/ x\ndeb http://host/a@b x\n"),
            ("etc/wpa.conf", "# psk=\"example\"\npsk=\n"),
            ("opt/site/.git/config", "\turl = ssh://git@git.example/site.git\n"),
            ("preseed.cfg", "d-i passwd/root-password-crypted password !\n"),
            ("ks.cfg", "rootpw --lock\nuser --name=ann --groups=wheel\n"),
            (
                "ks.cfg",
                "rootpw --lock --iscrypted locked\nrootpw --lock # no login\nsshpw --username root --lock\n",
            ),
            ("etc/nsswitch.conf", "passwd: files systemd\n"),
            ("user-data", "identity:\n  password: '*'\n"),
        ] {
            assert_eq!(find(path, content.as_bytes()), None, "{path}");
        }
    }
}
