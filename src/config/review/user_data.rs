//! Finds user data that cloud-init would ignore, or that does harm on a root in memory.
//!
//! cloud-init judges all else when it runs, and the node reports its verdict.

use super::Remark;
use crate::configuration::system::has_no_settings;
use crate::yaml::{self, Node, Value};

/// The first line of the format that is read here.
const CLOUD_CONFIG: &str = "#cloud-config";
/// How cloud-init's other formats begin, in lower case ("User-data formats" in its manual).
const OTHER_FORMATS: [&str; 9] = [
    "#!",
    "#cloud-boothook",
    "#cloud-config-",
    "#include",
    "#part-handler",
    "## template:",
    "content-type:",
    "mime-version:",
    "from ",
];
const GZIP: &[u8] = b"\x1f\x8b";

/// Explains why a reboot in user data causes a reboot loop.
const REBOOTS: &str =
    "each boot is the first one for cloud-init, so the machine would reboot for ever: remove it";

/// Checks the `content` of a file of user data.
pub(super) fn check(content: &[u8]) -> Vec<Remark> {
    let text = String::from_utf8_lossy(content);
    let start = text.trim_start().to_lowercase();
    if content.starts_with(GZIP) || OTHER_FORMATS.iter().any(|format| start.starts_with(format)) {
        return Vec::new();
    }
    if !start.starts_with(CLOUD_CONFIG) {
        let remedy = match content {
            [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                "save it as UTF-8 without a byte order mark"
            }
            _ => "begin it with the line #cloud-config",
        };
        return vec![Remark::Fault(format!("cloud-init would ignore this file: {remedy}"))];
    }
    if has_no_settings(content) {
        return Vec::new();
    }
    match yaml::parse(&text) {
        Ok(Node { value: Value::Map(keys), .. }) => {
            keys.iter().filter_map(|(key, node)| check_key(key, node)).collect()
        }
        Ok(_) => vec![Remark::Fault("cloud-init would ignore this file: write `KEY: VALUE`".to_owned())],
        Err((line, why)) => vec![Remark::Fault(format!("line {line} of its file: {why}"))],
    }
}

fn check_key(key: &str, node: &Node) -> Option<Remark> {
    let about = |why: &str| format!("`{key}` in line {} of its file: {why}", node.line);
    let why = match (key, &node.value) {
        ("autoinstall", _) => {
            "only Ubuntu's installer reads it: write users and packages as for a cloud image"
        }
        ("power_state", Value::Map(fields)) if fields.get("condition").is_some_and(is_false) => return None,
        ("power_state", Value::Map(fields)) if fields.get("condition").is_some_and(is_command) => {
            return Some(Remark::Note(about("it acts after each boot at which its condition holds")));
        }
        ("power_state", Value::Map(_)) => {
            "each boot is the first one for cloud-init, so the machine would reboot or stop after each: remove it"
        }
        ("package_reboot_if_required" | "apt_reboot_if_required", _) if !is_false(node) => REBOOTS,
        ("runcmd" | "bootcmd", Value::List(commands)) if commands.iter().any(is_reboot) => {
            return Some(Remark::Fault(about(&format!("it has a reboot, and {REBOOTS}"))));
        }
        ("hostname" | "fqdn" | "network", _) => {
            return Some(Remark::Note(about(
                "it has no effect, because the node sets the name and the network",
            )));
        }
        ("manage_etc_hosts", _) if !is_false(node) => {
            "it puts the machine's name on a loopback address: remove it, because the node writes /etc/hosts"
        }
        _ => return None,
    };
    Some(Remark::Fault(about(why)))
}

/// Whether a value is false or null in YAML 1.1, which cloud-init reads.
fn is_false(node: &Node) -> bool {
    matches!(&node.value, Value::Text(text) if ["", "false", "no", "off"].contains(&text.to_lowercase().as_str()))
}

fn is_command(node: &Node) -> bool {
    !matches!(&node.value, Value::Text(text) if ["true", "yes", "on"].contains(&text.to_lowercase().as_str()))
}

/// Whether a command, which is a text or a list of words, is nothing but a reboot.
fn is_reboot(command: &Node) -> bool {
    let words: Vec<&str> = match &command.value {
        Value::Text(line) => line.split_whitespace().collect(),
        Value::List(words) => words
            .iter()
            .filter_map(|word| if let Value::Text(word) = &word.value { Some(word.as_str()) } else { None })
            .collect(),
        Value::Map(_) => return false,
    };
    let words = words.strip_prefix(&["sudo"]).unwrap_or(&words);
    let Some((program, arguments)) = words.split_first() else { return false };
    match program.rsplit('/').next() {
        Some("reboot") => true,
        Some("systemctl") => arguments.contains(&"reboot"),
        Some("shutdown") => arguments.contains(&"-r"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(text: &str) -> String {
        let why = |remark| if let Remark::Fault(why) = remark { why } else { String::new() };
        check(text.as_bytes()).into_iter().map(why).collect()
    }

    #[test]
    fn what_cloud_init_ignores_or_repeats_at_each_boot_is_a_fault() {
        for (text, words) in [
            ("users: [ann]\n", "begin it with the line #cloud-config"),
            ("\u{feff}#cloud-config\n", "byte order mark"),
            ("#cloud-config\nusers: [ann\n", "this is not YAML"),
            ("#cloud-config\nautoinstall:\n  version: 1\n", "`autoinstall` in line 2"),
            ("#cloud-config\r\npower_state:\r\n  mode: reboot\r\n", "`power_state`"),
            ("#cloud-config\npower_state: {mode: reboot, condition: True}\n", "`power_state`"),
            ("#cloud-config\npackage_reboot_if_required: yes\n", "for ever"),
            ("#cloud-config\nruncmd: [date, /sbin/reboot]\n", "for ever"),
            ("#cloud-config\nruncmd:\n - [shutdown, -r, now]\n", "for ever"),
            ("#cloud-config\nmanage_etc_hosts: localhost\n", "loopback"),
        ] {
            assert!(faults(text).contains(words), "{text}: {}", faults(text));
        }
    }

    #[test]
    fn ordinary_user_data_is_accepted() {
        for text in [
            "\n#cloud-config\n{}\n",
            "#cloud-config\n# none yet\n",
            "#!/bin/sh\ndate\n",
            "## template: jinja\n#cloud-config\n{% if x %}",
            "#cloud-config\nmanage_etc_hosts: false\npackage_reboot_if_required: false\nruncmd: [echo reboot]\n",
            "#cloud-config\npower_state: {mode: reboot, condition: test ! -e /data/done}\n",
        ] {
            assert_eq!(faults(text), "", "{text}");
        }
    }
}
