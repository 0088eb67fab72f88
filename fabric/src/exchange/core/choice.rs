//! Chooses the cells (runs of chunks) of one request to one neighbour: a first cell, and adjacent cells to request with it.

use std::ops::Range;

use super::blob::Blob;
use super::fetch::span;
use super::grid::MAX_CELL;
use super::peer::NeighbourId;
use super::picker::Picker;
use super::view::View;

/// The circumstances of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestContext {
    /// A random number, which decides between equally rare cells.
    pub(super) random: u32,
    /// The maximum size of the request in bytes, unless the neighbour has offered more at once.
    pub(super) limit: u64,
    /// Whether nothing has arrived for a while: then offers and racks do not restrict the choice.
    pub(super) starving: bool,
    /// Whether to ask only for cells that no other downloading node can supply. The neighbour is then a seeder.
    pub(super) is_last_resort: bool,
}

impl Blob {
    /// Returns the cells to request from `neighbour`. Marks the neighbour as exhausted if it has none to give.
    ///
    /// From a super-seeding (`governed`) neighbour, this node requests the cells that the neighbour has offered. From any
    /// other, it requests the rarest cell. It tries these sets in order: the blob's `first` cells, its `early` cells, the
    /// cells that this node should import for its rack, and all cells. Last, it tries cells that neighbours hold only in part.
    pub(super) fn choose(&mut self, neighbour: NeighbourId, context: RequestContext) -> Option<Range<u32>> {
        let fetch = self.fetch.as_ref()?;
        let view = self.views.get_mut(&neighbour)?;
        let grid = &*self.grid;
        // A cell that our own rack holds once is rare, however many nodes hold it in others.
        let holders = match self.imports.as_deref().filter(|_| !view.far) {
            Some(imports) => imports.all_near(),
            None => &self.holders,
        };
        let imports = self.imports.as_ref().filter(|_| view.far && !context.starving);
        let any = Picker {
            missing: &fetch.missing,
            busy: &fetch.busy,
            held: &view.cells,
            holders,
            window: 0..grid.cells(),
            only: None,
            among: None,
        };
        let length = |cells: Range<u32>| grid.length_of(grid.chunks_of(cells));
        if view.governed && !context.starving {
            if let Some(cell) = std::iter::from_fn(|| view.offers.pop_front()).find(|&cell| any.allows(cell))
            {
                let mut end = cell + 1;
                let joins =
                    |next: u32, end| next == end && any.allows(end) && length(cell..end + 1) <= MAX_CELL;
                while view.offers.pop_front_if(|next| joins(*next, end)).is_some() {
                    end += 1;
                }
                return Some(cell..end);
            }
        } else {
            let picker = Picker { only: imports.map(|imports| imports.eligible()), ..any };
            let start = context.random % grid.cells().max(1);
            let first = Picker { window: self.first.clone(), ..picker.clone() };
            let first = (!self.first.is_empty()).then(|| first.rarest(start)).flatten();
            let early = self.early.as_ref().map(|cells| Picker { among: Some(cells), ..picker.clone() });
            let preferred = imports.and_then(|imports| imports.preferred());
            let preferred = preferred.map(|cells| Picker { among: Some(cells), ..picker.clone() });
            let chosen = first.map(|cell| (cell, &picker)).or_else(|| {
                let mut pickers = early.iter().chain(&preferred).chain([&picker]);
                pickers.find_map(|picker| Some((picker.rarest(start)?, picker)))
            });
            if let Some((cell, picker)) = chosen {
                let cells =
                    picker.stripe_around(cell, |cells| !view.governed && length(cells) <= context.limit);
                // A neighbour that has `opened` (stopped super-seeding) is a seeder too, so it is no alternative to this one.
                let supplies = |other: &View| !other.opened && !other.failing && other.cells.has(cell);
                return (!(context.is_last_resort && self.views.values().any(supplies))).then_some(cells);
            }
        }
        // Cells that no neighbour holds whole can still be fetched in parts.
        let is_stray = |&cell: &u32| {
            !fetch.busy.has(cell)
                && self.holders.get(cell as usize) == Some(&0)
                && span(grid, &self.have, view, cell..cell + 1).is_some()
        };
        let has_parts = view.has_partial_cells() && imports.is_none();
        let stray = has_parts.then(|| fetch.missing.iter().find(is_stray)).flatten();
        view.exhausted = stray.is_none();
        stray.map(|cell| cell..cell + 1)
    }
}
