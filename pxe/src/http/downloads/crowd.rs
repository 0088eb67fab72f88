//! Simulates a thousand machines that boot together and then serve others, in virtual time.
//!
//! [`Downloads`] is the real one, the rest a model: a server's link carries its downloads in turn, piece by piece. A
//! client follows the boot script (`src/node/serve/script.rs`) and serves once it has booted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::Downloads;
use super::slots::LEAST_SLOTS;
use super::slots::{DownloadRequest, LONGEST_WAIT};
use crate::http::MAX_DOWNLOADS;
use crate::http::head::Agent;

const KERNEL: u64 = 8_000_000;
const FIRST_STAGE: u64 = 22_000_000;
/// In the boot script: the number of peers, and the wait at one of them.
const SCRIPT_PEERS: usize = 5;
const WAIT: u64 = 2;

/// The parameters of a simulation in which many machines boot at once.
#[derive(Clone, Copy)]
struct Crowd {
    machines: u32,
    /// Bytes per second of a link.
    link: u64,
    /// Bytes per second that firmware takes at most.
    firmware: u64,
    /// Time from the last byte until the machine serves.
    boot: Duration,
    is_paced: bool,
}

const GIGABIT: Crowd = Crowd {
    machines: 1000,
    link: 125_000_000,
    firmware: u64::MAX,
    boot: Duration::from_secs(8),
    is_paced: true,
};

struct Server {
    downloads: Downloads,
    /// When the link has carried all pieces so far.
    free: parking_lot::Mutex<Instant>,
}

impl Server {
    fn new() -> Arc<Self> {
        Arc::new(Self { downloads: Downloads::new(Some(MAX_DOWNLOADS), 5), free: Instant::now().into() })
    }

    /// Downloads file number `part` after a wait of at most `wait` seconds; false if the server is busy.
    async fn download(&self, crowd: Crowd, client: u32, part: u8, wait: u64) -> bool {
        let query = format!("part={}&wait={wait}", if crowd.is_paced { part } else { 0 });
        let ask = DownloadRequest::new(std::net::Ipv4Addr::from(client).into(), Agent::Ipxe, &query);
        let length = if part == 1 { KERNEL } else { FIRST_STAGE };
        let Ok(Some((slot, _quota))) = self.downloads.admit(length, ask).await else { return false };
        // Bytes that a link carries of one download before it turns to the next.
        let piece = crowd.link / 500;
        let time = |rate: u64| Duration::from_micros(piece * 1_000_000 / rate);
        let mut pace = slot.pace();
        for _ in 0..length / piece {
            if let Some(pace) = &mut pace {
                pace.wait().await;
                pace.count(piece);
            }
            self.downloads.sent().fetch_add(piece, Ordering::Relaxed);
            let now = Instant::now();
            let carried = (*self.free.lock()).max(now) + time(crowd.link);
            *self.free.lock() = carried;
            sleep_until(carried.max(now + time(crowd.firmware))).await;
        }
        true
    }
}

type Servers = Arc<Mutex<Vec<Arc<Server>>>>;

/// xorshift, so that each run is the same.
fn random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

/// Picks the peers of a script: the node that made it, then others.
async fn script(servers: &Servers, maker: &Arc<Server>, state: &mut u64) -> Vec<Arc<Server>> {
    let mut others = servers.lock().await.clone();
    others.retain(|server| !Arc::ptr_eq(server, maker));
    let mut peers = vec![Arc::clone(maker)];
    while peers.len() < SCRIPT_PEERS && !others.is_empty() {
        let at = usize::try_from(random(state) % others.len() as u64).unwrap();
        peers.push(others.swap_remove(at));
    }
    peers
}

async fn boot(crowd: Crowd, servers: Servers, client: u32) {
    let mut state = 0x9e37_79b9_7f4a_7c15 ^ u64::from(client + 1) << 20;
    sleep(Duration::from_millis(random(&mut state) % 1000)).await;
    let maker = Arc::clone(&servers.lock().await[0]);
    loop {
        let peers = script(&servers, &maker, &mut state).await;
        let waits_at = usize::try_from(random(&mut state) % peers.len() as u64).unwrap();
        for round in 0..2 {
            for (n, peer) in peers.iter().enumerate() {
                let wait = if round == 1 && n == waits_at { WAIT } else { 0 };
                if peer.download(crowd, client, 1, wait).await
                    && peer.download(crowd, client, 2, LONGEST_WAIT.as_secs()).await
                {
                    sleep(crowd.boot).await;
                    return servers.lock().await.push(Server::new());
                }
            }
        }
        sleep(Duration::from_secs(1 + random(&mut state) % 2)).await;
    }
}

/// Returns the time until all machines serve.
async fn run(crowd: Crowd) -> Duration {
    let servers: Servers = Arc::new(Mutex::new(vec![Server::new()]));
    let began = Instant::now();
    let boots: Vec<_> =
        (0..crowd.machines).map(|client| tokio::spawn(boot(crowd, Arc::clone(&servers), client))).collect();
    for boot in boots {
        boot.await.unwrap();
    }
    began.elapsed()
}

/// Computes the ideal time if machines boot in rounds. Each round multiplies the servers by (slots per server + 1).
fn bound(machines: u32) -> Duration {
    let generations = (f64::from(machines).ln() / (1.0 + LEAST_SLOTS as f64).ln()).ceil();
    let download = (LEAST_SLOTS as u64 * (KERNEL + FIRST_STAGE)) as f64 / GIGABIT.link as f64;
    Duration::from_secs_f64(generations * (download + GIGABIT.boot.as_secs_f64()))
}

#[tokio::test(start_paused = true)]
async fn a_thousand_machines_boot_in_little_more_than_their_generations_take() {
    let took = run(GIGABIT).await;
    let bound = bound(GIGABIT.machines);
    println!("{took:.1?}: {:.2} of the bound, {bound:.1?}", took.div_duration_f64(bound));
    assert!(took <= bound.mul_f64(1.3), "{took:?}, {bound:?}");
}

/// Returns the time of a crowd, divided by its time without pacing.
async fn paced_over_unpaced(crowd: Crowd) -> f64 {
    let paced = run(crowd).await;
    let unpaced = run(Crowd { is_paced: false, ..crowd }).await;
    println!("paced {paced:.1?}, unpaced {unpaced:.1?}");
    paced.div_duration_f64(unpaced)
}

#[tokio::test(start_paused = true)]
async fn pacing_shortens_a_crowd_on_slow_links() {
    assert!(paced_over_unpaced(Crowd { machines: 16, link: 6_250_000, ..GIGABIT }).await < 0.85);
}

#[tokio::test(start_paused = true)]
async fn pacing_costs_slow_firmware_little() {
    assert!(paced_over_unpaced(Crowd { machines: 64, firmware: 4_000_000, ..GIGABIT }).await < 1.15);
}
