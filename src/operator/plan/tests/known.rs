//! Known and unknown machines: who is accepted, and what an unknown machine does not get.

use config::configuration::layer::Restart;
use config::known::is_accepted;
use fabric::trust::{Arch, Release};
use linux::mac::Mac;
use model::foreign;
use model::kernel_cmdline::value::default_name;
use rollout::ALL;

use super::bench::{BY_LIST, Bench, EVERY, listing, node_id, set_config};
use crate::choice::BootingMachine;
use crate::cold_start::{ColdStart, Withheld};
use crate::machines::Machine;
use crate::members::WaitingStatus;
use crate::plan::plan;
use crate::request::Request;
use crate::versions;

const UNLISTED: Mac = Mac([2, 0, 0, 0, 0, 9]);
const SCRATCH: &str = "all.scratch.a = {disks = 'all', mount = '/a'}";
const PASSWORD: &str = "node.m1.users.ann.password-hash = '$6$salt$hash'";

/// Returns a bench with the third-party image `installer`, on which an unlisted machine runs too.
fn with_unlisted(top: &str) -> Bench {
    let mut bench = Bench::new(top);
    let mut release =
        Release { name: "installer".into(), kernel_version: foreign::MARK.into(), ..bench.release("1") };
    bench.sign(|signer| versions::add(signer, &mut release).map(drop));
    let unlisted = Machine { name: default_name(UNLISTED), mac: Some(UNLISTED), ..bench.machines[0].clone() };
    bench.machines.push(unlisted);
    bench
}

/// Returns a configuration that lists m2 to m4, and begins with `top`.
fn text(top: &str) -> String {
    format!("{top}\nnode.m1.mac = '02:00:00:00:00:01'\n{}", listing("", &EVERY[1..]))
}

/// Carries out `request`, and returns its notes.
fn notes(bench: &Bench, request: Request) -> String {
    let notes = plan(&bench.view(&bench.fabric()), &bench.author(), request.clone()).notes;
    bench.run(request).unwrap();
    notes.iter().map(|note| format!("{note}\n")).collect()
}

/// Returns the image that the unlisted machine boots next, and what it does not get.
fn prospect(bench: &Bench) -> (String, Vec<Withheld>) {
    let fabric = bench.fabric();
    let view = bench.view(&fabric);
    let choices = view.choices().unwrap();
    let machine = BootingMachine { mac: Some(UNLISTED), ..BootingMachine::default() };
    let boot = choices.chooser().next_boot(machine, Arch::X86_64).unwrap();
    let unlisted = [Machine { mac: Some(UNLISTED), ..Machine::default() }];
    (boot.image, ColdStart::of(choices).prospects(&unlisted, &view).remove(0).withheld)
}

#[test]
fn a_configuration_for_known_machines_names_and_accepts_those_that_run() {
    for (top, accepts) in [
        ("all.image = 'installer'", true),
        ("all.kernel-args = 'bootfabric.disk=serial:A'", true),
        (SCRATCH, true),
        (PASSWORD, true),
        ("all.image = 'local-disk'", false),
        ("node.m1.image = 'installer'", false),
        ("strangers = 'yes'\nall.image = 'installer'", false),
    ] {
        let bench = with_unlisted("");
        let notes = notes(&bench, Request::SetConfig(Box::new(set_config(&text(top), &[]))));
        assert_eq!(notes.contains("running: node-020000000009\n"), accepts, "{top}: {notes}");
        assert_eq!(is_accepted(&bench.fabric().heads, UNLISTED), accepts, "{top}");
        assert_eq!(prospect(&bench).1, [], "{top}");
    }
}

#[test]
fn an_unknown_machine_boots_the_default_image_until_it_is_accepted() {
    let mut bench = with_unlisted("");
    bench.machines[4].is_online = false;
    bench.set(&text("all.image = 'installer'"), &[]).unwrap();
    assert_eq!(prospect(&bench), ("os@1".to_owned(), vec![Withheld::Image("installer".into())]));
    let fabric = bench.fabric();
    assert!(ColdStart::of(&fabric.choices().unwrap()).in_use(None).contains(&bench.id("1").unwrap()));

    bench.run(Request::Admit { machine: Some(default_name(UNLISTED)), name: None, replace: false }).unwrap();
    assert_eq!(prospect(&bench), ("installer@1".to_owned(), Vec::new()));
}

#[test]
fn a_version_that_installs_accepts_machines_only_in_a_command_that_asks() {
    let with_version = || {
        let bench = with_unlisted("");
        let mut release = Release { cmdline: "bootfabric.disk=serial:A".into(), ..bench.release("4") };
        bench.sign(|signer| versions::add(signer, &mut release).map(drop));
        bench
    };
    let bench = with_version();
    let release = Request::Release {
        selector: "os@4".into(),
        for_all: false,
        accepts_new_ids: false,
        allowed: Vec::new(),
    };
    let effects = bench.run(release).unwrap();
    assert!(effects[0].starts_with("node-020000000009: an unknown machine does not get"), "{effects:?}");
    assert_eq!(prospect(&bench).1, [Withheld::Installation]);

    let bench = with_version();
    assert_eq!(bench.start(ALL, "4", Restart::Kexec).unwrap(), [""; 0]);
    assert!(is_accepted(&bench.fabric().heads, UNLISTED));
}

/// Returns a private fabric with the configuration `text`, in which m1 and the unlisted machine wait.
fn with_waiting(text: &str) -> Bench {
    let mut bench = Bench::new(BY_LIST);
    bench.machines.clear();
    bench.set(text, &[]).unwrap();
    for (name, mac) in [("m1", Mac([2, 0, 0, 0, 0, 1])), ("laptop", UNLISTED)] {
        let address = [10, 77, 0, 100 + mac.0[5]].into();
        bench.waiting.push(WaitingStatus {
            node: node_id(name),
            name: name.into(),
            mac: mac.to_string(),
            address,
            refusal: None,
        });
    }
    bench
}

#[test]
fn admitting_all_skips_an_unknown_machine_if_any_is_listed_or_there_is_a_secret() {
    let all = || Request::Admit { machine: None, name: None, replace: false };
    for (text, is_admitted, is_known) in [
        ("", true, true),
        (SCRATCH, true, false),
        (&text(""), false, false),
        (&text("strangers = 'yes'"), true, true),
    ] {
        let bench = with_waiting(text);
        assert_eq!(notes(&bench, all()).contains("laptop is not admitted"), !is_admitted, "{text}");
        let heads = bench.fabric().heads;
        assert!(heads.admits(node_id("m1")), "{text}");
        assert_eq!(
            (heads.admits(node_id("laptop")), is_accepted(&heads, UNLISTED)),
            (is_admitted, is_known),
            "{text}"
        );
    }
    assert!(with_waiting("all.users.ann.password-hash = '$6$salt$hash'").run(all()).is_err());
}

#[test]
fn admitting_a_machine_by_name_accepts_it_until_it_is_revoked() {
    let mut bench = with_waiting(&text(SCRATCH));
    bench
        .run(Request::Admit { machine: Some("laptop".into()), name: Some("guest".into()), replace: false })
        .unwrap();
    assert_eq!(prospect(&bench).1, []);
    bench.waiting.clear();
    bench.run(Request::RevokeMember { member: "guest".into() }).unwrap();
    assert_eq!(prospect(&bench).1, [Withheld::DiskEntries]);
}
