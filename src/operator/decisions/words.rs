//! Describes the effect of signed heads, for the log and for conflicts.

use bytes::Bytes;
use config::configuration::names::fold;
use fabric::heads::Heads;
use fabric::id::{Hash, ObjectId};
use fabric::store::Store;
use fabric::trust::{Head, SignedSettings, TrustRoot};
use model::builds;
use model::decision::Decision;
use model::foreign::once;
use model::identity::policy::Admit;
use model::units::counted;
use rollout::{Action, Rollout};

use crate::marks::Kind;

/// What is needed to describe heads.
pub(super) struct HeadDescriber<'a> {
    pub(super) heads: &'a Heads,
    pub(super) store: &'a Store,
    pub(super) trust_root: TrustRoot,
    /// Objects that are not in the store yet.
    pub(super) objects: &'a [Vec<u8>],
}

impl HeadDescriber<'_> {
    /// Describes the effect of heads, each of which comes with its note.
    pub(super) fn effect(&self, heads: &[(&Head, &str)]) -> String {
        let mut sentences: Vec<(String, Vec<&str>)> = Vec::new();
        for (head, note) in heads {
            let Some((machine, words)) = self.sentence(head, note) else { continue };
            match sentences.iter_mut().find(|(other, _)| *other == words) {
                Some((_, machines)) => machines.extend(machine),
                None => sentences.push((words, Vec::from_iter(machine))),
            }
        }
        if sentences.is_empty() {
            let plain = |(head, _): &(&Head, &str)| {
                format!("{} {}", head.name, if head.target.is_some() { "set" } else { "withdrawn" })
            };
            return heads.iter().map(plain).collect::<Vec<_>>().join("; ");
        }
        let joined =
            |(words, machines): (String, Vec<&str>)| format!("{} {words}", fold(machines)).trim().to_owned();
        sentences.into_iter().map(joined).collect::<Vec<_>>().join("; ")
    }

    /// Returns the machine that a head is about, if any, and what the head says. `None` if it only accompanies others.
    fn sentence<'h>(&self, head: &'h Head, note: &str) -> Option<(Option<&'h str>, String)> {
        let target = head.target.map(ObjectId);
        let words = match Decision::of(head) {
            Decision::Config => self.settings(target?),
            Decision::Version { image, version, arch } => match target {
                // Skip the second heads that `bootfabric upgrade` gives a version: they only accompany the upgrade.
                _ if version.ends_with(builds::ON_TRIAL) => return None,
                Some(id) if builds::plain(version, id) != version => return None,
                Some(id) => {
                    format!("{image}@{} built ({arch})", builds::exact(builds::plain(version, id), id))
                }
                None => format!("{image}@{version} removed ({arch})"),
            },
            Decision::Released { image, arch } => {
                match target.map(|id| builds::version(self.heads, image, id)) {
                    Some(Some(version)) => {
                        format!("{image}@{} released ({arch})", version.trim_suffix(builds::ON_TRIAL))
                    }
                    Some(None) => format!("{image} released ({arch})"),
                    None => format!("no version of {image} released ({arch})"),
                }
            }
            Decision::Retention(None) => format!("images keep {note} versions"),
            Decision::Retention(Some(image)) => format!("{image} keeps {note} versions"),
            Decision::Rollout(group) => match target {
                Some(id) => self.rollout(group, id),
                None => format!("rollout of {group} removed"),
            },
            Decision::Mark(machine) => {
                let reason = if note.is_empty() { String::new() } else { format!(" ({note})") };
                let words = Kind::of(head).map(|kind| format!("marked {}{reason}", kind.word()));
                return Some((Some(machine), words.unwrap_or("not marked".to_owned())));
            }
            Decision::Order(machine) => return Some((Some(machine), self.order(head.target))),
            Decision::Member(name) => {
                let words = if target.is_some() { "admitted" } else { "revoked" };
                return Some((Some(name), words.to_owned()));
            }
            Decision::Policy(_) if head.name == Admit::HEAD => "fabric closed".to_owned(),
            Decision::Admission(_) if head.name == Head::ADMISSION_KEY => {
                if target.is_some() { "members vouch" } else { "members stop vouching" }.to_owned()
            }
            Decision::Admission(_) if head.name.starts_with(Head::ADMISSION_SECRET) => {
                "admission key added".to_owned()
            }
            Decision::Accepted(mac) => {
                let words = if target.is_some() { "accepted" } else { "no longer accepted" };
                return Some((Some(mac), words.to_owned()));
            }
            Decision::Key { name, .. } => format!("key `{name}` added"),
            Decision::RevokedKey(_) => format!("key {} revoked", head.revocation()?.fingerprint()),
            Decision::DhcpStop if target.is_some() => "DHCP stopped".to_owned(),
            Decision::DhcpStop | Decision::DhcpResume => "DHCP resumed".to_owned(),
            Decision::Foreign(_)
            | Decision::RevokedNode(_)
            | Decision::Log(_)
            | Decision::Archive(_)
            | Decision::Admission(_)
            | Decision::Policy(_)
            | Decision::SecureBoot(_)
            | Decision::SignedImage(_)
            | Decision::ImageSigner(_)
            | Decision::FirmwareRevocation(_)
            | Decision::Unknown(_) => return None,
        };
        Some((None, words))
    }

    fn order(&self, target: Option<Hash>) -> String {
        let Some(target) = target else { return "without an order to boot once".to_owned() };
        let image = once::images(self.heads).remove(&target);
        format!("to boot {} once", image.as_deref().unwrap_or("a removed image"))
    }

    fn object(&self, id: ObjectId) -> Option<Bytes> {
        let new = self.objects.iter().find(|object| Hash::of(object) == id.0);
        new.map(|object| Bytes::copy_from_slice(object)).or_else(|| self.store.object(&id))
    }

    fn settings(&self, id: ObjectId) -> String {
        let read = |bytes: Bytes| SignedSettings::decode(&bytes).ok()?.verify(&self.trust_root).ok();
        match self.object(id).and_then(read) {
            Some(settings) => format!("configuration {} ({})", settings.generation, id.0.short()),
            None => format!("configuration {}", id.0.short()),
        }
    }

    fn rollout(&self, group: &str, id: ObjectId) -> String {
        let Some(rollout) = self.object(id).and_then(|bytes| Rollout::decode(&bytes).ok()) else {
            return format!("a rollout of {group} that is not here");
        };
        let Rollout { image, from, to, machines, skipped, .. } = &rollout;
        let mut words = match rollout.kind {
            _ if rollout.is_program_handover() => {
                let what = if rollout.is_back() { "return to the earlier program" } else { "new program" };
                format!("{what} on {}", counted(machines.len(), "machine"))
            }
            rollout::Kind::Reboot { .. } => format!("reboot of {}", counted(machines.len(), "machine")),
            rollout::Kind::Config { is_back: false, .. } => {
                format!("configuration {to} in waves on {}", counted(machines.len(), "machine"))
            }
            rollout::Kind::Config { is_back: true, .. } => format!("back from configuration {from} to {to}"),
            rollout::Kind::Back | rollout::Kind::Withdrawn { was_back: true } => {
                format!("{group} back to {image}@{to}")
            }
            rollout::Kind::Upgrade | rollout::Kind::Withdrawn { was_back: false } => {
                format!("{group} from {image}@{from} to {image}@{to}")
            }
        };
        words.push_str(match rollout.action {
            _ if rollout.is_withdrawn() => ", withdrawn",
            Action::Go => "",
            Action::Hold => ", paused",
            Action::Finished => ", finished",
        });
        if !skipped.is_empty() {
            words.push_str(&format!(", {} skipped", skipped.len()));
        }
        words
    }
}
