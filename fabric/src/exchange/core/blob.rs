//! Tracks which chunks of one blob this node and its neighbours hold.
//!
//! A *cell* is a run of chunks, and the unit of requests. A *view* is what this node knows about one neighbour's chunks.
//! To *import* a cell is to fetch it from another rack. The *governor* decides which cells a seeder offers to which node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::announce::Announcer;
use super::fetch::FetchState;
use super::governor::Governor;
use super::grid::Grid;
use super::imports::Imports;
use super::partners::Partners;
use super::peer::NeighbourId;
use super::share::Share;
use super::tempo::{self, Tempo};
use super::time::Time;
use super::view::{Side, View};
use crate::bitfield::Bitfield;

/// A blob that is held, partly held, or wanted.
#[derive(Debug)]
pub(crate) struct Blob {
    pub(crate) grid: Arc<Grid>,
    /// Verified chunks held by this node.
    pub(crate) have: Bitfield,
    /// Total size of these chunks in bytes.
    pub(crate) held: u64,
    /// Cells all of whose chunks this node holds.
    pub(crate) cells: Bitfield,
    pub(crate) views: BTreeMap<NeighbourId, View>,
    /// For each cell, how many neighbours hold all of it.
    pub(crate) holders: Vec<u16>,
    /// How many cells no neighbour holds.
    pub(crate) unheld: u32,
    /// Neighbours in other racks.
    far: BTreeSet<NeighbourId>,
    /// The cells that must come from other racks; `None` until a neighbour is in another rack.
    pub(crate) imports: Option<Box<Imports>>,
    pub(crate) fetch: Option<FetchState>,
    /// Cells that are fetched before all others.
    pub(crate) first: Range<u32>,
    /// Cells that are fetched right after `first`, and that a seeder offers first.
    pub(crate) early: Option<Bitfield>,
    /// The part to keep, if this node need not hold the whole blob.
    pub(crate) share: Option<Box<Share>>,
    pub(crate) governor: Governor,
    pub(crate) announcer: Announcer,
    pub(crate) partners: Partners,
    /// See [`tempo::relays`].
    pub(crate) relays: u64,
    /// Whether this node has announced its interest to the neighbours.
    pub(crate) interested: bool,
    /// [`FirstCopyOut`](crate::exchange::event::ExchangeEvent::FirstCopyOut) was published.
    pub(crate) copied: bool,
}

impl Blob {
    pub(crate) fn new(grid: Arc<Grid>, have: Bitfield) -> Self {
        let cells = grid.whole_cells(&have);
        let holders = vec![0; grid.cells() as usize];
        let unheld = grid.cells();
        let held = have.runs().map(|run| grid.length_of(run)).sum();
        Self {
            grid,
            have,
            held,
            cells,
            views: BTreeMap::new(),
            holders,
            unheld,
            far: BTreeSet::new(),
            imports: None,
            fetch: None,
            first: 0..0,
            early: None,
            share: None,
            governor: Governor::default(),
            announcer: Announcer::default(),
            partners: Partners::default(),
            relays: 1,
            interested: false,
            copied: false,
        }
    }

    pub(crate) fn complete(&self) -> bool {
        self.have.is_full()
    }

    /// Returns how many bytes this node lacks.
    pub(crate) fn missing_bytes(&self) -> u64 {
        self.grid.size().saturating_sub(self.held)
    }

    /// Returns the tempo of a fetch that receives `rate` bytes per second.
    pub(crate) fn tempo(&self, rate: Option<u64>) -> Tempo {
        let partners = tempo::fan_out(rate, self.views.len(), self.imports.is_some());
        let tempo = Tempo::new(&self.grid, rate, self.missing_bytes(), partners);
        // With several racks, a stripe (the adjacent cells of one request) reaches all nodes of a rack without relays.
        if self.imports.is_some() { tempo } else { tempo.with_relays(self.relays) }
    }

    /// Returns the view of `neighbour`, a new one if there is none.
    pub(crate) fn view(&mut self, neighbour: NeighbourId) -> &mut View {
        self.views.entry(neighbour).or_insert_with(|| View::new(&self.grid, self.far.contains(&neighbour)))
    }

    /// Records that `neighbour` holds `chunks`.
    /// `crowd` is true if the neighbour has fetched them: the governor then counts them as distributed.
    pub(crate) fn add(&mut self, neighbour: NeighbourId, chunks: Range<u32>, crowd: bool) {
        let Self { grid, views, holders, unheld, governor, far, imports, .. } = self;
        let view = views.entry(neighbour).or_insert_with(|| View::new(grid, far.contains(&neighbour)));
        let side = view.counted;
        view.add(grid, chunks, |cell| {
            if let Some(imports) = imports {
                imports.gained(cell, side);
            }
            if let Some(count) = holders.get_mut(cell as usize) {
                *unheld -= u32::from(*count == 0);
                *count += 1;
            }
            if crowd {
                governor.seen(neighbour, cell);
            }
        });
    }

    /// Replaces the chunks of `neighbour` by `have`.
    pub(crate) fn replace(&mut self, neighbour: NeighbourId, have: &Bitfield) {
        self.remove(neighbour, 0..self.grid.chunks());
        for run in have.runs() {
            // The copy of a seeder does not show what has reached the crowd.
            self.add(neighbour, run, !have.is_full());
        }
    }

    /// Removes `chunks` from those of `neighbour`.
    pub(crate) fn remove(&mut self, neighbour: NeighbourId, chunks: Range<u32>) {
        let Self { grid, views, holders, unheld, imports, .. } = self;
        if let Some(view) = views.get_mut(&neighbour) {
            let side = view.counted;
            view.remove(grid, chunks, |cell| {
                if let Some(imports) = imports {
                    imports.lost(cell, side);
                }
                if let Some(count) = holders.get_mut(cell as usize) {
                    *count -= 1;
                    *unheld += u32::from(*count == 0);
                }
            });
        }
    }

    /// Forgets `neighbour`.
    pub(crate) fn forget(&mut self, neighbour: NeighbourId) {
        self.remove(neighbour, 0..self.grid.chunks());
        self.views.remove(&neighbour);
        self.far.remove(&neighbour);
        self.partners.others.remove(&neighbour);
        if let Some(imports) = &mut self.imports {
            imports.unclaim(neighbour);
        }
        self.governor.lost(neighbour);
        if self.governor.governing() {
            self.governor.recount(&self.views, &self.grid);
        }
    }

    /// Records whether `neighbour` is in another rack.
    pub(crate) fn set_far(&mut self, neighbour: NeighbourId, far: bool) {
        if far {
            self.far.insert(neighbour);
        } else {
            self.far.remove(&neighbour);
        }
        if far && self.imports.is_none() {
            let mut imports = Imports::new(self.grid.cells());
            for view in self.views.values() {
                view.cells.iter().for_each(|cell| imports.gained(cell, view.counted));
            }
            self.imports = Some(Box::new(imports));
        }
        self.update_view(neighbour, |view| view.far = far);
    }

    /// Updates the view of `neighbour`, and the near and far counts of its cells.
    pub(crate) fn update_view(&mut self, neighbour: NeighbourId, change: impl FnOnce(&mut View)) {
        let Some(view) = self.views.get_mut(&neighbour) else { return };
        change(view);
        let before = view.counted;
        let now = view.side();
        if before == now {
            return;
        }
        view.counted = now;
        if let Some(imports) = &mut self.imports {
            for cell in view.cells.iter() {
                imports.lost(cell, before);
                imports.gained(cell, now);
            }
            if now == Side::Nowhere {
                imports.unclaim(neighbour);
            }
        }
    }

    /// Allows all neighbours to be asked again: chunks of a failed or cancelled request are missing again.
    pub(crate) fn ask_all_again(&mut self) {
        self.views.values_mut().for_each(|view| view.exhausted = false);
    }

    /// Adds `chunks` to those of this node, and queues the cells that this completes for announcement.
    /// This node receives `rate` bytes per second.
    pub(crate) fn keep(&mut self, now: Time, chunks: Range<u32>, rate: Option<u64>) {
        for chunk in chunks.clone() {
            if self.have.insert(chunk) {
                self.held += self.grid.length_of(chunk..chunk + 1);
            }
        }
        let tempo = self.tempo(rate);
        for cell in self.grid.cells_of(chunks) {
            if !self.cells.has(cell) && self.have.has_all(self.grid.chunks_of(cell..cell + 1)) {
                self.cells.insert(cell);
                if let Some(imports) = &mut self.imports {
                    imports.settled(cell);
                }
                if let Some(fetch) = &mut self.fetch {
                    fetch.missing.remove(cell);
                }
                // With several racks, count the holders in our rack, plus one for all other racks.
                let near = self.imports.as_ref().map(|imports| imports.near(cell));
                let counted = near.map(|near| if near == 0 { 0 } else { near.saturating_add(1) });
                let holders =
                    counted.or_else(|| self.holders.get(cell as usize).copied().map(|all| all.max(1)));
                self.announcer.add(now, cell, holders.unwrap_or(1), &tempo);
            }
        }
    }

    /// Removes `chunks` from those of this node.
    pub(crate) fn lose(&mut self, chunks: Range<u32>) {
        for chunk in chunks.clone() {
            if self.have.remove(chunk) {
                self.held -= self.grid.length_of(chunk..chunk + 1);
            }
        }
        for cell in self.grid.cells_of(chunks) {
            self.cells.remove(cell);
        }
    }
}
