//! Sends the file of an [`Arena`] with udpcast, which uses multicast and verifies nothing.
//!
//! A receiver cannot join a transfer that has begun. So the sender sends the file again for those that came late or that
//! it has dropped, as with `--daemon-mode`. It is told how many receivers wait, and the rate of the slowest one.

use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::arena::{Arena, Case, DEADLINE, Figures};
use crate::measure::{BusyTime, signal, start};

/// The multicast group in which the receivers find the sender: the hosts have no broadcast address.
const RENDEZVOUS: &str = "224.0.0.1";
/// Seconds without a packet after which a receiver gives up. One that the sender has dropped is not told.
const SILENCE: &str = "2";

/// How the sender is set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tuning {
    Plain,
    /// The first transfer has the full rate, and drops receivers that answer late.
    DropSlow,
    /// Each 128 packets get four more, from which receivers restore lost ones.
    Fec,
}

impl Tuning {
    pub(crate) fn options(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::DropSlow => "--retries-until-drop 2",
            Self::Fec => "--fec 8x4/128",
        }
    }
}

/// Runs the crowd once.
pub(crate) fn run(arena: &Arena, mut tuning: Tuning) -> Figures {
    for host in &arena.hosts {
        host.namespace().ip(&["route", "replace", "224.0.0.0/4", "dev", host.interface()]).unwrap();
    }
    let before = arena.begin();
    let busy = BusyTime::start();
    let begun = Instant::now();
    let start_of = |number: usize| begun + arena.delay_of(number);
    let mut took = vec![Duration::ZERO; arena.nodes()];
    let mut waiting: Vec<usize> = (1..=arena.nodes()).collect();
    while let Some(next) = waiting.iter().map(|number| start_of(*number)).min() {
        assert!(begun.elapsed() < DEADLINE, "udpcast has not reached {waiting:?}: set KEEP");
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        let now = Instant::now();
        let present: Vec<usize> = waiting.iter().copied().filter(|number| start_of(*number) <= now).collect();
        let done = transfer(arena, &present, tuning);
        if tuning == Tuning::DropSlow {
            tuning = Tuning::Plain;
        }
        eprintln!("  udpcast: {} of {} receivers after {:.1?}", done.len(), present.len(), begun.elapsed());
        for (number, at) in done {
            took[number - 1] = at - start_of(number);
            waiting.retain(|other| *other != number);
        }
    }
    arena.figures(before, &took, busy.finish())
}

/// Sends the file once to these hosts. Returns those that have received it, and when.
fn transfer(arena: &Arena, receivers: &[usize], tuning: Tuning) -> Vec<(usize, Instant)> {
    let slowest = receivers.iter().map(|number| arena.crowd.rate_of(*number)).min().unwrap();
    let link = if tuning == Tuning::DropSlow { arena.crowd.rate_bit } else { slowest };
    let rate = link / 100 * 98;
    let options = tuning.options();
    // The sender counts its receivers after each HELLO, and otherwise only after two seconds.
    let mut arguments = format!("--full-duplex --max-bitrate {rate} --rexmit-hello-interval 50 {options}");
    if arena.crowd.case == Case::Lossy {
        // A receiver that has missed the answer to its request asks again only after a further HELLO.
        arguments.push_str(" --autostart 4");
    } else {
        arguments.push_str(&format!(" --min-receivers {}", receivers.len()));
    }
    let mut sender = spawn(arena, 0, "udp-sender", &arguments);
    let receive = |number: usize| {
        let arguments = format!("--exit-wait 0 --receive-timeout {SILENCE} --start-timeout {SILENCE}");
        let status = spawn(arena, number, "udp-receiver", &arguments).wait().unwrap();
        status.success().then(|| (number, Instant::now()))
    };
    let done = std::thread::scope(|scope| {
        let threads: Vec<_> = receivers.iter().map(|&number| scope.spawn(move || receive(number))).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    });
    // It would wait for a last acknowledgement that was lost.
    signal(&sender, Signal::SIGTERM);
    sender.wait().unwrap();
    done
}

fn spawn(arena: &Arena, number: usize, program: &str, arguments: &str) -> Child {
    let host = &arena.hosts[number];
    let mut command = host.command("timeout");
    command.arg("--foreground").arg(DEADLINE.as_secs().to_string());
    command.arg(program).args(arguments.split_whitespace()).args(["--mcast-rdv-address", RENDEZVOUS]);
    command.args(["--nokbd", "--no-progress", "--interface", host.interface(), "--file"]);
    start(command.arg(arena.file(number)), &arena.log(&format!("udpcast{number}.log")))
}
