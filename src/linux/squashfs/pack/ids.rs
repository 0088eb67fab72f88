//! Writes the table of the ids of users and groups.

use std::collections::HashMap;
use std::io;

use super::Refusal;
use super::table::Table;

/// The index of the id 0.
pub(super) const ROOT: u16 = 0;

/// All ids so far.
pub(super) struct Ids {
    ids: Vec<u32>,
    indexes: HashMap<u32, u16>,
}

impl Ids {
    pub(super) fn new() -> Self {
        Self { ids: vec![0], indexes: HashMap::from([(0, ROOT)]) }
    }

    pub(super) fn count(&self) -> u16 {
        self.ids.len() as u16
    }

    /// Returns the index of `id`, and adds it if it is new.
    pub(super) fn index(&mut self, id: u32) -> Result<u16, Refusal> {
        if let Some(&index) = self.indexes.get(&id) {
            return Ok(index);
        }
        let index = self.count();
        if index == u16::MAX {
            return Err("has one more user or group than the 65535 that an image can have");
        }
        self.ids.push(id);
        self.indexes.insert(id, index);
        Ok(index)
    }

    /// Appends the table to `tables`, which begin at the offset `start`. Returns its offset for the superblock.
    pub(super) fn append_to(&self, tables: &mut Vec<u8>, start: u64, level: i32) -> io::Result<u64> {
        let mut table = Table::new(level)?;
        for id in &self.ids {
            table.append(&id.to_le_bytes())?;
        }
        Ok(table.finish()?.append_listed(tables, start, &[]))
    }
}
