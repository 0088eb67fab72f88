//! Damages the root that a host serves, and restores it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::Daemon;
use crate::damage;

impl Daemon {
    /// Corrupts the root that each of these hosts serves, and restarts it.
    pub(super) fn corrupt(&self, names: &[String]) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        for name in self.select(names, false)? {
            ensure!(
                self.host(&name).is_some_and(|host| host.node),
                "{name} is not a host with `node = true`"
            );
            self.power_off(&name)?;
            let root = self.served_root(&name)?;
            // The root may be damaged already, and a node does not start with a damaged one.
            self.replace_by_intact_copy(&name, &root)?;
            self.power_on(&name)?;
            // A node checks its store when it starts, so damage the file only afterwards.
            self.wait_until_serving(&name, self.topology.patience())?;
            self.damaged.lock().entry(name).or_default().insert(root.clone());
            damage(&root)?;
        }
        Ok(())
    }

    /// Restores what [`Self::corrupt`] has damaged on a host, and restarts the host if it is on.
    pub(super) fn restore(&self, name: &str) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        let Some(roots) = self.damaged.lock().remove(name) else { return Ok(()) };
        let was_on = self.node(name)?.on.is_some();
        self.power_off(name)?;
        for root in roots {
            self.replace_by_intact_copy(name, &root)?;
        }
        if was_on { self.power_on(name) } else { Ok(()) }
    }

    /// Returns the root that a machine has loaded last, or else the largest blob of the host.
    fn served_root(&self, host: &str) -> anyhow::Result<PathBuf> {
        let blobs = self.home_of(host)?.join("store/blobs");
        let events = self.lab.timeline().events();
        let roots = events.iter().filter(|event| event.text("role") == Some("root"));
        let named = roots.filter_map(|event| event.text("blob").filter(|blob| !blob.contains('/')));
        let loaded = named.map(|blob| blobs.join(blob)).rfind(|blob| blob.exists());
        let files = fs::read_dir(&blobs)?.flatten();
        let sizes = files.filter_map(|file| Some((file.metadata().ok()?.len(), file.path())));
        let largest = sizes.max().map(|(_, blob)| blob);
        loaded.or(largest).context("it has no image")
    }

    /// Replaces `root` by a new file with the content that it had at the first call. The real fabric may share the old file.
    fn replace_by_intact_copy(&self, host: &str, root: &Path) -> anyhow::Result<()> {
        let blob = root.file_name().unwrap_or_default().display();
        let whole = self.lab.directory().join(format!("{host}.{blob}.whole"));
        if !whole.exists() {
            fs::copy(root, &whole)?;
        }
        let copy = root.with_extension("copy");
        fs::copy(&whole, &copy)?;
        Ok(fs::rename(&copy, root)?)
    }
}
