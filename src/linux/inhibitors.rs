//! Asks logind which programs block a shutdown (org.freedesktop.login1(5)).

use std::time::Duration;

use crate::command;

/// How long logind may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The directory in which logind has a file for each lock.
const LOCKS: &str = "/run/systemd/inhibit";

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
    let printed = command::output(&words, TIMEOUT).await.map_err(|failed| failed.why);
    judge(printed, || std::fs::read_dir(LOCKS).is_ok_and(|mut locks| locks.next().is_some()))
}

/// Names a blocking program in the output of `busctl`. Without usable output, any lock of logind counts as blocking.
fn judge(printed: Result<String, String>, has_locks: impl Fn() -> bool) -> Option<String> {
    match printed.and_then(|printed| first_blocking(&printed)) {
        Ok(blocking) => blocking,
        Err(why) => {
            has_locks().then(|| format!("logind does not say whether its locks inhibit a shutdown: {why}"))
        }
    }
}

/// Describes the first lock that blocks a shutdown.
///
/// `busctl` prints the D-Bus type and the number of locks, and then for each its kinds, holder, reason, mode, user and process.
fn first_blocking(printed: &str) -> Result<Option<String>, String> {
    let words = shlex::split(printed).unwrap_or_default();
    let Some((locks, [])) = words.get(2..).map(<[String]>::as_chunks) else {
        return Err("its answer is unreadable".to_owned());
    };
    Ok(locks.iter().find_map(|[what, who, why, mode, _, pid]| {
        // The mode `block-weak` does not apply to root, and `delay` ends by itself.
        let blocks = mode == "block" && what.split(':').any(|kind| kind == "shutdown");
        blocks.then(|| format!("process {pid} inhibits a shutdown: {who} ({why})"))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_that_blocks_a_shutdown_counts() {
        let harmless = r#""shutdown" "apt" "" "delay" 0 7 "sleep:idle" "tv" "a \"film\"" "block" 0 8"#;
        assert_eq!(first_blocking("a(ssssuu) 0\n"), Ok(None));
        assert_eq!(first_blocking(&format!("a(ssssuu) 2 {harmless}")), Ok(None));
        let found = first_blocking(&format!(
            r#"a(ssssuu) 3 {harmless} "shutdown:sleep" "backup" "copying" "block" 0 9"#
        ));
        assert_eq!(found.unwrap().unwrap(), "process 9 inhibits a shutdown: backup (copying)");
    }

    #[test]
    fn locks_of_an_unknown_kind_count() {
        for printed in [Err("access denied"), Ok("a(ssssuu) 1 \"shutdown"), Ok("a(ss) 1 a b")] {
            let printed = printed.map(str::to_owned).map_err(str::to_owned);
            assert!(judge(printed.clone(), || true).unwrap().contains("logind does not say"));
            assert_eq!(judge(printed, || false), None);
        }
    }
}
