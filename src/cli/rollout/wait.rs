//! Follows a rollout, a reboot or waves until they are done.

use std::io::IsTerminal;

use anyhow::{Context, bail, ensure};
use operator::plan::Harm;
use operator::plan::rollouts::subject;
use operator::request::Request;
use rollout::Rollout;
use rollout::status::{RolloutStatus, RolloutVerdict};

use crate::cli::output::print_progress;
use crate::cli::rollout::{POLL, print};
use crate::cli::session::Session;

/// Shows the progress of `rollout` until it is done, and finishes it. Returns how it has ended.
pub(crate) fn complete(
    session: &Session,
    rollout: &Rollout,
    allowed: &[Harm],
) -> anyhow::Result<RolloutStatus> {
    let known = until_done(session, rollout)?;
    finish(session, rollout, allowed)?;
    Ok(known)
}

/// Finishes a `rollout` that is done. The command has said already how many machines it reaches.
pub(crate) fn finish(session: &Session, rollout: &Rollout, allowed: &[Harm]) -> anyhow::Result<()> {
    session.sign_quietly(Request::Complete { id: rollout.id, allowed: allowed.to_vec() })?;
    session.warn_of_reach();
    Ok(())
}

/// Shows the progress of `rollout` until it is done.
pub(crate) fn until_done(session: &Session, rollout: &Rollout) -> anyhow::Result<RolloutStatus> {
    let target = &session.target;
    let subject = subject(rollout);
    let mut follower = print::Follower::new(std::io::stderr().is_terminal());
    loop {
        let fabric = target.open()?;
        let known = target.rollouts(&fabric)?.into_iter().find(|known| known.rollout.id == rollout.id);
        let known =
            known.with_context(|| format!("another command has replaced {subject}: see `bootfabric log`"))?;
        ensure!(
            target.status(&fabric)?.is_some(),
            "this computer's node has ended; the machines continue by themselves. \
             Start `bootfabric up` again, and see `bootfabric rollout status`"
        );
        let mut text = print::status(std::slice::from_ref(&known));
        if known.verdict() == RolloutVerdict::Done {
            // The rest is advice on what this command does next.
            text = format!("{}\n", text.lines().next().unwrap_or_default());
        }
        if follower.has_news(std::slice::from_ref(&known)) {
            print_progress(&text)?;
        }
        match known.verdict() {
            RolloutVerdict::NeedsAttention => {
                bail!("{subject} needs a person: see `bootfabric rollout status`")
            }
            RolloutVerdict::Running => std::thread::sleep(POLL),
            RolloutVerdict::Done => return Ok(known),
        }
    }
}
