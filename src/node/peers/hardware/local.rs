//! The hardware of this machine. It is read when somebody asks for it.
//!
//! As a task, [`Local`] periodically empties the queues of LLDP frames. It uses no subject (state that the node's tasks share).

use std::sync::Arc;
use std::time::{Duration, Instant};

use machine::hardware::Hardware;
use machine::hardware::lldp::Listener;
use tokio::sync::Mutex;

use super::{Report, page};
use crate::supervisor::{OnFailure, Stops, Task};

/// How long a reading is reused, so that many requests cannot keep the BMC busy.
const REUSE: Duration = Duration::from_secs(60);
/// How long a reading of the network ports is reused. An operator may be cabling them.
const REUSE_PORTS: Duration = Duration::from_secs(1);
/// When to look again for NICs, whose drivers the booted system may have loaded meanwhile.
const FIRST_INTERVAL: Duration = Duration::from_secs(60);
/// How often the queues are emptied. Switches send a frame every 30 s, and a queue holds at least 40.
const INTERVAL: Duration = Duration::from_secs(600);

struct Readings {
    switches: Listener,
    /// When all of it was read, and when its ports were.
    last: Option<(Instant, Instant, Hardware)>,
}

/// Reads the hardware of this machine; cheap to clone.
#[derive(Clone)]
pub(crate) struct Local {
    mac: String,
    readings: Arc<Mutex<Readings>>,
}

impl Local {
    /// Returns the reader for a node on `interface`, which has the address `mac`.
    pub(crate) fn new(interface: &str, mac: &str) -> Self {
        let readings = Readings { switches: Listener::new(interface), last: None };
        Self { mac: mac.to_owned(), readings: Arc::new(Mutex::new(readings)) }
    }

    pub(super) async fn hardware(&self) -> anyhow::Result<Hardware> {
        let mut readings = Arc::clone(&self.readings).lock_owned().await;
        let read = move || -> anyhow::Result<Hardware> {
            let (at, read) = match readings.last.clone().filter(|(at, ..)| at.elapsed() < REUSE) {
                Some((_, ports_at, hardware)) if ports_at.elapsed() < REUSE_PORTS => return Ok(hardware),
                Some((at, _, hardware)) => {
                    (at, Hardware { ports: Hardware::read_ports(&mut readings.switches), ..hardware })
                }
                None => (Instant::now(), Hardware::read(&mut readings.switches)),
            };
            // Firmware and switches choose the texts, so sanitise them like the report of another node.
            let hardware = Hardware::from_report(&serde_json::to_vec(&read)?)?;
            readings.last = Some((at, Instant::now(), hardware.clone()));
            Ok(hardware)
        };
        tokio::task::spawn_blocking(read).await?
    }

    /// Returns the JSON that other nodes request.
    pub(crate) async fn page(&self) -> String {
        page(Report::of(&self.mac, self.hardware().await.map(Some)))
    }
}

impl Task for Local {
    const NAME: &'static str = "lldp";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut interval = FIRST_INTERVAL;
        loop {
            let mut readings = Arc::clone(&self.readings).lock_owned().await;
            tokio::task::spawn_blocking(move || drop(readings.switches.ports())).await?;
            tokio::time::sleep(interval).await;
            interval = INTERVAL;
        }
    }
}
