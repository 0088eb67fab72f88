//! Reads what cloud-init reports about its run ("Reported status" in its manual).
//!
//! `cloud-init status` reads the same files, and takes seconds to start on a machine that is booting.

use std::path::Path;

use serde_json::Value;

use super::Answer;

/// Exists if cloud-init's generator has found that it must run.
const ENABLED: &str = "/run/cloud-init/enabled";
/// Has the errors of each stage.
const STATUS: &str = "/run/cloud-init/status.json";
/// Exists after the last stage.
const RESULT: &str = "/run/cloud-init/result.json";
/// The instance whose seed cloud-init has read.
const INSTANCE: &str = "/var/lib/cloud/data/instance-id";
/// The levels of recoverable errors that mean that something did not take effect. `DEPRECATED` does not.
const LEVELS: [&str; 3] = ["CRITICAL", "ERROR", "WARNING"];

/// Reports the errors of this boot, unless cloud-init has had the seed of another `instance`.
pub(super) fn verdict(instance: &str) -> Answer {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    if !Path::new(RESULT).exists() {
        let is_due = Path::new(ENABLED).exists() || Path::new(STATUS).exists();
        let running = "cloud-init has not finished: see `cloud-init status --long`";
        return Answer::of("user-data", if is_due { Err(running.to_owned()) } else { Ok(()) });
    }
    let error = first_error(&read(STATUS)).filter(|_| read(INSTANCE).trim() == instance);
    let why = error.map(|error| format!("cloud-init reports: {error} (see `cloud-init status --long`)"));
    Answer { is_final: true, ..Answer::of("user-data", why.map_or(Ok(()), Err)) }
}

/// Returns the first line of the worst error in the text of [`STATUS`].
fn first_error(status: &str) -> Option<String> {
    let status: Value = serde_json::from_str(status).ok()?;
    let stages = status.get("v1")?.as_object()?;
    let lists =
        ["/errors".to_owned()].into_iter().chain(LEVELS.map(|level| format!("/recoverable_errors/{level}")));
    for list in lists {
        if let Some(error) = stages.values().find_map(|stage| stage.pointer(&list)?.get(0)?.as_str()) {
            return error.lines().next().map(str::to_owned);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_comes_before_a_warning_and_a_deprecation_is_none() {
        let status = |init: &str, last: &str| {
            first_error(&format!(
                r#"{{"v1": {{"stage": null, "init": {{{init}}}, "modules-final": {{{last}}}}}}}"#
            ))
        };
        let warning = r#""errors": [], "recoverable_errors": {"WARNING": ["schema\nmore"]}"#;
        assert_eq!(status(r#""recoverable_errors": {"DEPRECATED": ["old"]}"#, r#""errors": []"#), None);
        assert_eq!(status(warning, "").unwrap(), "schema");
        assert_eq!(status(warning, r#""errors": ["runcmd"]"#).unwrap(), "runcmd");
    }
}
