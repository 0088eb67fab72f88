//! Files without hosts, in a private fabric that admits machines by its list.

use std::fmt::Write;
use std::fs;
use std::net::SocketAddr;

use anyhow::ensure;
use fabric::swarm::NodeKey;
use linux::mac::Mac;
use machine::identity::{client, save};
use model::identity::claim::Answer;
use model::identity::{Identity, KeySource};
use netlab::Host;

use super::one_switch::{FIRST, OneSwitch, SET};
use super::{refused_for_losing, wait_until_running};
use testkit::operator::{ORIGIN, each, release_for};
use testkit::{TIMEOUT, eventually};

const ADMIT: &str = "admit = 'listed'\n";
const NAMES: [&str; 3] = ["m1", "m2", "m3"];

fn uuid_of(place: u8) -> String {
    format!("4c4c4544-0042-4d10-8056-b4c04f4d370{place}")
}

/// Sets the files that list all machines, with this text for `/etc/motd`.
fn set_right_files(switch: &OneSwitch, motd: &str) -> anyhow::Result<()> {
    let mut text = format!("{ADMIT}all.files.'/etc/motd'.text = '{motd}'\n{}", switch.listing());
    for (place, name) in (0..).zip(NAMES) {
        writeln!(text, "node.{name}.uuid = '{}'", uuid_of(place))?;
        writeln!(text, "node.{name}.address = '10.77.0.{}'", FIRST + place)?;
    }
    switch.write(&text);
    switch.operator.done(SET).map(drop)
}

/// Does what the first stage does: claims the machine's key from the list, and leaves it for the node.
fn claim_key(switch: &OneSwitch, place: u8, host: &Host) -> anyhow::Result<NodeKey> {
    let config = switch.operator.config_of(host)?;
    let peers = [SocketAddr::from((ORIGIN, 80))];
    let mac = Mac(host.mac().0);
    let uuid = uuid_of(place).parse().ok();
    let key = eventually("a key from the list", TIMEOUT, || {
        match host.run_in(|| client::claim(&peers, config.trust_root, mac, uuid)).ok()?? {
            Answer::Key(key) => Some(key),
            _ => None,
        }
    })?;
    let identity = Identity { source: KeySource::List, mac: mac.to_string(), ..Identity::default() };
    fs::create_dir_all(&config.state)?;
    save(&config.state, &identity, Some(&key))?;
    Ok(key)
}

/// Returns how many of the `keys` are those of members.
fn members_among(switch: &OneSwitch, keys: &[NodeKey]) -> anyhow::Result<usize> {
    let listed = switch.operator.json("member ls")?;
    let is_member =
        |key: &&NodeKey| each(&listed["members"]).any(|member| member["node"] == key.node_id().to_string());
    Ok(keys.iter().filter(is_member).count())
}

#[test]
fn files_without_hosts_are_refused_and_the_right_ones_bring_expelled_machines_back() -> anyhow::Result<()> {
    let Some(switch) = OneSwitch::new("expelled", "--private", 3)? else { return Ok(()) };
    let operator = &switch.operator;
    set_right_files(&switch, "first")?;
    let mut keys = Vec::new();
    let mut machines = Vec::new();
    for (place, host) in (0..).zip(&switch.hosts) {
        keys.push(claim_key(&switch, place, host)?);
        machines.push(switch.start(place, &release_for(host, ORIGIN)?, true)?);
    }
    wait_until_running(operator, NAMES.len())?;

    for (mistake, wrong) in [("an empty list", ADMIT), ("an empty file", "")] {
        switch.write(wrong);
        refused_for_losing(operator, SET, &NAMES)?;
        ensure!(
            members_among(&switch, &keys)? == NAMES.len(),
            "the refusal of {mistake} has expelled machines"
        );

        operator.done(&format!("{SET} --allow losing-machines"))?;
        ensure!(members_among(&switch, &keys)? == 0, "machines stay members after {mistake}");
        wait_until_running(operator, 0)?;

        set_right_files(&switch, mistake)?;
        ensure!(members_among(&switch, &keys)? == NAMES.len(), "the old keys do not return after {mistake}");
        for machine in &machines {
            operator.wait_for_file(machine, "motd", Some(mistake))?;
        }
        wait_until_running(operator, NAMES.len())?;
    }
    Ok(())
}
