//! Checks the texts of units and drop-ins (systemd.syntax(7)). systemd skips a line that it cannot read, and says so only
//! in the journal.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::Remark;

/// The sections that take each key.
static KEYS: LazyLock<BTreeMap<&str, Vec<&str>>> = LazyLock::new(|| {
    let mut keys = BTreeMap::new();
    let mut sections = Vec::new();
    for line in include_str!("unit_keys.txt").lines().filter(|line| !line.starts_with('#')) {
        match line.strip_prefix('[') {
            Some(names) => sections = names.trim_end_matches(']').split(' ').collect(),
            None => keys.extend(line.split_whitespace().map(|key| (key, sections.clone()))),
        }
    }
    keys
});
/// The section that each type of unit has besides `[Unit]` and `[Install]`.
const OWN_SECTIONS: [&str; 9] =
    ["Target", "Service", "Socket", "Mount", "Automount", "Swap", "Timer", "Path", "Slice"];

/// Explains why a unit does not start with the machine.
pub const NO_INSTALL: &str = "it has no [Install] section, so it cannot be enabled: add one with WantedBy=";

/// Returns the unit that the file at `path` defines or extends.
pub(super) fn unit_at(path: &str) -> Option<&str> {
    let inner = path.strip_prefix("/etc/systemd/system/")?;
    let unit = match inner.split_once('/') {
        Some((directory, name)) => directory.strip_suffix(".d").filter(|_| name.ends_with(".conf"))?,
        None => inner,
    };
    own_section(unit).and(Some(unit))
}

fn own_section(unit: &str) -> Option<&'static str> {
    let kind = unit.rsplit('.').next()?;
    OWN_SECTIONS.into_iter().find(|section| section.to_ascii_lowercase() == kind)
}

/// Whether a text has the section `[Install]`.
pub(super) fn has_install(text: &str) -> bool {
    model::encoding::decode_lossy(text.as_bytes()).lines().any(|line| line.trim() == "[Install]")
}

/// Returns what systemd would skip in the text of `unit`.
pub(super) fn check(unit: &str, text: &str) -> Vec<Remark> {
    let sections: Vec<&str> = ["Unit", "Install"].into_iter().chain(own_section(unit)).collect();
    let mut remarks = Vec::new();
    let mut section = None;
    let mut is_continued = false;
    // systemd skips a byte order mark.
    let text = model::encoding::decode_lossy(text.as_bytes());
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let backslashes = line.bytes().rev().take_while(|byte| *byte == b'\\').count();
        let line = line.trim();
        if std::mem::replace(&mut is_continued, backslashes % 2 == 1) || line.is_empty() {
            continue;
        }
        if let Some(name) = line.strip_prefix('[') {
            let name = name.strip_suffix(']').unwrap_or(line);
            if !sections.contains(&name) && !name.starts_with("X-") {
                let known = sections.join("], [");
                remarks.push(Remark::Fault(format!("`{line}` is not a section of this unit: use [{known}]")));
            }
            section = Some(name);
            continue;
        }
        remarks.extend(match (section, line.split_once('=')) {
            _ if line.starts_with(".include ") => {
                Some(Remark::Note("only old versions of systemd obey `.include`: use a drop-in".to_owned()))
            }
            (None, _) => Some(Remark::Fault(format!("systemd skips `{line}`: put it below a section"))),
            (Some(section), _) if !sections.contains(&section) => None,
            (Some(section), Some((key, _))) => check_key(section, key.trim_end(), &sections),
            (_, None) => Some(Remark::Fault(format!(
                "systemd skips `{line}`: write KEY=VALUE, or end the line before with a backslash"
            ))),
        });
    }
    remarks
}

/// Checks a key in one of the `sections` of a unit.
fn check_key(section: &str, key: &str, sections: &[&str]) -> Option<Remark> {
    let homes = KEYS.get(key).map_or(&[][..], Vec::as_slice);
    if homes.contains(&section) || key.starts_with("X-") {
        return None;
    }
    if let Some(home) = homes.iter().find(|home| sections.contains(home)) {
        return Some(Remark::Fault(format!("systemd skips `{key}=` in [{section}]: move it to [{home}]")));
    }
    let known = KEYS.iter().filter(|(_, homes)| homes.contains(&section)).map(|(known, _)| *known);
    Some(match (super::misspelt(key, known), homes.first()) {
        (Some(known), _) => Remark::Fault(format!("systemd skips `{key}=`: did you mean `{known}=`?")),
        (None, Some(home)) => {
            Remark::Fault(format!("systemd skips `{key}=`: it belongs to a unit with [{home}]"))
        }
        (None, None) => Remark::Note(format!(
            "`{key}=` is not a known key of [{section}]: check that the image's systemd has it"
        )),
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn no_key_that_systemd_lists_is_a_fault() {
        let listed = Command::new("/lib/systemd/systemd").arg("--dump-configuration-items").output().unwrap();
        let listed = String::from_utf8(listed.stdout).unwrap();
        let sections: Vec<&str> = listed.split("\n\n").filter(|text| !text.starts_with("[Scope]")).collect();
        assert!(sections.len() >= 10, "{listed}");
        for text in sections {
            let name = text.split(['[', ']']).nth(1).unwrap().to_lowercase();
            let remarks = check(&format!("a.{name}"), text);
            assert!(remarks.iter().all(|remark| matches!(remark, Remark::Note(_))), "{remarks:?}");
        }
    }

    #[test]
    fn a_line_is_reported_if_systemd_skips_it() {
        let directory = tempfile::tempdir().unwrap();
        let cases = [
            ("", ""),
            ("X-Own=1\n[X-Own]\nAny=1", ""),
            ("[Unit]\nDescription=a \\\n# comment\n  b\n ; comment\nAfter = a.target\r", ""),
            ("OnCalender=daily", "did you mean `OnCalendar=`"),
            ("persistent=true", "did you mean `Persistent=`"),
            ("WantedBy=timers.target", "move it to [Install]"),
            ("ExecStart=/bin/true", "a unit with [Service]"),
            ("[install]\nWantedBy=timers.target", "`[install]` is not a section"),
            ("[Service]\nType=oneshot", "`[Service]` is not a section"),
            ("[Unit]\nDescription=a\n  b", "write KEY=VALUE"),
            ("Frobnicate=1", "not a known key"),
        ];
        let mut verify = Command::new("systemd-analyze");
        verify.args(["verify", "--man=no", "--generators=no"]).env("SYSTEMD_UNIT_PATH", directory.path());
        for (number, (lines, words)) in cases.iter().enumerate() {
            let name = format!("t{number}.timer");
            let text = format!("[Timer]\nOnBootSec=1\n{lines}\n");
            std::fs::write(directory.path().join(&name), &text).unwrap();
            verify.arg(&name);
            let remarks = check(&name, &text);
            assert_eq!(remarks.len(), usize::from(!words.is_empty()), "{lines}: {remarks:?}");
            assert!(format!("{remarks:?}").contains(words), "{lines}: {remarks:?}");
        }
        let printed = String::from_utf8(verify.output().unwrap().stderr).unwrap();
        for (number, (lines, words)) in cases.iter().enumerate() {
            assert_eq!(
                printed.contains(&format!("/t{number}.timer:")),
                !words.is_empty(),
                "{lines}: {printed}"
            );
        }
    }
}
