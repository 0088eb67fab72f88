//! Checks lines of `authorized_keys` (sshd(8)). The server silently ignores a bad line.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

/// The types of keys whose layout is checked, each with the number of fields behind its name (RFC 4253, 5656, 8709; OpenSSH's PROTOCOL.u2f).
const TYPES: [(&str, usize); 8] = [
    ("ssh-ed25519", 1),
    ("ssh-rsa", 2),
    ("ssh-dss", 4),
    ("ecdsa-sha2-nistp256", 2),
    ("ecdsa-sha2-nistp384", 2),
    ("ecdsa-sha2-nistp521", 2),
    ("sk-ssh-ed25519@openssh.com", 2),
    ("sk-ecdsa-sha2-nistp256@openssh.com", 3),
];
/// The options that may come in front of a key. Each can also begin with `no-`.
const OPTIONS: [&str; 17] = [
    "agent-forwarding",
    "cert-authority",
    "command",
    "environment",
    "expiry-time",
    "from",
    "permitlisten",
    "permitopen",
    "port-forwarding",
    "principals",
    "pty",
    "restrict",
    "touch-required",
    "tunnel",
    "user-rc",
    "verify-required",
    "x11-forwarding",
];

/// Whether `path` is a usual location of an `authorized_keys` file.
pub fn is_file_of_keys(path: &str) -> bool {
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    ["authorized_keys", "authorized_keys2"].contains(&name) || directory.ends_with("/authorized_keys.d")
}

/// Checks the `content` of a file of keys.
///
/// # Errors
/// Describes the first line that sshd would ignore.
pub fn check_file(content: &[u8]) -> Result<(), String> {
    if model::secrets::find_key(content).is_some() {
        return Err("this is a private key: use its .pub file".into());
    }
    if content.starts_with("\u{feff}".as_bytes()) || content.contains(&0) {
        return Err("sshd reads only plain text: save the keys as UTF-8 without a byte order mark".into());
    }
    for (line, number) in String::from_utf8_lossy(content).lines().zip(1_usize..) {
        check(line).map_err(|why| format!("sshd would ignore line {number}, because {why}"))?;
    }
    Ok(())
}

/// Checks one line. The error never quotes a key, which may be a private one.
pub(super) fn check(line: &str) -> Result<(), String> {
    let line = line.trim_matches([' ', '\t']);
    if line.is_empty() || line.starts_with('#') {
        return Ok(());
    }
    if model::secrets::find_key(line.as_bytes()).is_some() {
        return Err("this is a private key: paste the line from its .pub file".into());
    }
    let words = split_unquoted(line, &[' ', '\t']);
    let fields = |word: &str| TYPES.iter().find(|(name, _)| *name == word).map(|(_, fields)| *fields);
    // Also accept types that `TYPES` lacks, if the decoded key begins with the type's name. A certificate is not a key.
    let is_key = |kind: &str, key: &str| {
        let bytes = BASE64.decode(key).unwrap_or_default();
        let begins_with_kind = bytes.get(4..).is_some_and(|name| name.starts_with(kind.as_bytes()));
        fields(kind).is_some() || begins_with_kind && !kind.contains("-cert-")
    };
    let (options, kind, key, comment) = match words.as_slice() {
        [kind, key, comment @ ..] if is_key(kind, key) => ("", *kind, *key, comment),
        [options, kind, key, comment @ ..] if is_key(kind, key) => (*options, *kind, *key, comment),
        _ => {
            return Err(
                "this is not a public key: paste the line from a .pub file, like `ssh-ed25519 AAAA… ann`"
                    .into(),
            );
        }
    };
    for option in split_unquoted(options, &[',']) {
        let (name, value) = option.split_once('=').unwrap_or((option, "\"\""));
        let is_known = OPTIONS.contains(&name.to_ascii_lowercase().trim_start_matches("no-"));
        if !is_known || !value.starts_with('"') || !value.ends_with('"') {
            return Err(format!("`{option}` is not an option of sshd, like no-pty or from=\"10.0.0.0/8\""));
        }
    }
    if key == "AAAA…" {
        return Err(
            "`AAAA…` is a placeholder: paste the line from your .pub file, such as ~/.ssh/id_ed25519.pub"
                .into(),
        );
    }
    let bytes = BASE64.decode(key).unwrap_or_default();
    let is_whole = strings(&bytes).is_some_and(|all| match all.as_slice() {
        [name, _, ..] if fields(kind).is_none() => *name == kind.as_bytes(),
        [name, rest @ ..] if *name == kind.as_bytes() && Some(rest.len()) == fields(kind) => {
            !kind.contains("ed25519") || rest.first().is_some_and(|point| point.len() == 32)
        }
        _ => false,
    });
    if !is_whole {
        return Err(format!("this {kind} key is incomplete or damaged: paste it again, without line breaks"));
    }
    if comment
        .windows(2)
        .any(|pair| matches!(pair, [kind, key] if is_key(kind, key) && key.starts_with("AAAA")))
    {
        return Err("this line has two keys, and sshd reads only the first: write a list".into());
    }
    Ok(())
}

/// Splits `text` at `separators` outside of double quotes. Leaves out empty parts.
fn split_unquoted<'a>(text: &'a str, separators: &[char]) -> Vec<&'a str> {
    let mut is_quoted = false;
    let mut previous = ' ';
    let is_separator = |c: char| {
        is_quoted ^= c == '"' && previous != '\\';
        previous = c;
        !is_quoted && separators.contains(&c)
    };
    text.split(is_separator).filter(|part| !part.is_empty()).collect()
}

/// Splits `bytes` into strings that each follow their length (RFC 4251 section 5).
fn strings(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let (string, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        all.push(string);
        bytes = rest;
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_a_new_type_passes_unless_it_is_damaged() {
        let line = |kind: &str| {
            let fields = [kind.as_bytes(), &[7; 1344]]
                .map(|field| [&(field.len() as u32).to_be_bytes(), field].concat());
            format!("{kind} {}", BASE64.encode(fields.concat()))
        };
        let new = line("ssh-mldsa44-ed25519");
        assert_eq!(check(&new), Ok(()));
        assert_eq!(check(&format!("restrict {new} ann")), Ok(()));
        assert!(check(new.get(..100).unwrap()).unwrap_err().contains("incomplete"));
        assert!(check(&new.replacen("mldsa44", "mldsa65", 1)).is_err());
        assert!(check(&line("ssh-ed25519-cert-v01@openssh.com")).is_err());
    }
}
