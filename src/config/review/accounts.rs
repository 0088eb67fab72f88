//! Checks the users and groups that a configuration refers to, when the image is not available to look them up.

use super::{Remark, misspelt, present};
use crate::configuration::file::field;
use crate::configuration::layer::SystemLayer;

/// Users and groups that most distributions have.
const USUAL: [&str; 24] = [
    "adm", "audio", "backup", "bin", "cdrom", "daemon", "dialout", "disk", "input", "kvm", "lp", "mail",
    "nobody", "nogroup", "render", "root", "shadow", "staff", "sudo", "sys", "tty", "users", "video",
    "wheel",
];

/// Finds the users and groups that a machine's merged settings use but do not define. Returns a field and a remark for each.
pub(super) fn check(layer: &SystemLayer) -> Vec<(String, Remark)> {
    let users: Vec<&str> = present(&layer.users).map(|(name, _)| &**name).collect();
    let groups: Vec<&str> = present(&layer.groups).map(|(name, _)| &**name).collect();
    let mut remarks = Vec::new();
    let mut check = |path: &dyn Fn() -> String, kind: &str, name: &str, is_primary: bool| {
        let defined = if kind == "user" { &users } else { &groups };
        // A user has a group of the same name.
        if defined.contains(&name) || users.contains(&name) || USUAL.contains(&name) {
            return;
        }
        // Names that differ only in a number, like `gpu1` and `gpu2`, are not typos of each other.
        let is_numbered =
            |other: &str| other.trim_end_matches(char::is_numeric) == name.trim_end_matches(char::is_numeric);
        let known =
            defined.iter().copied().chain(USUAL).filter(|other| other.len() > 2 && !is_numbered(other));
        let remark = match misspelt(name, known) {
            // Only a primary group that resembles a configured one is a fault. Other near misses are often real: `bind`, `bin`.
            Some(other) if is_primary && groups.contains(&other) => Remark::Fault(format!(
                "there is no {kind} {name}: did you mean `{other}`? If not, add `{kind}s.{name} = {{}}`"
            )),
            Some(other) => Remark::Note(format!(
                "the {kind} {name} is not configured, so the image must have it: did you mean `{other}`?"
            )),
            None => Remark::Note(format!("the {kind} {name} is not configured, so the image must have it")),
        };
        remarks.push((path(), remark));
    };
    for (name, user) in present(&layer.users) {
        for group in user.group.iter().chain(user.groups.iter().flat_map(|groups| &groups.0)) {
            check(&|| field("users", name), "group", group, user.group.as_ref() == Some(group));
        }
    }
    for (path, file) in present(&layer.files) {
        file.owner.iter().for_each(|owner| check(&|| field("files", path), "user", owner, false));
        file.group.iter().for_each(|group| check(&|| field("files", path), "group", group, false));
    }
    remarks
}
