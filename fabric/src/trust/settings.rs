//! Settings: the fabric's network and leases, which every node needs to boot other machines.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::error::TrustError;
use super::signed::{Signed, Statement};
use super::text::check_name;
use crate::codec;
use crate::id::ObjectId;

/// Default TCP port of the swarm.
const SWARM_PORT: u16 = 7744;

/// Largest pool (addresses): every node keeps lease state for it and probes it with ARP.
const MAX_POOL: u32 = 1 << 16;

/// Shortest lease (s): firmware does not renew, and must finish its download.
const MIN_LEASE_S: u32 = 30;
/// Longest lease (s): a week.
const MAX_LEASE_S: u32 = 7 * 24 * 3600;

/// An IPv4 subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Subnet {
    /// The network address; its host bits are zero.
    pub network: Ipv4Addr,
    /// Length of the network prefix in bits, 8 to 30.
    pub prefix: u8,
}

impl Subnet {
    /// Returns the subnet mask.
    #[must_use]
    pub fn mask(&self) -> Ipv4Addr {
        let host_bits = 32u32.saturating_sub(self.prefix.into());
        Ipv4Addr::from_bits(u32::MAX.checked_shl(host_bits).unwrap_or(0))
    }

    /// Returns the broadcast address.
    #[must_use]
    pub fn broadcast(&self) -> Ipv4Addr {
        self.network | !self.mask()
    }

    /// Whether `address` belongs to the subnet, its network and broadcast addresses included.
    #[must_use]
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        address & self.mask() == self.network
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network, self.prefix)
    }
}

/// The settings of a fabric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Name of the fabric: 1 to 64 of `a-z 0-9 . _ -`. Only the trust root is unique.
    pub name: String,
    /// Orders the settings of this fabric; at least 1.
    pub generation: u64,
    /// The subnet of the nodes.
    pub subnet: Subnet,
    /// First address of the DHCP pool.
    pub pool_first: Ipv4Addr,
    /// Last address of the DHCP pool.
    pub pool_last: Ipv4Addr,
    /// Lease of a booting machine (s). It is short, because the booted system soon asks again as another client.
    pub boot_lease_s: u32,
    /// Lease of a running machine (s).
    pub lease_s: u32,
    /// TCP port of every node's HTTP service.
    pub http_port: u16,
    /// TCP port of every node's swarm.
    pub swarm_port: u16,
    /// Whether only members can join. It is false only for an open fabric of an earlier release, and never becomes false again.
    pub private: bool,
    /// The configuration ([`decode_configuration`](super::decode_configuration)), if there is one.
    pub configuration: Option<ObjectId>,
    /// The image of machines for which the configuration names none. `None` until the first image is built.
    pub image: Option<String>,
    /// The previous settings, from which these were derived. `None` for the first.
    pub previous: Option<ObjectId>,
}

impl Settings {
    /// Returns the default settings for a switch that only this fabric uses: the subnet 10.77.0.0/22 with a pool of 992
    /// addresses, 10.77.0.16 to 10.77.3.239. The other addresses are free for machines with static addresses.
    ///
    /// Boot leases last 10 minutes, others an hour. HTTP uses port 80, because some firmware ignores other ports.
    #[must_use]
    pub fn default_for_bare_switch(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            generation: 1,
            subnet: Subnet { network: Ipv4Addr::new(10, 77, 0, 0), prefix: 22 },
            pool_first: Ipv4Addr::new(10, 77, 0, 16),
            pool_last: Ipv4Addr::new(10, 77, 3, 239),
            boot_lease_s: 600,
            lease_s: 3600,
            http_port: 80,
            swarm_port: SWARM_PORT,
            private: false,
            configuration: None,
            image: None,
            previous: None,
        }
    }

    /// Copies the subnet and the pool from `other`.
    pub fn take_subnet(&mut self, other: &Self) {
        self.subnet = other.subnet;
        self.pool_first = other.pool_first;
        self.pool_last = other.pool_last;
    }

    /// Returns the number of addresses in the pool.
    #[must_use]
    pub fn pool_size(&self) -> u32 {
        self.pool_last.to_bits().saturating_sub(self.pool_first.to_bits()).saturating_add(1)
    }

    /// Checks the settings; an error describes the valid values.
    ///
    /// # Errors
    /// [`TrustError::Invalid`].
    pub fn check(&self) -> Result<(), TrustError> {
        self.problem().map_err(|why| TrustError::Invalid { what: Self::NAME, why })
    }

    fn problem(&self) -> Result<(), String> {
        let Self { subnet, pool_first, pool_last, .. } = self;
        check_name("the name of the fabric", &self.name)?;
        self.image.iter().try_for_each(|image| check_name("the name of the image", image))?;
        if self.generation == 0 {
            return Err("the generation is 0: the first is 1".into());
        }
        if !(8..=30).contains(&subnet.prefix) {
            return Err(format!(
                "the subnet {subnet} has a prefix of {} bits, 8 to 30 are allowed",
                subnet.prefix
            ));
        }
        if !subnet.contains(subnet.network) {
            let network = subnet.network & subnet.mask();
            return Err(format!("{subnet} is not a subnet: use {network}/{}", subnet.prefix));
        }
        for (which, address) in [("first", pool_first), ("last", pool_last)] {
            if !subnet.contains(*address) || *address == subnet.network || *address == subnet.broadcast() {
                return Err(format!(
                    "the {which} address of the pool, {address}, is not a host address in {subnet}"
                ));
            }
        }
        if pool_first > pool_last {
            return Err(format!("the pool ends at {pool_last}, before it begins at {pool_first}"));
        }
        if self.pool_size() > MAX_POOL {
            return Err(format!(
                "the pool has {} addresses, at most {MAX_POOL} are allowed",
                self.pool_size()
            ));
        }
        for (which, lease) in [("boot lease", self.boot_lease_s), ("lease", self.lease_s)] {
            if !(MIN_LEASE_S..=MAX_LEASE_S).contains(&lease) {
                return Err(format!("the {which} is {lease} s, {MIN_LEASE_S} to {MAX_LEASE_S} are allowed"));
            }
        }
        if self.http_port == 0 || self.swarm_port == 0 || self.http_port == self.swarm_port {
            let http = self.http_port;
            let swarm = self.swarm_port;
            return Err(format!("HTTP port {http} and swarm port {swarm} must differ and not be 0"));
        }
        let bulk = self.swarm_port.checked_add(1);
        if self.private && bulk.is_none_or(|bulk| bulk == self.http_port) {
            let swarm = self.swarm_port;
            return Err(format!(
                "the port after the swarm port {swarm} must be free: members use it for transfers (bulk service)"
            ));
        }
        Ok(())
    }
}

/// Each earlier format lacks the last field of the next, which is one byte if it is `None` or `false`.
/// Format 4 lacks `previous`.
const NO_PREVIOUS: u8 = 4;
/// Format 3 also lacks `image`.
const NO_IMAGE: u8 = 3;
/// Format 2 also lacks `configuration`.
const NO_CONFIGURATION: u8 = 2;
/// Format 1 also lacks `private`.
const OPEN: u8 = 1;

/// Formats after 4 begin with the blobs that they name; settings name none.
const NO_BLOBS: u8 = 0;

/// Signed [`Settings`].
pub type SignedSettings = Signed<Settings>;

impl Statement for Settings {
    const KIND: u8 = 2;
    const NAME: &'static str = "settings";
    const FORMAT: u8 = 5;
    /// Two names, two hashes and a handful of numbers.
    const MAX_PAYLOAD: usize = 1024;

    fn format(&self) -> u8 {
        match self {
            Self { previous: Some(_), .. } => Self::FORMAT,
            Self { image: Some(_), .. } => NO_PREVIOUS,
            Self { configuration: Some(_), .. } => NO_IMAGE,
            Self { private: true, .. } => NO_CONFIGURATION,
            _ => OPEN,
        }
    }

    fn to_payload(&self) -> Result<Vec<u8>, TrustError> {
        self.check()?;
        let mut payload =
            codec::encode(Self::NAME, self).map_err(|_| TrustError::Malformed { what: Self::NAME })?;
        let lacks = usize::from(Self::FORMAT - self.format());
        payload.truncate(payload.len().saturating_sub(lacks));
        if self.format() > NO_PREVIOUS {
            payload.insert(0, NO_BLOBS);
        }
        Ok(payload)
    }

    fn from_payload(format: u8, payload: &[u8]) -> Result<Self, TrustError> {
        let listed = if format > NO_PREVIOUS { payload.strip_prefix(&[NO_BLOBS]) } else { Some(payload) };
        let mut payload = listed.ok_or(TrustError::Malformed { what: Self::NAME })?.to_vec();
        // `false` and `None` are encoded as 0.
        payload.resize(payload.len() + usize::from(Self::FORMAT - format), 0);
        let settings: Self =
            codec::decode(Self::NAME, &payload).map_err(|_| TrustError::Malformed { what: Self::NAME })?;
        settings.check()?;
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Hash;

    #[test]
    fn the_default_is_valid_and_round_trips() {
        let settings = Settings::default_for_bare_switch("lab");
        assert_eq!((settings.pool_size(), settings.subnet.to_string()), (992, "10.77.0.0/22".into()));
        assert_eq!(settings.subnet.broadcast(), Ipv4Addr::new(10, 77, 3, 255));
        let private = Settings { private: true, ..settings.clone() };
        let configuration = Settings { configuration: Some(ObjectId(Hash::of(b"text"))), ..settings.clone() };
        let image = Settings { image: Some("debian".into()), ..settings.clone() };
        let next = Settings { previous: Some(ObjectId(Hash::of(b"before"))), ..settings.clone() };
        assert_eq!([&private, &configuration, &image, &next].map(Settings::format), [2, 3, 4, 5]);
        for settings in [settings, private, configuration, image, next] {
            let payload = settings.to_payload().unwrap();
            assert_eq!(Settings::from_payload(settings.format(), &payload).unwrap(), settings);
        }
    }

    #[test]
    fn settings_in_format_1_still_decode_and_encode_to_the_same_bytes() {
        // Written by a version that supported only format 1.
        let old = "036c6162010a4d0000160a4d00100a4d03efd804901c50c03c";
        let old = hex::decode(old).unwrap();
        let settings = Settings::default_for_bare_switch("lab");
        assert_eq!((settings.format(), settings.to_payload().unwrap()), (1, old.clone()));
        assert_eq!(Settings::from_payload(1, &old).unwrap(), settings);
        assert!(Settings::from_payload(2, &old).is_err());
    }

    #[test]
    fn each_mistake_is_named() {
        type Mutation = fn(&mut Settings);
        let cases: [(&str, Mutation); 12] = [
            ("name", |s| s.name = "Lab 1".into()),
            ("image", |s| s.image = Some("../x".into())),
            ("generation", |s| s.generation = 0),
            ("prefix", |s| s.subnet.prefix = 31),
            ("prefix", |s| s.subnet.prefix = 255),
            ("use 10.77.0.0/22", |s| s.subnet.network = Ipv4Addr::new(10, 77, 0, 1)),
            ("first address", |s| s.pool_first = Ipv4Addr::new(10, 77, 0, 0)),
            ("last address", |s| s.pool_last = s.subnet.broadcast()),
            ("ends at", |s| s.pool_last = Ipv4Addr::new(10, 77, 0, 15)),
            ("boot lease", |s| s.boot_lease_s = 0),
            ("lease is", |s| s.lease_s = u32::MAX),
            ("port", |s| s.http_port = s.swarm_port),
        ];
        for (word, mutate) in cases {
            let mut settings = Settings::default_for_bare_switch("lab");
            mutate(&mut settings);
            let error = settings.to_payload().unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
        let crowded = Settings { private: true, swarm_port: 79, ..Settings::default_for_bare_switch("lab") };
        assert!(crowded.check().unwrap_err().to_string().contains("bulk service"));
        let mut wide = Settings::default_for_bare_switch("lab");
        wide.subnet = Subnet { network: Ipv4Addr::new(10, 0, 0, 0), prefix: 8 };
        wide.pool_last = Ipv4Addr::new(10, 200, 0, 0);
        assert!(wide.check().unwrap_err().to_string().contains("at most 65536"));
    }
}
