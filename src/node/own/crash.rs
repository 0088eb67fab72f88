//! Offers other nodes the log of this machine's last crash, which the first stage has found in the firmware.
//!
//! [`CrashReport`] reads and writes no subject, and ends at once.

use std::io::ErrorKind;
use std::sync::Arc;

use linux::pstore::Crash;
use linux::uptime::uptime;
use model::paths::CRASH;

use crate::peers::boot_logs::BootLogs;
use crate::subjects::Options;
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct CrashReport {
    pub(crate) options: Arc<Options>,
    pub(crate) boot_logs: BootLogs,
}

impl Task for CrashReport {
    const NAME: &'static str = "crash";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let Some(mac) = self.options.mac else { return Ok(()) };
        let saved = match std::fs::read(self.options.state.join(CRASH)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            read => read?,
        };
        let crash: Crash = serde_json::from_slice(&saved)?;
        let lines = model::boot_log::of_crash(&crash.lines, !self.options.private);
        self.boot_logs.keep_crash(mac, crash.age(uptime()?), &lines).await;
        Ok(())
    }
}
