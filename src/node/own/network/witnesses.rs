//! Asks other nodes whether a change of the network works.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use linux::interface::{SLOWEST_LINK, SLOWEST_PORT};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::peers::reach::probe::send_full_packet;

/// How long one node may take to answer, and the pause before the next attempt.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn answers(address: SocketAddr) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Whether one of the nodes answers within [`SLOWEST_PORT`] after the link has returned. True if there are none.
pub(super) async fn answer_again(nodes: &[SocketAddr], has_link: impl Fn() -> bool) -> bool {
    if nodes.is_empty() {
        return true;
    }
    let ask = async {
        loop {
            let mut asked: FuturesUnordered<_> = nodes.iter().map(|node| answers(*node)).collect();
            while let Some(answers) = asked.next().await {
                if answers {
                    return;
                }
            }
            sleep(PAUSE).await;
        }
    };
    let began = Instant::now();
    let mut port = PortTime::default();
    let wait = async {
        while !port.is_over(began.elapsed(), has_link()) {
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = ask => true,
        () = wait => false,
    }
}

/// The time that the switch port gets after a change. Many cards reset their link then, and the switch begins again.
#[derive(Default)]
struct PortTime {
    is_down: bool,
    /// How long after the change the link has returned.
    returned: Duration,
}

impl PortTime {
    /// Notes the state of the link at `elapsed` after the change, and returns whether the time is over.
    fn is_over(&mut self, elapsed: Duration, has_link: bool) -> bool {
        if has_link && self.is_down {
            // A link that comes and goes must not keep a wrong network for ever.
            self.returned = elapsed.min(SLOWEST_LINK);
        }
        self.is_down = !has_link;
        elapsed >= self.returned + SLOWEST_PORT
    }
}

/// Whether packets of more than `before` bytes are lost on the way to other nodes, and arrive at none.
///
/// Only a node that has a large MTU itself accepts such packets. This looks for one until `patience` is over. A lost
/// packet is remembered, because the node that it was sent to may undo its own change meanwhile.
pub(super) async fn lose_large_packets(nodes: &[SocketAddr], before: u32, patience: Duration) -> bool {
    let end = Instant::now() + patience;
    let mut is_lost = false;
    loop {
        let sent = join_all(nodes.iter().map(|node| send_full_packet(*node))).await;
        for packet in sent.into_iter().flatten().filter(|packet| packet.bytes > before) {
            if packet.has_arrived {
                return false;
            }
            is_lost = true;
        }
        if nodes.is_empty() || Instant::now() >= end {
            return is_lost;
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds until a change is undone. `has_link` gets the seconds since the change.
    fn patience(has_link: impl Fn(u64) -> bool) -> Option<u64> {
        let mut port = PortTime::default();
        (0..1000).find(|second| port.is_over(Duration::from_secs(*second), has_link(*second)))
    }

    #[test]
    fn the_time_for_a_port_counts_from_the_return_of_its_link_and_has_an_end() {
        assert_eq!(patience(|_| true), Some(45));
        assert_eq!(patience(|_| false), Some(45));
        assert_eq!(patience(|second| !(1..30).contains(&second)), Some(75));
        assert_eq!(patience(|second| second % 4 == 0), Some(80));
    }
}
