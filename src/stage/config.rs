//! The configuration that PID 1 writes for the agent.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::limits::Limits;
use crate::stage::root::options::RootOptions;

/// The state directory: a tmpfs without an inode limit, which moves into the booted system with `/run`.
pub const STATE: &str = "/run/bootfabric";

/// The store, in [`STATE`].
pub const STORE: &str = "/run/bootfabric/store";

/// Where [`StageConfig`] is written.
pub const CONFIG: &str = "/run/bootfabric/stage.json";

/// This program, copied for the booted system.
pub const PROGRAM: &str = "/run/bootfabric/bin/bootfabric";

/// The configuration of the agent, in the first stage and in the booted system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageConfig {
    /// Name of the interface that the machine boots over. Does not change in the booted system.
    pub interface: String,
    /// Hardware address of that interface: `52:54:00:12:34:56`.
    pub mac: String,
    /// Address and prefix of that interface: `10.77.0.23/24`. If empty, the agent takes a free one from the pool.
    pub address: String,
    /// First peers, best first.
    pub peers: Vec<Ipv4Addr>,
    /// Object id of the signed release to boot: 64 hexadecimal digits. If empty, the agent takes the one in the store.
    pub release: String,
    /// How far the signed heads had come when the machine booted.
    #[serde(default)]
    pub epoch: u64,
    /// The node's name.
    pub name: String,
    /// The name of the machine's rack; empty if unknown.
    #[serde(default)]
    pub rack: String,
    /// The trust root of the image: 64 hexadecimal digits.
    pub trust_root: String,
    /// Port of the HTTP service of all nodes.
    pub http_port: u16,
    /// Port of the swarm.
    pub swarm_port: u16,
    /// Limits on connections and bandwidth.
    #[serde(default)]
    pub limits: Limits,
    /// Root options of the kernel line.
    #[serde(default)]
    pub root: RootOptions,
    /// Directory of the store; the blob with id `<hex>` is the file `blobs/<hex>` in it.
    pub store: PathBuf,
    /// Whether the store is on a disk.
    #[serde(default)]
    pub store_on_disk: bool,
    /// Whether a disk is about to be installed. Until then the agent fetches only the release.
    #[serde(default)]
    pub awaits_disk: bool,
    /// The state directory, which moves into the booted system.
    pub state: PathBuf,
    /// The device for events. PID 1 writes them during the first stage, the agent afterwards.
    pub events: Option<PathBuf>,
    /// Whether the fabric is private.
    #[serde(default)]
    pub private: bool,
}

impl StageConfig {
    /// Writes the file atomically.
    ///
    /// # Errors
    /// Those of writing and renaming.
    pub fn write(&self, path: &Path) -> std::io::Result<()> {
        fabric::whole_file::replace(path, &serde_json::to_vec_pretty(self)?, 0o644)
    }

    /// Reads the file.
    ///
    /// # Errors
    /// Those of reading; `InvalidData` if it is not such a file.
    pub fn read(path: &Path) -> std::io::Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(path)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stage::root::options::Seed;

    #[test]
    fn a_configuration_is_written_and_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("stage.json");
        let config = StageConfig {
            interface: "eth0".into(),
            mac: "52:54:00:12:34:56".into(),
            address: "10.77.0.23/24".into(),
            peers: vec![Ipv4Addr::new(10, 77, 0, 1)],
            release: "ab".repeat(32),
            name: "node-525400123456".into(),
            epoch: 7,
            rack: "r1".into(),
            trust_root: "cd".repeat(32),
            http_port: 80,
            swarm_port: 7744,
            limits: Limits {
                upload_limit: "400mbit".parse().ok(),
                max_connections: Some(9),
                max_downloads: None,
            },
            root: RootOptions { seed: Seed::None, ..RootOptions::default() },
            store: STORE.into(),
            store_on_disk: true,
            awaits_disk: false,
            state: STATE.into(),
            events: None,
            private: true,
        };
        config.write(&path).unwrap();
        assert_eq!(StageConfig::read(&path).unwrap(), config);
        std::fs::write(&path, "{}").unwrap();
        assert!(StageConfig::read(&path).is_err());
    }
}
