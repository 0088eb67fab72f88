//! The effect of a change names the restarts that machines then make.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Context;
use serde_json::Value;
use testkit::built_root::{EMPTY_PROGRAM, Site};
use testkit::operator::each;
use testkit::{TIMEOUT, eventually};

/// Says that every unit runs, and writes each restart to `/run/restarts`.
const SYSTEMCTL: &str = r#"#!/bin/sh
case " $* " in
    *' restart '* | *' try-restart '*) for unit; do :; done; echo "$unit" >>/run/restarts ;;
    ' show --property=UnitFileState '*) echo UnitFileState=disabled ;;
    ' show'*) shift 3; for unit; do echo ActiveState=active; echo; done ;;
esac
"#;
const MACHINES: &str = "strangers = 'no'
node.n1 = {mac = '52:54:00:00:00:11', group = 'compute', vars.slots = 1}
node.n2 = {mac = '52:54:00:00:00:12', group = 'compute', vars.slots = SLOTS}
group.compute.files.'/etc/slurm.conf' = {template = 'slurm.conf', restart = 'slurmd'}
";

/// Returns the units that the `effects` name for `machine`.
fn predicted(effects: &Value, machine: &str) -> BTreeSet<String> {
    let own =
        each(&effects["restarts"]).filter(|restart| each(&restart["machines"]).any(|name| name == machine));
    own.map(|restart| restart["unit"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn machines_restart_exactly_the_units_that_the_effect_names() -> anyhow::Result<()> {
    let Some(site) = Site::new("restarts", "")? else { return Ok(()) };
    site.put("bin/systemctl", SYSTEMCTL)?;
    site.put("usr/sbin/nft", EMPTY_PROGRAM)?;
    site.put("usr/lib/systemd/system/nftables.service", "[Service]\nExecStart=/usr/sbin/nft\n")?;
    site.build("node")?;
    site.write("slurm.conf", "Slots={{ slots }}\n")?;
    let own = |text: &str| format!("all.units.own.text = '''[Service]\nExecStart=/bin/sh {text}'''\n");
    site.configure(&(MACHINES.replace("SLOTS", "1") + &own("a")))?;
    site.up()?;
    let machines = [("n1", site.boot("n1", 11)?), ("n2", site.boot("n2", 12)?)];
    site.run("config status --wait")?;

    let app = "all.files.'/etc/app.conf' = {text = 'a', restart = 'app'}\n";
    let masked = "all.units.slurmd = 'masked'\n";
    for (slots, more, expected) in [
        ("1", own("a") + "all.files.'/etc/motd'.text = 'hello'", [&[][..], &[]]),
        ("2", own("a"), [&[], &["slurmd"]]),
        ("2", own("a") + app, [&["app"], &["app"]]),
        ("2", own("b"), [&["app", "own"], &["app", "own"]]),
        ("2", own("b") + "all.agent.open-ports = true", [&["nftables"], &["nftables"]]),
        ("3", own("b") + masked, [&["nftables"], &["nftables"]]),
    ] {
        site.write("cluster.toml", &(MACHINES.replace("SLOTS", slots) + &more))?;
        for (_, machine) in &machines {
            fs::write(machine.root.join("run/restarts"), "")?;
        }
        let effects = site.operator.json("config set --yes configuration")?["effects"].take();
        site.operator.run("config status --wait");
        for ((name, machine), expected) in machines.iter().zip(expected) {
            let expected: BTreeSet<_> = expected.iter().map(|unit| format!("{unit}.service")).collect();
            assert_eq!(predicted(&effects, name), expected, "{name} with {more}");
            let read = || fs::read_to_string(machine.root.join("run/restarts")).unwrap_or_default();
            let is_done = || read().lines().map(str::to_owned).collect::<BTreeSet<_>>() == expected;
            eventually("the restarts", TIMEOUT, || is_done().then_some(()))
                .with_context(|| format!("{name} with {more} has restarted {}", read()))?;
        }
    }
    Ok(())
}
