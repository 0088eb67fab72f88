//! Decides when this node announces new cells (runs of chunks) to its [partners](super::partners), the neighbours with which
//! it exchanges announcements.
//!
//! A cell that only this node and a seeder hold is announced soon: the swarm waits for it. Common cells are announced
//! later and together: on a 25 Mbit/s link with 31 neighbours, a message for each cell would take a tenth of the link,
//! and more CPU time than hashing and serving the cells.
//! [`Tempo`] has the delays.

use super::tempo::Tempo;
use super::time::Time;

/// A cell is rare if fewer neighbours than this hold it, a seeder included. A higher number doubles the messages, and the
/// last node finishes no sooner.
const RARE: u16 = 2;

/// Cells to announce and when.
#[derive(Debug, Default)]
pub(crate) struct Announcer {
    cells: Vec<u32>,
    due: Option<Time>,
}

impl Announcer {
    /// Queues a new cell for announcement.
    /// `holders` counts the neighbours that hold the cell too, including seeders. It is 0 if none of them is in our rack.
    pub(crate) fn add(&mut self, now: Time, cell: u32, holders: u16, tempo: &Tempo) {
        let wait = match holders {
            0 => tempo.sole_wait(),
            1..RARE => tempo.rare_wait(),
            _ => tempo.common_wait(),
        };
        let due = now + wait;
        self.cells.push(cell);
        self.due = Some(self.due.map_or(due, |old| old.min(due)));
    }

    /// Returns when the next announcement is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.due
    }

    /// Removes and returns the queued cells, ascending, if their announcement is due.
    /// The `last` cells of a blob are due at once: a node may leave when it has the whole blob, and the seeder needs the
    /// announcement to report that it has sent one full copy.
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
