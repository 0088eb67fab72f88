//! Turns a command of the model into the product's [`Request`], as the parser of the command line does.

use anyhow::{Context, ensure};
use bootfabric_operator::marks::Kind;
use bootfabric_operator::plan::Harm;
use bootfabric_operator::request::{
    AddVersion, BmcPace, Checks, Pace, Power, Reboot, ReplaceMachine, Request, SetConfig, Source,
    StartRollout, Switch, Turn, UndoConfig, Upgrade, Waves,
};
use config::configuration::folder::Folder;
use config::configuration::one_text;
use fabric::id::{Hash, NodeId};
use fabric::trust::{Arch, Release, RootFormat, RootMode};
use linux::mac::Mac;
use model::foreign::LOCAL_DISK;
use rollout::ALL;
use rollout::operator::{Amount, RolloutChange};

use crate::files::{Files, IMAGE, mac};
use crate::judge;
use crate::planted::Planted;
use crate::steps::{CI, Command};
use crate::terminal::Terminal;

/// One machine at a time.
const PACE: Pace =
    Pace { canary: None, wave: Amount::Count(1), max_down: Some(Amount::Count(1)), soak: None };

/// Returns the request of `command`. Fails if an argument names something that `terminal` does not have.
pub fn of(terminal: &Terminal<'_>, command: &Command, allowed: &[Harm]) -> anyhow::Result<Request> {
    let label = |version: &str| format!("{IMAGE}@{version}");
    let name = |machine: &str| {
        let files = &terminal.table.files;
        ensure!(files.successor_of(machine).is_none(), "other hardware has that name");
        Ok(files.name_of(machine).to_owned())
    };
    let member = |machine| judge::member_name(terminal.table, machine).to_owned();
    let allowed = allowed.to_vec();
    Ok(match command.clone() {
        Command::Set(files) => Request::SetConfig(Box::new(set_config(&files, allowed))),
        Command::Waves(files) => {
            let waves = Some(Waves { pace: PACE, ..Waves::default() });
            let no_undo = terminal.who == CI && terminal.planted != Some(Planted::JobMayUndo);
            Request::SetConfig(Box::new(SetConfig { no_undo, waves, ..set_config(&files, allowed) }))
        }
        Command::Undo(place) => {
            let logged = place.map(|place| terminal.log.get(place).context("the log is shorter"));
            let to = logged.transpose()?.map(|table| table.settings_id().to_string());
            Request::UndoConfig(UndoConfig { to, checks: Checks::default(), parent: None, allowed })
        }
        Command::Replace(new) => Request::ReplaceMachine(Box::new(replace_machine(terminal, new, allowed)?)),
        Command::OldFinish => anyhow::bail!("only an old program does that"),
        Command::Build { is_slim } => {
            let release = release(terminal, is_slim);
            Request::AddVersion(Box::new(AddVersion { release, signed: None, blobs: None }))
        }
        Command::Retire => Request::RetireVersions,
        Command::Keep(count) => {
            Request::KeepVersions { rule: Some(count.to_string().parse().unwrap()), image: None }
        }
        Command::Release { version, for_all } => {
            Request::Release { selector: label(&version), for_all, accepts_new_ids: false, allowed }
        }
        Command::Remove(version) => {
            Request::RemoveVersions { selector: label(&version), force: allowed.contains(&Harm::Unbootable) }
        }
        Command::Start { version, group, all_off } => Request::StartRollout(Box::new(StartRollout {
            waits: false,
            image: label(&version),
            group: group.to_owned(),
            pace: PACE,
            turn: Turn::default(),
            restart: None,
            all_off,
            accepts_new_ids: false,
            allowed,
            is_dry_run: false,
        })),
        Command::Upgrade { program, all_off } => {
            let builds = crate::upgrades::new_builds(terminal, program);
            Request::Upgrade(Box::new(Upgrade { builds, all_off, allowed, ..Upgrade::default() }))
        }
        Command::Back(group) => Request::TakeBack { group: Some(group), health: None, allowed, waits: false },
        Command::PlainBack => Request::TakeBack { group: None, health: None, allowed, waits: false },
        Command::Change(group, RolloutChange::Hold) => Request::Hold { group: Some(group) },
        Command::Change(group, RolloutChange::Resume) => Request::Resume { group: Some(group), allowed },
        Command::Change(group, RolloutChange::Finish) => Request::Finish { group: Some(group), allowed },
        Command::Change(group, RolloutChange::Skip(place)) => {
            let listed =
                terminal.table.rollout(&group).and_then(|rollout| rollout.machines.get(place as usize));
            let machines = Mac(*listed.context("the rollout has no such machine")?).to_string();
            Request::Skip { group: Some(group), machines }
        }
        Command::Change(_, change) => panic!("no command makes the change {change:?}"),
        Command::Reboot(machines) => Request::Reboot(Box::new(Reboot {
            range: machines.into_iter().map(name).collect::<anyhow::Result<Vec<_>>>()?.join(","),
            max_down: PACE.max_down,
            turn: Turn::default(),
            allowed,
            no_wait: true,
            is_dry_run: false,
        })),
        Command::Mark(machine, kind) => Request::Mark { range: name(machine)?, kind, reason: None },
        Command::PowerOff(machine) => Request::Power(Power {
            range: name(machine)?,
            switch: Switch::Off,
            reason: String::new(),
            allowed,
            pace: BmcPace { limit: 1, timeout: 1 },
        }),
        Command::RecordOff(machine) => {
            Request::RecordPower { machines: vec![name(machine)?], kind: Kind::Off, reason: String::new() }
        }
        Command::Shutdown => Request::Mark { range: ALL.into(), kind: Some(Kind::Off), reason: None },
        Command::Order(machine) => {
            Request::BootOnce { image: LOCAL_DISK.into(), range: name(machine)?, cycle: None }
        }
        Command::Leave(machines) => Request::LeaveRollouts { machines },
        Command::Cancel(machine) => Request::CancelBoot { range: name(machine)? },
        Command::Rejoin(machines) => Request::RejoinRollouts { machines },
        Command::StopDhcp => Request::StopDhcp,
        Command::ResumeDhcp => Request::ResumeDhcp,
        Command::Admit(machine) => {
            let node = NodeId(Hash::of(&terminal.view.moment.nonce.to_le_bytes()));
            Request::Admit { machine: Some(node.to_string()), name: Some(member(machine)), replace: true }
        }
        Command::Revoke(machine) => Request::RevokeMember { member: member(machine) },
        Command::Accept(machine) => {
            Request::Admit { machine: Some(mac(machine).to_string()), name: None, replace: false }
        }
        Command::Withdraw(machine) => Request::RevokeMember { member: mac(machine).to_string() },
        Command::RecordRevoked(nodes) => Request::RecordRevoked(nodes),
        Command::Settle { keeps_lost } => {
            let conflict = terminal.table.conflicts().into_iter().next().context("there is no conflict")?;
            let kept = if keeps_lost { conflict.lost } else { conflict.in_force };
            Request::KeepChange { id: kept.id, allowed }
        }
    })
}

/// Returns `request` as a proposal has it.
pub fn proposed(mut request: Request) -> Request {
    if let Request::SetConfig(set) = &mut request
        && let Source::Disk { folder, .. } = &set.source
    {
        set.source = Source::Proposal(folder.files.clone());
    }
    request
}

fn set_config(files: &Files, allowed: Vec<Harm>) -> SetConfig {
    let folder = Folder::of_signed(one_text(&files.text()));
    SetConfig {
        source: Source::Disk { path: "cluster.toml".into(), folder, copied: None },
        checks: Checks::default(),
        parent: None,
        no_undo: false,
        subnet: None,
        allowed,
        waves: None,
    }
}

/// Returns the request that gives the hardware `new` its name. Fails if the active files lack that name.
fn replace_machine(terminal: &Terminal<'_>, new: &str, allowed: Vec<Harm>) -> anyhow::Result<ReplaceMachine> {
    let Terminal { shared, table, view, .. } = *terminal;
    let files = table.files.with_hardware(new);
    ensure!(files.lists(new), "no machine has that name");
    shared.note_files(&files);
    let is_running = view.machines.iter().any(|machine| machine.is_online && machine.mac == Some(mac(new)));
    Ok(ReplaceMachine {
        machine: files.name_of(new).to_owned(),
        macs: vec![mac(new)],
        running: judge::keys(shared, table, new).next().filter(|_| is_running),
        config: set_config(&files, allowed),
    })
}

/// Returns a build with the next number as its version.
fn release(terminal: &Terminal<'_>, is_slim: bool) -> Release {
    let blob = terminal.shared.blob;
    Release {
        name: IMAGE.into(),
        version: terminal.table.next_version(1),
        generation: 1,
        arch: Arch::X86_64,
        kernel: blob,
        kernel_version: "6.1".into(),
        first_stage: blob,
        root: blob,
        root_format: RootFormat::Squashfs,
        loaders: Vec::new(),
        cmdline: format!("build={} slim={is_slim}", terminal.view.moment.nonce),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 1,
    }
}
