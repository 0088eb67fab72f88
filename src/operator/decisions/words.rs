//! Describes the effect of signed heads, for the log and for conflicts.

use bytes::Bytes;
use config::configuration::names::fold;
use fabric::heads::Heads;
use fabric::id::{Hash, ObjectId};
use fabric::store::Store;
use fabric::trust::{Head, SignedSettings, TrustRoot};
use model::builds;
use model::foreign::once;
use model::names::version_of;
use model::settings::{DHCP_RESUME, DHCP_STOP};
use rollout::{Action, Rollout};

use crate::marks::Kind;
use crate::subject::rest;

/// What is needed to describe heads.
pub(super) struct Words<'a> {
    pub(super) heads: &'a Heads,
    pub(super) store: &'a Store,
    pub(super) trust_root: TrustRoot,
    /// Objects that are not in the store yet.
    pub(super) objects: &'a [Vec<u8>],
}

impl Words<'_> {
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
        let name = rest(head);
        let about_machine = |words: String| Some((Some(name), words));
        let words = match (head.kind(), head.target) {
            ("config", target) => self.settings(ObjectId(target?)),
            ("version", target) => {
                let (image, version, arch) = version_of(head)?;
                match target.map(ObjectId) {
                    Some(id) => {
                        format!("{image}@{} built ({arch})", builds::exact(builds::plain(version, id), id))
                    }
                    None => format!("{image}@{version} removed ({arch})"),
                }
            }
            ("image", target) => {
                let (image, arch) = name.split_once('/')?;
                match target.map(|id| builds::version(self.heads, image, ObjectId(id))) {
                    Some(Some(version)) => format!("{image}@{version} released ({arch})"),
                    Some(None) => format!("{image} released ({arch})"),
                    None => format!("no version of {image} released ({arch})"),
                }
            }
            ("keep", _) if name.is_empty() => format!("images keep {note} versions"),
            ("keep", _) => format!("{name} keeps {note} versions"),
            ("rollout", None) => format!("rollout of {name} removed"),
            ("rollout", target) => self.rollout(name, ObjectId(target?)),
            ("mark", _) => {
                let reason = if note.is_empty() { String::new() } else { format!(" ({note})") };
                let words = Kind::of(head).map(|kind| format!("marked {}{reason}", kind.word()));
                return about_machine(words.unwrap_or("not marked".to_owned()));
            }
            ("once", None) => return about_machine("without an order to boot once".to_owned()),
            ("once", Some(target)) => {
                let image = once::images(self.heads).remove(&target);
                return about_machine(format!(
                    "to boot {} once",
                    image.as_deref().unwrap_or("a removed image")
                ));
            }
            ("member", Some(_)) => return about_machine("admitted".to_owned()),
            ("member", None) => return about_machine("revoked".to_owned()),
            ("key", _) => format!("key `{}` added", name.split_once('/')?.1),
            ("revoked", _) => format!("key {} revoked", head.revocation()?.fingerprint()),
            (_, Some(_)) if head.name == DHCP_STOP => "DHCP stopped".to_owned(),
            _ if head.name == DHCP_STOP || head.name == DHCP_RESUME => "DHCP resumed".to_owned(),
            _ => return None,
        };
        Some((None, words))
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
        let Rollout { from, to, machines, skipped, .. } = &rollout;
        let image = rollout.image_name();
        let mut words = if rollout.is_reboot() {
            format!("reboot of {} machines", machines.len())
        } else if rollout.is_back() {
            format!("{group} back to {image}@{to}")
        } else {
            format!("{group} from {image}@{from} to {image}@{to}")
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
