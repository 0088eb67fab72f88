//! Asks logind which programs block a shutdown (org.freedesktop.login1(5)).

use std::time::Duration;

use serde::Deserialize;

use crate::command;

/// How long logind may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The answer of `ListInhibitors`, as `busctl --json` prints it.
#[derive(Deserialize)]
struct Answer {
    data: (Vec<Inhibitor>,),
}

/// A lock: what it inhibits, who holds it, why, its mode, and the holder's user and process.
type Inhibitor = (String, String, String, String, u32, u32);

/// Names a program that blocks a shutdown, and its reason. Without a running logind there is none.
pub async fn blocking_shutdown() -> Option<String> {
    let words = [
        "busctl",
        "--system",
        "--auto-start=no",
        "--json=short",
        "call",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
        "ListInhibitors",
    ];
    first_blocking(&command::output(&words, TIMEOUT).await.ok()?)
}

fn first_blocking(printed: &str) -> Option<String> {
    let Answer { data: (locks,) } = serde_json::from_str(printed).ok()?;
    // The mode `block-weak` does not bind root, and `delay` ends by itself.
    let blocks = |(what, _, _, mode, ..): &Inhibitor| {
        mode == "block" && what.split(':').any(|kind| kind == "shutdown")
    };
    let (_, who, why, _, _, pid) = locks.into_iter().find(blocks)?;
    Some(format!("process {pid} inhibits a shutdown: {who} ({why})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_that_blocks_a_shutdown_counts() {
        let listing = |locks: &str| first_blocking(&format!(r#"{{"type":"a(ssssuu)","data":[[{locks}]]}}"#));
        let harmless = r#"["shutdown","apt","x","delay",0,7],["sleep:idle","tv","x","block",0,8]"#;
        assert_eq!(listing(harmless), None);
        let found = listing(&format!(r#"{harmless},["shutdown:sleep","backup","copying","block",0,9]"#));
        assert_eq!(found.unwrap(), "process 9 inhibits a shutdown: backup (copying)");
    }
}
