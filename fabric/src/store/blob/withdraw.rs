//! Removes chunks from a blob, and frees their space once no reader needs it.
//!
//! [`Blob::held_file`] checks that a range is held and returns the file in one step. After a removal, new
//! readers get another handle of the file. Once the earlier handles are closed, no reader can reach the removed bytes.
//! So the handle itself is the reader's guard, and also works for HTTP services that know nothing of this store.

use std::fs::File;
use std::sync::Arc;

use nix::fcntl::{FallocateFlags, fallocate};

use super::{Blob, PARTIAL_MODE, Phase, Writer, bytes_of, set_mode};
use crate::bitfield::{Bitfield, Run};
use crate::store::error::StoreError;
use crate::store::journal::Journal;

impl Blob {
    /// Removes chunks; `writing` is locked, so that no chunk is added meanwhile.
    pub(super) fn remove_chunks(&self, runs: &[Run]) -> Result<(), StoreError> {
        let _transition = self.transition.lock();
        let mut have = self.have();
        for chunk in runs.iter().flat_map(|run| run.chunks()) {
            have.remove(chunk);
        }
        let reader = self.dir.is_reader();
        let complete = self.is_complete();
        let phase = match &self.state.lock().phase {
            Phase::Forgotten { .. } => return Ok(()),
            Phase::Lent(_) => Some(Phase::Forgotten { complete: false }),
            Phase::Complete | Phase::ReadOnly if reader => Some(Phase::ReadOnly),
            // Another process has the store.
            Phase::ReadOnly => return Ok(()),
            Phase::Complete | Phase::Partial(_) => None,
        };
        let phase = match phase {
            Some(phase) => phase,
            None => Phase::Partial(Arc::new(self.make_partial(&have, complete)?)),
        };
        let mut state = self.state.lock();
        self.held.send_replace(have.count());
        state.held_bytes = bytes_of(&self.index, &have);
        state.have = have;
        state.phase = phase;
        Ok(())
    }

    /// Records `have` in a new journal, and opens the blob for writing as a partial one.
    fn make_partial(&self, have: &Bitfield, complete: bool) -> Result<Writer, StoreError> {
        let id = self.id();
        let path = self.dir.partial(&self.id());
        // The journal first: a crash from here on leaves a partial blob, or a complete one whose damage is found again.
        let journal = Journal::replace(&self.dir, &self.dir.journal(&id), have)?;
        let mut is_new = false;
        if complete {
            is_new = self.dir.separate(&self.dir.blob(&id))?;
            self.dir.rename(&self.dir.blob(&id), &path)?;
        }
        let open = || {
            if is_new {
                self.state.lock().file = Arc::new(File::open(&path)?);
            }
            set_mode(&self.file(), PARTIAL_MODE)?;
            let file = File::options().write(true).open(&path)?;
            // A device cannot be resized.
            if file.metadata()?.is_file() {
                file.set_len(self.index.size())?;
            }
            Ok(file)
        };
        let file = open().map_err(|error| self.dir.error("open", &path, error))?;
        Ok(Writer::new(file, journal))
    }

    /// Removes the chunks of `runs`, which makes a complete blob a partial one.
    /// [`Blob::trim`] frees their space. Does nothing to a blob that is lent.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::HandedOver`], [`StoreError::ReadOnly`].
    pub fn withdraw(&self, runs: &[Run]) -> Result<(), StoreError> {
        self.dir.check_lock()?;
        if self.is_lent() || runs.is_empty() {
            return Ok(());
        }
        let _writing = self.writing.write();
        self.remove_chunks(runs)?;
        let path = self.path();
        let fresh = File::open(&path).map_err(|error| self.dir.error("open", &path, error))?;
        let before = std::mem::replace(&mut self.state.lock().file, Arc::new(fresh));
        let mut untrimmed = self.untrimmed.lock();
        untrimmed.get_or_insert_default().push(before);
        Ok(())
    }

    /// Frees the space of all chunks that are not held.
    /// Returns false, and does nothing yet, while a reader has the file from before the last removal.
    ///
    /// # Errors
    /// [`StoreError::Io`], for example if the filesystem does not support holes in files; [`StoreError::HandedOver`],
    /// [`StoreError::ReadOnly`].
    pub fn trim(&self) -> Result<bool, StoreError> {
        self.dir.check_lock()?;
        let _writing = self.writing.write();
        let mut untrimmed = self.untrimmed.lock();
        let Some(before) = untrimmed.as_ref() else { return Ok(true) };
        // The list itself owns one reference.
        if before.iter().any(|file| Arc::strong_count(file) > 1) {
            return Ok(false);
        }
        let state = self.state.lock();
        let Phase::Partial(writer) = &state.phase else { return Ok(true) };
        let writer = writer.clone();
        let missing = state.have.complement();
        drop(state);
        let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        for gap in missing.runs().filter_map(|run| self.index.byte_range(run.into())) {
            let at = gap.start.try_into().unwrap_or(i64::MAX);
            let len = (gap.end - gap.start).try_into();
            fallocate(&writer.file, punch, at, len.unwrap_or(i64::MAX)).map_err(|errno| {
                self.dir.error("punch a hole in", &self.dir.partial(&self.id()), errno.into())
            })?;
        }
        *untrimmed = None;
        Ok(true)
    }
}
