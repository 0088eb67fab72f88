//! Follows a rollout, a reboot or waves until they are done.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, anyhow};
use fleet::text;
use operator::plan::Harm;
use operator::plan::rollouts::subject;
use operator::request::Request;
use rollout::Rollout;
use rollout::status::{RolloutStatus, RolloutVerdict};

use crate::cli::output::print_progress;
use crate::cli::rollout::print;
use crate::cli::session::Session;
use crate::cli::wait::{self, Watch};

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

/// Signs the end of a `rollout` that is done. Warns if that change reaches no machine, but prints no count.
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
    let ended = wait::until(&target.node, |watch| {
        let known =
            target.rollouts(&target.open()?)?.into_iter().find(|known| known.rollout.id == rollout.id);
        let Some(known) = known else {
            return Ok(Some(Err(anyhow!("another command has replaced {subject}: see `bootfabric log`"))));
        };
        let verdict = verdict(&known, watch);
        let mut text = text::rollout::status(std::slice::from_ref(&known));
        if verdict == RolloutVerdict::Done {
            // Keep only the first line. The other lines advise a step that this command takes by itself.
            text = format!("{}\n", text.lines().next().unwrap_or_default());
        }
        if (!watch.is_cut_off() || verdict == RolloutVerdict::Done)
            && follower.has_news(std::slice::from_ref(&known))
        {
            print_progress(&text)?;
        }
        Ok(match verdict {
            RolloutVerdict::Running => None,
            RolloutVerdict::Done => Some(Ok(known)),
            RolloutVerdict::NeedsAttention if watch.is_cut_off() => Some(Err(anyhow!(
                "this computer's node reaches no other node, so it cannot tell how far {subject} is: check its link"
            ))),
            RolloutVerdict::NeedsAttention => {
                Some(Err(anyhow!("{subject} needs a person: see `bootfabric rollout status`")))
            }
        })
    });
    ended.context(
        "the command cannot wait any longer; the machines continue by themselves. If this computer's node has ended, \
         start `bootfabric up` again. See `bootfabric rollout status`",
    )?
}

/// Returns the verdict on a rollout for a command that follows it.
/// While an outage of this computer's node is shorter than the rollout's timeout, `NeedsAttention` counts as `Running`.
pub(super) fn verdict(known: &RolloutStatus, watch: &Watch) -> RolloutVerdict {
    let timeout = Duration::from_secs(known.rollout.patience.into());
    match known.verdict() {
        RolloutVerdict::NeedsAttention if watch.outage().is_some_and(|outage| outage < timeout) => {
            RolloutVerdict::Running
        }
        verdict => verdict,
    }
}
