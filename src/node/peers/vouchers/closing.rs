//! Lets a node learn that its open fabric was *closed*, that is restricted to members, while the node was off or cut off.
//!
//! Members do not speak the open swarm's protocol, so the node asks over HTTP for the signed head that has closed the fabric.
//! Without that head, the node would keep serving the roots to everybody.
//!
//! [`ClosingWatch`] reads `members`. It writes no subject (state that the node's tasks share).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric::swarm::SwarmHandle;
use futures::future::join_all;
use machine::http::Get;
use model::identity::ROUTE;
use model::identity::voucher::CLOSED_ROUTE;
use operator::home::peers::KnownPeers;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::subjects::{Member, Options, Reader};
use crate::supervisor::{OnFailure, Stops, Task};

/// Timeout of a whole request.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Longest answer (bytes).
const MAX_ANSWER: u64 = 16 << 10;
/// Most addresses that are remembered, and how many of them are asked in one round.
const MAX_KNOWN: usize = 256;
const PER_ROUND: usize = 8;
/// First and longest pause between two rounds. It doubles.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

pub(crate) struct ClosingWatch {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    /// The public HTTP port of other nodes.
    pub(crate) http_port: u16,
    pub(crate) members: Reader<Arc<[Member]>>,
}

impl Task for ClosingWatch {
    const NAME: &'static str = "closing";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let stored = KnownPeers::read(self.options.store()).unwrap_or_default();
        let mut known: BTreeSet<IpAddr> = self.options.first_peers.iter().copied().collect();
        known.extend(stored.addresses().iter().map(|peer| self.options.families.main(*peer.ip())));
        let mut pause = PAUSES.0;
        loop {
            let live: BTreeSet<IpAddr> =
                self.members.get().iter().map(|member| member.info.main_address()).collect();
            known.extend(live.iter().take(MAX_KNOWN.saturating_sub(known.len())));
            let absent = fastrand::choose_multiple(known.difference(&live), PER_ROUND);
            let asked = absent.into_iter().map(|peer| timeout(TIMEOUT, self.ask(*peer)));
            for answer in join_all(asked).await {
                // Only the signature of the head counts.
                if let Ok(Ok(head)) = answer
                    && self.swarm.put_heads(&[head]).await.is_ok()
                {
                    break;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
    }
}

impl ClosingWatch {
    async fn ask(&self, peer: IpAddr) -> anyhow::Result<Bytes> {
        let address = SocketAddr::new(peer, self.http_port);
        let request = Get::new(address, &format!("/{ROUTE}{CLOSED_ROUTE}"), MAX_ANSWER);
        let body = request.send(TcpStream::connect(address).await?).await?;
        Ok(serde_json::from_str::<Vec<u8>>(&body.unwrap_or_default())?.into())
    }
}
