//! What the reports of a first stage say about a boot.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Instant;

use fleet::facts::{BootStage, Failure, FailureKind, LastStep};
use model::event::Event;
use model::identity::WAITING;
use model::identity::admission::Request;

use super::update_boot;
use crate::subjects::boots::Boot;

/// Longest name of a phase and longest error, in characters, that a machine can report.
const LONGEST_PHASE: usize = 32;
const LONGEST_ERROR: usize = 400;

/// Adds the report of the machine at `address` about its first stage: `PHASE/ERROR`, shortened because any client can
/// send it.
pub(super) fn record_report(
    boots: &mut BTreeMap<String, Boot>,
    address: Ipv4Addr,
    now: Instant,
    report: &str,
) -> Option<Event> {
    let (phase, error) = report.split_once('/')?;
    let phase: String = phase.chars().take(LONGEST_PHASE).collect();
    let error: String = error.chars().take(LONGEST_ERROR).collect();
    let kind = Request::read(&phase, &error).map_or(FailureKind::Phase, FailureKind::Admission);
    let waits = kind != FailureKind::Phase;
    let failure = (!error.is_empty()).then(|| Failure::new(kind, &phase, &error));
    let progress = update_boot(boots, address, now, |boot| {
        let stage = if phase == "hand-over" && failure.is_none() {
            BootStage::Running
        } else {
            BootStage::FirstStage
        };
        boot.step = match failure {
            Some(_) if waits => WAITING.to_owned(),
            Some(_) => format!("{phase} failed: {error}"),
            None => stage.name().to_owned(),
        };
        boot.progress.stage = stage;
        boot.progress.last = Some(LastStep::Report);
        boot.progress.failure = failure;
        boot.progress.ends_failures = true;
        (0, 0)
    })?;
    match progress {
        Event::BootStage { mac, address, .. } if !error.is_empty() && !waits => {
            Some(Event::MachineFailed { mac, address, phase, error })
        }
        progress => Some(progress),
    }
}
