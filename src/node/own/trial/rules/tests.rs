use super::*;

/// What the world does to a machine, in the seconds since its start.
#[derive(Default)]
struct World {
    /// When the switch drops all packets, and whether the link is down then.
    outage: std::ops::Range<u64>,
    loses_link: bool,
    /// Whether the image has a firewall that blocks the node.
    is_always_blocked: bool,
    is_alone: bool,
    /// When the last step of a change ends.
    busy_until: u64,
}

/// A machine in virtual time. The value `drop` cuts it off, `late` does so from the second 30, and `closed` blocks it.
struct Machine {
    trial: Trial,
    world: World,
    now: Duration,
    /// The start of its process.
    started: Duration,
    wanted: String,
    generation: u64,
    /// Each verdict with its second.
    log: Vec<String>,
}

fn entries(text: &str) -> Entries {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), Hash::of(value.as_bytes()))).collect()
}

impl Machine {
    fn new(scope: Scope, world: World) -> Self {
        let mut machine = Self {
            trial: Trial::new(scope),
            world,
            now: Duration::ZERO,
            started: Duration::ZERO,
            wanted: String::new(),
            generation: 0,
            log: Vec::new(),
        };
        machine.set("a=1");
        machine
    }

    fn with(text: &str, world: World) -> Self {
        let mut machine = Self::new(Scope::System, world);
        machine.set(text);
        machine
    }

    /// Boots with these entries. Those that begin with `f` are a firewall's.
    fn boot(text: &str, world: World) -> Self {
        let mut machine = Self::new(Scope::System, world);
        machine.trial = Trial::new(Scope::System);
        machine.wanted = text.to_owned();
        machine.trial.want(&entries(text), Hash::of(text.as_bytes()), machine.generation);
        let (suspects, others) = entries(text).keys().cloned().partition(|name| name.starts_with('f'));
        let witnesses = vec![([10, 0, 0, 1], 80).into()];
        machine.trial.begin_boot([&suspects, &others], machine.generation, witnesses, Duration::ZERO);
        machine.restart();
        machine
    }

    fn clock(&self) -> Duration {
        self.now - self.started
    }

    fn set(&mut self, text: &str) {
        self.trial.settings_arrived(text == self.wanted, self.clock());
        self.wanted = text.to_owned();
        self.generation += 1;
        self.apply();
    }

    fn apply(&mut self) {
        let is_blocked = self.observation().is_blocked;
        let source = Hash::of(self.wanted.as_bytes());
        let change = self.trial.want(&entries(&self.wanted), source, self.generation);
        let witnesses = if self.world.is_alone { Vec::new() } else { vec![([10, 0, 0, 1], 80).into()] };
        self.trial.begin(change, witnesses, is_blocked, self.clock());
    }

    fn uses(&self, value: &str) -> bool {
        self.trial
            .applied
            .iter()
            .flat_map(|applied| applied.values())
            .any(|version| version.value == Hash::of(value.as_bytes()))
    }

    fn has(&self, text: &str) -> bool {
        let applied = self.trial.applied.iter().flatten();
        applied.map(|(name, version)| (name.clone(), version.value)).collect::<Entries>() == entries(text)
    }

    fn observation(&self) -> Observation {
        let second = self.now.as_secs();
        let has_failed = self.world.outage.contains(&second);
        Observation {
            has_answer: !(has_failed || self.uses("drop") || self.uses("late") && second >= 30),
            is_alone: has_failed,
            is_blocked: self.world.is_always_blocked || self.uses("closed") && second >= 20,
            loses_large_packets: self.uses("jumbo"),
            has_link: !(has_failed && self.world.loses_link),
            is_busy: second < self.world.busy_until,
        }
    }

    fn run_until(&mut self, second: u64) {
        while self.now.as_secs() < second {
            let seen = self.observation();
            if self.trial.next_probe(seen.is_busy).is_some_and(|due| due <= self.clock())
                && let Some(verdict) = self.trial.observe(seen, self.clock())
            {
                let word = match verdict {
                    TrialOutcome::Undo(undone) => format!("{:?}", undone.reason),
                    other => format!("{other:?}"),
                };
                self.log.push(format!("{word} {}", self.now.as_secs()));
                self.apply();
            }
            self.now += PAUSE;
        }
    }

    /// Runs until the machine is at rest, and returns the verdicts since the last call.
    fn verdicts(&mut self) -> String {
        self.run_until(self.now.as_secs() + 1000);
        assert_eq!(self.trial.next_probe(false), None, "it still probes");
        std::mem::take(&mut self.log).join(", ")
    }

    fn restart(&mut self) {
        self.trial = serde_json::from_slice(&serde_json::to_vec(&self.trial).unwrap()).unwrap();
        self.started = self.now;
        self.apply();
    }
}

fn outage(outage: std::ops::Range<u64>, loses_link: bool) -> World {
    World { outage, loses_link, ..World::default() }
}

#[test]
fn only_a_change_that_is_at_fault_stays_undone() {
    let calm = World::default;
    for (change, world, verdicts, result) in [
        ("a=2", calm(), "Confirmed 60", "a=2"),
        ("a=2", World { busy_until: 100, ..calm() }, "Confirmed 155", "a=2"),
        ("a=2", World { busy_until: 5000, ..calm() }, "Confirmed 655", "a=2"),
        ("a=drop b=1", calm(), "Silence 45, Refused 45", "a=1"),
        ("b=drop", calm(), "Silence 45, Refused 45", "a=1"),
        ("a=late", calm(), "Silence 75, Refused 75", "a=1"),
        ("a=closed", calm(), "Blocked 65, Refused 65", "a=1"),
        ("a=2", World { is_always_blocked: true, ..calm() }, "Confirmed 60", "a=2"),
        ("a=drop", World { is_alone: true, ..calm() }, "", "a=drop"),
        // The switch fails briefly, for longer, and for good.
        ("a=2", outage(0..40, false), "Confirmed 60", "a=2"),
        ("a=2", outage(0..50, false), "Silence 45, Redo 50, Confirmed 110", "a=2"),
        ("a=2", outage(0..70, false), "Silence 45, Redo 70, Confirmed 130", "a=2"),
        ("a=2", outage(0..300, true), "Silence 45, Redo 300, Confirmed 360", "a=2"),
        ("a=2", outage(0..5000, false), "Silence 45, Redo 90", "a=2"),
        ("a=2", outage(61..5000, false), "Confirmed 60", "a=2"),
        // It fails together with a harmful change.
        ("a=drop", outage(0..300, true), "Silence 45, Redo 300, Silence 345, Refused 346", "a=1"),
    ] {
        let mut machine = Machine::with(change, world);
        assert_eq!(machine.verdicts(), verdicts, "{change}");
        assert!(machine.has(result), "{change}: {verdicts}");
    }
}

#[test]
fn a_boot_undoes_as_little_as_brings_the_peers_back() {
    let calm = World::default;
    for (wanted, world, verdicts, result) in [
        ("a=1 f=1", calm(), "Confirmed 60", "a=1 f=1"),
        ("a=1 f=drop", calm(), "Silence 45, Refused 45", "a=1"),
        ("a=drop", calm(), "Silence 45, Refused 45", ""),
        ("a=drop f=1", calm(), "Silence 45, Silence 90, Refused 90", ""),
        ("f=closed", calm(), "Confirmed 60", "f=closed"),
        // The only peer has left.
        ("a=1 f=1", outage(0..5000, false), "Confirmed 60", "a=1 f=1"),
    ] {
        let mut machine = Machine::boot(wanted, world);
        assert_eq!(machine.verdicts(), verdicts, "{wanted}");
        assert!(machine.has(result), "{wanted}: {verdicts}");
        assert_eq!(machine.trial.has_undone_boot(), wanted != result);
    }
    // A later change does not put the entries of the boot at stake.
    let mut machine = Machine::boot("a=1", outage(10..5000, false));
    machine.run_until(5);
    machine.set("a=1 b=1");
    assert_eq!(machine.verdicts(), "Silence 55, Redo 100");
}

#[test]
fn undone_entries_are_tried_again_only_if_one_changes_or_the_operator_asks() {
    let mut machine = Machine::with("a=drop b=1", World::default());
    machine.verdicts();
    for (next, verdicts, result) in [
        ("a=drop b=1 c=1", "Confirmed 1060", "a=1 c=1"),
        // The same files again are the request.
        ("a=drop b=1 c=1", "Silence 2045, Refused 2045", "a=1 c=1"),
        ("a=drop b=1 c=drop", "Silence 3045, Refused 3045", "a=1 c=1"),
        ("a=2 b=1 c=drop", "Confirmed 4060", "a=2 b=1 c=1"),
        ("a=2 b=1 c=1", "", "a=2 b=1 c=1"),
    ] {
        machine.set(next);
        assert_eq!(machine.verdicts(), verdicts, "{next}");
        assert!(machine.has(result), "{next}");
        assert!(
            machine
                .trial
                .withheld()
                .values()
                .flatten()
                .all(|version| machine.trial.sources().contains(&version.source))
        );
    }
    assert_eq!((machine.trial.undone().count(), machine.trial.sources().len()), (0, 1));
}

#[test]
fn a_change_during_a_trial_applies_at_once() {
    for (first, second, next, verdicts, result) in [
        // Corrections.
        ("a=closed", 30, "a=2", "Confirmed 90", "a=2"),
        ("a=closed", 30, "a=1", "", "a=1"),
        ("a=closed", 30, "a=drop", "Silence 75, Refused 75", "a=1"),
        // The machine returns to the configuration before, and further only if that does not help.
        ("a=2", 10, "a=drop", "Silence 55, Refused 55", "a=2"),
        ("a=closed", 10, "a=closed b=1", "Blocked 65, Blocked 110, Refused 110", "a=1"),
    ] {
        let mut machine = Machine::with(first, World::default());
        machine.run_until(second);
        machine.set(next);
        assert!(machine.has(next));
        assert_eq!(machine.verdicts(), verdicts, "{first}, {next}");
        assert!(machine.has(result), "{first}, {next}");
    }
}

#[test]
fn a_restart_of_the_node_at_any_moment_changes_no_result() {
    for second in 0..130 {
        for (change, world, result) in [
            ("a=drop", World::default(), "a=1"),
            ("a=closed", World::default(), "a=1"),
            ("a=2", outage(0..5000, false), "a=2"),
        ] {
            let mut machine = Machine::with(change, world);
            machine.run_until(second);
            machine.restart();
            let verdicts = machine.verdicts();
            assert!(machine.has(result), "{change} with a restart at {second} s: {verdicts}");
        }
    }
}

#[test]
fn the_first_answer_ends_the_trial_of_a_network() {
    for (change, world, verdicts) in [
        ("a=2", World::default(), "Confirmed 0"),
        ("a=jumbo", World::default(), "LargePackets 0"),
        // Spanning tree blocks the port after the change, or after its undo.
        ("a=2", outage(0..30, false), "Confirmed 30"),
        ("a=drop", outage(45..75, false), "Silence 45, Refused 75"),
        ("a=2", outage(0..300, true), "Silence 45, Redo 300, Confirmed 300"),
    ] {
        let mut machine = Machine::new(Scope::Network, world);
        machine.set(change);
        assert_eq!(machine.verdicts(), verdicts, "{change}");
    }
}

#[test]
fn the_time_for_a_port_counts_from_the_return_of_its_link_and_has_an_end() {
    let timeout = |has_link: fn(u64) -> bool| {
        let mut port = PortTime::default();
        (0..1000).find(|second| port.is_over(Duration::from_secs(*second), has_link(*second)))
    };
    assert_eq!(timeout(|_| true), Some(45));
    assert_eq!(timeout(|_| false), Some(45));
    assert_eq!(timeout(|second| !(1..30).contains(&second)), Some(75));
    assert_eq!(timeout(|second| second % 4 == 0), Some(80));
}
