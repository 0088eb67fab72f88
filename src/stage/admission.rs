//! Waits until the fabric admits this machine, and claims its key if the configuration lists it.
//!
//! A *claim* asks a member for the node key that the fabric derives for a listed machine.
//! Waiting is no failure and has no deadline. The console and the node that served the boot script learn the reason.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use fabric::swarm::NodeKey;
use fabric::trust::TrustRoot;
use machine::disk::KEY_FILE;
use machine::identity::{self, client};
use model::identity::admission::{REVOKED, Request};
use model::identity::claim::Answer;
use model::identity::{Identity, KeySource};
use model::node_options::NodeConfig;
use model::paths::{CONFIG, STATE};

use crate::agent_view::Waiting;
use crate::boot::Boot;
use crate::phase::Host;

/// How often the agent's events, and the answer to a claim, are read.
const POLL: Duration = Duration::from_millis(50);
/// Pause between two claims: the operator may add the machine to the list at any time.
const CLAIM_PAUSE: Duration = Duration::from_secs(10);
/// Longest time without a reminder from the agent, which sends one every 30 s. After it the agent counts as stuck.
const SILENCE: Duration = Duration::from_secs(120);

/// Returns when the agent no longer waits to be admitted.
pub(crate) fn wait(boot: &mut Boot) -> anyhow::Result<()> {
    let state = Path::new(STATE);
    let mut own = identity::read(state).unwrap_or_default();
    let mut shown = String::new();
    let trust_root = NodeConfig::read(Path::new(CONFIG))?.trust_root;
    let mut due = boot.now();
    // A new key restarts the agent. In later phases the agent holds data that a restart would lose.
    let may_claim = boot.phase() == "release" && matches!(own.source, KeySource::Memory | KeySource::List);
    while let Some(waiting) =
        boot.view.waiting.clone().filter(|waiting| boot.now().saturating_sub(waiting.at) < SILENCE)
    {
        let text = for_console(&waiting, &own, boot.phase());
        if text != shown {
            boot.console.print(&text);
            let node = NodeKey::load_or_create(&state.join(KEY_FILE))?.node_id();
            boot.report_waiting(&for_status(&waiting, &own, &node.0.short()));
            shown = text;
        }
        if may_claim && boot.now() >= due {
            let answer = claim(boot, trust_root);
            due = boot.now() + CLAIM_PAUSE;
            if boot.view.waiting.is_some() && apply(answer, &mut own)? {
                boot.console.print(&format!("this machine continues with a {}", own.source));
                boot.end_agent();
                boot.view.restart();
                boot.agent.start(boot.now())?;
            }
        }
        boot.turn(POLL);
    }
    boot.view.waiting = None;
    boot.report_waiting("");
    Ok(())
}

/// Asks the first peers for this machine's key, while PID 1 continues its duties.
pub(crate) fn claim(boot: &mut Boot, trust_root: TrustRoot) -> Option<Answer<NodeKey>> {
    let mac = boot.nic.as_ref()?.mac;
    let peers: Vec<SocketAddr> =
        boot.line.first_peers().iter().map(|peer| (*peer, boot.line.http_port).into()).collect();
    let claim = move || client::claim(&peers, trust_root, mac, identity::uuid());
    let thread = std::thread::Builder::new().spawn(claim).ok()?;
    while !thread.is_finished() {
        boot.turn(POLL);
    }
    thread.join().ok()?
}

/// Saves the answer to a claim. Returns whether the machine has another key now.
pub(crate) fn apply(answer: Option<Answer<NodeKey>>, own: &mut Identity) -> anyhow::Result<bool> {
    let state = Path::new(STATE);
    let mut new = None;
    // Other members know a key that was derived for a listed machine, so the operator must admit a fresh key instead.
    if own.source == KeySource::List && matches!(answer, Some(Answer::NoList | Answer::Refused(_))) {
        own.source = KeySource::Memory;
        new = Some(NodeKey::generate());
    }
    own.refusal = match answer {
        None => return Ok(false),
        Some(Answer::NoList) => String::new(),
        Some(Answer::Refused(why)) => why,
        Some(Answer::Online(name)) => format!("another machine is running as {name}"),
        Some(Answer::Key(key)) => {
            own.source = KeySource::List;
            let old = NodeKey::load_or_create(&state.join(KEY_FILE))?;
            new = Some(key).filter(|key| key.node_id() != old.node_id());
            String::new()
        }
    };
    identity::save(state, own, new.as_ref())?;
    Ok(new.is_some())
}

fn for_console(waiting: &Waiting, own: &Identity, phase: &str) -> String {
    let mut lines = vec![format!("[wait] {phase:11} {}", waiting.reason)];
    lines.extend((!own.problem.is_empty()).then(|| format!("no lasting key: {}", own.problem)));
    if !own.refusal.is_empty() {
        lines.push(format!("the list does not admit it: {}", own.refusal));
        lines.push(
            identity::uuid().map_or("it has no UUID of its own".into(), |uuid| format!("its UUID is {uuid}")),
        );
    }
    lines.push(format!("what to do: {}", waiting.remedy));
    lines.join("\n       ")
}

/// Returns the short reason for waiting that goes into the machine's reported state.
fn for_status(waiting: &Waiting, own: &Identity, id: &str) -> String {
    let request = Request { id: id.to_owned(), is_revoked: waiting.reason.starts_with(REVOKED) };
    let notes = [&own.problem, &own.refusal].into_iter().filter(|note| !note.is_empty());
    notes.fold(request.to_string(), |text, note| format!("{text}; {note}"))
}
