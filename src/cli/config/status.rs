//! `bootfabric config status`: shows how far each machine has applied the active configuration.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::ensure;
use config::configuration::Configuration;
use config::configuration::names::fold;
use config::configuration::progress::{is_retrying, retried_step};
use fabric::id::ObjectId;
use fabric::trust::Settings;
use fleet::facts::ConfigProgress;
use model::settings;
use model::text::Table;
use node::control::status::{MachineStatus, Status};
use node::control::{Request, ask_node};
use operator::foreign::is_assigned;
use operator::marks::Kind;
use operator::plan::families;
use operator::publish::Fabric;
use operator::waves::object_id;
use rollout::{Action, Rollout};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cli::excused::Excused;
use crate::cli::output::{print_json, print_line};
use crate::cli::target::TargetArgs;
use crate::cli::time;

/// How often `--wait` asks the node.
const POLL: Duration = Duration::from_millis(500);
/// How long `--wait` tries to reach the node. A node that restarts after a change of IPv4 or IPv6 may drop a request.
const RESTART: Duration = Duration::from_secs(5);
/// How long `--wait` waits for offline machines after such a change. All nodes restart, and must find each other again.
const REJOIN: Duration = Duration::from_secs(30);
/// How long a boot may stay at one stage before the machine counts as offline, in seconds.
const BOOT_STAGE_SECONDS: u64 = 600;
/// The stage of a machine whose init has started.
const RUNNING: &str = "running";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Wait until all machines have applied it; fail if one has not
    #[arg(long)]
    wait: bool,
    /// Do not fail because of machines that are offline
    #[arg(long, requires = "wait")]
    ignore_offline: bool,
    /// Timeout
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = time::duration, requires = "wait")]
    timeout: Duration,
    /// Timeout for a machine that retries a step
    #[arg(long, value_name = "TIME", default_value = "3m", value_parser = time::duration, requires = "wait")]
    retry_timeout: Duration,
    #[command(flatten)]
    target: TargetArgs,
}

/// How far a machine has applied the configuration. The names are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    Done,
    NeedsReboot,
    Applying,
    Booting,
    Failed,
    Offline,
    /// The machine has a later configuration, which is not active yet.
    InWaves,
}

impl State {
    fn of(machine: &MachineStatus, generation: u64) -> Self {
        if machine.stage != RUNNING {
            let is_recent = machine.seconds.is_some_and(|seconds| seconds < BOOT_STAGE_SECONDS);
            if !machine.online && !is_recent {
                return Self::Offline;
            }
            let has_failed = !machine.failure.is_empty() && machine.stage != model::identity::WAITING;
            return if has_failed { Self::Failed } else { Self::Booting };
        }
        let config = ConfigProgress::read(&machine.config_problem);
        if !machine.online {
            Self::Offline
        } else if machine.configured < generation || matches!(config, ConfigProgress::Waits(_)) {
            Self::Applying
        } else if config != ConfigProgress::Done {
            Self::Failed
        } else if machine.needs_reboot {
            Self::NeedsReboot
        } else {
            Self::Done
        }
    }
}

/// The machines that the configuration applies to, with their states.
struct Summary {
    generation: u64,
    machines: Vec<(MachineStatus, State)>,
    /// The machines that are left out, because they run no node.
    foreign: Vec<String>,
    excused: Excused,
    /// The generation that goes in waves.
    proposed: Option<u64>,
    /// The changes that wait for a reboot, by MAC address.
    reboot_reasons: BTreeMap<String, String>,
}

impl Summary {
    /// `names` are the machines that the configuration lists.
    fn new(mut seen: Vec<MachineStatus>, names: &BTreeSet<String>, generation: u64) -> Self {
        // The configuration may list several cards of a machine, or identify it in another way.
        let mut known: BTreeSet<String> =
            seen.iter().filter(|machine| machine.seconds.is_some()).map(|it| it.name.clone()).collect();
        seen.retain(|machine| machine.seconds.is_some() || known.insert(machine.name.clone()));
        let unseen = names.difference(&known);
        seen.extend(unseen.map(|name| MachineStatus { name: name.clone(), ..MachineStatus::default() }));
        // Operators' computers and other DHCP clients run no image.
        seen.retain(|machine| {
            let is_listed = machine.stage != RUNNING && names.contains(&machine.name);
            machine.configured > 0 || !machine.image.is_empty() || is_listed
        });
        let with_state = |machine| {
            let state = State::of(&machine, generation);
            (machine, state)
        };
        let machines = seen.into_iter().map(with_state).collect();
        Self {
            generation,
            machines,
            foreign: Vec::new(),
            excused: Excused::default(),
            proposed: None,
            reboot_reasons: BTreeMap::new(),
        }
    }

    /// Leaves out the machines that run a foreign image, and those without a node that are `assigned` one.
    fn without_foreign(mut self, assigned: &dyn Fn(&str) -> bool) -> Self {
        let foreign = self
            .machines
            .extract_if(.., |(it, _)| it.stage == model::foreign::MARK || !it.online && assigned(&it.name));
        self.foreign = foreign.map(|(it, _)| if it.name.is_empty() { it.mac } else { it.name }).collect();
        self
    }

    /// Marks the machines that have a proposal from the `waves` that began with this configuration.
    fn beside_waves(mut self, waves: Option<&Rollout>) -> Self {
        let Some(waves) = waves else { return self };
        let is_withdrawn = waves.is_back() && waves.action == Action::Finished;
        for (machine, state) in &mut self.machines {
            let runs = machine.online && machine.stage == RUNNING;
            if runs && machine.configured > self.generation {
                *state = if is_withdrawn { State::Applying } else { State::InWaves };
            }
        }
        self.proposed = waves.target_candidate().and(waves.candidate_generation());
        self
    }

    /// Returns the machines that are done, and the others unless they are marked as off or in repair.
    fn counted(&self) -> impl Iterator<Item = &(MachineStatus, State)> {
        self.machines.iter().filter(|(it, state)| *state == State::Done || !self.excused.contains(&it.name))
    }

    fn count(&self, states: &[State]) -> usize {
        self.counted().filter(|(_, state)| states.contains(state)).count()
    }

    fn headline(&self) -> String {
        let done = self.count(&[State::Done]);
        let all = self.counted().count();
        let others = [
            (State::NeedsReboot, "to reboot"),
            (State::Applying, "applying"),
            (State::Booting, "booting"),
            (State::Failed, "failed"),
            (State::Offline, "offline"),
            (State::InWaves, "in waves"),
        ];
        let mut headline = format!("{done} of {all} machines have configuration {}", self.generation);
        for (state, word) in others {
            let count = self.count(&[state]);
            if count > 0 {
                headline.push_str(&format!(", {count} {word}"));
            }
        }
        headline
    }

    /// Describes what keeps a machine from being done.
    fn notes(&self, machine: &MachineStatus, state: State) -> String {
        let is_running = machine.stage == RUNNING;
        let is_behind = (1..self.generation).contains(&machine.configured);
        let reason =
            self.reboot_reasons.get(&machine.mac).map_or_default(|changes| format!(" for {changes}"));
        let mut notes = match state {
            State::Offline if machine.seconds.is_none() => vec!["offline; never seen".to_owned()],
            State::Offline => {
                vec![
                    "offline".to_owned(),
                    when(is_behind, format!("had configuration {}", machine.configured)),
                ]
            }
            State::Booting if machine.stage == model::identity::WAITING => vec![machine.failure.clone()],
            State::Booting => vec![format!("booting, at stage {}", machine.stage)],
            State::Failed if !is_running => vec![format!("cannot boot: {}", machine.failure)],
            _ => vec![
                when(machine.configured == 0, "has not applied it yet".to_owned()),
                when(
                    is_behind || machine.configured > self.generation,
                    format!("has configuration {}", machine.configured),
                ),
                machine.config_problem.clone(),
                when(machine.needs_reboot, format!("needs a reboot{reason} (`bootfabric reboot` does that)")),
            ],
        };
        if let Some(kind) = self.excused.mark_of(&machine.name) {
            let mark = if kind == Kind::Repair { "in repair" } else { "off" };
            notes.insert(0, format!("not counted: marked as {mark}"));
        }
        notes.into_iter().filter(|note| !note.is_empty()).collect::<Vec<_>>().join("; ")
    }

    /// Returns a line for each note, with its machines.
    fn lines(&self) -> Vec<String> {
        let mut alike = BTreeMap::<_, (Vec<&str>, Vec<&str>)>::new();
        for (machine, state) in self.machines.iter().filter(|(_, state)| *state != State::Done) {
            let (names, macs) = alike.entry((*state, self.notes(machine, *state))).or_default();
            if machine.name.is_empty() { macs.push(&machine.mac) } else { names.push(&machine.name) }
        }
        let mut table = Table::indented();
        for ((_, notes), (names, macs)) in alike {
            let ranges = fold(names);
            let all: Vec<&str> =
                [ranges.as_str()].into_iter().filter(|it| !it.is_empty()).chain(macs).collect();
            table.row(&[&all.join(","), &notes]);
        }
        if !self.foreign.is_empty() {
            let names = fold(self.foreign.iter().map(String::as_str));
            table.row(&[&names, &"not counted: a foreign image takes no configuration"]);
        }
        table.lines()
    }

    fn print(&self) -> anyhow::Result<()> {
        print_line(&self.headline())?;
        self.lines().iter().try_for_each(|line| print_line(line))?;
        if let Some(proposed) = self.proposed {
            print_line(&format!("Configuration {proposed} goes in waves: see `bootfabric rollout status`."))?;
        }
        if self.count(&[State::Failed]) > 0 {
            print_line("Run `journalctl -u bootfabric` on a machine to see all its problems in full.")?;
        }
        Ok(())
    }

    fn json(&self, id: ObjectId) -> serde_json::Value {
        let machines = self.machines.iter().map(|(machine, state)| {
            serde_json::json!({
                "name": machine.name,
                "mac": machine.mac,
                "online": machine.online,
                "configured": machine.configured,
                "problem": machine.config_problem,
                "needs_reboot": machine.needs_reboot,
                "reboot_reason": self.reboot_reasons.get(&machine.mac),
                "state": state,
                "mark": self.excused.mark_of(&machine.name),
            })
        });
        let done = self.count(&[State::Done]);
        let machines = machines.collect::<Vec<_>>();
        serde_json::json!({ "generation": self.generation, "id": id, "done": done, "machines": machines, "foreign": self.foreign, "in_waves": self.proposed })
    }

    /// Fails unless all machines that count have applied the configuration.
    fn verdict(&self, args: &Args) -> anyhow::Result<()> {
        let generation = self.generation;
        let all = self.counted().count();
        ensure!(
            self.proposed.is_none() && self.count(&[State::InWaves]) == 0,
            "a configuration goes in waves: `bootfabric rollout status --follow` waits for them, and `bootfabric rollout finish \
             --group @config` ends them"
        );
        let failed = self.count(&[State::Failed]);
        ensure!(failed == 0, "{failed} of {all} machines could not apply configuration {generation}");
        let busy = self.count(&[State::Applying, State::Booting]);
        ensure!(
            busy == 0,
            "{busy} of {all} machines are not done after {} s: raise --timeout",
            args.timeout.as_secs_f64()
        );
        let offline = self.count(&[State::Offline]);
        ensure!(
            offline == 0 || args.ignore_offline,
            "{offline} of {all} machines are offline: they apply it when they return; --ignore-offline or `bootfabric mark` accepts that"
        );
        Ok(())
    }
}

/// Since when each step has been retried, by the machine's MAC address and the step.
#[derive(Default)]
struct Retries(BTreeMap<(String, String), Instant>);

impl Retries {
    /// Notes the machines that retry `now`. Returns whether one has done so for less than `patience`.
    fn may_succeed(&mut self, summary: &Summary, now: Instant, patience: Duration) -> bool {
        let mut may_succeed = false;
        for (machine, state) in summary.counted() {
            if *state == State::Failed
                && machine.stage == RUNNING
                && let Some(step) = retried_step(&machine.config_problem)
            {
                let since = *self.0.entry((machine.mac.clone(), step.to_owned())).or_insert(now);
                may_succeed |= now.duration_since(since) < patience;
            }
        }
        may_succeed
    }
}

fn when(is_true: bool, note: String) -> String {
    if is_true { note } else { String::new() }
}

/// Returns the changes that wait for a reboot in the JSON of a `status`, by MAC address.
fn reboot_reasons(status: &Value) -> BTreeMap<String, String> {
    let text = |machine: &Value, field: &str| machine.get(field)?.as_str().map(str::to_owned);
    let machines = status.get("machines").and_then(Value::as_array).into_iter().flatten();
    machines.filter_map(|machine| text(machine, "mac").zip(text(machine, "reboot_reason"))).collect()
}

/// Repeats a request to the node until it succeeds, or `patience` is over.
fn within<T>(patience: Duration, ask: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match ask() {
            Err(_) if began.elapsed() < patience => std::thread::sleep(POLL),
            answer => return answer,
        }
    }
}

/// Whether the `configuration` of these `settings` has changed IPv4 or IPv6.
fn changes_families(fabric: &Fabric, settings: &Settings, configuration: &Configuration) -> bool {
    let Some(Ok(earlier)) = settings.previous.map(|id| fabric.settings_at(id)) else { return false };
    fabric.configuration(&earlier).is_ok_and(|earlier| families::differ(&earlier, configuration))
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    args.target.refuse_other_node(&fabric)?;
    let settings = fabric.settings()?;
    // This version may be unable to read the configuration; the node still lists the machines that it has seen.
    let files = settings::configuration_files(&fabric.store, &settings);
    let configuration = files.and_then(|files| Configuration::read(&files, &settings));
    let names = configuration.iter().flat_map(Configuration::names).map(str::to_owned).collect();
    let id = fabric.settings_id()?;
    let assigned = |name: &str| configuration.as_ref().is_ok_and(|it| is_assigned(&fabric, it, Some(name)));
    let waves = fabric
        .waves()
        .filter(|waves| waves.as_waves().is_some_and(|waves| object_id(waves.candidate.base) == id));
    let began = Instant::now();
    let mut shown = String::new();
    let mut retries = Retries::default();
    let patience = if args.wait { RESTART } else { Duration::ZERO };
    let restarts_nodes =
        LazyCell::new(|| configuration.as_ref().is_ok_and(|it| changes_families(&fabric, &settings, it)));
    let summary = loop {
        let json: Value = within(patience, || ask_node(&args.target.node.state, &Request::Status, None))?;
        let status = Status::deserialize(&json)?;
        let mut summary = Summary::new(status.machines, &names, settings.generation)
            .without_foreign(&assigned)
            .beside_waves(waves.as_ref());
        summary.reboot_reasons = reboot_reasons(&json);
        // An operator may mark a machine while the command waits for it.
        summary.excused = within(patience, || Excused::ask(&args.target.node))?;
        let may_succeed = retries.may_succeed(&summary, Instant::now(), args.retry_timeout);
        let may_rejoin =
            args.wait && summary.count(&[State::Offline]) > 0 && began.elapsed() < REJOIN && *restarts_nodes;
        let is_busy = may_succeed || may_rejoin || summary.count(&[State::Applying, State::Booting]) > 0;
        if !args.wait || !is_busy || began.elapsed() >= args.timeout {
            break summary;
        }
        let mut headline = summary.headline();
        let retrying = summary.counted().find(|(it, _)| it.online && is_retrying(&it.config_problem));
        if let Some((machine, _)) = retrying {
            headline.push_str(&format!("\n  {}  {}", machine.name, machine.config_problem));
        }
        if headline != shown {
            eprintln!("{headline}");
            shown = headline;
        }
        std::thread::sleep(POLL);
    };
    if args.target.common.json {
        print_json(&summary.json(id))?;
    } else {
        summary.print()?;
    }
    if args.wait { summary.verdict(args) } else { Ok(()) }
}

#[cfg(test)]
mod situations;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_gives_each_machine_time_for_its_retries() {
        let summary = |problems: &[&str]| {
            let machine = |(number, problem): (usize, &&str)| MachineStatus {
                mac: number.to_string(),
                stage: RUNNING.into(),
                online: true,
                configured: 7,
                seconds: Some(5),
                config_problem: (*problem).to_owned(),
                ..MachineStatus::default()
            };
            Summary::new(problems.iter().enumerate().map(machine).collect(), &BTreeSet::new(), 7)
        };
        let mount = "mount /a: retrying: no server";
        let card = "2 problems, the first: network.ib: retrying: no NIC";
        let began = Instant::now();
        let mut retries = Retries::default();
        for (seconds, problems, expected) in [
            (0, ["a.service has failed: see the journal", ""], false),
            (10, [mount, ""], true),
            (109, [mount, card], true),
            (208, [mount, card], true),
            (208, [mount, ""], false),
            (209, [mount, card], false),
            (209, [card, card], true),
        ] {
            let now = began + Duration::from_secs(seconds);
            let patience = Duration::from_secs(100);
            assert_eq!(retries.may_succeed(&summary(&problems), now, patience), expected, "{seconds}");
        }
    }

    #[test]
    fn marked_machines_are_shown_but_neither_awaited_nor_counted() {
        let running = |name: &str| MachineStatus {
            name: name.into(),
            stage: RUNNING.into(),
            online: true,
            configured: 7,
            seconds: Some(5),
            ..MachineStatus::default()
        };
        let seen = vec![
            running("done"),
            MachineStatus { online: false, ..running("off") },
            MachineStatus { configured: 6, ..running("behind") },
            MachineStatus { config_problem: "mount /a: retrying: no server".into(), ..running("retries") },
        ];
        let mut summary = Summary::new(seen, &BTreeSet::new(), 7);
        let repairs = ["done", "behind", "retries"].map(|name| (name, Kind::Repair));
        summary.excused = repairs.into_iter().chain([("off", Kind::Off)]).collect();
        assert_eq!(summary.headline(), "1 of 1 machines have configuration 7");
        assert!(!Retries::default().may_succeed(&summary, Instant::now(), Duration::MAX));
        assert_eq!(summary.lines()[2], "  off      not counted: marked as off; offline");
        let json = summary.json(ObjectId(fabric::id::Hash::of(b"settings")));
        assert_eq!(json["machines"][1]["state"], "offline");
        assert_eq!(json["machines"][1]["mark"], "off");
    }

    #[test]
    fn machines_with_the_same_note_share_a_line() {
        let names = (1..=10_000).map(|number| format!("n{number}")).collect();
        assert_eq!(Summary::new(Vec::new(), &names, 7).lines(), ["  n[1-10000]  offline; never seen"]);
    }

    #[test]
    fn only_machines_that_run_the_configuration_now_count_as_done() {
        let done = |name: &str| MachineStatus {
            name: name.into(),
            image: "debian".into(),
            stage: RUNNING.into(),
            online: true,
            configured: 7,
            seconds: Some(5),
            ..MachineStatus::default()
        };
        let unseen = |name: &str| MachineStatus { name: name.into(), ..MachineStatus::default() };
        let seen = vec![
            done("done"),
            // Its second card.
            unseen("done"),
            MachineStatus { online: false, ..done("off") },
            MachineStatus { online: false, stage: "kernel".into(), ..done("reboots") },
            MachineStatus { online: false, stage: "kernel".into(), seconds: Some(9000), ..done("hung") },
            MachineStatus { stage: "node".into(), failure: "root: no memory".into(), ..done("small") },
            MachineStatus { configured: 6, config_problem: "of the old one".into(), ..done("behind") },
            MachineStatus { configured: 0, ..done("new") },
            MachineStatus { config_problem: "waiting for mount /home".into(), ..done("waits") },
            MachineStatus { config_problem: "a.service failed".into(), ..done("fails") },
            MachineStatus { needs_reboot: true, ..done("kernel") },
            unseen("by-mac"),
            MachineStatus { image: String::new(), configured: 0, ..done("laptop") },
            MachineStatus { stage: "dhcp".into(), seconds: Some(1), ..unseen("") },
        ];
        let names = ["done", "by-mac", "by-uuid", "laptop"].map(str::to_owned).into();
        let summary = Summary::new(seen, &names, 7);
        let states: Vec<_> = summary.machines.iter().map(|(it, state)| (it.name.as_str(), *state)).collect();
        let expected = [
            ("done", State::Done),
            ("off", State::Offline),
            ("reboots", State::Booting),
            ("hung", State::Offline),
            ("small", State::Failed),
            ("behind", State::Applying),
            ("new", State::Applying),
            ("waits", State::Applying),
            ("fails", State::Failed),
            ("kernel", State::NeedsReboot),
            ("by-mac", State::Offline),
            ("by-uuid", State::Offline),
        ];
        assert_eq!(states, expected);
        assert_eq!(
            summary.headline(),
            "1 of 12 machines have configuration 7, 1 to reboot, 3 applying, 1 booting, 2 failed, 4 offline"
        );
    }

    #[test]
    fn waiting_survives_a_restart_of_the_node() {
        use std::io::{BufRead, BufReader, Write};
        let state = tempfile::tempdir().unwrap();
        let listener =
            std::os::unix::net::UnixListener::bind(node::control::socket_path(state.path())).unwrap();
        let status = serde_json::json!({
            "node": fabric::id::Hash::of(b"node"), "name": "laptop", "interface": "", "mac": "", "version": "",
            "serves_boot": false, "peers": [], "blobs": [], "leases": [],
        });
        std::thread::spawn(move || {
            drop(listener.accept().unwrap());
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).read_line(&mut String::new()).unwrap();
            writeln!(stream, "{status}").unwrap();
        });
        let status: Status = within(RESTART, || ask_node(state.path(), &Request::Status, None)).unwrap();
        assert_eq!(status.name, "laptop");
    }
}
