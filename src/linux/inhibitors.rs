//! Asks logind which programs block a shutdown (org.freedesktop.login1(5)).

use std::time::Duration;

use crate::command;

/// How long logind may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Names a program that blocks a shutdown, and its reason. Without a running logind there is none.
pub async fn blocking_shutdown() -> Option<String> {
    // `--json` needs systemd 240, and Enterprise Linux 8 has 239.
    let words = [
        "busctl",
        "--system",
        "--auto-start=no",
        "call",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
        "ListInhibitors",
    ];
    match tokio::time::timeout(TIMEOUT, command::output(&words, 2 * TIMEOUT)).await {
        Ok(printed) => first_blocking(&printed.ok()?),
        Err(_) => Some("logind does not say whether a program inhibits a shutdown".to_owned()),
    }
}

/// Reads the type and the number of the locks, and for each its kinds, holder, reason, mode, user and process.
fn first_blocking(printed: &str) -> Option<String> {
    let words = shlex::split(printed)?;
    words.get(2..)?.as_chunks().0.iter().find_map(|[what, who, why, mode, _, pid]| {
        // The mode `block-weak` does not bind root, and `delay` ends by itself.
        let blocks = mode == "block" && what.split(':').any(|kind| kind == "shutdown");
        blocks.then(|| format!("process {pid} inhibits a shutdown: {who} ({why})"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_that_blocks_a_shutdown_counts() {
        let harmless = r#""shutdown" "apt" "" "delay" 0 7 "sleep:idle" "tv" "a \"film\"" "block" 0 8"#;
        assert_eq!(first_blocking("a(ssssuu) 0\n"), None);
        assert_eq!(first_blocking(&format!("a(ssssuu) 2 {harmless}")), None);
        let found = first_blocking(&format!(
            r#"a(ssssuu) 3 {harmless} "shutdown:sleep" "backup" "copying" "block" 0 9"#
        ));
        assert_eq!(found.unwrap(), "process 9 inhibits a shutdown: backup (copying)");
    }
}
