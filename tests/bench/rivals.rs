//! Other programs that send one file to many machines, in the same [`Arena`] as bootfabric.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Instant;

use crate::arena::{Arena, DEADLINE, Figures};
use crate::measure::BusyTime;
use crate::udpcast::{self, Tuning};

/// A program to compare with.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rival {
    /// Multicast.
    Udpcast(Tuning),
    /// BitTorrent.
    Libtorrent,
}

impl Rival {
    pub(crate) fn name(self) -> String {
        match self {
            Self::Udpcast(Tuning::Plain) => "udpcast".to_owned(),
            Self::Udpcast(tuning) => format!("udpcast `{}`", tuning.options()),
            Self::Libtorrent => "libtorrent".to_owned(),
        }
    }

    pub(crate) fn run(self, arena: &Arena) -> Figures {
        let figures = match self {
            Self::Udpcast(tuning) => udpcast::run(arena, tuning),
            Self::Libtorrent => libtorrent(arena),
        };
        eprintln!("  {} {figures:.2?}", self.name());
        figures
    }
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
    let took = vec![begun.elapsed(); arena.nodes()];
    let cpu = busy.finish();
    for mut session in sessions {
        // Closes its input, which ends it.
        session.child.wait().unwrap();
    }
    arena.figures(before, &took, cpu)
}
