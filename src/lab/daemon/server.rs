//! Answers the requests of `lab` commands on the daemon's socket, each in a thread of its own.

use std::io::{BufRead, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;

use super::request::{Answer, Executed, Request, send};
use super::{Daemon, shell};
use crate::machine::Machine;
use crate::show::EventPrinter;

impl Daemon {
    pub(super) fn execute(
        &self,
        machine: &Machine,
        command: &str,
        within: Duration,
    ) -> anyhow::Result<Executed> {
        let id = self.commands.fetch_add(1, Ordering::Relaxed);
        shell::execute(machine, id, command, within)
    }

    fn handle(self: &Arc<Self>, request: &Request) -> anyhow::Result<serde_json::Value> {
        let done = serde_json::Value::Null;
        match request {
            Request::Inspect => return Ok(serde_json::to_value(self.inspect()?)?),
            Request::Power(action, names) => self.power(*action, names)?,
            Request::Link(names, change) => self.change_cables(names, true, |cable| cable.change(change))?,
            Request::Split(switch, away) => self.split(switch, away)?,
            Request::Heal(name) => self.heal(name)?,
            Request::Silence(names, services) => {
                self.change_cables(names, false, |cable| cable.silent.clone_from(services))?;
            }
            Request::Corrupt(names) => self.corrupt(names)?,
            Request::Wait(state, names, within) => self.wait(*state, names, Duration::from_secs(*within))?,
            Request::Execute(name, command, within) => {
                ensure!(!self.watched(name).is_hung(), "{name} hangs: `bootfabric lab power resume {name}`");
                let executed = self.execute(&self.machine(name)?, command, Duration::from_secs(*within))?;
                return Ok(serde_json::to_value(executed)?);
            }
            Request::Type(name, text) => self.emulated(name)?.console().send(text)?,
            Request::Measure(measure, name) => return Ok(self.measure(*measure, name)?.into()),
            Request::Screen(name, with_scrolled) => {
                let screen = self.emulated(name)?.screen()?;
                let scrolled = if *with_scrolled { screen.scrolled } else { String::new() };
                return Ok((scrolled + &screen.visible).into());
            }
            Request::Site => return Ok(serde_json::to_value(self.site_report()?)?),
            Request::Lanes => return Ok(serde_json::to_value(self.lanes())?),
            Request::Destroy => {}
        }
        Ok(done)
    }

    /// Serves requests until one destroys the lab, then exits with `status`.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn serve(self: &Arc<Self>, listener: &UnixListener, status: i32) -> anyhow::Result<()> {
        for stream in listener.incoming() {
            let daemon = Arc::clone(self);
            let stream = stream?;
            std::thread::spawn(move || {
                // Fails if the client has exited or sent an invalid request.
                let _ = daemon.answer(&stream, status);
            });
        }
        Ok(())
    }

    fn answer(self: &Arc<Self>, stream: &UnixStream, status: i32) -> anyhow::Result<()> {
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        let request: Request = serde_json::from_str(&line)?;
        if matches!(request, Request::Wait(..)) {
            let nodes = self.inspect().unwrap_or_default();
            for node in nodes.iter().filter(|node| node.kind == "host" && node.state == "failed") {
                send(stream, &Answer::Message(format!("{} does not work: {}", node.name, node.problem)))?;
            }
        }
        let show = matches!(request, Request::Wait(..)).then(|| {
            let stream = stream.try_clone();
            EventPrinter::since(self.lab.timeline(), self.lab.timeline().next_index(), move |line| {
                // The request continues even if the client disconnects.
                let _ = stream.as_ref().map(|stream| send(stream, &Answer::Message(line.to_owned())));
            })
        });
        let answer = self.handle(&request);
        drop(show);
        let answer = answer.map_or_else(|error| Answer::Failed(format!("{error:#}")), Answer::Done);
        send(stream, &answer)?;
        if request == Request::Destroy {
            // The kernel kills everything else in the namespaces.
            std::process::exit(status);
        }
        Ok(())
    }
}
