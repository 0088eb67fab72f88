//! Writes the tables of extended attributes. Files with equal attributes share one set.

use std::collections::{BTreeMap, HashMap};
use std::io;

use super::Refusal;
use super::table::{Record, Table};
use crate::squashfs::xattr::{CLASSES, MAX_VALUE};

/// Longest name (linux/limits.h, `XATTR_NAME_MAX`).
const MAX_NAME: usize = 255;
/// Most bytes of all names of a file, each with its NUL (linux/limits.h, `XATTR_LIST_MAX`).
const MAX_LIST: usize = 65536;

/// The attributes of one file.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Set {
    /// Names and values, encoded.
    pairs: Vec<u8>,
    count: u32,
    /// Bytes of names and values, which the kernel adds to the blocks of the file.
    size: u32,
}

/// All sets so far, with their indexes.
#[derive(Debug, Default)]
pub(super) struct Attributes(HashMap<Set, u32>);

impl Attributes {
    /// Returns the index of these `attributes`, and adds them if they are new. Returns `None` if there are none.
    pub(super) fn index(&mut self, attributes: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<Option<u32>, Refusal> {
        if attributes.is_empty() {
            return Ok(None);
        }
        let next = self.0.len() as u32;
        Ok(Some(*self.0.entry(Set::encode(attributes)?).or_insert(next)))
    }

    /// Appends the tables to `tables`, which begin at the offset `start`. Returns their offset for the superblock.
    pub(super) fn append_to(&self, tables: &mut Vec<u8>, start: u64, level: i32) -> io::Result<Option<u64>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let mut sets: Vec<(&Set, &u32)> = self.0.iter().collect();
        sets.sort_unstable_by_key(|(_, index)| **index);
        let mut pairs = Table::new(level)?;
        let mut places = Table::new(level)?;
        for (set, _) in &sets {
            let place = Record::default().u64(pairs.position().into()).u32(set.count).u32(set.size);
            places.append(&place.into_bytes())?;
            pairs.append(&set.pairs)?;
        }
        let header = Record::default().u64(start + tables.len() as u64).u32(sets.len() as u32).u32(0);
        tables.extend(pairs.finish()?.bytes);
        Ok(Some(places.finish()?.append_listed(tables, start, &header.into_bytes())))
    }
}

impl Set {
    fn encode(attributes: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<Self, Refusal> {
        let list: usize = attributes.keys().map(|name| name.len() + 1).sum();
        if list > MAX_LIST {
            return Err("has more extended attributes than Linux can list");
        }
        let mut pairs = Record::default();
        let mut size = list;
        for (name, value) in attributes {
            let (class, rest) = split(name).ok_or("has an extended attribute with an invalid name")?;
            if value.len() > MAX_VALUE as usize {
                return Err("has an extended attribute of more than 64 KiB");
            }
            pairs = pairs.u16(class).u16(rest.len() as u16).bytes(rest).u32(value.len() as u32).bytes(value);
            size += value.len();
        }
        Ok(Self { pairs: pairs.into_bytes(), count: attributes.len() as u32, size: size as u32 })
    }
}

/// Splits a valid name into the number of its class and the rest.
fn split(name: &[u8]) -> Option<(u16, &[u8])> {
    if name.len() > MAX_NAME || name.contains(&0) {
        return None;
    }
    for (number, class) in (0..).zip(CLASSES) {
        if let Some(rest @ [_, ..]) = name.strip_prefix(class.as_bytes()) {
            return Some((number, rest));
        }
    }
    None
}
