//! Verified reads, for clients that cannot verify what they receive, such as firmware.

use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::Blob;
use crate::bitfield::Run;
use crate::content::{BlobIndex, BlobRef};
use crate::id::Hash;
use crate::store::check::read_chunk;
use crate::store::error::StoreError;

impl Blob {
    /// Decodes the index of the blob `reference` from this blob, which must be its complete index blob.
    ///
    /// # Errors
    /// [`StoreError::NotABlob`] if it contains something else. After damage, fetch this blob again.
    pub fn index_in(&self, reference: &BlobRef) -> Result<BlobIndex, StoreError> {
        let bytes = self.read_verified(0..self.index().size())?.unwrap_or_default();
        let index = reference.index_in(self.index(), &bytes);
        index.map_err(|source| StoreError::NotABlob { path: self.path(), source })
    }

    /// Reads the bytes `range`, which are [held](Self::holds), and verifies the chunks that they lie in. Returns `None`
    /// if one is damaged; all damaged chunks of the blob are then dropped, so that a fetch can restore them.
    ///
    /// Blocks while it reads and hashes.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the damage cannot be recorded.
    pub fn read_verified(&self, range: Range<u64>) -> Result<Option<Vec<u8>>, StoreError> {
        let bytes = self.read_checked(range)?;
        if bytes.is_none() {
            self.verify()?;
        }
        Ok(bytes)
    }

    /// Does the same as [`Blob::read_verified`], but hashes and drops only chunks of `range`.
    ///
    /// Also returns `None` if a part of the range is not held.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the damage cannot be recorded.
    pub fn read_checked(&self, range: Range<u64>) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(file) = self.held_file(range.clone()) else { return Ok(None) };
        let run = self.index().covering(range.clone());
        let chunks: Vec<_> = run.chunks().filter_map(|chunk| self.index().entry(chunk)).collect();
        let Some((first, last)) = chunks.first().zip(chunks.last()) else { return Ok(Some(Vec::new())) };
        let start = first.offset;
        let mut bytes = vec![0; usize::try_from(last.range().end - start).unwrap_or(usize::MAX)];
        let mut good = file.read_exact_at(&mut bytes, start).is_ok();
        let mut rest = bytes.as_slice();
        for chunk in &chunks {
            let (data, after) = rest.split_at(chunk.len as usize);
            good &= Hash::of(data) == chunk.id.0;
            rest = after;
        }
        if !good {
            let mut bad = Vec::new();
            for (number, chunk) in run.chunks().zip(&chunks) {
                if !read_chunk(&file, chunk, &mut bytes) {
                    bad.push(Run { first: number, count: 1 });
                }
            }
            if !bad.is_empty() {
                self.drop_chunks(&bad)?;
            }
            return Ok(None);
        }
        bytes.truncate(usize::try_from(range.end - start).unwrap_or(usize::MAX));
        bytes.drain(..usize::try_from(range.start - start).unwrap_or(usize::MAX));
        Ok(Some(bytes))
    }
}
