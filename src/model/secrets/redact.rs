//! Removes secrets from text that a person will share with outsiders.
//!
//! Of kernel arguments it keeps only the values that are known to be harmless, and removes the others wherever they
//! appear. In all other text it removes what looks like a secret by its form, or by the name in front of it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// What stands in the place of a secret.
pub const REMOVED: &str = "[removed]";

/// Kernel arguments whose values are no secrets. A name that ends with a dot stands for all that begin with it.
const HARMLESS: &str = "bootfabric. BOOT_IMAGE acpi amd_iommu apparmor console crashkernel default_hugepagesz earlycon \
    earlyprintk efi hugepagesz init initrd intel_iommu iommu isolcpus lockdown lsm mem mitigations modprobe.blacklist \
    module_blacklist nohz_full numa pci pcie_aspm rd.driver.blacklist rdinit root rootflags rootfstype security \
    systemd.unit transparent_hugepage video";
/// Values that are never secrets, whatever their name is.
pub(super) const SWITCHES: [&str; 9] = ["0", "1", "yes", "no", "on", "off", "true", "false", REMOVED];
/// Parts of the names of secrets, in front of `=` or as an option.
const NAMES: [&str; 8] = ["pass", "pwd", "secret", "token", "credential", "psk", "auth", "key"];
/// Endings of the names of secrets in front of a colon. Stricter than `NAMES`, because sentences have colons too.
const LABELS: [&str; 8] =
    ["password", "passwd", "passphrase", "secret", "token", "authorization", "api-key", "api_key"];
/// Programs with an option that takes a password, and whose name does not say so.
const OPTIONS: [(&str, &str); 4] =
    [("curl", "-u"), ("curl", "--user"), ("ipmitool", "-P"), ("sshpass", "-p")];
/// Shortest known secret that is removed also without its name. Shorter ones are parts of ordinary words.
const MIN_KNOWN: usize = 8;
/// Shortest known secret that is removed where it stands as a whole word.
const MIN_WORD: usize = 5;
/// Most known secrets: each costs one search of the text.
const MAX_KNOWN: usize = 4096;
/// Most lines of a private key: RSA with 4096 bits has 50.
const KEY_LINES: usize = 100;
/// Shortest runs of hexadecimal digits and of Base64 that are taken for a secret.
const MIN_HEX: usize = 32;
const MIN_BASE64: usize = 24;
/// The digits of an id of a node or a release, and how many of them stay.
const ID_DIGITS: usize = 64;
const SHORT_ID: usize = 8;

/// Removes secrets. It finds more of them if it knows the kernel command lines and the secret files.
#[derive(Debug, Clone, Default)]
pub struct Redactor {
    /// Each known secret with its replacement, the longest first.
    known: BTreeMap<(Reverse<usize>, String), String>,
    /// The secrets that are removed only where they are a whole word.
    short: BTreeSet<String>,
}

impl Redactor {
    /// Learns the values in a kernel command line that may be secrets.
    pub fn add_kernel_cmdline(&mut self, line: &str) {
        let mut is_quoted = false;
        let with_quotes = line.split(|letter: char| {
            is_quoted ^= letter == '"';
            letter.is_whitespace() && !is_quoted
        });
        // The kernel also prints a list of arguments within one pair of quotes.
        let words: BTreeSet<&str> = with_quotes.chain(line.split_whitespace()).collect();
        for word in words {
            let Some((name, written)) = word.trim_start_matches('"').split_once('=') else { continue };
            let value = written.trim_matches(['"', ',']);
            if !name.is_empty() && !is_harmless(name, value) {
                self.add(format!("{name}={}", written.trim_end_matches(',')), format!("{name}={REMOVED}"));
                // The kernel repeats the value without its quotes.
                self.add(format!("{name}={value}"), format!("{name}={REMOVED}"));
                self.add_value(value);
            }
        }
        for for_init in line.split_whitespace().skip_while(|word| *word != "--") {
            self.add_value(for_init);
        }
    }

    /// Learns the kernel command lines in a log: those that say "command line".
    pub fn add_command_lines(&mut self, log: &str) {
        for line in log.lines().filter(|line| line.to_ascii_lowercase().contains("command line")) {
            self.add_kernel_cmdline(line);
        }
    }

    /// Learns the lines of a secret file, the value at the end of each, and their words.
    pub fn add_file(&mut self, content: &[u8]) {
        let separates = |letter: char| letter.is_whitespace() || "=:,;\"'{}[]<>\u{fffd}".contains(letter);
        for line in String::from_utf8_lossy(content).lines() {
            self.add_value(line.trim());
            if let Some((_, value)) = line.split_once(['=', ':']) {
                self.add_value(value.trim().trim_matches(['"', '\'', ',']));
            }
            let mut words = line.split(separates).filter(|word| !word.is_empty() && !SWITCHES.contains(word));
            for word in words.clone().filter(|word| !LABELS.contains(word)) {
                self.add_value(word);
            }
            let last = words.next_back().filter(|word| (MIN_WORD..MIN_KNOWN).contains(&word.len()));
            if self.short.len() < MAX_KNOWN {
                self.short.extend(last.map(str::to_owned));
            }
        }
    }

    fn add_value(&mut self, value: &str) {
        if value.len() >= MIN_KNOWN {
            self.add(value.to_owned(), REMOVED.to_owned());
        }
    }

    fn add(&mut self, secret: String, replacement: String) {
        if self.known.len() < MAX_KNOWN {
            self.known.insert((Reverse(secret.len()), secret), replacement);
        }
    }

    /// Returns `text` without secrets. A line that says "command line" counts as a kernel command line.
    pub fn apply(&self, text: &str) -> String {
        let mut all = self.clone();
        all.add_command_lines(text);
        let mut text = text.to_owned();
        for ((_, secret), replacement) in &all.known {
            if text.contains(secret) {
                text = text.replace(secret, replacement);
            }
        }
        for secret in &self.short {
            text = without_word(&text, secret);
        }
        let mut lines = Vec::new();
        let mut left_of_key = 0;
        for line in text.split('\n') {
            if line.contains("BEGIN") && line.contains("PRIVATE KEY") {
                left_of_key = KEY_LINES;
                lines.push(format!("{REMOVED} a private key"));
            }
            if left_of_key == 0 {
                lines.push(redact_line(line));
            } else {
                left_of_key =
                    if line.contains("END") && line.contains("PRIVATE KEY") { 0 } else { left_of_key - 1 };
            }
        }
        lines.join("\n")
    }
}

/// Whether the value of a kernel argument is known to be no secret.
pub fn is_harmless(name: &str, value: &str) -> bool {
    let is_listed = |known: &str| name == known || known.ends_with('.') && name.starts_with(known);
    value.is_empty()
        || SWITCHES.contains(&value)
        || value.parse::<i8>().is_ok() && !is_secret_name(name)
        || HARMLESS.split_whitespace().any(is_listed) && !value.contains(['@', '?'])
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    NAMES.iter().any(|part| name.contains(part))
}

/// Removes `word` where no letter or digit touches it.
fn without_word(text: &str, word: &str) -> String {
    let mut result = String::new();
    let mut done = 0;
    for (at, _) in text.match_indices(word) {
        let end = at + word.len();
        if !text[..at].ends_with(char::is_alphanumeric) && !text[end..].starts_with(char::is_alphanumeric) {
            result.extend([&text[done..at], REMOVED]);
            done = end;
        }
    }
    result + &text[done..]
}

fn redact_line(line: &str) -> String {
    if super::find_key(line.as_bytes()).is_some() {
        return format!("{REMOVED} a line with a key");
    }
    let mut words = Vec::new();
    let mut is_value = false;
    for word in line.split(' ') {
        words.push(if is_value { REMOVED.to_owned() } else { without_hash(&without_login(word)) });
        let is_option = word.starts_with("--") && !word.contains('=') && is_secret_name(word);
        let is_known_option =
            OPTIONS.iter().any(|(program, option)| word == *option && line.contains(program));
        is_value = is_option || is_known_option || word.eq_ignore_ascii_case("bearer");
    }
    let line = without_named_values(&words.join(" "));
    let line = replace_runs(&line, |letter| letter.is_ascii_hexdigit(), shorten_hex);
    let line =
        replace_runs(&line, |letter| letter.is_ascii_alphanumeric() || "+/_-".contains(letter), hide_random);
    match super::find("", line.as_bytes()) {
        Some(found) => format!("{REMOVED} a line with a {}", found.kind.words()),
        None => line,
    }
}

/// Removes user, password and query from a URL.
fn without_login(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let (rest, query) = match rest.split_once('?') {
        // The question mark is a part of the password, or the query has an address.
        Some((_, query)) if query.contains('@') => return format!("{scheme}://{REMOVED}"),
        Some((rest, _)) => (rest, format!("?{REMOVED}")),
        None => (rest, String::new()),
    };
    match rest.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}://{REMOVED}@{host}{query}"),
        None => format!("{scheme}://{rest}{query}"),
    }
}

/// Removes the hash of a password, which begins like `$6$` or `$argon2id$` (crypt(5)).
fn without_hash(word: &str) -> String {
    for (at, _) in word.match_indices('$') {
        let (before, hash) = word.split_at(at);
        if let Some((method, _)) = hash[1..].split_once('$')
            && !method.is_empty()
            && method.chars().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit())
        {
            return format!("{before}{REMOVED}");
        }
    }
    word.to_owned()
}

/// Removes the values in `token=VALUE` and `Password: VALUE`. After a colon or a quote, the rest of the line goes.
fn without_named_values(line: &str) -> String {
    let mut kept = String::new();
    let mut rest = line;
    while let Some(at) = rest.find(['=', ':']) {
        let (before, after) = rest.split_at(at + 1);
        kept.push_str(before);
        rest = after;
        let name = before[..at].trim_end_matches(['"', '\'', '\\', ' ']);
        let name =
            name.rsplit(|letter: char| !letter.is_ascii_alphanumeric() && !"_-.".contains(letter)).next();
        let name = name.unwrap_or_default().to_ascii_lowercase();
        let is_label = before.ends_with(':');
        let is_secret =
            if is_label { LABELS.iter().any(|end| name.ends_with(end)) } else { is_secret_name(&name) };
        let after = after.trim_start();
        let (value, more) = after.split_at(after.find(' ').unwrap_or(after.len()));
        if is_secret && !value.is_empty() && !SWITCHES.contains(&value) {
            kept.push_str(REMOVED);
            rest = if is_label || value.starts_with(['"', '\'', '\\']) { "" } else { more };
        }
    }
    kept + rest
}

/// Passes each run of characters that are `inside` through `replace`.
fn replace_runs(line: &str, inside: fn(char) -> bool, replace: fn(&str) -> &str) -> String {
    let mut result = String::with_capacity(line.len());
    for part in line.split_inclusive(|letter| !inside(letter)) {
        let run = part.trim_end_matches(|letter| !inside(letter));
        result.push_str(replace(run));
        result.push_str(&part[run.len()..]);
    }
    result
}

/// Shortens what may be an id, and removes other long numbers.
fn shorten_hex(run: &str) -> &str {
    match run.len() {
        ID_DIGITS => &run[..SHORT_ID],
        MIN_HEX.. => REMOVED,
        _ => run,
    }
}

/// Removes a run that looks random. In Base64, two of three adjacent characters differ in class (upper case, lower case,
/// digit); in names and paths, few do.
fn hide_random(run: &str) -> &str {
    let kind = |byte: u8| (byte.is_ascii_uppercase(), byte.is_ascii_digit());
    let kinds: Vec<_> = run.bytes().filter(u8::is_ascii_alphanumeric).map(kind).collect();
    let changes = kinds.windows(2).filter(|pair| pair[0] != pair[1]).count();
    let has_both_cases = kinds.contains(&(true, false)) && kinds.contains(&(false, false));
    if run.len() >= MIN_BASE64 && has_both_cases && changes >= run.len() / 3 { REMOVED } else { run }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn no_form_of_a_secret_stays() {
        let hex = "5e".repeat(32);
        for (text, secret) in [
            ("Command line: quiet site.join=hunter2 ro\nenvironment: site.join=hunter2", "hunter2"),
            ("Kernel command line: a=\"open sesame\" ro\nit said open sesame", "sesame"),
            ("Unknown kernel command line parameters \"a=b join=hunter2\", will be passed", "hunter2"),
            (
                "Command line: wifi_pin=\"open sesame\"\nUnknown command line \"wifi_pin=open sesame\",",
                "sesame",
            ),
            ("Command line: quiet -- opensesame", "sesame"),
            ("Command line: root=iscsi:me:hunter2@host::::target", "hunter2"),
            ("Command line: site.password=1234", "1234"),
            ("cannot get https://me:hun/ter2@repo.example/os", "ter2"),
            ("cannot get https://me:hun?ter2@repo.example/os", "hun"),
            ("cannot get https://repo.example/os?sig=hunter2: 403", "hunter2"),
            ("K3S_TOKEN=hunter2 k3s agent", "hunter2"),
            ("psk = 'open sesame'", "sesame"),
            (r#"{"error":"{\"Password\": \"open sesame\"}"}"#, "sesame"),
            ("join --token hunter2 failed", "hunter2"),
            ("sent Bearer hunter2", "hunter2"),
            ("root:$y$j9T$salt$hunter2:19000", "hunter2"),
            ("-----BEGIN EC PRIVATE KEY-----\nhunter2\n-----END EC PRIVATE KEY-----", "hunter2"),
            ("got AQBx7kZm3Lw9TfR2vYp8NcH4sJd6Ge1uXa0oKq== from ceph", "Lw9TfR2v"),
            ("got 5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e", "5e5e"),
            (&format!("bootfabric operator key {hex}"), "5e5e"),
            ("it read correct horse in a file", "horse"),
        ] {
            let mut redactor = Redactor::default();
            redactor.add_file(b"phrase = \"correct horse\"\n");
            let redacted = redactor.apply(&format!("{text}\nthe next line"));
            assert!(!redacted.contains(secret) && redacted.ends_with("\nthe next line"), "{redacted}");
        }
    }

    #[test]
    fn what_a_developer_needs_stays() {
        let text = "Command line: console=ttyS1,115200 bootfabric.address=10.1.0.5/24 iommu.passthrough=1 panic=-1 quiet\n\
            bnx2x 0000:01:00.0: Direct firmware load for bnx2x/bnx2x-e2-7.13.21.0.fw failed with error -2\n\
            DMI: Dell Inc. PowerEdge R640/0W23H8, BIOS 2.17.1 11/15/2022\n\
            cannot keep its key: no TPM at http://10.1.0.2/boot.ipxe\n\
            vendor class PXEClient:Arch:00007:UNDI:003016, uuid 4c4c4544-0042-4d10-8056-b4c04f4d3732\n";
        assert_eq!(Redactor::default().apply(text), text);
        assert_eq!(
            Redactor::default().apply(&format!("/boot/{}/kernel", "5e".repeat(32))),
            "/boot/5e5e5e5e/kernel"
        );
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "(command line|token|://|[=:$@?\"' \n]|\\PC){0,40}") {
            let _ = Redactor::default().apply(&text);
        }
    }

    #[test]
    fn a_heading_about_the_command_line_has_no_secret() {
        let text = "== n1: kernel command line\n== n1: state";
        assert_eq!(Redactor::default().apply(text), text);
    }

    #[test]
    fn a_password_alone_is_removed_whatever_form_its_file_has() {
        for (file, password) in [
            (&b"machine repo.example login ann password walnutgarden\n"[..], "walnutgarden"),
            (b"db.example:5432:*:ann:walnutgarden\n", "walnutgarden"),
            (br#"{"user":"ann","word":"walnutgarden","port":5}"#, "walnutgarden"),
            (b"word: walnutgarden # of the site\n", "walnutgarden"),
            (b"\xff\xfewalnutgarden\n", "walnutgarden"),
            (b"walnut7\n", "walnut7"),
        ] {
            let mut redactor = Redactor::default();
            redactor.add_file(file);
            let log = format!("read ({password}), and no walnut77");
            assert_eq!(redactor.apply(&log), "read ([removed]), and no walnut77");
        }
        for line in ["curl -u admin:walnut", "ipmitool -U admin -P walnut"] {
            assert!(Redactor::default().apply(line).ends_with(REMOVED), "{line}");
        }
    }
}
