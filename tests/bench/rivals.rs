//! Other programs that send one file to many machines, in the same [`Arena`] as bootfabric.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use crate::arena::{Arena, DEADLINE, Figures};
use crate::measure::{BusyTime, start};

/// The multicast group in which udpcast's receivers find the sender: the hosts have no broadcast address.
const RENDEZVOUS: &str = "224.0.0.1";

/// A program to compare with.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rival {
    /// Multicast. It verifies nothing.
    Udpcast,
    /// BitTorrent.
    Libtorrent,
}

impl Rival {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Udpcast => "udpcast",
            Self::Libtorrent => "libtorrent",
        }
    }

    pub(crate) fn run(self, arena: &Arena) -> Figures {
        let figures = match self {
            Self::Udpcast => udpcast(arena),
            Self::Libtorrent => libtorrent(arena),
        };
        eprintln!("  {} {figures:?}", self.name());
        figures
    }
}

/// The sender runs first, and begins when all receivers have connected. It is told the rate of the links.
fn udpcast(arena: &Arena) -> Figures {
    let run = |number: usize, program: &str, arguments: &[&str]| {
        let host = &arena.hosts[number];
        let mut command = host.command("timeout");
        command.arg("--foreground").arg(DEADLINE.as_secs().to_string()).arg(program).args(arguments);
        command.args(["--mcast-rdv-address", RENDEZVOUS]);
        command.args(["--nokbd", "--no-progress", "--interface", host.interface(), "--file"]);
        start(command.arg(arena.file(number)), &arena.log(&format!("udpcast{number}.log")))
    };
    for host in &arena.hosts {
        let route = ["route", "add", "224.0.0.0/4", "dev", host.interface()];
        assert!(host.command("ip").args(route).status().unwrap().success());
    }
    let nodes = arena.nodes().to_string();
    let rate = (arena.rate_bit / 100 * 98).to_string();
    let before = arena.begin();
    let busy = BusyTime::start();
    // The sender counts its receivers after each HELLO, and otherwise only after two seconds.
    let start = ["--min-receivers", &nodes, "--rexmit-hello-interval", "50"];
    let sender = run(0, "udp-sender", &[&start[..], &["--full-duplex", "--max-bitrate", &rate]].concat());
    let begun = Instant::now();
    let receivers: Vec<Child> =
        (1..=arena.nodes()).map(|number| run(number, "udp-receiver", &["--exit-wait", "0"])).collect();
    let wait = |mut child: Child| assert!(child.wait().unwrap().success(), "udpcast failed: set KEEP");
    receivers.into_iter().for_each(wait);
    let took = begun.elapsed();
    wait(sender);
    arena.figures(before, took, busy.seconds())
}

/// A session of libtorrent: see `torrent.py`.
struct Session {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Session {
    fn start(arena: &Arena, number: usize) -> Self {
        // Debian's module is for Debian's Python, which need not be the first in the path.
        let mut command = arena.hosts[number].command("/usr/bin/python3");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bench/torrent.py"));
        command.arg(arena.log("file.torrent")).arg(arena.file(number)).arg(DEADLINE.as_secs().to_string());
        command.arg(Arena::address(number)).args((0..number).map(Arena::address));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut session = Self { output: BufReader::new(child.stdout.take().unwrap()), child };
        session.expect("ready");
        session
    }

    fn expect(&mut self, word: &str) {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        assert_eq!(line.trim(), word, "libtorrent failed");
    }
}

/// The clock starts when all sessions listen, so the start of Python does not count.
fn libtorrent(arena: &Arena) -> Figures {
    let mut sessions: Vec<Session> =
        (0..=arena.nodes()).map(|number| Session::start(arena, number)).collect();
    let before = arena.begin();
    let busy = BusyTime::start();
    let begun = Instant::now();
    for session in &mut sessions[1..] {
        writeln!(session.child.stdin.as_mut().unwrap(), "go").unwrap();
    }
    sessions[1..].iter_mut().for_each(|session| session.expect("done"));
    let took: Duration = begun.elapsed();
    let cpu = busy.seconds();
    for mut session in sessions {
        // Closes its input, which ends it.
        session.child.wait().unwrap();
    }
    arena.figures(before, took, cpu)
}
