//! Writes blocks of metadata and the numbers in them.

use std::io;

use zstd::bulk::Compressor;

use crate::squashfs::metadata::{BLOCK, PLAIN, Reference};

/// Little-endian numbers, one after the other.
#[derive(Debug, Default)]
pub(super) struct Record(Vec<u8>);

impl Record {
    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn u16(self, number: u16) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    pub(super) fn u32(self, number: u32) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    pub(super) fn u64(self, number: u64) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

/// A table being written. A block is compressed as soon as it is full, because references contain stored offsets.
pub(super) struct Table {
    compressor: Compressor<'static>,
    stored: Stored,
    /// The bytes of the next block.
    open: Vec<u8>,
}

/// A table as it is stored.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) bytes: Vec<u8>,
    /// The offset of each block in `bytes`.
    blocks: Vec<u64>,
}

impl Table {
    pub(super) fn new(level: i32) -> io::Result<Self> {
        Ok(Self { compressor: Compressor::new(level)?, stored: Stored::default(), open: Vec::new() })
    }

    /// Returns the position of the next byte.
    pub(super) fn position(&self) -> Reference {
        Reference { block: self.stored.bytes.len() as u64, offset: self.open.len() as u16 }
    }

    pub(super) fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((part, rest)) = bytes.split_at_checked(BLOCK - self.open.len()) {
            self.open.extend_from_slice(part);
            self.close_block()?;
            bytes = rest;
        }
        self.open.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Stored> {
        if !self.open.is_empty() {
            self.close_block()?;
        }
        Ok(self.stored)
    }

    fn close_block(&mut self) -> io::Result<()> {
        let compressed = self.compressor.compress(&self.open)?;
        let (block, flag) =
            if compressed.len() < self.open.len() { (&compressed, 0) } else { (&self.open, PLAIN) };
        self.stored.blocks.push(self.stored.bytes.len() as u64);
        self.stored.bytes.extend((block.len() as u16 | flag).to_le_bytes());
        self.stored.bytes.extend_from_slice(block);
        self.open.clear();
        Ok(())
    }
}

impl Stored {
    /// Appends the blocks, `header`, and the list of the blocks' offsets to `tables`, which begin at the offset `start`.
    /// Returns the offset of `header`.
    pub(super) fn append_listed(&self, tables: &mut Vec<u8>, start: u64, header: &[u8]) -> u64 {
        let first = start + tables.len() as u64;
        tables.extend_from_slice(&self.bytes);
        tables.extend_from_slice(header);
        for block in &self.blocks {
            tables.extend((first + block).to_le_bytes());
        }
        first + self.bytes.len() as u64
    }
}
