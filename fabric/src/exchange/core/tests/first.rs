//! Chunks that are fetched before all others.

use super::*;

fn requests(core: &mut Core) -> Vec<(RequestId, Run)> {
    let request = |output| match output {
        Output::Request { id, run, .. } => Some((id, run)),
        _ => None,
    };
    drain(core).into_iter().filter_map(request).collect()
}

/// Answers all requests. Returns the chunks in the order in which they were requested.
fn download(core: &mut Core, blob: BlobId) -> Vec<u32> {
    let mut order = Vec::new();
    loop {
        let asked = requests(core);
        if asked.is_empty() {
            return order;
        }
        for (id, run) in asked {
            order.extend(run.chunks());
            core.stored(Time(0), blob, run);
            core.finished(Time(0), id, Ok(()));
        }
    }
}

#[test]
fn the_first_chunks_come_before_rarer_ones() {
    let grid = sim::grid(blob(0), vec![100_000; 40]);
    let mut core = Core::new(peer(100), 1);
    core.peer_up(Time(0), peer(0), PeerHint::default());
    core.peer_up(Time(0), peer(1), PeerHint::default());
    core.fetch(Time(0), &grid, &Bitfield::empty(40), Priority::Root);
    core.first(Time(0), grid.blob(), Run { first: 30, count: 5 });
    // The second neighbour makes these chunks the most common ones.
    let mut have = Bitfield::empty(40);
    for chunk in 30..35 {
        have.insert(chunk);
    }
    core.message(Time(0), peer(1), &Message::Bitfield { blob: grid.blob(), have });
    core.message(Time(0), peer(0), &Message::Bitfield { blob: grid.blob(), have: Bitfield::full(40) });
    let order = download(&mut core, grid.blob());
    assert_eq!(order.len(), 40);
    let mut began = order[..5].to_vec();
    began.sort_unstable();
    assert_eq!(began, [30, 31, 32, 33, 34], "{order:?}");
}

#[test]
fn early_chunks_come_next_and_an_import_ends_the_fetch() {
    let grid = sim::grid(blob(0), vec![100_000; 40]);
    let mut core = Core::new(peer(100), 1);
    core.peer_up(Time(0), peer(0), PeerHint::default());
    core.fetch(Time(0), &grid, &Bitfield::empty(40), Priority::Root);
    let mut early = Bitfield::empty(40);
    let mut have = Bitfield::full(40);
    [3, 17, 18, 29].into_iter().for_each(|chunk| _ = early.insert(chunk));
    core.early(Time(0), grid.blob(), &early);
    core.first(Time(0), grid.blob(), Run { first: 9, count: 1 });
    have.remove(39);
    core.message(Time(0), peer(0), &Message::Bitfield { blob: grid.blob(), have });
    assert_eq!(core.holdings(&grid.blob()), [PeerHolding { peer: peer(0), chunks: 39, fetches: false }]);
    let mut order = download(&mut core, grid.blob());
    order[1..5].sort_unstable();
    assert_eq!((&order[..5], order.len()), (&[9, 3, 17, 18, 29][..], 39));
    core.imported(Time(0), grid.blob(), Run { first: 39, count: 1 });
    assert!(drain(&mut core).contains(&Output::Event(ExchangeEvent::BlobComplete { blob: grid.blob() })));
}
