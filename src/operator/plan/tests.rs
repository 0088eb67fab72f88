//! Tables of changes, and what their plans say. The model test in `tests/sequences` tries them in sequence.

use config::configuration::one_text;
use config::list::Secret;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Arch, Head, KeyDir, Operator, Release, RootFormat, RootMode, Settings};
use linux::mac::Mac;
use rollout::operator::{Amount, Change as RolloutChange};
use rollout::{ALL, RestartBy, Rollout, State};
use tempfile::TempDir;

use super::participants::Participants;
use super::reboot::Reboot;
use super::rollouts::{Request, Start};
use super::simple::Dhcp;
use super::*;
use crate::cold_start::{ObstacleKind, Service, report};
use crate::machines::{Machine, Stage, System};
use crate::marks::Kind;
use crate::publish::{Fabric, Moment, Retention, publish};
use crate::versions;
use crate::view::{Lookups, Observed};

/// A fabric with os@1 to os@3, of which the first is released. m1 to m4 run it, and the last two are the group `gpu`.
struct Bench {
    store: Store,
    operator: Operator,
    machines: Vec<Machine>,
    sight: Sight,
    _directory: TempDir,
}

/// Returns a configuration that begins with `top`, and lists the machines with these `numbers`.
fn listing(top: &str, numbers: &[u8]) -> String {
    let mut text = format!("{top}\n");
    for number in numbers {
        text.push_str(&format!("[node.m{number}]\nmac = '02:00:00:00:00:0{number}'\n"));
        text.push_str(&format!("uuid = '4c4c4544-0042-4d10-8056-b4c04f4d370{number}'\n"));
        if *number > 2 && top.contains("group.gpu") {
            text.push_str("group = 'gpu'\n");
        }
    }
    text
}

const LISTED_ONLY: &str = "strangers = 'no'\ngroup.gpu = {}";
const BY_LIST: &str = "admit = 'listed'";
const EVERY: &[u8] = &[1, 2, 3, 4];

impl Bench {
    fn new(top: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(&directory.path().join("store"), options).unwrap();
        let mut bench =
            Self { store, operator, machines: Vec::new(), sight: Sight::Current, _directory: directory };
        let settings =
            Settings { private: top.contains(BY_LIST), ..Settings::default_for_bare_switch("test") };
        bench.sign(|signer| signer.settings(&settings));
        for version in ["1", "2", "3"] {
            bench.sign(|signer| versions::add_with(signer, &mut bench.release(version), true).map(drop));
        }
        bench.set(&listing(top, EVERY), &[]).unwrap();
        for number in EVERY {
            bench.machines.push(Machine {
                name: format!("m{number}"),
                mac: Some(Mac([2, 0, 0, 0, 0, *number])),
                address: Some([10, 77, 0, 100 + number].into()),
                stage: Stage::Running,
                is_online: true,
                ..Machine::default()
            });
        }
        bench.run_everywhere("1");
        bench
    }

    fn release(&self, version: &str) -> Release {
        let blob = self.store.add_bytes(version.as_bytes()).unwrap();
        Release {
            name: "os".into(),
            version: version.into(),
            generation: 1,
            arch: Arch::X86_64,
            kernel: blob,
            kernel_version: "6.1".into(),
            first_stage: blob,
            root: blob,
            root_format: RootFormat::Squashfs,
            loaders: Vec::new(),
            cmdline: String::new(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 1,
        }
    }

    fn fabric(&self) -> Fabric {
        Fabric::of(self.store.clone(), self.operator.trust_root()).unwrap()
    }

    fn id(&self, version: &str) -> Option<ObjectId> {
        self.fabric().heads.object(&Head::version("os", version, Arch::X86_64))
    }

    fn run_everywhere(&mut self, version: &str) {
        let system = System {
            image: "os".into(),
            version: version.into(),
            release: self.id(version),
            is_partial: false,
        };
        for machine in &mut self.machines {
            machine.system = Some(system.clone());
        }
    }

    fn sign(&self, sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<()>) {
        let fabric = self.fabric();
        let mut signer = Signer::new(&fabric, &self.operator);
        sign(&mut signer).unwrap();
        publish(&self.store, fabric.trust_root, &signer.publication).unwrap();
    }

    fn view<'a>(&self, fabric: &'a Fabric) -> View<'a> {
        let mut rollouts = fabric.rollout_statuses(&[]);
        for status in &mut rollouts {
            for (listed, mac) in status.machines.iter_mut().zip(&status.rollout.machines) {
                let system = self
                    .machines
                    .iter()
                    .find(|it| it.mac == Some(Mac(*mac)))
                    .and_then(|it| it.system.as_ref());
                if system.is_some_and(|system| system.version == status.rollout.to) {
                    listed.state = State::Settled;
                }
            }
        }
        let lookups = Lookups {
            defects: Box::new(|_, settings| {
                settings.arguments.contains("init=").then(|| "there is no such init".to_owned())
            }),
            log: Box::new(|| fabric.logged_configurations()),
        };
        let laptop = Machine { name: "laptop".into(), stage: Stage::Operator, ..Machine::default() };
        let machines = [laptop].into_iter().chain(self.machines.clone()).collect();
        let observed = Observed { sight: self.sight, machines, rollouts };
        View::new(fabric, fabric.choices(), observed, lookups, Moment::now())
    }

    /// Publishes a plan, and returns its effects in words.
    fn run(
        &self,
        plan: impl FnOnce(&View<'_>, &Operator) -> anyhow::Result<Plan>,
    ) -> anyhow::Result<Vec<String>> {
        let fabric = self.fabric();
        let plan = plan(&self.view(&fabric), &self.operator)?;
        publish(&self.store, fabric.trust_root, plan.publication())?;
        Ok(plan.effects.iter().map(ToString::to_string).collect())
    }

    fn set(&self, text: &str, allowed: &[Harm]) -> anyhow::Result<Vec<String>> {
        self.run(|view, operator| {
            let subnet = &view.choices()?.settings;
            let files = one_text(text);
            let configuration = Arc::new(Configuration::read(&files, subnet).unwrap());
            let new_secret = Secret::generate()?;
            let request =
                configure::Request { files, configuration, subnet, settles: false, new_secret, allowed };
            Ok(configure::set(view, operator, request)?.plan)
        })
    }

    fn start(&self, group: &str, version: &str, restart: RestartBy) -> anyhow::Result<Vec<String>> {
        self.run(|view, operator| {
            let rollout =
                Rollout { image: "os".into(), to: version.into(), canary: 1, restart, ..Rollout::default() };
            let request = Request {
                group,
                rollout,
                wave: Amount::Count(1),
                max_down: Amount::Count(1),
                all_off: false,
            };
            Start::new(view, &Participants::of(view, "os", group)?, request)?.sign(view, operator, &[])
        })
    }

    /// Finishes the rollout of `group`, and returns the reasons to ask first.
    fn finish(&self, group: &str) -> Vec<String> {
        let mut notes = Vec::new();
        let finish = |view: &View<'_>, operator: &Operator| {
            let known = rollouts::select(&view.rollouts, Some(group))?;
            let changed = rollouts::change(view, operator, known, &[RolloutChange::Finish], &[])?;
            notes = changed.notes;
            Ok(changed.plan)
        };
        self.run(finish).unwrap();
        notes
    }

    fn roll_out(&mut self, group: &str, version: &str) {
        self.start(group, version, RestartBy::Kexec).unwrap();
        self.run_everywhere(version);
        assert_eq!(self.finish(group), [""; 0]);
    }

    fn remove(&self, version: &str, force: bool) -> anyhow::Result<Vec<String>> {
        self.run(|view, operator| Ok(images::remove(view, operator, &format!("os@{version}"), force)?.0))
    }

    fn keep_one(&self) -> Vec<&'static str> {
        let rule: Retention = "1".parse().unwrap();
        self.run(|view, operator| Ok(retire::set_rule(view, operator, rule, None)?.plan)).unwrap();
        ["1", "2", "3"].into_iter().filter(|version| self.id(version).is_some()).collect()
    }

    fn reboot(&self, names: &[&str]) -> anyhow::Result<Vec<String>> {
        self.run(|view, operator| {
            let boots = view.machines.iter().filter_map(|machine| Some((machine.mac?, 1))).collect();
            let rollout =
                Reboot::of(view, names, None)?.rollout(view, Rollout::default(), &boots, Amount::Count(1))?;
            reboot::start(view, operator, &rollout, &[])
        })
    }

    /// Returns what `status` reports, each with the number of its machines.
    fn reported(&self) -> Vec<(ObstacleKind, usize)> {
        let fabric = self.fabric();
        let view = self.view(&fabric);
        let prospects =
            ColdStart::of(view.choices().unwrap()).prospects(&view.machines, &view.lookups.defects);
        let findings = report(&view.machines, &prospects, Service::default());
        findings.iter().map(|finding| (finding.obstacle.kind(), finding.machines.len())).collect()
    }

    fn key_of(&self, machine: &str) -> Option<fabric::id::Hash> {
        self.fabric().heads.get(&Head::member(&config::list::member_name(machine)))?.head.target
    }
}

/// Returns the harms for which a plan was refused.
fn harms(result: anyhow::Result<Vec<String>>) -> Vec<Harm> {
    match result.map_err(anyhow::Error::downcast) {
        Ok(_) => Vec::new(),
        Err(Ok(Refused::Harm { harms, .. })) => harms.into_iter().collect(),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn wrong_files_are_refused_by_their_harm() {
    use Harm::{LosingMachines, Unbootable};
    let small_pool = "subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.103'";
    let wrong_mac = listing(LISTED_ONLY, &[1, 2, 3]) + "[node.m4]\nmac = '02:00:00:00:01:04'\n";
    let renamed = |top| listing(top, EVERY).replace("node.m", "node.n");
    for (before, after, expected) in [
        (LISTED_ONLY, String::new(), vec![LosingMachines]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1]), vec![LosingMachines]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1, 2]), vec![LosingMachines]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1, 3]), vec![]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1, 2, 3]), vec![]),
        (LISTED_ONLY, wrong_mac, vec![Unbootable]),
        (LISTED_ONLY, renamed(LISTED_ONLY), vec![]),
        ("", listing("all.kernel-args = 'init=/nope'", EVERY), vec![Unbootable]),
        ("", listing("all.image = 'os@9'", EVERY), vec![Unbootable]),
        ("", listing(small_pool, EVERY), vec![Unbootable]),
        (BY_LIST, listing(BY_LIST, &[]), vec![LosingMachines]),
        (BY_LIST, listing("", EVERY), vec![Unbootable]),
        (BY_LIST, renamed(BY_LIST), vec![LosingMachines]),
        (BY_LIST, listing(BY_LIST, &[1, 2, 3]), vec![]),
    ] {
        let bench = Bench::new(before);
        assert_eq!(harms(bench.set(&after, &[])), expected, "{after}");
        assert_eq!(harms(bench.set(&after, &expected)), [], "{after}");
    }
}

#[test]
fn other_hardware_is_a_replacement_only_for_a_few_machines_that_are_offline() {
    for top in [LISTED_ONLY, BY_LIST] {
        let mut bench = Bench::new(top);
        // DHCP would still recognise a machine by its UUID. The list needs both.
        let right = listing(top, EVERY).replace("uuid", if top == BY_LIST { "uuid" } else { "# uuid" });
        let one = right.replace("00:00:01", "00:01:01");
        assert_eq!(harms(bench.set(&one, &[])), [Harm::Unbootable], "{top}");
        for machine in &mut bench.machines {
            machine.is_online = false;
        }
        let all = right.replace("02:00:00", "02:00:01");
        assert_eq!(harms(bench.set(&all, &[])), [Harm::LosingMachines], "{top}");
        assert_eq!(bench.set(&one, &[]).unwrap(), [""; 0], "{top}");
        assert_eq!(bench.reported(), [], "{top}");
    }
}

#[test]
fn renaming_is_no_harm_for_machines_with_a_uuid_or_a_membership_by_hand() {
    let by_uuid = listing(LISTED_ONLY, EVERY).replace("mac = ", "# ");
    let bench = Bench::new(LISTED_ONLY);
    bench.set(&by_uuid, &[]).unwrap();
    assert_eq!(bench.set(&by_uuid.replace("node.m", "node.n"), &[]).unwrap(), [""; 0]);

    let bench = Bench::new(BY_LIST);
    let key = |name: &str| (name.to_owned(), fabric::id::NodeId(fabric::id::Hash::of(name.as_bytes())));
    bench.run(|view, operator| simple::admit(view, operator, &["m1", "m2", "m3", "m4"].map(key))).unwrap();
    bench.set(&listing("", EVERY), &[]).unwrap();
    assert_eq!(bench.set(&listing("", EVERY).replace("node.m", "node.n"), &[]).unwrap(), [""; 0]);
}

#[test]
fn machines_that_have_left_need_no_address() {
    let mut bench = Bench::new("");
    bench.set(&listing("", &[1, 2]), &[]).unwrap();
    for machine in &mut bench.machines[2..] {
        machine.is_online = false;
    }
    let small_pool = listing("subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.102'", &[1, 2]);
    assert_eq!(bench.set(&small_pool, &[]).unwrap(), [""; 0]);
    bench.machines[2].is_online = true;
    assert_eq!(bench.reported(), [(ObstacleKind::PoolTooSmall, 3)]);
}

#[test]
fn a_pool_is_too_small_also_for_machines_that_no_node_has_seen() {
    let mut bench = Bench::new("");
    bench.machines.clear();
    bench.sight = Sight::NoNode;
    let small_pool = listing("subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.102'", EVERY);
    assert_eq!(harms(bench.set(&small_pool, &[])), [Harm::Unbootable]);
    bench.sight = Sight::Current;
    bench.set(&small_pool, &[]).unwrap();
    assert_eq!(bench.reported(), [(ObstacleKind::PoolTooSmall, 4)]);
}

#[test]
fn another_uuid_for_a_running_member_is_named() {
    let effects = Bench::new(BY_LIST).set(&listing(BY_LIST, EVERY).replace("4d3701", "4d3709"), &[]).unwrap();
    assert_eq!(effects, ["m1 would be admitted by the list only if the new `uuid` is right"]);
}

#[test]
fn only_machines_in_service_make_a_harm() {
    let off = |mark| Machine { mark, is_online: false, ..Machine::default() };
    for (sight, seen, is_refused) in [
        (Sight::Current, Some(off(None)), true),
        (Sight::Current, Some(off(Some(Kind::Off))), false),
        (Sight::Current, Some(off(Some(Kind::Repair))), false),
        (Sight::Current, None, false),
        (Sight::NoMachines, None, false),
        (Sight::NoNode, None, true),
        (Sight::CutOff, None, true),
    ] {
        let mut bench = Bench::new(LISTED_ONLY);
        bench.sight = sight;
        bench.machines.retain(|_| seen.is_some());
        for (machine, seen) in bench.machines.iter_mut().zip(seen.iter().cycle()) {
            machine.mark = seen.mark;
            machine.is_online = seen.is_online;
        }
        assert_eq!(!harms(bench.set("", &[])).is_empty(), is_refused, "{sight:?} {seen:?}");
    }
}

#[test]
fn a_dropped_machine_is_named_and_then_reported() {
    let mut bench = Bench::new(LISTED_ONLY);
    assert_eq!(bench.reported(), []);
    let effects = bench.set(&listing(LISTED_ONLY, &[1, 2, 3]), &[]).unwrap();
    assert!(matches!(&effects[..], [one] if one.starts_with("m4 would count as unlisted")), "{effects:?}");
    assert_eq!(bench.reported(), [(ObstacleKind::NotListed, 1)]);
    assert_eq!(harms(bench.reboot(&["m4"])), [Harm::Unbootable]);
    bench.machines[3].is_online = false;
    assert_eq!(bench.reported(), []);
}

#[test]
fn the_right_files_bring_the_keys_back() {
    let other_hardware = listing(BY_LIST, EVERY).replace("4d3701", "4d3709");
    for (wrong, right, returns) in [
        (listing(BY_LIST, &[]), listing(BY_LIST, EVERY), true),
        (String::new(), listing(BY_LIST, EVERY), true),
        (listing(BY_LIST, &[]), other_hardware, false),
        // The way to replace all keys after a theft.
        (listing("", EVERY), listing(BY_LIST, EVERY), false),
    ] {
        let bench = Bench::new(BY_LIST);
        for _ in 0..2 {
            let key = bench.key_of("m1");
            bench.set(&wrong, Harm::ALL).unwrap();
            assert_eq!(bench.key_of("m1"), None);
            bench.set(&right, &[]).unwrap();
            assert!(bench.key_of("m1").is_some());
            assert_eq!(bench.key_of("m1") == key, returns, "{wrong}");
            let fabric = bench.fabric();
            assert!(configure::is_in_force(&fabric.heads, &fabric.choices().unwrap().configuration));
            if !returns {
                break;
            }
        }
    }
}

#[test]
fn a_revoked_key_does_not_return() {
    let bench = Bench::new(BY_LIST);
    let key = bench.key_of("m1");
    let names = ["m1".to_owned(), "m1.listed".to_owned()];
    bench.run(|view, operator| simple::revoke(view, operator, &names)).unwrap();
    bench.set(&listing(BY_LIST, &[2, 3, 4]), &[]).unwrap();
    let by_hand = [("m1".to_owned(), fabric::id::NodeId(fabric::id::Hash::of(b"key")))];
    bench.run(|view, operator| simple::admit(view, operator, &by_hand)).unwrap();
    bench.set(&listing(BY_LIST, EVERY), &[]).unwrap();
    assert!(bench.key_of("m1").is_some_and(|new| Some(new) != key));
}

#[test]
fn the_first_version_retires_and_the_way_back_stays() {
    let mut bench = Bench::new("");
    bench.roll_out(ALL, "2");
    bench.roll_out(ALL, "3");
    let fabric = bench.fabric();
    assert_eq!(ColdStart::of(&fabric.choices().unwrap()).in_use(None), [bench.id("3").unwrap()].into());
    assert_eq!(bench.keep_one(), ["2", "3"]);
    assert_eq!(bench.fabric().heads.object(&Head::image("os", Arch::X86_64)), bench.id("3"));
    assert_eq!(bench.remove("2", false).unwrap(), ["m[1-4] would have no way back to os@2"]);
}

#[test]
fn what_an_earlier_configuration_needs_stays_until_it_leaves_the_log() {
    for is_pin in [true, false] {
        let mut bench = Bench::new(if is_pin { "group.gpu.image = 'os@2'" } else { "group.gpu = {}" });
        if !is_pin {
            bench.roll_out("gpu", "2");
            bench.run_everywhere("1");
        }
        for number in 0..model::settings::MAX_EARLIER {
            assert_eq!(bench.keep_one(), ["1", "2", "3"]);
            assert_eq!(bench.fabric().rollouts().is_empty(), is_pin);
            bench.set(&listing(&format!("# {number}"), EVERY), &[]).unwrap();
        }
        assert_eq!(bench.keep_one(), ["1", "3"]);
        assert_eq!(bench.fabric().rollouts(), []);
    }
}

#[test]
fn the_right_files_bring_back_a_build_that_has_lost_its_name() {
    let bench = Bench::new("group.gpu = {}");
    let build = bench.id("2");
    let pinning = listing("group.gpu.image = 'os@2'", EVERY);
    let fabric = bench.fabric();
    let (removal, _) = images::remove(&bench.view(&fabric), &bench.operator, "os@2", false).unwrap();
    bench.set(&pinning, &[]).unwrap();
    let mut both_sides = bench.store.signed_heads().unwrap();
    both_sides.extend(removal.publication().heads.iter().map(|head| head.clone().into()));
    bench.store.keep_signed_heads(&both_sides).unwrap();
    let change = bench.fabric().heads.lost().next().unwrap().basis.change.to_string();
    bench.run(|view, operator| simple::keep_change(view, operator, &change, &[])).unwrap();
    assert_eq!(bench.id("2"), None);

    for wrong in ["group.gpu = {}", "# Again.\ngroup.gpu = {}"] {
        bench.set(&listing(wrong, EVERY), &[]).unwrap();
        bench.keep_one();
    }
    bench.set(&pinning, &[]).unwrap();
    let meant = model::builds::meant(&bench.fabric().heads, Head::CONFIG, "os", "2", Arch::X86_64);
    assert_eq!(meant, build.map(model::builds::Meant::Release));
}

#[test]
fn a_version_that_a_machine_loads_needs_force() {
    let mut bench = Bench::new("");
    bench.run_everywhere("2");
    bench.machines.truncate(1);
    bench.machines[0].stage = Stage::Booting;
    let error = bench.remove("2", false).unwrap_err().to_string();
    assert!(error.contains("booting os@2") && error.contains("m1") && error.contains("--force"), "{error}");
    bench.remove("2", true).unwrap();
    assert_eq!(bench.reported(), [(ObstacleKind::Stranded, 1)]);
}

#[test]
fn a_way_back_outranks_a_removal_that_its_signer_has_not_seen() {
    let mut bench = Bench::new("");
    bench.roll_out(ALL, "2");
    let old = bench.id("1");
    let fabric = bench.fabric();
    let view = bench.view(&fabric);
    let (removal, _) = images::remove(&view, &bench.operator, "os@1", false).unwrap();
    let view = bench.view(&fabric);
    let back = rollouts::back(&view, &bench.operator, &view.rollouts[0], None, &[]).unwrap().plan;
    let mut heads = fabric.heads.clone();
    for head in removal.publication().heads.iter().chain(&back.publication().heads) {
        let _ = heads.merge(head);
    }
    let name = Head::version("os", "1", Arch::X86_64);
    assert_eq!((heads.object(&name), heads.lost_of(&name).len()), (old, 1));
}

#[test]
fn no_machine_reboots_into_nothing() {
    let bench = Bench::new("");
    let effects = bench.run(|view, operator| simple::dhcp(view, operator, Dhcp::Stop)).unwrap();
    assert!(matches!(&effects[..], [one] if one.contains("m[1-4] would get no answer")), "{effects:?}");
    assert_eq!(harms(bench.reboot(&["m1"])), [Harm::Unbootable]);
    assert_eq!(harms(bench.start(ALL, "2", RestartBy::Firmware)), [Harm::Unbootable]);
    assert_eq!(harms(bench.start(ALL, "2", RestartBy::Kexec)), []);

    let bench = Bench::new("");
    bench.remove("1", true).unwrap();
    assert_eq!(bench.reported(), [(ObstacleKind::NoVersion, 4)]);
    assert_eq!(harms(bench.reboot(&["m1"])), [Harm::Unbootable]);
    let fabric = bench.fabric();
    let cycle = |allowed| reboot::power_cycle(&bench.view(&fabric), &["m2".to_owned()], allowed);
    assert!(cycle(&[]).is_err() && cycle(&[Harm::Unbootable]).is_ok());
}

#[test]
fn a_harm_that_was_allowed_for_one_rollout_is_refused_for_the_next() {
    let mut bench = Bench::new("");
    bench.roll_out(ALL, "2");
    bench
        .run(|view, operator| Ok(rollouts::back(view, operator, &view.rollouts[0], None, &[])?.plan))
        .unwrap();
    bench.set(&listing("all.kernel-args = 'init=/missing'", EVERY), &[Harm::Unbootable]).unwrap();
    assert_eq!(harms(bench.start(ALL, "3", RestartBy::Kexec)), [Harm::Unbootable]);
}

#[test]
fn a_machine_reboots_into_another_build_with_the_name_of_its_own() {
    let mut bench = Bench::new("group.gpu = {}");
    let first = bench.machines[0].clone();
    bench.run_everywhere("3");
    bench.machines[0] = first;
    bench.remove("3", true).unwrap();
    let mut again = Release { memory_needed_mib: 2, ..bench.release("3") };
    bench.sign(|signer| versions::add_with(signer, &mut again, true).map(drop));
    bench.set(&listing("group.gpu.kernel-args = 'init=/missing'", EVERY), &[Harm::Unbootable]).unwrap();
    let error = bench.start(ALL, "3", RestartBy::Kexec).unwrap_err().to_string();
    assert!(error.contains("m[3-4] would reboot, and would fail to start"), "{error}");
}

#[test]
fn a_marked_machine_fails_no_command() {
    let mut bench = Bench::new("");
    bench.start(ALL, "2", RestartBy::Kexec).unwrap();
    let broken = Machine { is_online: false, mark: Some(Kind::Repair), ..bench.machines[3].clone() };
    bench.run_everywhere("2");
    bench.machines[3] = broken;
    assert_eq!(bench.finish(ALL), [""; 0]);

    bench
        .run(|view, operator| Ok(rollouts::back(view, operator, &view.rollouts[0], None, &[])?.plan))
        .unwrap();
    let (_, back) = bench.fabric().rollouts().remove(0);
    assert_eq!((back.machines.len(), back.skipped), (4, [3].into()));
    bench.run_everywhere("1");
    bench.finish(ALL);

    assert!(bench.reboot(&["m4"]).unwrap_err().to_string().contains("do not run a node: m4"));
    bench.reboot(&["m1", "m4"]).unwrap();
    assert_eq!(bench.fabric().rollouts()[0].1.machines, [[2, 0, 0, 0, 0, 1]]);
}
