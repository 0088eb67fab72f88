//! Finds out what a reboot of this machine would end: a job, or a program that inhibits a shutdown.

use std::path::Path;

use linux::inhibitors;
use linux::jobs::JobFinder;
use linux::kexec::has_systemd;
use model::text::Printable;

use super::job_limit::MARKERS;

/// Says why the machine is busy; `None` if it is not. `state` is the directory of its node.
pub(crate) async fn reason(state: &Path) -> Option<String> {
    let mut finder = JobFinder::new(Path::new("/proc"), &state.join(MARKERS));
    let reason = match tokio::task::spawn_blocking(move || finder.find()).await {
        Ok(Some(job)) => format!("job {job} is running"),
        Ok(None) if has_systemd() => inhibitors::blocking_shutdown().await?,
        Ok(None) => return None,
        Err(error) => format!("cannot look for jobs: {error}"),
    };
    Some(Printable::line(&reason).to_string())
}
