//! When to announce new cells to the neighbours.
//!
//! A cell that only this node and a seeder hold is announced soon: the swarm waits for it. Common cells are announced
//! later and together: on a 25 Mbit/s link with 31 neighbours, a message for each cell would take a tenth of the link,
//! and more CPU time than hashing and serving the cells.
//!
//! Simulated with 16 and 32 nodes: waiting 2 ms and 300 ms, with three holders still rare, sends 3.5 and 2.4 times as
//! many messages, and the last node finishes no sooner. Waiting 250 ms for rare cells costs 2 and 5 per cent of the
//! time.

use super::time::{MS, Time};

/// Delay for a cell that no other node of our rack holds, where there are other racks.
/// The rack waits for it, perhaps other racks too, and such cells arrive one by one anyway. Simulated with 25 racks of
/// 40 nodes, the delay of a rare cell costs 3 per cent of the time and saves a tenth of the messages.
const SOLE_WAIT: u64 = 10 * MS;
/// Delay for a rare cell: gathers the cells of one burst.
const RARE_WAIT: u64 = 100 * MS;
/// Delay for a common cell.
const COMMON_WAIT: u64 = 500 * MS;
/// A cell is rare if fewer neighbours than this hold it, a seeder included.
const RARE: u16 = 2;

/// Cells to announce and when.
#[derive(Debug, Default)]
pub(crate) struct Announcer {
    cells: Vec<u32>,
    due: Option<Time>,
}

impl Announcer {
    /// Adds a new cell that `holders` neighbours, including seeders, also hold; 0 if none of them is in our rack.
    pub(crate) fn add(&mut self, now: Time, cell: u32, holders: u16) {
        let due = now.after(match holders {
            0 => SOLE_WAIT,
            1..RARE => RARE_WAIT,
            _ => COMMON_WAIT,
        });
        self.cells.push(cell);
        self.due = Some(self.due.map_or(due, |old| old.min(due)));
    }

    /// Returns when the next announcement is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.due
    }

    /// Takes the cells to announce, ascending, if the announcement is due, or if they are the `last` ones: a node may
    /// leave when it has the whole blob, and the seeder reports that a copy is out.
    pub(crate) fn take(&mut self, now: Time, last: bool) -> Option<Vec<u32>> {
        if self.due.is_none_or(|due| due > now && !last) {
            return None;
        }
        self.due = None;
        let mut cells = std::mem::take(&mut self.cells);
        cells.sort_unstable();
        Some(cells)
    }
}
