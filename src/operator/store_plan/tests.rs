use fabric::id::Hash;
use fabric::trust::Arch;
use proptest::prelude::*;
use proptest::sample::select;

use super::Amount::{Nothing, Part, Whole};
use super::SignatureState::{Removed, Signed, Unsigned};
use super::StoreDecision::{Delete, Fetch, Keep, Spare};
use super::facts::{BLOB_THRESHOLD, MAX_SPARE};
use super::*;

const ROOMY: DiskSpace = DiskSpace { total: 100, available: 25, missing: 0, blobs: 0, is_collected: false };
const FULL: DiskSpace = DiskSpace { available: 0, ..ROOMY };

fn id(number: u64) -> ObjectId {
    ObjectId(Hash::of(&number.to_le_bytes()))
}

fn blob(number: u64) -> BlobId {
    BlobId(id(number).0)
}

fn own(number: u64) -> RunningRelease {
    RunningRelease { release: id(number), root: blob(number) }
}

/// Returns an unused release of the image `os`, whose generation is its number.
fn release(number: u64, standing: SignatureState) -> ReleaseFacts {
    let build = Build { image: "os".into(), arch: Arch::X86_64, generation: number };
    ReleaseFacts { id: id(number), is_used: false, standing, build: Some(build) }
}

/// Returns the facts of a node that runs release 500, and has the signed `others`.
fn store(role: Role, others: impl IntoIterator<Item = u64>) -> StoreFacts {
    let releases = others.into_iter().chain([500]).map(|number| release(number, Signed)).collect();
    StoreFacts { releases, ..StoreFacts::new(role, Some(own(500))) }
}

/// Carries out plans until one collects nothing. Each release frees `bytes`. Returns what each plan has deleted.
fn settle(facts: &mut StoreFacts, bytes: u64) -> Vec<Vec<ObjectId>> {
    let most = facts.releases.len() + 1;
    let mut rounds = Vec::new();
    loop {
        let plan = plan(facts);
        if !plan.collects {
            return rounds;
        }
        facts.record(&plan, bytes * plan.deleted().len() as u64, 0);
        rounds.push(plan.deleted());
        assert!(rounds.len() <= most, "the plans do not end");
    }
}

#[test]
fn an_unused_release_is_judged_by_role_and_standing() {
    let disk = Role::Disk(ROOMY);
    for (role, number, standing, expected) in [
        (Role::Memory, 501, Signed, Delete(DeleteReason::Unused)),
        (Role::Memory, 1, Unsigned, Delete(DeleteReason::Unused)),
        (disk, 498, Signed, Spare(SpareReason::Behind(2))),
        (disk, 501, Signed, Keep(KeepReason::Signed)),
        (disk, 501, Unsigned, Delete(DeleteReason::Unsigned)),
        (disk, 501, Removed, Delete(DeleteReason::Removed)),
        (Role::Operator, 1, Signed, Keep(KeepReason::Signed)),
        (Role::Operator, 1, Unsigned, Keep(KeepReason::NotRemoved)),
        (Role::Operator, 1, Removed, Delete(DeleteReason::Removed)),
        (Role::Command, 1, Signed, Keep(KeepReason::Signed)),
        (Role::Command, 1, Unsigned, Delete(DeleteReason::Unsigned)),
    ] {
        let mut facts = store(role, []);
        facts.releases.push(release(number, standing));
        assert_eq!(plan(&facts).releases[&id(number)], expected, "{role:?} {number} {standing:?}");
    }
}

#[test]
fn only_a_newer_version_of_the_same_image_makes_a_release_spare() {
    let other = |image: &str, arch| Some(Build { image: image.into(), arch, generation: 1 });
    for build in [other("gpu", Arch::X86_64), other("os", Arch::Aarch64), None] {
        let mut facts = store(Role::Disk(FULL), []);
        facts.releases.push(ReleaseFacts { build, ..release(1, Signed) });
        assert_eq!(plan(&facts).releases[&id(1)], Keep(KeepReason::Signed));
    }
}

#[test]
fn a_full_disk_deletes_removed_releases_and_then_the_oldest() {
    let mut facts = store(Role::Disk(FULL), [2, 1, 3, 501]);
    facts.releases.push(release(4, Removed));
    assert_eq!(settle(&mut facts, 10), [[id(4)], [id(1)], [id(2)]]);
}

#[test]
fn a_disk_collects_garbage_before_it_deletes_for_a_download() {
    let mut facts = store(Role::Disk(DiskSpace { missing: 1, ..ROOMY }), [1, 2]);
    assert_eq!(settle(&mut facts, 1), [vec![], vec![id(1)]]);
}

#[test]
fn a_disk_limits_its_spare_releases_and_blobs() {
    let mut many = store(Role::Disk(ROOMY), 1..=MAX_SPARE as u64 + 1);
    assert_eq!(settle(&mut many, 0), [[id(1)]]);
    let mut crowded = store(Role::Disk(DiskSpace { blobs: BLOB_THRESHOLD + 1, ..ROOMY }), [1, 2]);
    assert_eq!(settle(&mut crowded, 0), [[id(1)]]);
}

#[test]
fn a_root_is_judged_by_duty_and_amount() {
    let abandoned = RootFacts::abandoned(blob(1));
    let root = |duty, stored| RootFacts {
        duty: Some(duty),
        stored,
        has_boot_blobs: true,
        has_source: true,
        is_elsewhere: true,
        ..abandoned
    };
    let foreign = RootFacts { is_foreign: true, ..root(Duty::Free, Part) };
    let wanted = root(Duty::Replicate, Nothing);
    let disk = Role::Disk(FULL);
    for (role, root, expected) in [
        (Role::Memory, wanted, Fetch(FetchReason::Keeper)),
        (disk, root(Duty::Replicate, Part), Fetch(FetchReason::Keeper)),
        (Role::Memory, root(Duty::Replicate, Whole), Keep(KeepReason::Replica)),
        (Role::Memory, RootFacts { has_source: false, ..wanted }, Keep(KeepReason::Awaited)),
        (Role::Memory, RootFacts { has_boot_blobs: false, ..wanted }, Keep(KeepReason::Awaited)),
        (Role::Memory, root(Duty::Retain, Whole), Keep(KeepReason::Scarce)),
        (Role::Memory, root(Duty::Retain, Part), Delete(DeleteReason::Partial)),
        (
            Role::Memory,
            RootFacts { is_elsewhere: false, ..root(Duty::Retain, Part) },
            Keep(KeepReason::Scarce),
        ),
        (Role::Memory, root(Duty::Free, Whole), Delete(DeleteReason::Replicated)),
        (Role::Memory, root(Duty::Free, Nothing), Keep(KeepReason::Absent)),
        (disk, root(Duty::Free, Whole), Keep(KeepReason::WithRelease)),
        (Role::Operator, foreign, Fetch(FetchReason::Foreign)),
        (Role::Memory, foreign, Delete(DeleteReason::Replicated)),
        (Role::Memory, abandoned, Delete(DeleteReason::Unused)),
        (Role::Memory, RootFacts { has_boot_blobs: true, ..abandoned }, Keep(KeepReason::WithRelease)),
        (disk, abandoned, Keep(KeepReason::WithRelease)),
    ] {
        let facts = StoreFacts { roots: vec![root], ..store(role, []) };
        assert_eq!(plan(&facts).roots[&root.blob], expected, "{role:?} {root:?}");
    }
}

prop_compose! {
    fn any_release(number: u64)(
        is_used in prop::bool::weighted(0.3),
        standing in select(vec![Signed, Signed, Removed, Unsigned]),
        build in prop::option::weighted(0.9, (select(vec!["os", "gpu"]), 1..6u64)),
    ) -> ReleaseFacts {
        let build = build.map(|(image, generation)| Build { image: image.into(), arch: Arch::X86_64, generation });
        ReleaseFacts { id: id(number), is_used, standing, build }
    }
}

prop_compose! {
    fn any_root(number: u64)(
        duty in select(vec![None, Some(Duty::Replicate), Some(Duty::Retain), Some(Duty::Free)]),
        stored in select(vec![Nothing, Part, Whole]),
        [is_foreign, has_boot_blobs, has_source, is_elsewhere] in any::<[bool; 4]>(),
    ) -> RootFacts {
        // A node is free only if others have the root.
        let is_elsewhere = is_elsewhere || duty == Some(Duty::Free);
        RootFacts { blob: blob(number), duty, stored, is_foreign, has_boot_blobs, has_source, is_elsewhere }
    }
}

prop_compose! {
    fn any_store()(
        role in 0..4usize,
        available in 0..60u64,
        missing in select(vec![0, 20]),
        runs in prop::option::weighted(0.9, 0..8u64),
        staged in prop::option::of(0..8u64),
        releases in (0..8).map(any_release).collect::<Vec<_>>(),
        roots in (0..8).map(any_root).collect::<Vec<_>>(),
    ) -> StoreFacts {
        let disk = Role::Disk(DiskSpace { available, missing, ..ROOMY });
        let role = [Role::Memory, disk, Role::Operator, Role::Command][role];
        StoreFacts { role, own: runs.map(own), staged: staged.map(blob), releases, roots }
    }
}

fn deletes_root(plan: &Plan, blob: BlobId) -> bool {
    matches!(plan.roots.get(&blob), Some(Delete(_)))
}

proptest! {
    #[test]
    fn no_plan_deletes_what_is_read(facts in any_store(), bytes in 0..20u64) {
        let deleted = settle(&mut facts.clone(), bytes).concat();
        for release in facts.releases.iter().filter(|release| deleted.contains(&release.id)) {
            prop_assert!(!release.is_used);
            prop_assert!(facts.own.map_or(facts.role == Role::Command, |own| own.release != release.id));
        }
        let plan = plan(&facts);
        for root in facts.roots.iter().filter(|root| deletes_root(&plan, root.blob)) {
            prop_assert!(facts.own.is_some_and(|own| own.root != root.blob));
            prop_assert_ne!(facts.staged, Some(root.blob));
        }
    }

    #[test]
    fn no_plan_deletes_a_last_copy(facts in any_store(), bytes in 0..20u64) {
        let plan = plan(&facts);
        for root in facts.roots.iter().filter(|root| root.duty.is_some() && deletes_root(&plan, root.blob)) {
            prop_assert!(root.is_elsewhere);
            prop_assert!(root.stored != Whole || root.duty == Some(Duty::Free));
        }
        // A signed release on a disk may have no other copy. It goes only for a newer one that stays.
        let mut left = facts.clone();
        let deleted = settle(&mut left, bytes).concat();
        for release in facts.releases.iter().filter(|release| release.standing == Signed && deleted.contains(&release.id)) {
            let replaces = |new: &Build| {
                release.build.as_ref().is_some_and(|old| old.image == new.image && old.generation < new.generation)
            };
            let is_replaced = left.releases.iter().filter_map(|other| other.build.as_ref()).any(replaces);
            prop_assert!(facts.role == Role::Memory || matches!(facts.role, Role::Disk(_)) && is_replaced);
        }
    }

    #[test]
    fn a_second_plan_is_empty(mut facts in any_store()) {
        let first = plan(&facts);
        facts.roots.retain(|root| root.duty.is_some() || !deletes_root(&first, root.blob));
        for root in &mut facts.roots {
            match first.roots[&root.blob] {
                Fetch(_) => root.stored = Whole,
                Delete(_) => root.stored = Nothing,
                Keep(_) | Spare(_) => {}
            }
        }
        // A disk that is still short of room gets further plans, which `settle` counts.
        facts.record(&first, ROOMY.total, 0);
        let second = plan(&facts);
        prop_assert!(!second.collects);
        for verdict in second.releases.values().chain(second.roots.values()) {
            prop_assert!(matches!(verdict, Keep(_) | Spare(_)), "{verdict:?}");
        }
    }
}
