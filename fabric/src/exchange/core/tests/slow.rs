//! One neighbour that crawls among fast ones, in virtual time.

use super::*;

/// Bytes per second of a link of 100 Mbit/s, and of one of 1 Mbit/s.
const FAST: u64 = 12_500_000;
const SLOW: u64 = 125_000;

/// Returns the microseconds that a fetch of `chunks` takes from seeders that send at these `rates`.
fn fetch_time(chunks: u32, rates: &[u64]) -> u64 {
    let mut core = Core::new(peer(100), 7);
    let mut now = Time(1);
    core.fetch(now, &grid(0, chunks), &Bitfield::empty(chunks), Priority::Root);
    // For each seeder: its rate, and when its link is free.
    let mut links = BTreeMap::new();
    for (number, rate) in (0..).zip(rates) {
        links.insert(peer(number), (*rate, now));
        core.peer_up(now, peer(number), PeerHint::default());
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
fn a_slow_seeder_barely_delays_a_fetch() {
    for chunks in [500, 10_000] {
        for fast in [1, 3] {
            let without = fetch_time(chunks, &vec![FAST; fast]);
            for slow in [SLOW, SLOW / 10] {
                let with = fetch_time(chunks, &[vec![slow], vec![FAST; fast]].concat());
                println!("{chunks} {fast} {slow}: {with} {without}");
                assert!(
                    with <= without + without / 10 + 3_000_000,
                    "{chunks} chunks: {with} µs, {without} without it"
                );
            }
        }
    }
}
