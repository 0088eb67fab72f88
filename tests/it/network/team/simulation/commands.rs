//! The commands of the simulated operators. Each notes which builds it chooses for which machines.

use anyhow::{Context, ensure};
use config::configuration::one_text;
use fabric::id::ObjectId;
use fabric::trust::{Arch, DatedHead, Head, Release, RootFormat, RootMode, Signed, encode_configuration};
use image::versions;
use operator::publish::{Intent, Signer};
use operator::{conflicts, marks, rollouts};
use rollout::operator::{Amount, Participant, RolloutChange, Situation};
use rollout::status::RolloutStatus;
use rollout::{ALL as ALL_MACHINES, Rollout};

use super::{Defect, MACHINES, World};

/// Signs a command, and returns its words.
pub(super) type Command = fn(&mut World, &mut Signer<'_>) -> anyhow::Result<String>;

pub(super) const ALL: &[Command] =
    &[build, build, release, configure, start, start, change, change, mark, mark, keep];

fn members(group: &str) -> &'static [&'static str] {
    if group == ALL_MACHINES { &MACHINES } else { &MACHINES[..2] }
}

fn choose(world: &mut World, machines: &[&'static str], release: ObjectId) {
    for machine in machines {
        world.chosen.entry(machine).or_default().insert(release);
    }
}

/// Draws a version that the operator sees in `image ls`.
fn any_version(world: &mut World, signer: &Signer<'_>) -> anyhow::Result<versions::Version> {
    Ok(world.dice.pick(&versions::list(signer.fabric)?))
}

pub(super) fn build(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let blob = world.store.add_bytes(b"any part")?;
    let mut release = Release {
        name: "node".into(),
        version: versions::default_version(signer.fabric, "node")?,
        generation: 1,
        arch: Arch::X86_64,
        kernel: blob,
        kernel_version: "6.1".into(),
        first_stage: blob,
        root: blob,
        root_format: RootFormat::Squashfs,
        loaders: Vec::new(),
        cmdline: format!("build={}", world.history.len()),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 1,
    };
    let id = versions::add(signer, &mut release)?;
    if signer.fabric.settings()?.image.is_none() {
        choose(world, &MACHINES, id);
    }
    Ok(format!("image build: node@{} is {}", release.version, id.0.short()))
}

fn release(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let version = any_version(world, signer)?;
    versions::release(signer, &version.label())?;
    choose(world, &MACHINES, version.id);
    Ok(format!("image release {}", version.label()))
}

/// Sets a configuration that may pin the last machine.
pub(super) fn configure(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let mut text =
        "group.some = {}\nnode.'m[1-2]'.group = 'some'\n[node.m3]\nmac = '02:00:00:00:00:02'\n".to_owned();
    let mut draft = signer.config_draft();
    draft.builds.clear();
    if signer.fabric.settings()?.image.is_some() && world.dice.one_in(2) {
        let version = any_version(world, signer)?;
        text.push_str(&format!("image = '{}'\n", version.label()));
        draft.builds = signer.builds(&version.label(), Some(Head::CONFIG))?;
        choose(world, &MACHINES[2..], version.id);
    }
    let object = signer.object(&encode_configuration(&one_text(&text))?);
    signer.next_settings_with(draft, |settings| settings.configuration = Some(object))?;
    Ok(format!("config set: {}", text.lines().last().unwrap_or_default()))
}

/// Returns the rollouts as a node shows them whose machines have not begun.
fn statuses(signer: &Signer<'_>) -> Vec<RolloutStatus> {
    let mut all = signer.fabric.rollout_statuses(&[]);
    for status in &mut all {
        for (machine, mac) in status.machines.iter_mut().zip(&status.rollout.machines) {
            machine.name = MACHINES[usize::from(mac[5])].to_owned();
        }
    }
    all
}

/// Returns the machines of `group`, which run what they would boot.
fn participants(world: &mut World, signer: &Signer<'_>, group: &str) -> Vec<Participant> {
    let mut all = Vec::new();
    for (number, machine) in (0..).zip(members(group)) {
        let label = world.boots(signer.fabric, machine).first().map_or_default(|(_, label)| label.clone());
        all.push(Participant {
            mac: [2, 0, 0, 0, 0, number],
            version: label.replace("node@", ""),
            is_online: true,
        });
    }
    all
}

/// Signs a rollout as earlier releases did.
fn sign_plainly(signer: &mut Signer<'_>, scope: &rollout::Scope, rollout: &Rollout) -> anyhow::Result<()> {
    let object = signer.object(&rollout.encode()?);
    let head = signer.draft(scope.head(), Some(object.0)).head;
    signer
        .publication
        .heads
        .push(Signed::sign(signer.operator, &DatedHead::new(head, None))?.bytes().to_vec());
    Ok(())
}

fn start(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let group = world.dice.pick(&[ALL_MACHINES, "some"]);
    let version = any_version(world, signer)?;
    let all = versions::list(signer.fabric)?;
    let scope = &group.into();
    let situation = Situation {
        scope,
        rollouts: &statuses(signer),
        participants: &participants(world, signer, group),
        versions: &all.iter().map(|version| version.version.clone()).collect::<Vec<_>>(),
        released: all.iter().find(|version| version.released).map(|version| version.version.as_str()),
    };
    let requested =
        Rollout { image: "node".into(), to: version.version.clone(), canary: 1, ..Rollout::default() };
    let rollout = situation.start(Rollout { max_down: 1, ..requested }, Amount::Count(1))?;
    match world.defect {
        None => {
            rollouts::start(
                signer,
                scope,
                &rollout,
                situation.previous("node").map(|previous| &previous.scope),
            )?;
        }
        Some(Defect::RolloutNamesNoBuild) => rollouts::sign(signer, scope, &rollout)?,
        Some(Defect::MarkSignsWholeRollout) => sign_plainly(signer, scope, &rollout)?,
    }
    choose(world, members(group), version.id);
    // The way back leads to what these machines could boot so far, or to the released version.
    let mut before: Vec<ObjectId> =
        all.iter().filter(|version| version.released).map(|version| version.id).collect();
    for machine in MACHINES {
        before.extend(world.boots(signer.fabric, machine).into_iter().map(|(release, _)| release));
    }
    before.into_iter().for_each(|release| choose(world, members(group), release));
    Ok(format!("rollout start {} --group {group}, from {}", version.label(), rollout.from))
}

fn change(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let statuses = statuses(signer);
    ensure!(!statuses.is_empty(), "there is no rollout");
    let known = world.dice.pick(&statuses);
    let scope = &known.scope;
    let change = world.dice.pick(&[
        None,
        None,
        Some(RolloutChange::Hold),
        Some(RolloutChange::Resume),
        Some(RolloutChange::Finish),
    ]);
    let participants = &participants(world, signer, scope.text());
    let rollout = match change {
        Some(change) => known.rollout.changed(change)?,
        None => {
            Situation { scope, rollouts: &statuses, participants, versions: &[], released: None }.back(&known)
        }
    };
    match world.defect {
        Some(Defect::MarkSignsWholeRollout) => sign_plainly(signer, scope, &rollout)?,
        _ => rollouts::sign(signer, scope, &rollout)?,
    }
    Ok(format!("rollout {} --group {scope}", change.map_or("Back".into(), |change| format!("{change:?}"))))
}

fn mark(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let number = world.dice.below(MACHINES.len());
    let machine = MACHINES[number];
    let kind = world.dice.pick(&[Some(marks::Kind::Repair), Some(marks::Kind::Repair), None]);
    marks::change(signer, &[machine], kind, "", Intent::Decide)?;
    let statuses = statuses(signer);
    if world.defect != Some(Defect::MarkSignsWholeRollout) {
        marks::skip_in_rollouts(signer, &statuses, &[machine], kind, RolloutChange::Skip)?;
    } else if kind.is_some() {
        for known in statuses {
            sign_plainly(
                signer,
                &known.scope,
                &known.rollout.changed(RolloutChange::Skip(u32::try_from(number)?))?,
            )?;
        }
    }
    Ok(format!("mark {machine} as {kind:?}"))
}

pub(super) fn keep(world: &mut World, signer: &mut Signer<'_>) -> anyhow::Result<String> {
    let fabric = signer.fabric;
    let all = conflicts::list(&fabric.heads, &fabric.store, fabric.trust_root);
    let conflict = all.get(world.dice.below(all.len().max(1))).context("there is no conflict")?;
    let decision = world.dice.pick(&[&conflict.in_force, &conflict.lost]);
    let statuses = statuses(signer);
    for known in conflicts::heads_of(&fabric.heads, &decision.id) {
        conflicts::settle(signer, known, &statuses)?;
    }
    Ok(format!("conflict keep: {}", decision.what))
}
