//! Carries out the commands that PID 1 sends on standard input in the first stage.
//!
//! [`Commands`] reads `root` and `release`, and asks other tasks to share and to configure. It alone writes `phase`.
//! Long commands run concurrently, as jobs that this task owns. The task ends once standard input is closed and no job runs.

use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::agent_command::AgentCommand;
use model::event::{Event, Events};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::content::fetch::Fetcher;
use crate::content::root_dropped::drop_root;
use crate::content::unpack::{self, Unpacker};
use crate::subjects::{Options, Phase, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

/// The service that takes over from the node of the first stage. A root without systemd does not get it.
const SERVICE: &str = "/run/systemd/system/bootfabric.service";
/// Lines that may wait. PID 1 waits for the result of a command before it sends the next.
const WAITING_LINES: usize = 4;

pub(crate) struct Commands {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    pub(crate) fetcher: Fetcher,
    pub(crate) unpacker: Arc<Unpacker>,
    pub(crate) begin_sharing: mpsc::Sender<()>,
    pub(crate) configure: mpsc::Sender<PathBuf>,
    pub(crate) phase: Writer<Phase>,
}

impl Task for Commands {
    const NAME: &'static str = "commands";
    // PID 1 waits for the answer to a command. It sends the command again to the next process.
    const ON_FAILURE: OnFailure = OnFailure::Exit;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut lines = standard_input();
        let mut jobs = JoinSet::new();
        loop {
            tokio::select! {
                Some(line) = lines.recv() => match AgentCommand::parse(&line) {
                    Some(command) => self.carry_out(command, &mut jobs),
                    None => tracing::warn!(line, "PID 1 sent an unknown command"),
                },
                Some(ended) = jobs.join_next() => ended?,
                else => return Ok(()),
            }
        }
    }
}

impl Commands {
    fn carry_out(&self, command: AgentCommand<'_>, jobs: &mut JoinSet<()>) {
        match command {
            AgentCommand::ListRoot => _ = jobs.spawn(Arc::clone(&self.unpacker).list()),
            AgentCommand::Fill(target) => _ = jobs.spawn(Arc::clone(&self.unpacker).fill(target.into())),
            AgentCommand::DropRoot => {
                let fetcher = self.fetcher.clone();
                let state = self.options.state.clone();
                jobs.spawn(async move {
                    if let Err(error) = drop_root(&fetcher, &state).await {
                        fetcher.events.emit(unpack::failed(&error, unpack::STAYS));
                    }
                });
            }
            // These fail if PID 1 repeats a command that still waits.
            AgentCommand::ShareRoot => _ = self.begin_sharing.try_send(()),
            AgentCommand::Configure(root) => _ = self.configure.try_send(root.into()),
            AgentCommand::Enter(root) => self.enter(root),
        }
    }

    /// Moves this process into the new root.
    fn enter(&self, root: &str) {
        let entered = nix::unistd::chdir(root)
            .and_then(|()| nix::unistd::chroot("."))
            .and_then(|()| nix::unistd::chdir("/"));
        if let Err(error) = entered {
            return tracing::error!(%error, root, "cannot enter the new root");
        }
        // This is the last event that PID 1 forwards.
        let entered = Event::Entered { root: root.to_owned() };
        match &self.options.events {
            None => self.events.emit(entered),
            Some(path) => self.events.continue_in(path, entered).unwrap_or_else(|error| {
                tracing::warn!("{error:#}");
            }),
        }
        self.phase.set(if Path::new(SERVICE).exists() { Phase::AwaitsService } else { Phase::Running });
    }
}

/// Returns the lines on standard input.
fn standard_input() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(WAITING_LINES);
    // A thread, because reading blocks and cannot be aborted; it ends with the other side of the pipe.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n').map_while(Result::ok) {
            if sender.blocking_send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                return;
            }
        }
    });
    receiver
}
