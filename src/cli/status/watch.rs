//! `bootfabric status --watch`: follows the changes of the fabric.

use std::io::IsTerminal;

use anyhow::ensure;
use fleet::feed::Changes;
use model::text::Printable;
use node::control::fleet::Query;

use super::select::Selection;
use crate::cli::args::NodeArgs;
use crate::cli::output::try_print_line;
use crate::cli::wait;

/// Moves the cursor to the top left, and clears the screen (ECMA-48, CUP and ED).
const CLEAR: &str = "\x1b[H\x1b[J";

pub(super) fn run(node: &NodeArgs, selection: &Selection, json: bool) -> anyhow::Result<()> {
    ensure!(
        !json || selection.is_all(),
        "--watch --json prints the changes of all machines: select them with jq"
    );
    let mut fleet: Changes = node.ask_fleet(Query::Changes { since: None, wait: 0 })?;
    let selection = selection.resolve(node, &fleet)?;
    let is_screen = !json && std::io::stdout().is_terminal();
    let mut news = Some(serde_json::to_string(&fleet)?);
    let mut shown = Vec::new();
    loop {
        let text = if json {
            news.take()
        } else if is_screen {
            Some(format!(
                "{CLEAR}{}",
                fit(&Printable::lines(&selection.lines(&fleet).join("\n")).to_string())
            ))
        } else {
            // A file or a pipe gets a summary for each change of the selected machines.
            let now = selection.of(&fleet).into_iter().cloned().collect::<Vec<_>>();
            let is_new = news.take().is_some() && (selection.is_all() || shown.is_empty() || shown != now);
            shown = now;
            is_new.then(|| Printable::lines(&selection.lines(&fleet).join("\n")).to_string() + "\n")
        };
        if let Some(text) = text
            && !try_print_line(&text)?
        {
            return Ok(());
        }
        let changes = next(node, &fleet);
        if changes.cursor != fleet.cursor {
            news = Some(serde_json::to_string(&changes)?);
        }
        fleet.apply(changes);
    }
}

/// Returns the next changes. Retries for as long as the node is unreachable.
fn next(node: &NodeArgs, fleet: &Changes) -> Changes {
    let mut has_failed = false;
    loop {
        match wait::next(node, Some(fleet)) {
            Ok(changes) => return changes,
            Err(error) if !has_failed => eprintln!("this is out of date, and the command waits: {error:#}"),
            Err(_) => {}
        }
        has_failed = true;
    }
}

/// Cuts `text` to the terminal, so that its first line stays in view.
fn fit(text: &str) -> String {
    let size = rustix::termios::tcgetwinsize(std::io::stdout())
        .ok()
        .filter(|size| size.ws_row > 1 && size.ws_col > 0);
    let Some(size) = size else { return text.to_owned() };
    let mut left = usize::from(size.ws_row) - 1;
    let mut lines = Vec::new();
    for line in text.lines() {
        let rows = line.chars().count().div_ceil(size.ws_col.into()).max(1);
        if rows > left {
            break;
        }
        left -= rows;
        lines.push(line);
    }
    lines.join("\n")
}
