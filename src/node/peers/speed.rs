//! Finds out whether this node sends far more slowly than other nodes.
//!
//! After a request for content, the node watches the counters of its interface. If it sends at a low rate for some
//! seconds, it asks [witnesses](witness), other nodes of its rack, to download a sample from it and from further nodes.
//! The [rules] judge the rates. A slow node repeats that test until it has recovered. A healthy node at rest does nothing.
//!
//! [`Speed`] reads `members` and `link`. It alone writes its part of `faults`.

mod rules;
#[cfg(test)]
mod tests;
pub(crate) mod witness;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use linux::interface::{self, Traffic};
use machine::http::Get;
use model::event::{Event, Events};
use pxe::http::UploadLimit;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use self::rules::{Load, Measured, Next, SpeedResult, SpeedWatch, WITNESSES};
use crate::serve::route::SPEED_TEST;
use crate::subjects::{Fault, FaultOutput, Link, Member, Options, Reader};
use crate::supervisor::{OnFailure, Stops, Task};

/// The load is measured over this many short sleeps. If they take much longer, the node is short of processor time.
const TICKS: u32 = 10;
const TICK: Duration = Duration::from_millis(100);
/// How much longer they may take together.
const STARVED: Duration = Duration::from_millis(300);
/// Most witnesses that are asked in one test. Some may be busy or slow.
const MAX_ASKED: usize = 6;
/// Longest answer of a witness in bytes, including the HTTP header.
const MAX_ANSWER: u64 = 4096;
/// The pause between two tests of a slow node doubles between these, because each test costs its witnesses a download.
const FIRST_RETEST: Duration = Duration::from_secs(15);
const LONGEST_RETEST: Duration = Duration::from_secs(120);

/// Measures what this node sends.
#[async_trait]
pub(crate) trait Meter: Send + Sync {
    /// Returns the counters of the node's interface.
    fn traffic(&self) -> Option<Traffic>;

    /// Asks a witness to measure this node.
    async fn ask(&self, witness: SocketAddr) -> Option<Measured>;
}

/// The meter of the interface that has the node's address.
pub(crate) struct LinkMeter(pub(crate) Reader<Link>);

#[async_trait]
impl Meter for LinkMeter {
    fn traffic(&self) -> Option<Traffic> {
        interface::traffic(&self.0.get().name)
    }

    async fn ask(&self, witness: SocketAddr) -> Option<Measured> {
        let stream = TcpStream::connect(witness).await.ok()?;
        let answer = Get::new(witness, &format!("/{SPEED_TEST}"), MAX_ANSWER).send(stream).await.ok()??;
        serde_json::from_str(&answer).ok()
    }
}

pub(crate) struct Speed {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    /// Notified at each request for content.
    pub(crate) requested: Arc<Notify>,
    pub(crate) upload: Option<Arc<UploadLimit>>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) meter: Box<dyn Meter>,
    pub(crate) speed_fault: FaultOutput,
}

impl Task for Speed {
    const NAME: &'static str = "speed";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut suspicion = SpeedWatch::default();
        let mut pause = FIRST_RETEST;
        loop {
            if self.speed_fault.get().is_none() {
                let bytes_per_second = self.until_slow(&mut suspicion).await;
                self.speed_fault.set(Some(Fault::Slow { bytes_per_second }));
                self.events.emit(Event::SendsSlowly { bytes_per_second });
                pause = FIRST_RETEST;
            }
            sleep(pause).await;
            pause = LONGEST_RETEST.min(pause * 2);
            if self.test().await == SpeedResult::Normal {
                self.speed_fault.set(None);
                self.events.emit(Event::SpeedRecovered);
            }
        }
    }
}

impl Speed {
    /// Watches what the node sends until a test finds it slow. Returns its rate.
    async fn until_slow(&self, suspicion: &mut SpeedWatch) -> u64 {
        self.requested.notified().await;
        loop {
            let load = self.load().await;
            match suspicion.observe(Instant::now().into_std(), load) {
                Next::Watch => {}
                Next::Rest => self.requested.notified().await,
                Next::Test => match self.test().await {
                    SpeedResult::Slow(rate) => return rate,
                    SpeedResult::Normal | SpeedResult::Open => suspicion.passed(Instant::now().into_std()),
                },
            }
        }
    }

    /// Asks one witness after the other, until their measurements prove something.
    async fn test(&self) -> SpeedResult {
        let witnesses = mates(&self.options, &self.members.get());
        if witnesses.len() < WITNESSES {
            return SpeedResult::Normal;
        }
        let mut measured = Vec::new();
        let mut peak = Load::default();
        for witness in witnesses.into_iter().take(MAX_ASKED) {
            if self.is_limited() || peak.is_disturbed() {
                break;
            }
            let mut answer = std::pin::pin!(timeout(witness::ANSWER_TIMEOUT, self.meter.ask(witness)));
            loop {
                tokio::select! {
                    answer = &mut answer => {
                        if let Ok(Some(answer)) = answer {
                            measured.push(answer);
                        }
                        break;
                    }
                    load = self.load() => peak = peak.peak(load),
                }
            }
            let verdict = rules::judge(&measured, peak);
            if verdict != SpeedResult::Open && !self.is_limited() {
                return verdict;
            }
        }
        SpeedResult::Open
    }

    /// Whether an operator's limit keeps the node from sending fast.
    fn is_limited(&self) -> bool {
        let limit = self.upload.as_ref().and_then(|limit| limit.bytes_per_second());
        limit.is_some_and(|limit| limit < 2 * rules::FAST_ENOUGH)
    }

    /// Measures the load of the interface for a second. Without counters, the node seems idle.
    async fn load(&self) -> Load {
        let began = Instant::now();
        let before = self.meter.traffic();
        for _ in 0..TICKS {
            sleep(TICK).await;
        }
        let Some((before, after)) = before.zip(self.meter.traffic()) else { return Load::default() };
        let time = began.elapsed();
        Load {
            sent: per_second(after.sent.saturating_sub(before.sent), time),
            received: per_second(after.received.saturating_sub(before.received), time),
            is_starved: time > TICK * TICKS + STARVED,
        }
    }
}

/// Returns the HTTP services of the other nodes in this subnet and rack, in random order.
///
/// A node elsewhere is no fair witness: the way to it may be slow for the whole rack.
fn mates(options: &Options, members: &[Member]) -> Vec<SocketAddr> {
    let mut mates = Vec::new();
    for Member { info, .. } in members {
        // An operator's computer has no rack.
        let is_near = info.rack == options.rack() || info.rack.is_empty() || options.rack().is_empty();
        if is_near && options.address.contains(&info.address) {
            mates.push(info.dial_address(info.http_port));
        }
    }
    fastrand::shuffle(&mut mates);
    mates
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    let rate = u128::from(bytes) * 1_000_000 / time.as_micros().max(1);
    rate.try_into().unwrap_or(u64::MAX)
}
