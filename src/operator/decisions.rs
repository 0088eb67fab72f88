//! Describes for people who has signed which change, and when.
//!
//! The table of heads has only the latest head of each name. So each command also signs an entry of a log: a head
//! `log/cSLOT/KEY` whose note has the command, its effect and the operator's message. The slots are reused.
//! Each policy has slots of its own, so that its proposer pushes out no other entries.

mod words;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use fabric::heads::{Heads, KnownHead};
use fabric::id::{Hash, ObjectId};
use fabric::store::Store;
use fabric::trust::{Basis, ChangeId, DatedHead, Head, Signed, TrustRoot};
use model::calendar::utc;
use model::text::Printable;
use serde::{Deserialize, Serialize};

use self::words::HeadDescriber;
use crate::author::Author;
use crate::marks;
use crate::publish::{Fabric, Moment, Publication};

/// Prefix of the entries.
const ENTRY: &str = "log/c";
/// Slots for the entries of one key, or of one policy with that key.
const SLOTS: usize = 64;
/// An entry takes one of this many oldest slots, so that two computers with one key seldom take the same.
const CHOICES: usize = 14;
/// Longest message in bytes.
pub const MAX_MESSAGE: usize = 120;
/// Longest description of a command's effect in bytes. With the message it fills the payload of a head.
const MAX_WHAT: usize = 110;
/// Longest name of a proposer in bytes. The description makes room for it.
pub const MAX_PROPOSER: usize = 32;

/// What one command has signed. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The id that names the decision in `conflict keep`.
    pub id: String,
    /// The name of the operator's key.
    pub operator: String,
    /// The name of the proposer, if the operator has approved a proposal.
    #[serde(default)]
    pub proposer: Option<String>,
    /// The time by the signer's clock (RFC 3339); `None` if it is not known.
    pub signed_at: Option<String>,
    /// The command, such as `rollout back`; empty if the log does not have it.
    pub command: String,
    /// The effect of the command.
    pub what: String,
    /// The operator's message; may be empty.
    pub message: String,
    /// Whether an open conflict keeps the decision from being in force.
    pub lost: bool,
}

impl Decision {
    /// Names its operator, and its proposer if it has one.
    #[must_use]
    pub fn parties(&self) -> String {
        let proposer = self.proposer.as_ref().map(|name| format!(" for {}", Printable::line(name)));
        format!("{}{}", self.operator, proposer.unwrap_or_default())
    }

    /// Describes it in one line, without its id and its time.
    #[must_use]
    pub fn line(&self) -> String {
        let command = if self.command.is_empty() { String::new() } else { format!("{}: ", self.command) };
        let message = if self.message.is_empty() { String::new() } else { format!(" \"{}\"", self.message) };
        Printable::line(&format!("{command}{}{message}", self.what)).to_string()
    }
}

/// Returns the first line of a message, cut to [`MAX_MESSAGE`] bytes. A commit's message may be longer.
#[must_use]
pub fn message(text: &str) -> String {
    Printable::line(text.trim().lines().next().unwrap_or_default()).within(MAX_MESSAGE).trim().to_owned()
}

/// Describes what `publication` decides.
#[must_use]
pub fn describe(publication: &Publication, fabric: &Fabric) -> String {
    let is_decision = |dated: &DatedHead| {
        dated.basis.as_ref().is_some_and(|basis| basis.history.is_decided_by(&dated.head))
    };
    let mut decided: Vec<DatedHead> = publication.read().filter(is_decision).collect();
    // A decision about waves repeats the active settings.
    if decided.iter().any(|dated| dated.head.name == crate::waves::head()) {
        let active = fabric.heads.object(Head::CONFIG);
        decided.retain(|dated| dated.head.name != Head::CONFIG || dated.head.object() != active);
    }
    let words = HeadDescriber {
        heads: &fabric.heads,
        store: &fabric.store,
        trust_root: fabric.trust_root,
        objects: &publication.objects,
    };
    words.effect(&decided.iter().map(|dated| (&dated.head, dated.note.as_str())).collect::<Vec<_>>())
}

/// Adds the entry of the log for `publication`, unless that decides nothing.
pub(crate) fn record(
    publication: &mut Publication,
    fabric: &Fabric,
    author: &Author,
    moment: Moment,
) -> anyhow::Result<()> {
    let Some(change) = publication.change(&fabric.heads) else { return Ok(()) };
    let operator = author.key()?;
    let Author { command, message, .. } = author;
    let proposer = author.proposer().map_or_default(|name| format!("\n{name}"));
    let what =
        Printable::line(&describe(publication, fabric)).within(MAX_WHAT.saturating_sub(proposer.len()));

    let key = operator.grant().operator().fingerprint();
    let by_policy = author.proposer().filter(|_| author.policy().is_some());
    let party = by_policy.map_or_default(|name| format!("-{}", Hash::of(name.as_bytes()).short()));
    let mut slots: Vec<String> = (0..SLOTS).map(|slot| format!("{ENTRY}{slot}{party}/{key}")).collect();
    slots.sort_by_key(|name| fabric.heads.get(name).map(|known| known.basis.number));
    let name = slots.swap_remove(change.to_string().bytes().map(usize::from).sum::<usize>() % CHOICES);

    let mut basis = Basis::default();
    basis.change = change;
    let latest = fabric.heads.below(ENTRY).map(|known| known.basis.number).max();
    basis.number = latest.unwrap_or(0).saturating_add(1);
    let head = Head { generation: fabric.heads.next_generation(&name), name, target: None };
    let mut entry = DatedHead::new(head, moment.seconds);
    entry.note = format!("{command}\n{what}\n{message}{proposer}");
    entry.basis = Some(basis);
    publication.heads.push(Signed::sign(operator, &entry)?.bytes().to_vec());
    Ok(())
}

/// Describes the heads of a table.
pub struct Reader<'a> {
    words: HeadDescriber<'a>,
    entries: BTreeMap<ChangeId, &'a KnownHead>,
}

impl<'a> Reader<'a> {
    /// Reads the log in `heads`. The `store` has the objects that they name, as far as they have arrived.
    #[must_use]
    pub fn new(heads: &'a Heads, store: &'a Store, trust_root: TrustRoot) -> Self {
        let entries = heads.below(ENTRY).map(|entry| (entry.basis.change, entry)).collect();
        Self { words: HeadDescriber { heads, store, trust_root, objects: &[] }, entries }
    }

    /// Describes the command that has signed `first` and the other `signed` heads, as far as it concerns them.
    pub(crate) fn describe(&self, first: &KnownHead, signed: &[&KnownHead]) -> Decision {
        let heads: Vec<_> = signed.iter().map(|known| (&known.head, known.note.as_str())).collect();
        let entry = self.entries.get(&first.basis.change);
        Decision { what: self.words.effect(&heads), ..self.read(entry.copied().unwrap_or(first)) }
    }

    /// Describes the command that has signed the head `name` last.
    #[must_use]
    pub fn latest(&self, name: &str) -> Option<Decision> {
        self.words.heads.get(name).map(|known| self.describe(known, &[known]))
    }

    /// Returns the proposer of the settings `id`, if the log still has their entry.
    #[must_use]
    pub fn proposer_of(&self, id: ObjectId) -> Option<String> {
        self.of_settings(id)?.proposer
    }

    /// Returns the decision that has signed the settings `id`, if the log still has it.
    pub(crate) fn of_settings(&self, id: ObjectId) -> Option<Decision> {
        let named = format!("({})", id.0.short());
        let mut decisions = self.entries.values().map(|entry| self.read(entry));
        let names_settings = |decision: &Decision| {
            decision.what.starts_with("configuration ") && decision.what.contains(&named)
        };
        decisions.find(names_settings)
    }

    /// Reads an entry of the log. Of another head it reads only who signed it, and when.
    fn read(&self, known: &KnownHead) -> Decision {
        let heads = self.words.heads;
        let entry = known.head.name.strip_prefix(ENTRY);
        let mut lines = entry.into_iter().flat_map(|_| known.note.lines()).map(str::to_owned);
        let mut operator = known.operator_name.clone();
        // The root key signs the entries of a revoked key again.
        if let Some(entry) = entry.filter(|_| heads.is_root(known.operator))
            && let Some(key) = heads.keys().into_iter().find(|key| entry.ends_with(&key.id.fingerprint()))
        {
            operator = key.name;
        }
        Decision {
            id: known.basis.change.to_string(),
            operator,
            signed_at: known.signed_at.map(utc),
            command: lines.next().unwrap_or_default(),
            what: lines.next().unwrap_or_default(),
            message: lines.next().unwrap_or_default(),
            proposer: lines.next(),
            lost: heads.lost().any(|lost| lost.basis.change == known.basis.change),
        }
    }

    /// Returns the entries of the log, and all other decisions in the table; the newest first.
    #[must_use]
    pub fn all(&self) -> Vec<Decision> {
        let heads = self.words.heads;
        let mut others = BTreeMap::<ChangeId, Vec<&KnownHead>>::new();
        for known in heads.below("").chain(heads.lost()) {
            let is_shown = known.is_decision() || known.head.name.starts_with(marks::HEAD);
            if is_shown
                && !known.head.name.starts_with(Head::LOG)
                && !self.entries.contains_key(&known.basis.change)
            {
                others.entry(known.basis.change).or_default().push(known);
            }
        }
        let mut all = Vec::new();
        for signed in others.values() {
            all.extend(signed.first().map(|first| ((first.signed_at, 0), self.describe(first, signed))));
        }
        for entry in self.entries.values() {
            all.push(((entry.signed_at, entry.basis.number), self.read(entry)));
        }
        all.sort_by_key(|(order, _)| Reverse(*order));
        all.into_iter().map(|(_, decision)| decision).collect()
    }
}
