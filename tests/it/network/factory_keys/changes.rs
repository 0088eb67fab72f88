//! `docs/07-security/06-factory-keys.md`: a command warns if it gives machines loaders that their firmware may refuse.

use std::fs;

use super::{BUILD, GRUB, SHIM, notes, signed_loaders};
use crate::builds::with_parts;
use crate::commands::configuration::N1;
use testkit::operator::Operator;
use testkit::parts::has;

const WARNING: &str = "Warning: with the factory's";
const REVOKED: &str = "cannot boot t@1 once the firmware has started t@2, whose shim revokes `grub,1`";

/// Returns Debian's loader `path`, with `new` written over what follows each `mark`.
pub(super) fn patched(path: &str, mark: &str, new: &str) -> Vec<u8> {
    let mut bytes = fs::read(signed_loaders("bookworm").join(path)).unwrap();
    let is_mark = |at: &usize| bytes[*at..].starts_with(mark.as_bytes());
    let places: Vec<usize> = (0..bytes.len()).filter(is_mark).collect();
    assert!(!places.is_empty(), "{path} has no {mark:?}");
    for at in places {
        bytes[at + mark.len()..][..new.len()].copy_from_slice(new.as_bytes());
    }
    bytes
}

/// Builds the next version, with a shim that demands the generation `least`, and a GRUB that has `own`.
fn build(operator: &Operator, least: &str, own: &str) -> String {
    operator.write("shim", patched(SHIM, "\ngrub,", least));
    operator.write("grub", patched(GRUB, "\ngrub,", own));
    build_again(operator)
}

fn build_again(operator: &Operator) -> String {
    notes(operator, &format!("{BUILD} --kernel kernel --loader shim=shim --loader grub=grub"))
}

fn configure(operator: &Operator, image: &str) -> String {
    operator.write("c.toml", format!("{N1}image = '{image}'"));
    notes(operator, "config set --yes c.toml")
}

#[track_caller]
fn warns_once(messages: &str, text: &str) {
    assert_eq!(messages.matches(WARNING).count(), 1, "{messages}");
    has(messages, &[text]);
}

#[test]
fn each_way_to_a_revoked_grub_warns() {
    let operator = with_parts();
    assert!(!build(&operator, "1", "1").contains(WARNING));
    assert!(!configure(&operator, "t").contains(WARNING));
    warns_once(&build(&operator, "2", "2"), REVOKED);
    for version in [2, 1, 2] {
        warns_once(&notes(&operator, &format!("image release t@{version}")), REVOKED);
    }
    warns_once(&configure(&operator, "t@1"), &format!("n1 {REVOKED}"));
    configure(&operator, "t");

    build(&operator, "1", "2");
    assert!(!notes(&operator, "image release t@3").contains(WARNING));
    warns_once(&configure(&operator, "t@1"), REVOKED);
    notes(&operator, "image rm t@2");
    warns_once(
        &notes(&operator, "image release t@1"),
        "may refuse t@1: its `grub,1` is older than that of t@3",
    );
}

#[test]
fn a_version_that_loses_an_authority_or_its_shim_warns() {
    let operator = with_parts();
    operator.write("grub", "a GRUB with tftp");
    operator.write("shim", fs::read(signed_loaders("bookworm").join(SHIM)).unwrap());
    let authority = "Microsoft UEFI CA 2023";
    has(&operator.shell("sbverify --list shim"), &[authority]);
    has(&build_again(&operator), &["Firmware must trust", authority]);

    operator.write("shim", patched(SHIM, "Microsoft UEFI CA ", "none"));
    let lost = format!("cannot boot t@2 if the firmware trusts only \"{authority}\"");
    warns_once(&build_again(&operator), &lost);
    warns_once(&notes(&operator, "image release t@2"), &lost);
    assert!(!notes(&operator, "image release t@1").contains(WARNING));

    notes(&operator, &format!("{BUILD} --defaults --kernel kernel"));
    warns_once(&configure(&operator, "t@3"), "n1 cannot boot t@3: unlike t@1");
}
