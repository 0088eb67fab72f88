//! Remembers the site's DHCP server, so that a node which starts before that server does not take its place.
//!
//! The file is beside the content of the store. It concerns one NIC on one network: no backup and no copy contains it.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use fabric::whole_file;
use linux::mac::Mac;
use operator::home::SITE_SERVER;
use pxe::dhcp::find_server::ServerOffer;
use serde::{Deserialize, Serialize};

/// The server that a node has yielded to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiteServer {
    /// The node's NIC.
    pub mac: Mac,
    /// What the server has offered it.
    pub offer: ServerOffer,
    /// How often operators had asked the nodes to take over from the site's server when it was last seen.
    pub takeovers: u64,
}

impl SiteServer {
    /// Returns the offer saved for the NIC `mac`, unless operators have asked for more `takeovers` since.
    #[must_use]
    pub(crate) fn offer(store: &Path, mac: Mac, takeovers: u64) -> Option<ServerOffer> {
        Self::read(store)
            .filter(|known| known.mac == mac && known.takeovers >= takeovers)
            .map(|known| known.offer)
    }

    fn read(store: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(store.join(SITE_SERVER)).ok()?).ok()
    }

    /// Saves this server in the directory of a `store`, unless it is saved already.
    ///
    /// # Errors
    /// If the file cannot be written. The old one then stays.
    pub(crate) fn write(&self, store: &Path) -> anyhow::Result<()> {
        if Self::read(store) == Some(*self) {
            return Ok(());
        }
        let path = store.join(SITE_SERVER);
        whole_file::replace_readable(&path, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes the saved server, if it was saved for the NIC `mac`.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub(crate) fn forget(store: &Path, mac: Mac) -> anyhow::Result<()> {
        if Self::read(store).is_none_or(|known| known.mac != mac) {
            return Ok(());
        }
        let path = store.join(SITE_SERVER);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", path.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_card_and_a_later_takeover_do_not_remember_the_server() {
        let store = tempfile::tempdir().unwrap();
        let mac = Mac([2; 6]);
        let offer = ServerOffer { server: [172, 20, 0, 1].into(), address: [172, 20, 8, 1].into() };
        SiteServer { mac, offer, takeovers: 1 }.write(store.path()).unwrap();
        assert_eq!(SiteServer::offer(store.path(), Mac([4; 6]), 1), None);
        assert_eq!(SiteServer::offer(store.path(), mac, 2), None);
        SiteServer::forget(store.path(), Mac([4; 6])).unwrap();
        assert_eq!(SiteServer::offer(store.path(), mac, 1), Some(offer));
        SiteServer::forget(store.path(), mac).unwrap();
        assert_eq!(SiteServer::offer(store.path(), mac, 1), None);
    }
}
