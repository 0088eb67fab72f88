//! Finds which of a fabric's heads are of no use any more.

use std::collections::HashSet;

use config::configuration::Configuration;
use config::list::machine_name;
use fabric::heads::{Heads, KnownHead};
use model::decision::Decision;
use model::{builds, secure_boot};
use rollout::{ALL, Action, Rollout, Scope};

use crate::marks::Kind;

/// Seconds for which a decision about a machine stays in listings after it has ended.
const RECENT: u64 = 30 * 24 * 3600;

/// Whether the `rollout` of `scope` is over, and `configuration` no longer has its group.
#[must_use]
pub fn is_orphan(configuration: &Configuration, scope: &Scope, rollout: &Rollout) -> bool {
    let is_gone = configuration.is_understood()
        && scope.group().is_some_and(|group| group != ALL && !configuration.has_group(group));
    is_gone && rollout.action == Action::Finished
}

/// Returns the heads that belong into an [archive](Heads::archive), each with its note. `now` is in seconds since 1970.
#[must_use]
pub fn dead<'a>(
    heads: &'a Heads,
    configuration: &Configuration,
    now: Option<u64>,
) -> Vec<(&'a KnownHead, Vec<u8>)> {
    let listed: HashSet<String> = configuration.names().map(str::to_ascii_lowercase).collect();
    // A version with `basis.number == 0` has an old program, which reads no archives and would admit a revoked machine.
    let has_old_nodes = builds::with_prefix(heads, "version/").any(|(known, ..)| known.basis.number == 0);
    let is_dead = |known: &&KnownHead| {
        let head = &known.head;
        let is_old = now.is_some_and(|now| now.saturating_sub(known.signed_at.unwrap_or(0)) > RECENT);
        let is_gone = |name| is_old && !listed.contains(machine_name(name));
        match Decision::of(head) {
            Decision::Version { .. }
            | Decision::Released { .. }
            | Decision::Foreign(_)
            | Decision::Rollout(_) => head.target.is_none(),
            Decision::Order(_) => is_old,
            Decision::Mark(machine) => is_gone(machine) && Kind::of(head) != Some(Kind::Repair),
            Decision::Member(name) => !has_old_nodes && is_gone(name) && head.target.is_none(),
            // The archive still says that it is withdrawn.
            Decision::Accepted(_) => is_old && head.target.is_none(),
            // For these names, the archive says that the key is revoked.
            Decision::RevokedNode(_) => !has_old_nodes && is_old && head.target.is_some(),
            Decision::Config
            | Decision::Retention(_)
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
            | Decision::Unknown(_) => false,
        }
    };
    let mut dead: Vec<_> = heads.below("").filter(is_dead).map(|known| (known, Vec::new())).collect();
    dead.extend(secure_boot::of_removed_versions(heads));
    dead.retain(|(known, _)| known.head.can_be_archived() && heads.lost_of(&known.head.name).is_empty());
    dead
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::id::{Hash, NodeId};
    use fabric::trust::Settings;

    use super::*;
    use crate::home::Home;
    use crate::publish::{Fabric, Intent, Signer, now};
    use crate::{marks, orders, revoked};

    #[test]
    fn machines_that_are_long_gone_leave_the_table_and_stay_revoked() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::at(Some(&directory.path().join("fabric"))).unwrap();
        let settings = Settings::default_for_bare_switch("test");
        let trust_root = home.init(&settings).unwrap();
        let fabric = Fabric::of(home.store().unwrap(), trust_root).unwrap();
        let operator = home.operator().unwrap();
        let node = NodeId(Hash::of(b"stolen"));
        let mut signer = Signer::new(&fabric, &operator);
        marks::change(&mut signer, &["N1", "gone"], Some(Kind::Off), "", Intent::Decide).unwrap();
        marks::change(&mut signer, &["unlisted"], Some(Kind::Repair), "", Intent::Decide).unwrap();
        orders::sign(&mut signer, "local", &["n1"]).unwrap();
        for (name, target) in [("n1", None), ("gone", None), ("unlisted", Some(Hash::of(b"key")))] {
            signer.head(format!("member/{name}"), target).unwrap();
        }
        signer.sign(revoked::record(&fabric.heads, node, true).unwrap()).unwrap();
        let mut heads = fabric.heads.clone();
        signer.publication.merge_into(&mut heads).unwrap();

        let configuration =
            Configuration::read(&one_text("node.N1.mac = '02:00:00:00:07:01'"), &settings).unwrap();
        assert!(dead(&heads, &configuration, now()).is_empty());
        let found = dead(&heads, &configuration, now().map(|now| now + 2 * RECENT));
        let names: Vec<&str> = found.iter().map(|(known, _)| known.head.name.as_str()).collect();
        assert_eq!(names, ["mark/gone", "member/gone", "once/n1", &format!("revoked-node/{node}")]);
        heads.merge(&Heads::archive(&operator, found, None).unwrap()[0]).unwrap();
        assert!(heads.get("member/gone").is_none());
        assert!(config::list::is_revoked(&heads, "gone") && revoked::is_revoked(&heads, node));
    }
}
