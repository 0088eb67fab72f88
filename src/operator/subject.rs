//! Describes the subject of signed heads for messages, such as "the rollout of compute".

use std::collections::BTreeMap;

use config::configuration::names::fold;
use fabric::trust::Head;
use model::decision::Decision;

/// Names what `heads` are about. The result follows the words "two changes of".
pub(crate) fn subject(heads: &[&Head]) -> String {
    let mut by_kind = BTreeMap::<&str, Vec<String>>::new();
    for head in heads {
        let (kind, name) = match Decision::of(head) {
            Decision::Version { image, version, .. } => ("the version ", format!("{image}@{version}")),
            Decision::Config => ("the configuration", String::new()),
            Decision::Released { image, .. } => ("the released version of ", image.to_owned()),
            Decision::Rollout(group) => ("the rollout of ", group.to_owned()),
            Decision::Retention(_) => ("the rule of `image keep`", String::new()),
            Decision::Mark(machine) => ("the mark of ", machine.to_owned()),
            Decision::Order(machine) => ("the next boot of ", machine.to_owned()),
            Decision::Member(name) => ("the member ", name.to_owned()),
            Decision::Accepted(mac) => ("the acceptance of ", mac.to_owned()),
            Decision::Foreign(_)
            | Decision::RevokedNode(_)
            | Decision::DhcpStop
            | Decision::DhcpResume
            | Decision::Key { .. }
            | Decision::RevokedKey(_)
            | Decision::Log(_)
            | Decision::Archive(_)
            | Decision::Admission(_)
            | Decision::Policy(_)
            | Decision::SecureBoot(_)
            | Decision::SignedImage(_)
            | Decision::ImageSigner(_)
            | Decision::FirmwareRevocation(_)
            | Decision::Unknown(_) => ("", head.name.clone()),
        };
        by_kind.entry(kind).or_default().push(name);
    }
    let parts =
        by_kind.iter().map(|(kind, names)| format!("{kind}{}", fold(names.iter().map(String::as_str))));
    parts.collect::<Vec<_>>().join(" and ")
}
