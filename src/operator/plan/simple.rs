//! The plans of `conflict keep`, `dhcp stop` and `dhcp resume`, which each sign only a few heads.

use anyhow::{Context, bail, ensure};
use config::configuration::Authority;
use fabric::id::Hash;
use fabric::trust::Head;
use model::settings::{DHCP_RESUME, DHCP_STOP, is_dhcp_stopped};

use crate::conflicts;
use crate::plan::{Decided, Harm, Outcome, Plan, Planner, configure, families};
use crate::view::Addressing;

/// The error if no local node runs, through which a command could observe its effect.
pub const NO_WITNESS: &str = "no node of this fabric runs on this computer: run `bootfabric up`, with `--dhcp off` unless it is to boot machines, or name its directory with --state";
/// The error if neither this node nor another one boots machines.
pub const NO_RESPONDER: &str =
    "no node that is online answers DHCP: run `bootfabric up` on the machines' switch, without `--dhcp off`";

/// The change that settles a conflict.
#[derive(Debug)]
pub struct KeptChange {
    /// The change's id.
    pub id: String,
    /// The change's heads.
    pub heads: Vec<Head>,
}

/// Plans `conflict keep` for the change `id`.
pub(super) fn keep_change(planner: &mut Planner<'_>, id: &str, allowed: &[Harm]) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let id = id.trim().to_ascii_lowercase();
    let chosen = conflicts::heads_of(&view.fabric.heads, &id);
    ensure!(
        !chosen.is_empty(),
        "no conflict has a change `{}`: `bootfabric conflict ls` lists them",
        id.escape_debug()
    );
    for known in &chosen {
        conflicts::settle(&mut signer, known, &view.rollouts)?;
    }
    if chosen.iter().any(|known| known.head.name == Head::CONFIG) {
        configure::repair_list(view, &mut signer)?;
    }
    let plan = Plan::new(view, signer, allowed)?;
    let note = families::check(planner, &plan)?;
    let heads = chosen.iter().map(|known| known.head.clone()).collect();
    Ok((plan.ending_with(note), Outcome::KeptChange(KeptChange { id, heads })))
}

/// What an operator tells the DHCP service of all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dhcp {
    /// Answer nobody.
    Stop,
    /// End a stop.
    UndoStop,
    /// Look for the site's server again, and take over if it is gone.
    TakeOver,
}

/// Plans `dhcp stop`.
pub(super) fn stop_dhcp(planner: &Planner<'_>) -> Decided {
    if let Some(refusal) = &planner.view.node.as_ref().context(NO_WITNESS)?.refusal {
        bail!("this computer's node cannot reach the others: {refusal}");
    }
    sign_dhcp(planner, Dhcp::Stop)
}

/// Plans `dhcp resume`.
pub(super) fn resume_dhcp(planner: &Planner<'_>) -> Decided {
    let view = planner.view;
    let node = view.node.as_ref().context(NO_WITNESS)?;
    if is_dhcp_stopped(&view.fabric.heads) {
        return sign_dhcp(planner, Dhcp::UndoStop);
    }
    let place = view.configuration().ok().zip(node.own.address);
    ensure!(
        place.and_then(|(configuration, own)| configuration.authority_at(own)) != Some(Authority::Site),
        "the configuration leaves the addresses to the site's DHCP server. To take over, stop that server, write \
         `dhcp = \"fabric\"` in place of `dhcp = \"site\"`, and run `bootfabric config set`"
    );
    let has_responder =
        node.addressing != Addressing::Nothing || node.peers.iter().any(|peer| peer.boots_machines);
    ensure!(has_responder, NO_RESPONDER);
    sign_dhcp(planner, Dhcp::TakeOver)
}

fn sign_dhcp(planner: &Planner<'_>, request: Dhcp) -> Decided {
    let (name, target) = match request {
        Dhcp::Stop => (DHCP_STOP, Some(Hash::of(b"stop"))),
        Dhcp::UndoStop => (DHCP_STOP, None),
        Dhcp::TakeOver => (DHCP_RESUME, Some(Hash::of(b"resume"))),
    };
    let mut signer = planner.signer()?;
    signer.head(name.to_owned(), target)?;
    Ok((Plan::new(planner.view, signer, Harm::ALL)?, Outcome::Dhcp(request)))
}
