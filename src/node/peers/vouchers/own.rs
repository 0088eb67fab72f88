//! Gets this machine a voucher, and keeps it in the state directory for a successor and for the next kernel.
//!
//! A node that has the admission key vouches for its own machine, as one with a store on a disk does at its start.
//! Any other node asks members.
//!
//! [`VoucherClient`] reads `heads` and `refusers`, the addresses of nodes that have refused to admit this node.
//! It writes no subject (state that the node's tasks share).

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fabric::heads::Heads;
use fabric::id::NodeId;
use fabric::swarm::SwarmHandle;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use linux::mac::Mac;
use machine::http::{Get, connect_as_root};
use model::identity::voucher::{Answer, FILE, Request};
use model::node_options::NodeConfig;
use tokio::time::{Instant, sleep, timeout};

use crate::subjects::options::machine_id;
use crate::subjects::{Options, Reader, Revision, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

/// Timeout of a whole request.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Longest answer (bytes): a voucher with its head has about 2 kB.
const MAX_ANSWER: u64 = 16 << 10;
/// How long a peer has before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(200);
/// How long a starting node repeats a request whose refusal may end, before it lets operators see that it waits.
const FIRST_TIMEOUT: Duration = Duration::from_secs(20);
/// First and longest pause between two requests. It doubles.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// Longest pause between two requests of a starting node.
const FIRST_PAUSE: Duration = Duration::from_secs(2);

/// What a machine needs to get its voucher.
pub(crate) struct Applicant {
    request: Request,
    file: PathBuf,
    /// The public HTTP port of other nodes.
    http_port: u16,
    /// The address by which members know the machine. With IPv6, the kernel would prefer a newer one of SLAAC.
    address: Option<IpAddr>,
}

impl Applicant {
    /// Describes the machine of `node`; `None` if it has no MAC address.
    pub(crate) fn new(config: &NodeConfig, node: NodeId, http_port: u16) -> Option<Self> {
        let mac: Mac = config.mac.parse().ok()?;
        let request = Request::new(&config.trust_root, mac, node, machine_id());
        let address = config.address.map(|number| config.families.main(number.addr()));
        Some(Self { request, file: config.state.join(FILE), http_port, address })
    }

    /// Adds a voucher to the `heads` of a starting node, if it can get one. Returns whether a member of a closed fabric
    /// has answered.
    ///
    /// The node must not have bound its swarm port yet: members take an open port as a sign that the previous boot still runs.
    pub(crate) async fn at_start(&self, heads: &mut Heads, peers: &[IpAddr]) -> bool {
        let stored = std::fs::read(&self.file).ok();
        for voucher in self.vouch_for_itself(heads).into_iter().chain(stored) {
            if heads.merge_presented(&voucher).is_ok() && heads.admits(self.request.node) {
                self.save(&voucher);
                return true;
            }
        }
        if heads.admits(self.request.node) {
            return true;
        }
        let end = Instant::now() + FIRST_TIMEOUT;
        let mut pause = PAUSES.0;
        loop {
            match self.ask(peers).await {
                Some(Answer::Voucher(voucher)) => {
                    if heads.merge_presented(&voucher).is_ok() {
                        self.save(&voucher);
                    }
                    return true;
                }
                Some(Answer::Refused(refusal)) if refusal.is_transient() && Instant::now() < end => {}
                answer => return answer.is_some(),
            }
            sleep(pause).await;
            pause = (pause * 2).min(FIRST_PAUSE);
        }
    }

    fn vouch_for_itself(&self, heads: &Heads) -> Option<Vec<u8>> {
        let Request { node, mac, .. } = self.request;
        Some(heads.present(node, heads.admission_key()?.vouch(node, mac.0)))
    }

    fn save(&self, voucher: &[u8]) {
        if let Err(error) = fabric::whole_file::replace(&self.file, voucher, 0o600) {
            tracing::warn!(%error, "cannot store this machine's voucher, so it waits to be admitted after a kexec");
        }
    }

    /// Returns the first answer of `peers`. All members know the same, except for the neighbours in their ARP tables,
    /// so a refusal counts only when the others have answered too.
    async fn ask(&self, peers: &[IpAddr]) -> Option<Answer> {
        let mut peers = peers.iter();
        let mut asked = FuturesUnordered::new();
        let mut refusal = None;
        loop {
            asked.extend(peers.next().map(|peer| timeout(TIMEOUT, self.ask_one(*peer))));
            let answer = tokio::select! {
                answer = asked.next() => answer,
                () = sleep(HEAD_START), if peers.len() > 0 => continue,
            };
            match answer {
                None => return refusal,
                Some(Ok(Ok(Some(answer @ Answer::Refused(_))))) => refusal = Some(answer),
                Some(Ok(Ok(Some(answer)))) => return Some(answer),
                Some(_) => {}
            }
        }
    }

    async fn ask_one(&self, peer: IpAddr) -> anyhow::Result<Option<Answer>> {
        let address = SocketAddr::new(peer, self.http_port);
        let source = self.address.filter(|own| own.is_ipv6() && peer.is_ipv6());
        let stream = connect_as_root(source, address).await.inspect_err(|error: &io::Error| {
            tracing::debug!(%address, %error, "cannot ask for a voucher");
        })?;
        let body = Get::new(address, &self.request.route(), MAX_ANSWER).send(stream).await?;
        Ok(body.map(|body| serde_json::from_str(&body)).transpose()?)
    }
}

/// Keeps a voucher for this machine, whenever members vouch.
pub(crate) struct VoucherClient {
    pub(crate) applicant: Applicant,
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) heads: Reader<Revision>,
    pub(crate) refusers: Reader<BTreeSet<IpAddr>>,
}

impl Task for VoucherClient {
    const NAME: &'static str = "voucher";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut pause = PAUSES.0;
        loop {
            if let Some(voucher) = self.next_voucher().await
                && self.swarm.put_voucher(&voucher).await.is_ok()
            {
                self.applicant.save(&voucher);
            }
            tokio::select! {
                () = any_change([&mut self.heads, &mut self.refusers]) => {}
                () = sleep(pause), if !self.swarm.is_admitted() => pause = (pause * 2).min(PAUSES.1),
            }
        }
    }
}

impl VoucherClient {
    /// Returns a new voucher, unless the node has one that counts.
    async fn next_voucher(&self) -> Option<Vec<u8>> {
        if self.swarm.heads(|heads| heads.voucher_of(self.options.node).is_some()) {
            return None;
        }
        let own = self.swarm.heads(|heads| self.applicant.vouch_for_itself(heads));
        if own.is_some() || self.swarm.is_admitted() {
            return own;
        }
        let mut peers = self.refusers.get();
        peers.extend(&self.options.first_peers);
        match self.applicant.ask(&Vec::from_iter(peers)).await? {
            Answer::Voucher(voucher) => Some(voucher),
            Answer::NoVouchers | Answer::Refused(_) => None,
        }
    }
}
