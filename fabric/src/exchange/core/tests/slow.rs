//! One very slow neighbour among fast ones, in virtual time.

use super::*;

/// Bytes per second of a link of 100 Mbit/s, and of one of 1 Mbit/s.
const FAST: u64 = 12_500_000;
const SLOW: u64 = 125_000;

/// Returns the microseconds that a fetch of `chunks` takes from seeders that send at these `rates`.
/// The fast ones are `far`, or in the same rack.
fn fetch_time(chunks: u32, rates: &[u64], far: bool) -> u64 {
    let mut core = Core::new(peer(100), 7);
    let mut now = Time(1);
    core.fetch(now, &grid(0, chunks), &Bitfield::empty(chunks), Priority::Root);
    // For each seeder: its rate, and when its link is free.
    let mut links = BTreeMap::new();
    for (number, rate) in (0..).zip(rates) {
        links.insert(peer(number), (*rate, now));
        core.peer_up(now, peer(number), PeerHint { far: far && *rate == FAST, rack: 0 });
        core.message(now, peer(number), &Message::Bitfield { blob: blob(0), have: Bitfield::full(chunks) });
    }
    let mut answers: BTreeMap<(Time, RequestId), Run> = BTreeMap::new();
    while !core.complete(&blob(0)) {
        for output in drain(&mut core) {
            match output {
                Output::Request { id, peer, run, bytes, .. } => {
                    let (rate, free) = links.get_mut(&peer).unwrap();
                    *free = now.max(*free).after((bytes.end - bytes.start) * 1_000_000 / *rate);
                    answers.insert((*free, id), run);
                }
                Output::Cancel(cancelled) => answers.retain(|(_, id), _| *id != cancelled),
                _ => {}
            }
        }
        let deadline = core.deadline().unwrap();
        if let Some(answer) = answers.first_entry().filter(|answer| answer.key().0 <= deadline) {
            let ((at, id), run) = answer.remove_entry();
            now = at;
            core.stored(now, blob(0), run);
            core.finished(now, id, Ok(()));
        } else {
            now = deadline.max(now.after(1));
            core.tick(now);
        }
    }
    now.0
}

#[test]
fn slow_seeders_barely_delay_a_fetch() {
    for chunks in [500, 10_000] {
        for fast in [vec![FAST], vec![FAST; 3]] {
            let without = fetch_time(chunks, &fast, false);
            for slow in [vec![SLOW], vec![SLOW / 10], vec![SLOW / 10; 2]] {
                let with = fetch_time(chunks, &[slow.clone(), fast.clone()].concat(), false);
                assert!(with <= without + 3_000_000, "{chunks} chunks, {slow:?}: {with} µs, alone {without}");
            }
        }
    }
}

#[test]
fn a_rack_imports_if_its_only_seeder_crawls() {
    let without = fetch_time(10_000, &[FAST], true);
    let with = fetch_time(10_000, &[SLOW, FAST], true);
    assert!(with <= without + 10_000_000, "{with} µs, alone {without}");
}
