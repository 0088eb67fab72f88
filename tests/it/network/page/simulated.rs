//! The page with simulated machines: the real model and server, with invented facts. Leaves screenshots to look at.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use async_trait::async_trait;
use fleet::facts::{BootStage, ConfigProgress, Facts, LastStep, MachineStatus, Notice};
use netlab::Host;
use node::control::fleet::{LiveFleet, Observer};
use node::control::page::local::LocalPage;
use operator::machines::System;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{Rollout, State as Step};
use testkit::link::Link;
use tokio::runtime::Runtime;

use super::browser::Browser;

#[derive(Clone)]
pub(super) struct Simulated(pub(super) Arc<Mutex<Facts>>);

#[async_trait]
impl Observer for Simulated {
    async fn facts(&self) -> Facts {
        self.0.lock().unwrap().clone()
    }
}

fn address(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a4d_0001 + u32::try_from(number).unwrap())
}

pub(super) fn debian(version: &str) -> System {
    System { image: "debian".into(), version: version.into(), ..System::default() }
}

/// Returns machine `number` of `count`, running. It got its root mostly from its rack.
pub(super) fn machine(number: usize, count: usize) -> MachineStatus {
    let rack_size = if count > 100 { 40 } else { 16 };
    let digits = count.to_string().len().max(2);
    let rack = (number - 1) / rack_size;
    let place = (number - 1) % rack_size;
    let near = |step: usize| address(rack * rack_size + 1 + (place + step) % rack_size.min(count));
    let sources = match number {
        1 => vec![(address(0), 100)],
        2 => vec![(address(0), 12), (address(1), 88)],
        3 => vec![(address(1), 35), (address(2), 65)],
        _ if number.is_multiple_of(5) => {
            vec![(near(1), 32), (near(3), 32), (address(1 + number * 7919 % count), 36)]
        }
        _ => (1..=5).map(|step| (near(step), 20)).collect(),
    };
    MachineStatus {
        id: format!("52:54:00:00:{:02x}:{:02x}", number >> 8, number & 255),
        name: Some(format!("n{number:0digits$}")),
        listed: true,
        has_bmc: true,
        rack: Some(format!("rack{}", rack + 1)),
        groups: vec![if number * 4 > count * 3 { "gpu" } else { "compute" }.into()],
        address: Some(address(number)),
        system: Some(debian("12.4")),
        online: true,
        age: Some(90_000 + (number / rack_size % 4 * 60) as u64),
        stage: Some(BootStage::Running),
        uptime: Some(90_400),
        percent: 100,
        sources,
        configured: Some(7),
        ..MachineStatus::default()
    }
}

fn boots(machine: &mut MachineStatus, stage: BootStage, age: u64, percent: u8) {
    machine.stage = Some(stage);
    machine.class = Some("bios-ipxe".into());
    machine.last = Some(LastStep::File);
    machine.online = stage == BootStage::Node;
    machine.age = Some(age);
    machine.percent = percent;
    machine.sources.retain(|_| stage == BootStage::Node);
    machine
        .sources
        .iter_mut()
        .for_each(|(_, part)| *part = (u16::from(*part) * u16::from(percent) / 100) as u8);
}

/// Returns a fabric in which most machines are well.
pub(super) fn fabric(count: usize) -> Facts {
    let mut machines: Vec<_> = (1..=count).map(|number| machine(number, count)).collect();
    let mut rollouts = Vec::new();
    boots(&mut machines[count - 1], BootStage::Node, 9, 50);
    if count >= 64 {
        let at = |place: usize| place * count / 64;
        for (place, stage, age) in
            [(39, BootStage::FirstStage, 310), (61, BootStage::Kernel, 4), (62, BootStage::FirstStage, 21)]
        {
            boots(&mut machines[at(place)], stage, age, 0);
        }
        for machine in machines.iter_mut().skip(at(28)).take(count.div_ceil(250)) {
            machine.online = false;
            machine.offline_for = Some(2500);
        }
        for machine in machines.iter_mut().skip(at(50)).take(count / 200) {
            boots(machine, BootStage::Node, 12, 25);
        }
        machines[at(52)].config = ConfigProgress::Failed("mount /scratch: no such device".into());
        machines[at(52)].age = Some(7400);
        let step = |(place, machine): (usize, &mut MachineStatus)| {
            let (state, why) = match place.checked_sub(at(18)) {
                None => (Step::Healthy, ""),
                Some(0) => (Step::Checking, ""),
                Some(1) => (Step::Draining, ""),
                Some(_) => (Step::Staged, "for its turn"),
            };
            if state != Step::Staged {
                machine.age = Some(40 + 1500 * (at(20) - place) as u64 / at(20) as u64 / 300 * 300);
            }
            if matches!(state, Step::Healthy | Step::Checking) {
                machine.system = Some(debian("12.5"));
            }
            let mac = machine.id.clone();
            let name = machine.label().to_owned();
            let online = machine.online;
            RolloutMachine { mac, name, state, online, why: why.into(), ..RolloutMachine::default() }
        };
        let listed = machines.iter_mut().take(at(24)).enumerate().map(step).collect();
        let image = "debian".into();
        let from = "12.4".into();
        let to = "12.5".into();
        let rollout =
            Rollout { image, from, to, canary: 1, max_down: 2, patience: 600, ..Rollout::default() };
        rollouts.push(RolloutStatus {
            scope: "compute".into(),
            rollout,
            machines: listed,
            held_by_member: false,
            blocked: false,
            in_conflict: false,
            health_timeout: 0,
        });
    }
    let id = "52:54:00:ff:ff:ff".into();
    let name = Some("admin".into());
    let stage = Some(BootStage::Running);
    let address = Some(address(0));
    let age = Some(95_000);
    machines.push(MachineStatus { id, name, stage, address, age, online: true, ..MachineStatus::default() });
    Facts {
        now: 1_800_000_000,
        fabric: "atlas".into(),
        node: machines[0].label().to_owned(),
        generation: 7,
        machines,
        rollouts,
        notices: vec![Notice {
            number: 1,
            age: 7410,
            text: format!("has configuration 7, which describes {count} machines"),
        }],
        ..Facts::default()
    }
}

/// Serves the page of `facts` on the loopback of `host`.
pub(super) fn serve(host: &Host, runtime: &Runtime, facts: Facts) -> anyhow::Result<(Simulated, LocalPage)> {
    let facts = Simulated(Arc::new(Mutex::new(facts)));
    let page = host.run_in(|| {
        let _inside = runtime.enter();
        LocalPage::serve(LiveFleet::new(facts.clone()), 0)
    })??;
    Ok((facts, page))
}

#[test]
#[ignore = "soak: takes screenshots of up to 10,000 machines"]
fn small_and_large_fabrics_fit_desktops_and_phones() -> anyhow::Result<()> {
    let Some(link) = Link::new("pictures")? else { return Ok(()) };
    let desk = link.host("desk", "10.77.0.9/22")?;
    let runtime = Runtime::new()?;
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page");
    std::fs::create_dir_all(&directory)?;
    let mut browser = Browser::start(&desk)?;
    for count in [3, 64, 10_000] {
        let (_, page) = serve(&desk, &runtime, fabric(count))?;
        browser.open(&page.url)?;
        browser.until(&format!("probes.squares() === {}", count + 1))?;
        browser.shows("#downloads", "admin sent about 1.1 copies")?;
        browser.shows("#booting", "downloading or unpacking the root")?;
        if count >= 64 {
            browser.shows("#rollouts", "debian 12.4 → 12.5")?;
        }
        for (width, scheme) in [(1360, "light"), (1360, "dark"), (375, "light")] {
            browser.look(width, 800, scheme)?;
            ensure!(
                browser.value("document.documentElement.scrollWidth")? == width,
                "{count} machines overflow"
            );
            let height =
                browser.value("document.documentElement.scrollHeight")?.as_u64().context("no height")?;
            browser.look(width, height.min(2600).try_into()?, scheme)?;
            browser.screenshot(&directory.join(format!("{count}-{width}-{scheme}.png")))?;
        }
    }
    let (_, page) = serve(&desk, &runtime, fabric(64))?;
    browser.look(1360, 900, "dark")?;
    browser.open(&format!("{}#colour=image&by=group&machine=52:54:00:00:00:28", page.url))?;
    browser.shows("#machine", "sudo bootfabric power cycle n40")?;
    browser.screenshot(&directory.join("machine.png"))?;
    println!("screenshots are in {}", directory.display());

    let mut facts = fabric(3);
    // Nodes drop such names. The page does not depend on that.
    let markup = "<img src=x onerror=alert(1)>";
    let first = &mut facts.machines[0];
    first.config = ConfigProgress::Failed(markup.into());
    first.name = Some(markup.into());
    first.rack = Some(markup.into());
    first.system = Some(debian(markup));
    markup.clone_into(&mut facts.fabric);
    let (_, page) = serve(&desk, &runtime, facts)?;
    browser.open(&format!("{}#machine=52:54:00:00:00:01", page.url))?;
    for part in ["#fabric", "#problems", "#map", "#events", "#machine-name", "#explanation"] {
        browser.shows(part, markup)?;
    }
    ensure!(
        browser.value("probes.count('img')")? == 0 && browser.errors().is_empty(),
        "{:?}",
        browser.errors()
    );
    Ok(())
}

#[test]
#[ignore = "bench: how soon the page draws"]
fn ten_thousand_machines_are_drawn_within_a_second_and_the_page_keeps_up() -> anyhow::Result<()> {
    let Some(link) = Link::new("large")? else { return Ok(()) };
    let desk = link.host("desk", "10.77.0.9/22")?;
    let runtime = Runtime::new()?;
    let (facts, page) = serve(&desk, &runtime, fabric(10_000))?;
    let mut browser = Browser::start(&desk)?;
    let mut times = Vec::new();
    for _ in 0..3 {
        browser.open("about:blank")?;
        browser.open(&page.url)?;
        browser.until("probes.drawn !== undefined && probes.squares() === 10001")?;
        times.push(browser.value("probes.drawn")?);
    }
    println!("milliseconds for the answer, and from there to the first frame: {times:?}");

    // 200 changes a second, for ten seconds.
    for batch in 0..100 {
        let mut facts = facts.0.lock().unwrap();
        facts
            .machines
            .iter_mut()
            .skip(4000 + batch * 20)
            .take(20)
            .for_each(|machine| boots(machine, BootStage::Script, 0, 0));
        drop(facts);
        std::thread::sleep(Duration::from_millis(100));
    }
    let last = Instant::now();
    browser.until("probes.count('.cell[aria-label$=\"loading the kernel\"]') === 2000")?;
    println!("the last change appeared after {:?}", last.elapsed());
    let fastest = times.iter().filter_map(|time| time[1].as_f64()).fold(f64::INFINITY, f64::min);
    ensure!(fastest < 1000.0 && browser.errors().is_empty(), "{times:?} {:?}", browser.errors());
    Ok(())
}
