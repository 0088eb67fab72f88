//! Stores the updates that revoke Secure Boot images, and appends them to `dbx` in this machine's UEFI firmware.
//!
//! [`Firmware`] reads `heads`. It alone writes `firmware_problems`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::{Hash, ObjectId};
use linux::efi::signatures::{self, APPEND, DBX, Entry};
use linux::efi::{SecureBoot, Variables};
use model::event::{Event, Events};
use model::kernel_cmdline::sealed::{self, NotEnrolled};
use model::secure_boot;

use crate::content::fetch::Fetcher;
use crate::subjects::{Options, Reader, Revision, Writer};
use crate::supervisor::{OnFailure, Stops, Task, spawn_change};

/// Pause after an update could not be fetched.
const RETRY: Duration = Duration::from_secs(30);
const NO_UPDATE: &str = "no node has sent the update: run `bootfabric secure-boot revoke` again";

pub(crate) struct Firmware {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) events: Events,
    pub(crate) heads: Reader<Revision>,
    pub(crate) firmware_problems: Writer<Vec<String>>,
}

impl Task for Firmware {
    const NAME: &'static str = "firmware";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let is_own = self.options.role.owns_machine();
        let variables = Variables::of_this_machine()
            .filter(|variables| is_own && variables.secure_boot() == SecureBoot::Whole);
        let not_enrolled = sealed::booted(&self.options.state).ok().and_then(|line| NotEnrolled::on(&line));
        let mut problems = Vec::from_iter(not_enrolled.map(|reason| format!("no Secure Boot: {reason}")));
        // Flash memory wears out, so a process writes each update at most once.
        let mut done = Vec::new();
        loop {
            let open = |_: &Revision| {
                let mut all = self.fetcher.swarm.heads(secure_boot::revocations);
                all.retain(|revocation| !done.contains(revocation));
                if all.is_empty() { None } else { Some(all) }
            };
            if self.heads.read(open).is_none() {
                self.firmware_problems.set(problems.clone());
            }
            let mut has_failed = false;
            let mut missing = Vec::new();
            for (hash, id) in self.heads.wait(open).await {
                let Ok(update) = self.protect(id).await else {
                    let is_needed = variables
                        .as_ref()
                        .is_some_and(|variables| !is_revoked(variables, hash).unwrap_or(false));
                    if is_needed {
                        missing.push(explain(hash, &io::Error::other(NO_UPDATE)));
                    }
                    has_failed = true;
                    continue;
                };
                done.push((hash, id));
                let Some(variables) = variables.clone() else { continue };
                match spawn_change(move || revoke(&variables, hash, &update)).await? {
                    Ok(true) => self.events.emit(Event::ImageRevoked { sha256: hash.to_string() }),
                    Ok(false) => {}
                    Err(error) => problems.push(explain(hash, &error)),
                }
            }
            if has_failed {
                self.firmware_problems.set([problems.clone(), missing].concat());
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl Firmware {
    /// Fetches an update, and keeps it for machines that are switched off.
    async fn protect(&self, id: ObjectId) -> anyhow::Result<bytes::Bytes> {
        let update = self.fetcher.object(id).await?;
        self.fetcher.store.set_head(&secure_boot::revocation_store_head(id), &id)?;
        Ok(update)
    }
}

/// Whether the firmware refuses the image with this hash.
pub(super) fn is_revoked(variables: &Variables, hash: Hash) -> io::Result<bool> {
    Ok(signatures::decode(&variables.read(DBX)?.unwrap_or_default()).contains(&Entry::Hash(*hash.as_bytes())))
}

/// Writes the `update` that revokes `hash`. Returns false if the firmware has it already.
fn revoke(variables: &Variables, hash: Hash, update: &[u8]) -> io::Result<bool> {
    if is_revoked(variables, hash)? {
        return Ok(false);
    }
    variables.write(DBX, APPEND, update).map(|()| true)
}

fn explain(hash: Hash, error: &io::Error) -> String {
    let why = match error.kind() {
        io::ErrorKind::StorageFull => {
            "its variable store is full: delete old boot entries, and reboot".to_owned()
        }
        io::ErrorKind::PermissionDenied => "it lacks the fabric's KEK: enrol all three keys".to_owned(),
        _ => error.to_string(),
    };
    format!("the firmware still starts the revoked image {}, because {why}", hash.short())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_is_written_once() {
        let directory = tempfile::tempdir().unwrap();
        let variables = Variables::in_directory(directory.path());
        let hash = Hash::of(b"image");
        let update = signatures::encode(&[Entry::Hash(*hash.as_bytes())]);
        assert!(revoke(&variables, hash, &update).unwrap());
        assert_eq!(std::fs::read(variables.path(DBX)).unwrap()[..4], [0x67, 0, 0, 0]);
        assert!(!revoke(&variables, hash, &update).unwrap());
        assert!(explain(hash, &io::ErrorKind::StorageFull.into()).contains("store is full"));
    }
}
