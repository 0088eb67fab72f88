use config::configuration::one_text;
use fabric::id::Hash;
use fabric::trust::{Head, KeyDir, SignedHead};
use model::foreign::once::Order;
use rollout::{Report, State, Step};

use super::*;

const X86: Arch = Arch::X86_64;
const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);
const MACHINES: &str = "\
    group.web.image = 'web'\n\
    group.gpu = {}\n\
    node.plain = {mac = '02:00:00:00:00:01'}\n\
    node.gpu = {mac = '02:00:00:00:00:02', group = 'gpu'}\n\
    node.pinned = {mac = '02:00:00:00:00:03', group = 'gpu', image = 'os@1'}\n\
    node.web = {mac = '02:00:00:00:00:04', group = 'web'}\n\
    node.disk = {mac = '02:00:00:00:00:05', image = 'local-disk'}\n";

/// A fabric with os@1 to os@3 and web@1. The first versions are released, and only os@2 exists for arm64.
struct Example {
    heads: Heads,
    settings: Settings,
    configuration: Configuration,
}

impl Example {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let mut heads = Heads::new(operator.trust_root());
        for (name, target) in [
            ("version/os/1/x86_64", "os@1"),
            ("version/os/2/x86_64", "os@2"),
            ("version/os/2/aarch64", "os@2 for arm"),
            ("version/os/3/x86_64", "os@3"),
            ("image/os/x86_64", "os@1"),
            ("version/web/1/x86_64", "web@1"),
            ("image/web/x86_64", "web@1"),
        ] {
            let head = Head { name: name.into(), generation: 1, target: Some(Hash::of(target.as_bytes())) };
            heads.merge(SignedHead::sign(&operator, &head).unwrap().bytes()).unwrap();
        }
        let settings = Settings { image: Some("os".into()), ..Settings::default_for_bare_switch("test") };
        let configuration = Configuration::read(&one_text(MACHINES), &settings).unwrap();
        Self { heads, settings, configuration }
    }

    fn chooser<'a>(&'a self, rollouts: &[(&'a str, &'a Rollout)]) -> Chooser<'a> {
        Chooser::new(&self.heads, &self.settings, &self.configuration, rollouts.iter().copied())
    }
}

#[test]
fn machines_that_boot_the_same_are_looked_up_once() {
    let booted = |count: usize| {
        let mut example = Example::new();
        let text = format!("{MACHINES}[node.'c[1-{count}]']\n[node.'w[1-{count}]']\ngroup = 'web'\n");
        example.configuration = Configuration::read(&one_text(&text), &example.settings).unwrap();
        crate::publish::booted(&example.chooser(&[]), &example.configuration).collect::<Vec<_>>()
    };
    assert!(booted(2).contains(&ObjectId(Hash::of(b"web@1"))));
    assert_eq!(booted(2), booted(200));
}

/// Returns a rollout from os@1 with the machine `plain`.
fn rollout(number: u32, to: &str, action: Action) -> Rollout {
    Rollout {
        id: number,
        number,
        action,
        image: "os".into(),
        from: "1".into(),
        to: to.into(),
        machines: vec![MAC.0],
        canary: 1,
        ..Rollout::default()
    }
}

fn answer(chooser: &Chooser<'_>, name: &str) -> String {
    let machine = BootingMachine { name: Some(name), mac: Some(MAC), from_firmware: false };
    let boot = chooser.next_boot(machine, X86).unwrap();
    assert!(boot.release.is_none_or(|release| release.0 == Hash::of(boot.image.as_bytes())), "{boot:?}");
    format!("{}: {}", boot.image, boot.reason)
}

#[test]
fn an_order_comes_before_a_pin_that_before_the_newest_rollout_and_that_before_the_released_version() {
    let example = Example::new();
    assert_eq!(answer(&example.chooser(&[]), "plain"), "os@1: the released version");

    let all = rollout(1, "2", Action::Finished);
    let gpu = rollout(2, "3", Action::Finished);
    let chooser = example.chooser(&[(ALL, &all), ("gpu", &gpu)]);
    for (name, expected) in [
        ("plain", "os@2: the finished rollout of all"),
        ("unlisted", "os@2: the finished rollout of all"),
        ("gpu", "os@3: the finished rollout of gpu"),
        ("pinned", "os@1: pinned in the configuration"),
        ("web", "web@1: the released version"),
        ("disk", "local-disk: pinned in the configuration"),
    ] {
        assert_eq!(answer(&chooser, name), expected);
    }
    let orders = [(once::head("pinned"), Order { id: Hash::of(b""), image: "local-disk".into() })].into();
    assert_eq!(answer(&chooser.with_orders(&orders), "pinned"), "local-disk: an order to boot once");

    let newer = rollout(3, "2", Action::Finished);
    let chooser = example.chooser(&[(ALL, &newer), ("gpu", &gpu)]);
    assert_eq!(answer(&chooser, "gpu"), "os@2: the finished rollout of all");
}

#[test]
fn the_possible_boots_are_those_that_some_step_leads_to() {
    let example = Example::new();
    let open = rollout(1, "2", Action::Go);
    let mut reached = Vec::new();
    for state in [State::Staged, State::Restarting] {
        let step = Step { rollout: open.id, state, ..Step::default() };
        let steps = [(MAC.0, Report { step, is_confirmed: true })].into();
        let chooser = example.chooser(&[(ALL, &open)]).with_steps(&steps);
        reached
            .push(chooser.next_boot(BootingMachine { mac: Some(MAC), ..Default::default() }, X86).unwrap());
    }
    assert_eq!(example.chooser(&[(ALL, &open)]).possible_boots(None, X86), reached);
}

#[test]
fn a_rollout_of_a_version_that_is_missing_does_not_count() {
    let example = Example::new();
    let removed = rollout(1, "9", Action::Finished);
    assert_eq!(answer(&example.chooser(&[(ALL, &removed)]), "plain"), "os@1: the released version");

    let on_arm = |to| {
        let finished = rollout(1, to, Action::Finished);
        example.chooser(&[(ALL, &finished)]).next_boot(BootingMachine::default(), Arch::Aarch64)
    };
    assert_eq!(on_arm("2").unwrap().release, Some(ObjectId(Hash::of(b"os@2 for arm"))));
    assert!(on_arm("3").unwrap_err().to_string().contains("has no released version for aarch64"));
}

#[test]
fn a_fabric_without_an_image_boots_nothing() {
    let example = Example { settings: Settings::default_for_bare_switch("test"), ..Example::new() };
    let error = example.chooser(&[]).next_boot(BootingMachine::default(), X86).unwrap_err();
    assert!(error.to_string().contains("the fabric has no image"), "{error}");
}

#[test]
fn machines_that_boot_the_same_for_the_same_reason_are_one_share() {
    let example = Example::new();
    let open = rollout(1, "2", Action::Go);
    let chooser = example.chooser(&[("gpu", &open)]);
    let cohorts = |group| {
        let describe = |cohort: &Cohort| {
            let images: Vec<&str> = cohort.boots.iter().map(|boot| boot.image.as_str()).collect();
            format!("{}: {}", cohort.names(), images.join(" "))
        };
        chooser.cohorts(group, X86).iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(cohorts("gpu"), ["pinned: os@1", "gpu: os@1 os@2"]);
    assert_eq!(
        cohorts(ALL),
        [
            "disk: local-disk",
            "pinned: os@1",
            "gpu: os@1 os@2",
            "plain and unlisted machines: os@1",
            "web: web@1"
        ]
    );
}
