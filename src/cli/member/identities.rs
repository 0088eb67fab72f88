//! Fetches, saves and shows the *identity* of machines: their own, unproven report of where their key comes from.
//!
//! Nodes forget a machine three days after it went offline, and all of them after a power cut. So `member admit` also
//! saves each machine's reported identity in the fabric's directory. That file only serves to explain a new key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fabric::id::NodeId;
use machine::identity::client::identity_of;
use model::identity::Identity;
use model::paths::replace_file;
use model::text::Table;
use operator::home::Home;
use operator::members::WaitingStatus;
use serde_json::Value;

/// The file in the fabric's directory.
const FILE: &str = "identities.json";
/// Machines that are asked at once.
const AT_ONCE: usize = 64;
/// After this time no further machine is asked: those that are switched off take seconds each.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Identities by node.
pub(super) type Identities = BTreeMap<NodeId, Identity>;

/// Returns the identities that machines reported when they were admitted.
pub(in crate::cli) fn remembered(home: &Home) -> Identities {
    let text = std::fs::read(home.path().join(FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Saves the identities in the fabric's directory. A failure is only a warning.
pub(super) fn remember(home: &Home, identities: &Identities) {
    let text = serde_json::to_vec_pretty(identities).map_err(Into::into);
    if let Err(error) = text.and_then(|text| replace_file(&home.path().join(FILE), &text)) {
        eprintln!("Warning: {error:#}");
    }
}

/// Fetches the identities of the `waiting` machines, whose HTTP services have this port.
pub(in crate::cli) fn ask(waiting: &[&WaitingStatus], port: u16) -> Identities {
    let mut answers = Identities::new();
    let began = Instant::now();
    for batch in waiting.chunks(AT_ONCE).take_while(|_| began.elapsed() < TIMEOUT) {
        std::thread::scope(|scope| {
            let start = |machine: &&WaitingStatus| {
                let node = machine.node;
                let address = SocketAddr::new(machine.address, port);
                std::thread::Builder::new()
                    .spawn_scoped(scope, move || Some((node, identity_of(address)?)))
                    .ok()
            };
            let threads: Vec<_> = batch.iter().filter_map(start).collect();
            answers.extend(threads.into_iter().filter_map(|thread| thread.join().ok()?));
        });
    }
    answers
}

/// Returns the section of `status` about running machines whose TPM or UEFI variable cannot be used.
pub(crate) fn identity_lines(status: &Value) -> Vec<String> {
    let mut table = Table::indented();
    for machine in status.get("machines").and_then(Value::as_array).into_iter().flatten() {
        let text = |pointer| machine.pointer(pointer).and_then(Value::as_str).filter(|text| !text.is_empty());
        if let Some((name, problem)) = text("/name").or(text("/mac")).zip(text("/identity/problem")) {
            table.row(&[&name, &problem]);
        }
    }
    let mut lines = table.lines();
    if !lines.is_empty() {
        lines.insert(0, format!("\nWarning: problems with lasting keys ({})", lines.len()));
    }
    lines
}
