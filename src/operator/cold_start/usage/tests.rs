use fabric::id::Hash;
use fabric::trust::Arch;

use super::*;

const CHOSEN: u8 = 1;
const REPLACED: u8 = 2;
const REMOVED: u8 = 3;

fn id(number: u8) -> ObjectId {
    ObjectId(Hash::of(&[number]))
}

fn build(image: &str) -> Build {
    Build { image: image.into(), arch: Arch::X86_64, generation: 1 }
}

/// Whether the replaced release stays in use. The chosen one always does, and the removed one never.
fn lingers(observed: &Observed) -> bool {
    let usage = Usage { chosen: [id(CHOSEN)].into(), replaced: [id(REPLACED)].into() };
    let in_use = usage.on_node(observed);
    assert!(in_use.contains(&id(CHOSEN)) && !in_use.contains(&id(REMOVED)), "{observed:?}");
    in_use.contains(&id(REPLACED))
}

#[test]
fn a_replaced_release_stays_while_a_machine_may_download_it() {
    let old = || BTreeSet::from([id(REPLACED), id(REMOVED)]);
    for (used_before, downloaded, expected) in [
        (BTreeSet::new(), Some(old()), true),
        (old(), Some(BTreeSet::new()), false),
        (old(), None, true),
        (BTreeSet::new(), None, false),
    ] {
        let observed = Observed { used_before, downloaded, ..Observed::default() };
        assert_eq!(lingers(&observed), expected, "{observed:?}");
    }
}

#[test]
fn a_replica_stays_until_a_machine_has_its_successor() {
    let keeper = |arrival| Observed {
        replicas: [(id(REPLACED), build("os")), (id(REMOVED), build("os"))].into_iter().collect(),
        arrivals: [(id(CHOSEN), arrival)].into_iter().collect(),
        ..Observed::default()
    };
    let waiting = || keeper(Arrival::Awaited(build("os")));
    for (observed, expected) in [
        (waiting(), true),
        (keeper(Arrival::Unknown), true),
        (keeper(Arrival::Arrived), false),
        (keeper(Arrival::Awaited(build("other"))), false),
        (keeper(Arrival::Awaited(Build { arch: Arch::Aarch64, ..build("os") })), false),
        (Observed { replicas: BTreeMap::new(), ..waiting() }, false),
        (Observed { lacks_room: true, ..waiting() }, false),
        (Observed { booting: Some(id(CHOSEN)), ..waiting() }, false),
    ] {
        assert_eq!(lingers(&observed), expected, "{observed:?}");
    }
}
