//! What `reboot` and `config set --waves` share: they need nodes that can take part, and wait until all have.

use std::io::IsTerminal;

use anyhow::{Context, bail, ensure};
use compact::SortedMap;
use config::configuration::names::fold;
use node::control::status::Status;
use node::control::status::versions::Versions;
use node::control::{Request, ask_node};
use operator::machines::Machine;
use operator::plan::Harm;
use operator::plan::rollouts;
use operator::publish::Fabric;
use rollout::Action;
use rollout::operator::Change;
use rollout::status::{RolloutStatus, Verdict};

use super::super::output::print_progress;
use super::super::target::TargetArgs;
use super::{POLL, print};

/// Returns those of the `machines` whose nodes are older than an `edition`.
pub(crate) fn older_than<'a>(
    target: &TargetArgs,
    status: &Status,
    machines: &[&'a Machine],
    edition: u32,
) -> anyhow::Result<Vec<&'a Machine>> {
    let versions: Versions = ask_node(&target.node.state, &Request::Status, None)?;
    let editions: SortedMap<_, u32> = status
        .peers
        .iter()
        .zip(&versions.peers)
        .map(|(peer, it)| (peer.address, it.version.edition))
        .collect();
    let is_old = |machine: &&Machine| {
        machine.address.and_then(|address| editions.get(&address)).is_some_and(|own| *own < edition)
    };
    Ok(machines.iter().copied().filter(is_old).collect())
}

/// Shows the progress of the rollout `id` until it is done. Messages call it `subject`.
pub(crate) fn until_done(
    target: &TargetArgs,
    id: u32,
    subject: &str,
) -> anyhow::Result<(Fabric, RolloutStatus)> {
    let mut follower = print::Follower::new(std::io::stderr().is_terminal());
    loop {
        let fabric = target.open()?;
        let known = target.rollouts(&fabric)?.into_iter().find(|known| known.rollout.id == id);
        let known =
            known.with_context(|| format!("another command has replaced {subject}: see `bootfabric log`"))?;
        ensure!(
            target.status(&fabric)?.is_some(),
            "this computer's node has ended; the machines continue by themselves. \
             Start `bootfabric up` again, and see `bootfabric rollout status`"
        );
        let mut text = print::status(std::slice::from_ref(&known));
        if known.verdict() == Verdict::Done {
            // The rest is advice on what this command does next.
            text = format!("{}\n", text.lines().next().unwrap_or_default());
        }
        if follower.has_news(std::slice::from_ref(&known)) {
            print_progress(&text)?;
        }
        match known.verdict() {
            Verdict::NeedsAttention => bail!("{subject} needs a person: see `bootfabric rollout status`"),
            Verdict::Running => std::thread::sleep(POLL),
            Verdict::Done => return Ok((fabric, known)),
        }
    }
}

/// The machines of a rollout that is done.
pub(crate) struct Ended {
    pub(crate) healthy: Vec<String>,
    /// Those that took no turn, because they are marked as off or in repair.
    pub(crate) marked: String,
}

/// Finishes a rollout that is done. Fails if a machine without a mark has not become healthy.
pub(crate) fn finish(
    target: &TargetArgs,
    fabric: &Fabric,
    known: &RolloutStatus,
    subject: &str,
    allowed: &[Harm],
) -> anyhow::Result<Ended> {
    let view = target.view(fabric)?;
    let excused =
        view.machines.iter().filter(|machine| machine.is_excused()).map(|machine| machine.name.as_str());
    let excused: Vec<&str> = excused.collect();
    let (healthy, left): (Vec<_>, Vec<_>) =
        known.machines.iter().partition(|machine| machine.state.is_done());
    let (marked, left): (Vec<_>, Vec<_>) =
        left.into_iter().map(|it| it.name.as_str()).partition(|name| excused.contains(name));
    ensure!(
        left.is_empty() && !healthy.is_empty(),
        "{subject} has ended without {}: see `bootfabric log`",
        fold(left.into_iter().chain(marked))
    );
    if known.rollout.action != Action::Finished {
        let changed =
            rollouts::change(&view, &target.home()?.operator()?, known, &[Change::Finish], allowed)?;
        target.carry_out(fabric, changed.plan)?;
    }
    Ok(Ended {
        healthy: healthy.into_iter().map(|machine| machine.name.clone()).collect(),
        marked: fold(marked),
    })
}
