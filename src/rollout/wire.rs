//! The signed format of a rollout, and its JSON form.
//!
//! The format has no field for the [`Kind`]. Each kind is written so that nodes and commands of all releases preserve the
//! kind, and do the right thing without knowing that kind. A *way back* is the rollback that `rollout back` starts.
//!
//! | kind | written as | because |
//! |---|---|---|
//! | way back | `canary` is 0 | all releases then give a booting machine the target |
//! | reboot | `image` is `@reboot`, and `abandoned` has the boots | no such image exists, so no machine gets a version from it |
//! | configuration | `image` is `@config`, and `abandoned` has the ids of the active and the new settings | the same |
//! | withdrawn | `image` ends with ` (withdrawn)` | the same |

use std::convert::Infallible;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Action, Candidate, Generations, Kind, Limit, Mac, OwnResume, OwnRules, ProgramStage, RestartBy, Rollout,
    Scope, Summary,
};

/// First line of the object.
const FORMAT: &[u8] = b"bootfabric rollout 1\n";
/// The encoded defaults of the fields from `resumed` on, which an object may lack.
const OPTIONAL_FIELDS: [u8; 13] = [0; 13];
/// Ends the `image` of a withdrawn rollout.
const WITHDRAWN: &str = " (withdrawn)";
/// Maximum number of machines in a rollout.
const MAX_MACHINES: usize = 65_536;

/// The fields of [`Rollout`]. Their names and their order are an interface.
#[derive(Serialize, Deserialize)]
pub(crate) struct Wire {
    id: u32,
    number: u32,
    revision: u32,
    action: Action,
    image: String,
    from: String,
    to: String,
    machines: Vec<Mac>,
    skipped: BTreeSet<u32>,
    canary: u32,
    wave: u32,
    max_down: u32,
    soak: u32,
    patience: u32,
    restart: RestartBy,
    drain: String,
    health: String,
    resume: String,
    #[serde(default)]
    resumed: u32,
    #[serde(default)]
    unfinished: BTreeSet<u32>,
    #[serde(default)]
    replaced: Vec<Summary>,
    #[serde(default)]
    abandoned: Vec<String>,
    #[serde(default)]
    soft: bool,
    #[serde(default)]
    ordered: BTreeSet<Mac>,
    #[serde(default)]
    drain_timeout: Option<u32>,
    #[serde(default)]
    program: Option<ProgramStage>,
    #[serde(default)]
    own_rules: Vec<OwnRules>,
    #[serde(default)]
    limits: Vec<Limit>,
    #[serde(default)]
    replaced_resumes: Vec<OwnResume>,
    #[serde(default)]
    undisturbed: BTreeSet<Mac>,
    #[serde(default)]
    ends_jobs: bool,
}

impl From<Wire> for Rollout {
    fn from(wire: Wire) -> Self {
        let mut image = wire.image;
        let mut abandoned = wire.abandoned;
        let kind = if image == Scope::Reboot.text() {
            image.clear();
            Kind::Reboot { boots: abandoned.drain(..).filter_map(|boot| boot.parse().ok()).collect() }
        } else if image == Scope::Waves.text() {
            image.clear();
            let is_back = wire.canary == 0;
            let [from, to] = [&wire.from, &wire.to].map(|label| label.parse().unwrap_or(0));
            let (base, candidate) = if is_back { (to, from) } else { (from, to) };
            Kind::Config {
                candidate: read_candidate(&std::mem::take(&mut abandoned)),
                generations: Generations { base, candidate },
                is_back,
            }
        } else if let Some(name) = image.strip_suffix(WITHDRAWN) {
            image = name.to_owned();
            Kind::Withdrawn { was_back: wire.canary == 0 }
        } else if wire.canary == 0 {
            Kind::Back
        } else {
            Kind::Upgrade
        };
        Self {
            kind,
            image,
            abandoned,
            id: wire.id,
            number: wire.number,
            revision: wire.revision,
            action: wire.action,
            from: wire.from,
            to: wire.to,
            machines: wire.machines,
            skipped: wire.skipped,
            canary: wire.canary,
            wave: wire.wave,
            max_down: wire.max_down,
            soak: wire.soak,
            patience: wire.patience,
            restart: wire.restart,
            drain: wire.drain,
            health: wire.health,
            resume: wire.resume,
            resumed: wire.resumed,
            unfinished: wire.unfinished,
            replaced: wire.replaced,
            soft: wire.soft,
            ordered: wire.ordered,
            drain_timeout: wire.drain_timeout,
            program: wire.program,
            own_rules: wire.own_rules,
            limits: wire.limits,
            replaced_resumes: wire.replaced_resumes,
            undisturbed: wire.undisturbed,
            ends_jobs: wire.ends_jobs,
        }
    }
}

impl From<Rollout> for Wire {
    fn from(rollout: Rollout) -> Self {
        let canary = match rollout.kind {
            Kind::Back | Kind::Config { is_back: true, .. } | Kind::Withdrawn { was_back: true } => 0,
            Kind::Upgrade | Kind::Reboot { .. } | Kind::Config { .. } | Kind::Withdrawn { .. } => {
                rollout.canary.max(1)
            }
        };
        let image = rollout.signed_image();
        let abandoned = match rollout.kind {
            Kind::Reboot { boots } => boots.iter().map(u32::to_string).collect(),
            Kind::Config { candidate, .. } => {
                [candidate.base, candidate.settings].map(|id| blake3::Hash::from(id).to_string()).into()
            }
            Kind::Upgrade | Kind::Back | Kind::Withdrawn { .. } => rollout.abandoned,
        };
        Self {
            image,
            canary,
            abandoned,
            id: rollout.id,
            number: rollout.number,
            revision: rollout.revision,
            action: rollout.action,
            from: rollout.from,
            to: rollout.to,
            machines: rollout.machines,
            skipped: rollout.skipped,
            wave: rollout.wave,
            max_down: rollout.max_down,
            soak: rollout.soak,
            patience: rollout.patience,
            restart: rollout.restart,
            drain: rollout.drain,
            health: rollout.health,
            resume: rollout.resume,
            resumed: rollout.resumed,
            unfinished: rollout.unfinished,
            replaced: rollout.replaced,
            soft: rollout.soft,
            ordered: rollout.ordered,
            drain_timeout: rollout.drain_timeout,
            program: rollout.program,
            own_rules: rollout.own_rules,
            limits: rollout.limits,
            replaced_resumes: rollout.replaced_resumes,
            undisturbed: rollout.undisturbed,
            ends_jobs: rollout.ends_jobs,
        }
    }
}

/// Reads the two ids of a candidate. A damaged one has a base that is never active.
fn read_candidate(ids: &[String]) -> Candidate {
    let id = |place: usize| Some(*blake3::Hash::from_hex(ids.get(place)?).ok()?.as_bytes());
    match (id(0), id(1)) {
        (Some(base), Some(settings)) => Candidate { base, settings },
        _ => Candidate::default(),
    }
}

/// Why a rollout cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The first line is wrong.
    #[error("this is not a rollout, or it is from a later version")]
    Unknown,
    /// The fields are damaged.
    #[error("malformed rollout")]
    Malformed(#[from] postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>),
    /// A field has no encoding.
    #[error("the rollout cannot be encoded")]
    Encode(#[from] postcard::SerializerError<Infallible, Infallible>),
    /// The list is too long.
    #[error("a rollout has at most {MAX_MACHINES} machines")]
    TooLong,
}

impl Rollout {
    /// Encodes it as an object.
    ///
    /// # Errors
    /// If it has too many machines.
    pub fn encode(&self) -> Result<Vec<u8>, FormatError> {
        self.check_length()?;
        let mut object = FORMAT.to_vec();
        postcard::to_extend(self, &mut object)?;
        Ok(object)
    }

    /// Decodes an object. Ignores fields of later versions.
    ///
    /// # Errors
    /// If the object is not a rollout that this program understands.
    pub fn decode(object: &[u8]) -> Result<Self, FormatError> {
        let fields = object.strip_prefix(FORMAT).ok_or(FormatError::Unknown)?;
        let rollout: Self = postcard::from_bytes(&[fields, &OPTIONAL_FIELDS].concat())?;
        rollout.check_length()?;
        Ok(rollout)
    }

    fn check_length(&self) -> Result<(), FormatError> {
        if self.machines.len() <= MAX_MACHINES { Ok(()) } else { Err(FormatError::TooLong) }
    }

    /// Returns the field `image` as it is signed. Listings and their JSON show that.
    #[must_use]
    pub fn signed_image(&self) -> String {
        match self.kind {
            Kind::Upgrade | Kind::Back => self.image.clone(),
            Kind::Reboot { .. } => Scope::Reboot.into(),
            Kind::Config { .. } => Scope::Waves.into(),
            Kind::Withdrawn { .. } => format!("{}{WITHDRAWN}", self.image),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::example;

    #[test]
    fn fields_of_a_later_version_are_ignored() {
        let rollout = Rollout { resumed: 2, replaced: vec![example(1).summary()], ..example(3) };
        let mut object = rollout.encode().unwrap();
        object.extend(b"more");
        assert_eq!(Rollout::decode(&object).unwrap(), rollout);
        assert!(Rollout::decode(b"bootfabric rollout 2\n").is_err());
    }

    #[test]
    fn an_object_may_end_with_the_resume_command() {
        let rollout = Rollout { resume: "uncordon".into(), ..example(3) };
        let object = rollout.encode().unwrap();
        let short = object.strip_suffix(&OPTIONAL_FIELDS).unwrap();
        assert!(short.ends_with(b"uncordon"));
        assert_eq!(Rollout::decode(short).unwrap(), rollout);
    }

    #[test]
    fn each_kind_is_written_as_earlier_releases_read_it() {
        const FORTH: Generations = Generations { base: 6, candidate: 7 };
        const BACK: Generations = Generations { base: 7, candidate: 6 };
        let of_kind = |kind, image: &str, canary| Rollout { kind, image: image.into(), canary, ..example(2) };
        let candidate = Candidate { base: [6; 32], settings: [7; 32] };
        let ids = ["06", "07"].map(|byte| byte.repeat(32));
        let ids = Vec::from_iter(ids.iter().map(String::as_str));
        for (rollout, image, canary, abandoned) in [
            (
                of_kind(Kind::Config { candidate, generations: FORTH, is_back: false }, "", 2),
                "@config",
                2,
                ids.clone(),
            ),
            (of_kind(Kind::Config { candidate, generations: BACK, is_back: true }, "", 0), "@config", 0, ids),
            (of_kind(Kind::Upgrade, "os", 2), "os", 2, vec![]),
            (of_kind(Kind::Back, "os", 0), "os", 0, vec![]),
            (of_kind(Kind::Reboot { boots: vec![17, 4] }, "", 1), "@reboot", 1, vec!["17", "4"]),
            (of_kind(Kind::Withdrawn { was_back: false }, "os", 2), "os (withdrawn)", 2, vec![]),
            (of_kind(Kind::Withdrawn { was_back: true }, "os", 0), "os (withdrawn)", 0, vec![]),
        ] {
            let object = rollout.encode().unwrap();
            let wire: Wire = postcard::from_bytes(object.strip_prefix(FORMAT).unwrap()).unwrap();
            assert_eq!((wire.image.as_str(), wire.canary), (image, canary));
            assert_eq!(wire.abandoned, abandoned);
            assert_eq!(Rollout::decode(&object).unwrap(), rollout);
        }
    }
}
