//! Runs `perfdhcp`, and counts the packets in a capture.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use netlab::pcap::DhcpKind;
use netlab::{Capture, Host};

/// The result of one run of perfdhcp.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Run {
    seconds: f64,
    discovers: f64,
    requests: f64,
    acks: f64,
    pub(crate) offer_ms: f64,
    pub(crate) ack_ms: f64,
}

/// Runs perfdhcp with broadcasts of `clients` different clients, for `seconds`.
/// It is asked for `rate` exchanges a second, and may begin far fewer.
pub(crate) fn perfdhcp(host: &Host, rate: u32, clients: u32, seconds: u32) -> Run {
    let output = host
        .command("perfdhcp")
        .args(["-4", "-B", "-l", host.interface(), "-W", "500000"])
        .args(["-r", &rate.to_string(), "-R", &clients.to_string(), "-p", &seconds.to_string()])
        .output()
        .expect("perfdhcp");
    let text = String::from_utf8_lossy(&output.stdout);
    let values = |name: &str| -> Vec<f64> {
        let values = text.lines().filter_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'));
        values.filter_map(|value| value.trim().trim_end_matches(" ms").parse().ok()).collect()
    };
    let sent = values("sent packets");
    let received = values("received packets");
    let delay = values("avg delay");
    let get = |values: &[f64], index: usize| values.get(index).copied().unwrap_or(f64::NAN);
    assert!(sent.len() == 2, "perfdhcp: {text}{}", String::from_utf8_lossy(&output.stderr));
    Run {
        seconds: seconds.into(),
        discovers: get(&sent, 0),
        requests: get(&sent, 1),
        acks: get(&received, 1),
        offer_ms: get(&delay, 0),
        ack_ms: get(&delay, 1),
    }
}

impl Run {
    /// Number of completed exchanges.
    pub(crate) fn done(&self) -> f64 {
        self.acks
    }

    pub(crate) fn sent(&self) -> f64 {
        self.discovers
    }

    /// Exchanges a second that began.
    pub(crate) fn sent_rate(&self) -> f64 {
        self.discovers / self.seconds
    }

    /// Exchanges a second that were completed.
    pub(crate) fn done_rate(&self) -> f64 {
        self.acks / self.seconds
    }

    /// Share of exchanges that did not end with an ACK.
    pub(crate) fn lost(&self) -> f64 {
        1.0 - self.acks / self.discovers
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { offer_ms, ack_ms, .. } = self;
        let failed = self.requests - self.acks;
        write!(
            f,
            "{:.0} exchanges a second, OFFER {offer_ms:.3} ms, ACK {ack_ms:.3} ms, {:.2} % lost, {failed} REQUESTs failed",
            self.done_rate(),
            self.lost() * 100.0
        )
    }
}

/// Counts from a capture.
pub(crate) struct Tally {
    /// Share of the DISCOVERs that the capture has: at high rates it misses some.
    seen: f64,
    discovers: usize,
    offers: usize,
    given_twice: usize,
}

impl Tally {
    /// Counts the packets of a capture during which `sent` DISCOVERs were sent.
    pub(crate) fn of(capture: &Capture, sent: f64) -> Self {
        capture.stop().expect("the capture");
        let trace = capture.trace().expect("the capture");
        let of = |kind| trace.dhcp.iter().filter(move |seen| seen.kind == kind);
        let mut holders = BTreeMap::<Ipv4Addr, std::collections::BTreeSet<_>>::new();
        for ack in of(DhcpKind::Ack) {
            holders.entry(ack.yiaddr).or_default().insert(ack.chaddr);
        }
        let discovers = of(DhcpKind::Discover).count();
        Self {
            seen: discovers as f64 / sent,
            discovers,
            offers: of(DhcpKind::Offer).count(),
            given_twice: holders.values().filter(|holders| holders.len() > 1).count(),
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seen, discovers, offers, given_twice } = self;
        write!(
            f,
            "{offers} OFFERs for {discovers} DISCOVERs = {:.4}, {given_twice} addresses given to two clients, in a capture that has \
             {:.1} % of the DISCOVERs",
            *offers as f64 / *discovers as f64,
            seen * 100.0
        )
    }
}
