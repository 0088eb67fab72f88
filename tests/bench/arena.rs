//! The hosts of a flash crowd, each in its own namespace on one switch, with links shaped in both directions.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use netlab::{Cidr, Host, Lab, LinkShape};
use tempfile::TempDir;

use crate::loss;
use crate::measure::{Busy, claim_memory, write_noise};

/// Deadline for a whole crowd.
pub(crate) const DEADLINE: Duration = Duration::from_secs(300);
/// The part of the rate that the link of a slow node has.
pub(crate) const SLOW_PART: u64 = 4;
/// The share of the frames that a lossy link drops.
const LOSS_PERCENT: u32 = 1;

/// What happens to a crowd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Case {
    AtOnce,
    /// The second half starts when one link could have carried half of the file.
    HalfLate,
    /// The last node has a slow link.
    OneSlow,
    Lossy,
    SeederKilled,
    /// The copies that have left the seeder are then those until each chunk had left it once.
    HalfLateAndSeederKilled,
}

impl Case {
    pub(crate) fn has_late_half(self) -> bool {
        matches!(self, Self::HalfLate | Self::HalfLateAndSeederKilled)
    }

    pub(crate) fn kills_seeder(self) -> bool {
        matches!(self, Self::SeederKilled | Self::HalfLateAndSeederKilled)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Crowd {
    pub(crate) nodes: usize,
    pub(crate) rate_bit: u64,
    pub(crate) size: u64,
    pub(crate) case: Case,
}

impl Crowd {
    /// Returns the number of nodes that are neither late nor slow. They have the lowest numbers.
    pub(crate) fn ordinary(&self) -> usize {
        match self.case {
            Case::HalfLate | Case::HalfLateAndSeederKilled => self.nodes / 2,
            Case::OneSlow => self.nodes - 1,
            Case::AtOnce | Case::Lossy | Case::SeederKilled => self.nodes,
        }
    }

    /// Returns the bits a second of the link of host `number`.
    pub(crate) fn rate_of(&self, number: usize) -> u64 {
        let is_slow = self.case == Case::OneSlow && number > self.ordinary();
        if is_slow { self.rate_bit / SLOW_PART } else { self.rate_bit }
    }
}

/// What every program is measured by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Figures {
    /// Time of the last ordinary node, divided by the time that one link needs for one copy.
    pub(crate) last: f64,
    /// Like `last`, for the nodes that are late or slow, measured from their own start.
    pub(crate) stragglers: Option<f64>,
    /// The percentage of the frames that lossy links have dropped.
    pub(crate) lost: Option<f64>,
    /// Bytes that the seeder sent, divided by the size.
    pub(crate) copies: f64,
    /// CPU seconds of the whole computer for each GiB delivered.
    pub(crate) cpu: f64,
    /// The percentage of the time in which the processors were busy.
    pub(crate) busy: f64,
}

/// A seeder, which is host 0, its file, and the hosts that fetch it.
pub(crate) struct Arena {
    pub(crate) hosts: Vec<Host>,
    pub(crate) crowd: Crowd,
    /// In memory, like the store of a booted machine.
    files: TempDir,
    _lab: Lab,
}

impl Arena {
    pub(crate) fn new(crowd: Crowd) -> Self {
        let lab = Lab::new("bench").expect("the lab needs root");
        let switch = lab.switch("sw0").unwrap();
        let host = |number| {
            let address: Cidr = format!("{}/24", Self::address(number)).parse().unwrap();
            let host = lab.host_at(&format!("n{number}"), address, &switch).unwrap();
            host.port().shape(LinkShape::rate(crowd.rate_of(number))).unwrap();
            host
        };
        let hosts = (0..=crowd.nodes).map(host).collect();
        let files = tempfile::tempdir_in("/dev/shm").unwrap();
        let arena = Self { hosts, crowd, files, _lab: lab };
        write_noise(&arena.file(0), crowd.size);
        arena
    }

    pub(crate) fn address(number: usize) -> String {
        format!("10.9.0.{}", number + 1)
    }

    /// Returns the number of hosts that fetch.
    pub(crate) fn nodes(&self) -> usize {
        self.hosts.len() - 1
    }

    /// Returns the path of the file on a host, in a directory of its own.
    pub(crate) fn file(&self, number: usize) -> PathBuf {
        let directory = self.files.path().join(format!("n{number}"));
        std::fs::create_dir_all(&directory).unwrap();
        directory.join("file")
    }

    /// Returns the path of a log or another by-product: in the directory `KEEP`, if that is set.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        std::env::var_os("KEEP").map_or_else(|| self.files.path().to_owned(), PathBuf::from).join(name)
    }

    /// Returns how long after the first nodes the node `number` starts.
    pub(crate) fn delay_of(&self, number: usize) -> Duration {
        let is_late = self.crowd.case.has_late_half() && number > self.crowd.ordinary();
        if is_late { Duration::from_secs_f64(self.one_copy() / 2.0) } else { Duration::ZERO }
    }

    /// Prepares the links, and the memory for the copies. Returns the bytes that the seeder has sent so far.
    pub(crate) fn begin(&self) -> u64 {
        if self.crowd.case == Case::Lossy {
            loss::begin(&self.hosts, LOSS_PERCENT);
        }
        claim_memory(self.files.path(), self.crowd.size * self.nodes() as u64);
        self.sent()
    }

    fn sent(&self) -> u64 {
        self.hosts[0].port().counters().unwrap().from_node.bytes
    }

    /// Returns the seconds in which one link carries the file once.
    pub(crate) fn one_copy(&self) -> f64 {
        self.crowd.size as f64 * 8.0 / self.crowd.rate_bit as f64
    }

    /// Returns the MiB that all hosts receive together.
    pub(crate) fn delivered_mib(&self) -> f64 {
        self.crowd.size as f64 * self.nodes() as f64 / f64::from(1 << 20)
    }

    /// Checks all copies, and returns the figures of a run. `before` is the result of [`Arena::begin`].
    /// `took` has the time of each node from its start.
    pub(crate) fn figures(&self, before: u64, took: &[Duration], busy: Busy) -> Figures {
        let copies = (self.sent() - before) as f64 / self.crowd.size as f64;
        let original = hash(&self.file(0));
        for number in 1..=self.nodes() {
            assert_eq!(hash(&self.file(number)), original, "host {number} has a wrong file");
        }
        let cpu = busy.seconds * 1024.0 / self.delivered_mib();
        let longest = |times: &[Duration]| Some(times.iter().max()?.as_secs_f64() / self.one_copy());
        let (ordinary, stragglers) = took.split_at(self.crowd.ordinary());
        let lost = (self.crowd.case == Case::Lossy).then(|| loss::counted(&self.hosts));
        Figures {
            last: longest(ordinary).unwrap(),
            stragglers: longest(stragglers),
            lost,
            copies,
            cpu,
            busy: busy.percent,
        }
    }

    /// Removes the copies, for the next run.
    pub(crate) fn clear(&self) {
        for number in 1..=self.nodes() {
            std::fs::remove_dir_all(self.file(number).parent().unwrap()).unwrap();
        }
    }
}

fn hash(path: &Path) -> blake3::Hash {
    blake3::Hasher::new().update_reader(File::open(path).unwrap()).unwrap().finalize()
}
