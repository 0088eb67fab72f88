//! What a reader does on the page, with the real model and server and simulated machines.

use anyhow::ensure;
use fleet::facts::{BootStage, Facts, MachineStatus};
use serde_json::json;
use testkit::link::Link;
use tokio::runtime::Runtime;

use super::browser::Browser;
use super::simulated::{debian, fabric, machine, serve};

/// Returns six machines whose names, addresses and racks begin like those of others.
fn similar() -> Facts {
    let all = [
        ("n1", 101, "r1"),
        ("n2", 102, "r1"),
        ("n3", 103, "r1"),
        ("n10", 10, "r1"),
        ("s1", 21, "r10"),
        ("s2", 22, "r10"),
    ];
    let machines = all.into_iter().zip(1..).map(|((name, host, rack), number)| MachineStatus {
        name: Some(name.into()),
        rack: Some(rack.into()),
        address: Some([10, 77, 0, host].into()),
        sources: Vec::new(),
        ..machine(number, 6)
    });
    Facts { machines: machines.collect(), ..fabric(6) }
}

fn set_online(machine: &mut MachineStatus, is_online: bool) {
    machine.online = is_online;
    machine.offline_for = (!is_online).then_some(100);
}

impl Browser {
    fn search(&mut self, text: &str) -> anyhow::Result<()> {
        self.value(&format!("probes.type('#search', {})", json!(text))).map(drop)
    }

    fn map_is(&mut self, names: &str) -> anyhow::Result<()> {
        self.until(&format!("probes.names() === {}", json!(names)))
    }
}

#[test]
fn a_reader_finds_machines_follows_them_and_never_takes_old_data_for_new() -> anyhow::Result<()> {
    let Some(link) = Link::new("reader")? else { return Ok(()) };
    let desk = link.host("desk", "10.77.0.9/22")?;
    let runtime = Runtime::new()?;
    let mut browser = Browser::start(&desk)?;
    let (facts, page) = serve(&desk, &runtime, similar())?;
    let change = |change: &dyn Fn(&mut [MachineStatus])| change(&mut facts.0.lock().unwrap().machines);
    browser.look(375, 667, "light")?;
    browser.open(&page.url)?;
    browser.map_is("n1 n2 n3 n10 s1 s2")?;

    for (text, names) in [
        ("10.77.0.10", "n10"),
        ("r1", "n1 n2 n3 n10"),
        ("N1", "n1"),
        ("n[2-3,10],s1", "n2 n3 n10 s1"),
        ("52-54-00-00-00-02", "n2"),
        ("525400000003", "n3"),
        ("@gpu", "s1 s2"),
        ("n[1-3/2, 10]", "n1 n3 n10"),
        ("running", "n1 n2 n3 n10 s1 s2"),
        ("0.2", "s1 s2"),
        ("s2", "s2"),
    ] {
        browser.search(text)?;
        browser.map_is(names)?;
    }
    ensure!(browser.value("probes.isInView('.cell') && probes.isInView('#matches')")? == true);
    browser.search("")?;

    // A rack misses a configuration.
    change(&|all| all[4..].iter_mut().for_each(|machine| set_online(machine, false)));
    change(&|all| all[..4].iter_mut().for_each(|machine| machine.configured = Some(8)));
    facts.0.lock().unwrap().generation = 8;
    browser.shows("#configuration", "Configuration 8: 4 done, 2 offline.")?;
    browser.shows("#map", "configuration 7, offline")?;
    browser.value("probes.type('#colour', 'config')")?;
    browser.shows("#legend", "configuration 8: 4")?;
    ensure!(
        browser.value(
            "probes.shade('n1') !== probes.shade('s1') && probes.shade('n1') === probes.shade('n2')"
        )? == true
    );

    // Back closes the dialog, and the filter ends with the problem.
    ensure!(browser.value("document.querySelector('#problems .name').offsetHeight >= 44")? == true);
    browser.value("document.querySelector('#problems .name').click()")?;
    browser.shows("#machine", "down")?;
    browser.value("history.back()")?;
    browser.until("!document.querySelector('dialog').open")?;
    browser.map_is("s1 s2")?;
    change(&|all| all[4..].iter_mut().for_each(|machine| set_online(machine, true)));
    browser.map_is("n1 n2 n3 n10 s1 s2")?;

    // A version keeps its colour when the other one has gone.
    browser.value("probes.type('#colour', 'image')")?;
    change(&|all| all[0].system = Some(debian("12.5")));
    browser.shows("#legend", "debian 12.5: 1")?;
    let shade = browser.value("probes.shade('n1')")?;
    change(&|all| all.iter_mut().for_each(|machine| machine.system = Some(debian("12.5"))));
    browser.shows("#legend", "debian 12.5: 6")?;
    ensure!(browser.value("probes.shade('n1')")? == shade);

    // A link has the name of a machine, and its dialog follows it.
    change(&|all| set_online(&mut all[1], false));
    browser.value("location.hash = '#machine=n2'")?;
    browser.shows("#explanation .state", "down")?;
    change(&|all| set_online(&mut all[1], true));
    browser.shows("#explanation .state", "running")?;
    change(&|all| (all[1].stage, all[1].age, all[1].online) = (Some(BootStage::Kernel), Some(1), false));
    browser.shows("#explanation .state", "booting")?;
    ensure!(browser.value("document.body.innerText.includes('`')")? == false);

    drop(page);
    runtime.shutdown_background();
    browser.shows("dialog .old", "Out of date")?;
    let ages = "[...document.querySelectorAll('time')].map((time) => time.textContent).join()";
    let before = browser.value(ages)?;
    let notice = browser.value("probes.text('dialog .old')")?;
    browser.until(&format!("probes.text('dialog .old') !== {notice}"))?;
    browser.value("document.querySelector('dialog').scrollTop = 1000")?;
    ensure!(browser.value(ages)? == before && browser.value("probes.isInView('dialog .old')")? == true);
    browser.press("Escape")?;
    browser.value("scrollTo(0, 1000)")?;
    browser.until("probes.isInView('body > .old')")?;
    ensure!(browser.errors().is_empty(), "{:?}", browser.errors());
    Ok(())
}

#[test]
fn squares_tell_machines_apart_and_a_machine_in_a_rollout_is_left_to_it() -> anyhow::Result<()> {
    let Some(link) = Link::new("squares")? else { return Ok(()) };
    let desk = link.host("desk", "10.77.0.9/22")?;
    let runtime = Runtime::new()?;
    let mut browser = Browser::start(&desk)?;
    let mut facts = fabric(64);
    for (machine, name) in facts.machines[56..].iter_mut().zip(["cpu-b-01", "gpu-a-01", "login"]) {
        machine.name = Some(name.into());
        machine.groups = vec!["compute".into(), "special".into()];
    }
    let (_, page) = serve(&desk, &runtime, facts)?;
    browser.open(&format!("{}#by=group&machine=n20", page.url))?;
    for name in ["cpu-b-01", "gpu-a-01", "login"] {
        browser.shows("[aria-label='compute, special']", name)?;
    }
    browser.shows("#explanation", "sudo bootfabric rollout status")?;
    ensure!(browser.value("probes.text('#explanation .commands').includes('reboot')")? == false);
    Ok(())
}
