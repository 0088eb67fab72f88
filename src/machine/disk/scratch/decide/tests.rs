use proptest::prelude::*;

use super::*;
use crate::disk::scratch::tests::entries;

const FRESH: &str = "a = {disks = 'nvme', mount = '/a'}";
const KEPT: &str = "a = {disks = 'nvme', mount = '/a', keep = true}";
const DATA: &str = "da7ada7ada7a";
const SET: &str = "5e75e75e75e7";

fn empty() -> Disk {
    Disk {
        path: "".into(),
        serials: Vec::new(),
        addresses: Vec::new(),
        medium: Some(Medium::Nvme),
        is_removable: false,
        size: 1 << 30,
        block: 512,
        obstacle: None,
        content: Some(Content::Empty),
    }
}

fn data() -> Disk {
    Disk { content: Some(Content::Foreign { what: "data", code: DATA.to_owned().into() }), ..empty() }
}

/// Returns a disk of the entry `a` from an earlier boot, after `change`.
fn member(index: usize, count: usize, change: impl Fn(&mut Label)) -> Disk {
    let mut label = Label {
        fabric: "ours".into(),
        entry: "a".into(),
        set: SET.into(),
        index,
        count,
        length: 1 << 29,
        kind: Kind::Ext4,
        keep: false,
        boot: "earlier".into(),
        is_ready: true,
        swap: None,
    };
    change(&mut label);
    Disk {
        content: Some(Content::Scratch { code: label.set.clone().into(), label, change: None }),
        ..empty()
    }
}

fn fresh(index: usize, count: usize) -> Disk {
    member(index, count, |_| ())
}

fn kept(index: usize, count: usize) -> Disk {
    member(index, count, |label| label.keep = true)
}

fn changed(mut disk: Disk, how: LayoutChange) -> Disk {
    if let Some(Content::Scratch { change, code, .. }) = &mut disk.content {
        *change = Some(how);
        code.partial.push(std::mem::replace(&mut code.valid, DATA.into()));
    }
    disk
}

fn altered(disk: Disk) -> Disk {
    changed(disk, LayoutChange::Reformatted)
}

fn erasing(text: &str, code: &str) -> String {
    text.replacen('}', &format!(", erase = '{code}'}}"), 1)
}

/// Decides for disks that are called `d0`, `serial:0` and `pci:0000:00:00.0`, and so on.
fn decide_all(entries: &BTreeMap<String, Volume>, disks: &[Disk]) -> BTreeMap<String, Decision> {
    let named = |(number, disk): (usize, &Disk)| Disk {
        path: format!("d{number}").into(),
        serials: vec![number.to_string()],
        addresses: vec!["0000:00:1f.0".into(), format!("0000:00:00.{number}")],
        ..disk.clone()
    };
    let disks: Vec<Disk> = disks.iter().enumerate().map(named).collect();
    Facts { fabric: "ours", boot: "now", entries, disks: &disks }.decide(|_| true)
}

/// Returns the decisions as text.
fn decide(text: &str, disks: &[Disk]) -> String {
    let describe = |Decision { step, notes, lacks_disk, .. }: Decision| {
        let step = match step {
            Step::Refuse(why) => format!("Refuse: {why}"),
            step => format!("{step:?}"),
        };
        let wait = lacks_disk.then(|| "waits".to_owned());
        [step].into_iter().chain(notes).chain(wait).collect::<Vec<_>>().join(" | ")
    };
    decide_all(&entries(text), disks).into_values().map(describe).collect::<Vec<_>>().join(" // ")
}

#[track_caller]
fn assert_refused(text: &str, disks: &[Disk], words: &str) {
    let decision = decide(text, disks);
    assert!(decision.starts_with("Refuse") && decision.contains(words), "{decision}");
}

#[test]
fn a_rule_takes_the_empty_disks_of_its_kind_and_reports_data() {
    let with = |medium| Disk { medium, ..empty() };
    let disks = [empty(), with(Some(Medium::Ssd)), with(Some(Medium::Hdd)), with(None), empty()];
    for (rule, taken) in [("nvme", "0, 4"), ("ssd", "0, 1, 4"), ("hdd", "2"), ("all", "0, 1, 2, 4")] {
        assert_eq!(decide(&FRESH.replace("nvme", rule), &disks), format!("Make([{taken}])"));
    }
    let report = format!("d0 holds data: leave it out, or set erase = \"{DATA}\"");
    assert_eq!(decide(FRESH, &[data(), empty()]), format!("Make([1]) | {report}"));
    assert_eq!(decide(FRESH, &[data()]), format!("Refuse: {report}; no free disk matches \"nvme\" | waits"));
    assert_eq!(decide(&erasing(FRESH, DATA), &[data(), empty()]), "Make([1, 0])");
    assert_refused(&erasing(FRESH, SET), &[data()], "holds data");
    assert_refused(FRESH, &[Disk { content: None, ..empty() }], "unknown data");
}

#[test]
fn no_name_and_no_code_overcomes_an_obstacle() {
    let obstacles =
        [Obstacle::InUse, Obstacle::Claimed, Obstacle::InFstab, Obstacle::Shared, Obstacle::Unsuitable];
    for obstacle in obstacles {
        for disk in [empty(), data(), fresh(0, 1)] {
            let disk = Disk { obstacle: Some(obstacle.clone()), ..disk };
            for disks in ["nvme", "serial:0"] {
                let text = erasing(&FRESH.replace("nvme", disks), DATA);
                assert_refused(&text, std::slice::from_ref(&disk), &format!("d0 {obstacle}"));
            }
            assert_eq!(decide(FRESH, &[disk, empty()]), "Make([1])");
        }
    }
}

#[test]
fn only_its_serial_number_selects_a_removable_disk() {
    let stick = [Disk { is_removable: true, ..empty() }];
    assert_refused(FRESH, &stick, "no free disk");
    assert_refused(&FRESH.replace("nvme", "pci:0000:00:00.0"), &stick, "there is no disk");
    assert_eq!(decide(&FRESH.replace("nvme", "serial:0"), &stick), "Make([0])");
}

#[test]
fn named_disks_are_used_all_or_not_at_all() {
    let named = |names: &str| FRESH.replace("'nvme'", names);
    let both = named("['serial:1', 'pci:0000:00:00.0']");
    assert_eq!(decide(&both, &[empty(), empty(), empty()]), "Make([1, 0])");
    assert_refused(
        &both,
        &[empty()],
        "there is no disk serial:1: `bootfabric disks` there lists them | waits",
    );
    assert_refused(&both, &[empty(), data()], "d1 holds data");
    assert_refused(&named("'pci:0000:00:1f.0'"), &[empty(), empty()], "several disks, d0, d1");
    assert_refused(&named("['serial:0', 'pci:0000:00:00.0']"), &[empty()], "a second name");
}

#[test]
fn entries_never_share_a_disk() {
    let three = [empty(), Disk { size: 1 << 29, ..empty() }, empty()];
    let swap = |disks: &str| format!("{FRESH}\nz = {{{disks}, type = 'swap'}}");
    assert_eq!(decide(&swap("disks = 'serial:2'"), &three), "Make([1, 0]) // Make([2])");
    assert_eq!(decide(&swap("disks = 'all', count = 1"), &three), "Make([0, 2]) // Make([1])");
    // An entry that cannot be set up keeps its disks.
    for disks in ["disks = ['serial:0', 'serial:9']", "disks = 'serial:0', keep = true"] {
        assert!(decide(&swap(disks), &three).starts_with("Make([1, 2]) // Refuse"), "{disks}");
    }
    let twice = swap("disks = 'serial:0'").replace("nvme", "pci:0000:00:00.0");
    assert_eq!(decide(&twice, &three).matches("belongs to scratch.").count(), 2);
    // Files that are not kept make room for a new entry; kept ones do not.
    let one = swap("disks = 'nvme', count = 1");
    assert_eq!(decide(&one, &[fresh(0, 2), fresh(1, 2)]), "Make([1]) // Make([0])");
    let one = one.replace(FRESH, KEPT);
    assert!(decide(&one, &[kept(0, 2), kept(1, 2)]).starts_with("Open([0, 1]) // Refuse: no free disk"));
    let greedy = format!("{KEPT}\nz = {{disks = 'nvme', count = 1, type = 'swap', erase = '{SET}'}}");
    assert!(decide(&greedy, &[kept(0, 1)]).starts_with("Open([0]) // Refuse"), "the code of another entry");
}

#[test]
fn a_count_takes_exactly_so_many() {
    let two = FRESH.replace('}', ", count = 2}");
    assert_eq!(decide(&two, &[data(), empty(), empty(), fresh(0, 1)]), "Make([3, 1])");
    assert_refused(&two, &[empty()], "only 1 of 2 disks are free | waits");
    assert_eq!(decide(&erasing(&two, DATA), &[data(), empty(), empty()]), "Make([1, 2])");
}

#[test]
fn fresh_scratch_is_made_once_in_each_boot() {
    assert_eq!(decide(FRESH, &[fresh(0, 2), fresh(1, 2), empty()]), "Make([0, 1, 2])");
    assert_eq!(decide(FRESH, &[member(0, 1, |label| label.boot = "now".into())]), "Open([0])");
    assert_eq!(decide(FRESH, &[fresh(1, 2), empty()]), "Make([0, 1])", "a disk was replaced");
    assert_eq!(
        decide(FRESH, &[fresh(1, 2)]),
        "Make([0]) | only 1 of its 2 disks are left: check the machine | waits"
    );
}

#[test]
fn a_kept_stripe_is_opened_in_its_own_order_or_not_at_all() {
    assert_eq!(decide(KEPT, &[kept(1, 2), kept(0, 2)]), "Open([1, 0])");
    let named = KEPT.replace("'nvme'", "['serial:0', 'serial:1']");
    for text in [KEPT, &named, FRESH] {
        assert_refused(text, &[kept(1, 2), empty()], "only 1 of its 2 disks found");
        assert_eq!(decide(&erasing(text, SET), &[kept(1, 2), empty()]).get(..4), Some("Make"));
    }
    let other = member(0, 1, |label| (label.keep, label.set) = (true, DATA.into()));
    let broken = Disk { obstacle: Some(Obstacle::Unreadable("I/O error".into())), content: None, ..empty() };
    assert_refused(KEPT, &[broken, empty()], "d0 cannot be read");
    assert_refused(KEPT, &[kept(0, 1), other], "different filesystems");
    assert_refused(KEPT, &[kept(0, 2), kept(0, 2)], "different filesystems");
    assert_refused(&KEPT.replace('}', ", type = 'xfs'}"), &[kept(0, 1)], "it is ext4");
    assert_refused(KEPT, &[kept(0, 2), altered(kept(1, 2))], "d1 is damaged or was reformatted");
    assert_refused(FRESH, &[altered(fresh(0, 1)), empty()], "d0 is damaged or was reformatted");
}

#[test]
fn former_scratch_with_a_second_signature_is_data() {
    for how in [LayoutChange::Added("a RAID member"), LayoutChange::Possible("a RAID member")] {
        let disk = changed(fresh(0, 1), how);
        let decision = decide(FRESH, &[disk.clone(), empty()]);
        assert!(decision.starts_with("Make([1]) | d0 holds") && decision.contains(DATA), "{decision}");
        assert_refused(
            &erasing(FRESH, SET),
            std::slice::from_ref(&disk),
            &format!("code {SET} does not cover"),
        );
        assert_eq!(decide(&erasing(FRESH, DATA), std::slice::from_ref(&disk)), "Make([0])");
        assert_eq!(decide(FRESH, &[Disk { obstacle: Some(Obstacle::InUse), ..disk }, empty()]), "Make([1])");
    }
}

#[test]
fn kept_files_are_mounted_unless_a_change_is_certain() {
    assert_eq!(
        decide(KEPT, &[kept(0, 2), changed(kept(1, 2), LayoutChange::Possible("data"))]),
        "Open([0, 1])"
    );
    for how in [LayoutChange::Added("a RAID member"), LayoutChange::Reformatted] {
        let disk = changed(kept(0, 1), how);
        assert_refused(KEPT, &[disk.clone(), empty()], &format!("repair it, or set erase = \"{DATA}\""));
        let decision = decide(KEPT, &[Disk { obstacle: Some(Obstacle::InUse), ..disk }]);
        assert!(decision.ends_with("is in use: leave it out") && !decision.contains(DATA), "{decision}");
    }
}

#[test]
fn kept_files_survive_changes_of_the_entry() {
    let erase = format!("erase = \"{SET}\"");
    let unkept = decide(FRESH, &[kept(0, 1)]);
    assert_eq!(
        unkept,
        format!("Open([0]) | its files were kept: set keep = true, or give them up with {erase}")
    );
    assert_eq!(decide(KEPT, &[fresh(0, 1)]), "Open([0])", "`keep` was set while the machine ran");
    let grown = decide(KEPT, &[kept(0, 1), empty()]);
    assert!(grown.starts_with("Open([0]) | it cannot grow, so d1 stays untouched: set count = 1"), "{grown}");
    assert_eq!(decide(&KEPT.replace('}', ", count = 1}"), &[kept(0, 1), empty()]), "Open([0])");
    assert_refused(&KEPT.replace("a =", "renamed ="), &[kept(0, 1)], "holds scratch.a (kept)");
    assert_eq!(decide(&FRESH.replace("a =", "renamed ="), &[fresh(0, 1)]), "Make([0])");
}

#[test]
fn scratch_of_another_fabric_is_data() {
    for is_ready in [true, false] {
        let disk = member(0, 1, |label| (label.fabric, label.is_ready) = ("theirs".into(), is_ready));
        assert_refused(FRESH, std::slice::from_ref(&disk), "holds scratch.a of another fabric");
        assert_eq!(decide(&erasing(FRESH, SET), &[disk]), "Make([0])");
    }
}

#[test]
fn an_interrupted_attempt_starts_again() {
    let unfinished = |index| member(index, 2, |label| (label.keep, label.is_ready) = (true, false));
    for disks in [[unfinished(0), empty()], [unfinished(0), unfinished(1)], [kept(0, 2), unfinished(1)]] {
        assert_eq!(decide(KEPT, &disks), "Make([0, 1]) | waits");
    }
}

/// Returns a disk, and whether it must never be erased without a code.
fn any_disk() -> impl Strategy<Value = (Disk, bool)> {
    let set = |name: &'static str| {
        move |label: &mut Label| {
            label.set = name.repeat(12);
            label.entry = name.into();
        }
    };
    prop::sample::select(vec![
        (empty(), false),
        (member(0, 1, set("b")), false),
        (data(), true),
        (kept(0, 1), true),
        (kept(0, 2), true),
        (kept(1, 2), true),
        (altered(member(0, 1, set("c"))), true),
        (changed(member(0, 1, set("c")), LayoutChange::Added("data")), true),
        (changed(member(0, 1, set("c")), LayoutChange::Possible("data")), true),
        (member(0, 1, |label| label.fabric = "theirs".into()), true),
        (Disk { obstacle: Some(Obstacle::InUse), ..empty() }, true),
    ])
}

fn any_entry() -> impl Strategy<Value = Volume> {
    let disks =
        ["'nvme'", "'all', count = 1", "'ssd', count = 2", "'serial:0'", "['serial:1', 'pci:0000:00:00.0']"];
    let all = disks.map(|disks| entries(&FRESH.replace("'nvme'", disks))["a"].clone());
    (prop::sample::select(all.to_vec()), any::<bool>()).prop_map(|(entry, keep)| Volume { keep, ..entry })
}

proptest! {
    #[test]
    fn without_a_code_no_data_is_erased_and_no_disk_is_used_twice(
        disks in prop::collection::vec(any_disk(), 0..6),
        entries in prop::collection::btree_map(prop::sample::select(vec!["a", "b", "c"]), any_entry(), 1..3),
    ) {
        let (disks, is_precious): (Vec<_>, Vec<_>) = disks.into_iter().unzip();
        let entries = entries.into_iter().map(|(name, entry)| (name.to_owned(), entry)).collect();
        let mut used = BTreeSet::new();
        for Decision { step, .. } in decide_all(&entries, &disks).into_values() {
            if let Step::Make(erased) = &step {
                prop_assert!(!erased.is_empty() && !erased.iter().any(|index| is_precious[*index]), "{step:?}");
            }
            if let Step::Make(all) | Step::Open(all) = step {
                prop_assert!(all.into_iter().all(|index| used.insert(index)));
            }
        }
    }
}
