//! The fabric of a plain `init`: its machines join by themselves, and nobody else reads or joins.

mod outsiders;

use std::fs;

use anyhow::{Context, ensure};
use serde_json::Value;
use testkit::eventually;
use testkit::operator::each;
use testkit::site::{DEADLINE, Goal, Listing, Options, Site};

/// The content of the secret file of [`set_with_secret`].
const SECRET: &str = "the-munge-key-is-chestnut";

fn json(site: &Site, words: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&site.home.run(&format!("{words} --json"))?)?)
}

/// Sets the site's configuration with the `first` lines, and with a secret for all machines.
fn set_with_secret(site: &mut Site, first: &str, options: &str) -> anyhow::Result<()> {
    let mut text = format!("{first}\nall.files.'/etc/key' = {{ secret = 'key' }}\n{}", site.racks.sections());
    for name in site.home.listed.keys() {
        text += &format!("node.{name}.mac = '{}'\n", site.machines[name].mac);
    }
    fs::create_dir_all(site.home.path("secret"))?;
    fs::write(site.home.path("secret/key"), SECRET)?;
    fs::write(site.home.path("secret/cluster.toml"), text)?;
    site.home.tell(&format!("config set --yes secret {options}"))
}

/// Waits until the machine `name` waits to be admitted, and returns why members do not vouch for it.
fn refusal_of(site: &Site, name: &str, wanted: Option<&str>) -> anyhow::Result<()> {
    let mac = site.machines[name].mac.to_string();
    eventually("a waiting machine", DEADLINE, || {
        let members = json(site, "member ls")?;
        let waiting =
            each(&members["waiting"]).find(|machine| machine["mac"] == mac).context("it does not wait")?;
        ensure!(waiting["refusal"].as_str() == wanted, "{waiting}");
        Ok(())
    })
}

fn wait_until_booted(site: &Site, name: &str) -> anyhow::Result<()> {
    eventually("the boot to continue", DEADLINE, || site.machines[name].check_booted())
}

fn wait_for_secret(site: &Site, name: &str) -> anyhow::Result<()> {
    let file = site.machines[name].agent()?.0.path("/proc/2/root/etc/key");
    eventually("the secret", DEADLINE, || {
        fs::read_to_string(&file).is_ok_and(|text| text == SECRET).then_some(())
    })
}

fn reset(site: &mut Site, name: &str) -> anyhow::Result<()> {
    site.power_off(&[name])?;
    site.power_on_fast(&[name])
}

#[test]
fn members_admit_known_machines_until_an_operator_revokes_one_or_takes_that_over() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("vouchers", &Options::default())? else { return Ok(()) };
    let names = site.add_many("m", 3, 0, Goal::Init)?;
    site.home.listed.extend(names[..2].iter().map(|name| (name.clone(), Listing::default())));
    set_with_secret(&mut site, "", "")?;
    site.operator_arrives()?;
    site.boot_fast(&["m1", "m2"])?;
    wait_for_secret(&site, "m1")?;

    // An unknown machine waits beside a secret, and continues without a reboot once it is listed.
    site.power_on_fast(&["m3"])?;
    refusal_of(&site, "m3", Some("unknown"))?;
    let mac = site.machines["m3"].mac;
    eventually("the reason", DEADLINE, || {
        let explained = site.home.start(&format!("explain {mac}"))?.wait_with_output()?;
        let text = String::from_utf8(explained.stdout)?;
        ensure!(text.contains("unknown machine") && text.contains("list it"), "{text}");
        Ok(())
    })?;
    site.home.listed.insert("m3".into(), Listing::default());
    set_with_secret(&mut site, "", "")?;
    wait_until_booted(&site, "m3")?;
    wait_for_secret(&site, "m3")?;
    assert_eq!(site.machines["m3"].boots, 1);

    // A revoked machine waits, and needs no reboot to return.
    site.home.tell("member revoke m1")?;
    let m1 = site.machines["m1"].mac.to_string();
    eventually("the revoked machine to wait", DEADLINE, || {
        each(&json(&site, "member ls").ok()?["waiting"]).any(|machine| machine["mac"] == m1).then_some(())
    })?;
    site.home.tell("member admit m1")?;
    eventually("its return", DEADLINE, || {
        let members = json(&site, "member ls").ok()?;
        each(&members["members"]).any(|member| member["name"] == "m1" && member["live"] == true).then_some(())
    })?;
    reset(&mut site, "m1")?;
    wait_until_booted(&site, "m1")?;

    // A revocation outlasts the machine's key.
    let members = json(&site, "member ls")?;
    let old = each(&members["members"]).find(|member| member["name"] == "m2").context("m2 is no member")?;
    site.home.tell("member revoke m2")?;
    site.machines["m2"].host()?.events().wait_for_name("not-admitted", DEADLINE)?;
    reset(&mut site, "m2")?;
    // The old key may have asked too, and then stays listed for a while.
    let m2 = site.machines["m2"].mac.to_string();
    let new = eventually("the new key to wait", DEADLINE, || {
        let members = json(&site, "member ls").ok()?;
        let new = each(&members["waiting"]).find(|key| key["mac"] == m2 && key["node"] != old["node"])?;
        new["node"].as_str().filter(|_| new["refusal"] == "revoked").map(str::to_owned)
    })?;
    site.home.tell(&format!("member admit {new}"))?;
    wait_until_booted(&site, "m2")?;
    reset(&mut site, "m2")?;
    wait_until_booted(&site, "m2")?;

    // The running machines stay members while only operators admit, and the page closes.
    let page =
        |site: &Site| site.home.get(&format!("http://{}/fleet.txt", site.machines["m1"].address().unwrap()));
    page(&site)?;
    eventually("all machines to be members", DEADLINE, || {
        let members = json(&site, "member ls")?;
        ensure!(
            each(&members["members"]).filter(|member| member["vouched_mac"].is_string()).count() == 3,
            "{members}"
        );
        Ok(())
    })?;
    set_with_secret(&mut site, "admit = 'operator'", "")?;
    assert!(site.home.last_output.contains("members stop vouching"), "{}", site.home.last_output);
    eventually("a closed page", DEADLINE, || page(&site).err().map(drop))?;
    reset(&mut site, "m3")?;
    refusal_of(&site, "m3", None)?;
    let members = json(&site, "member ls")?;
    assert!(
        each(&members["members"]).any(|member| member["name"] == "m1" && member["live"] == true),
        "{members}"
    );

    set_with_secret(&mut site, "", "")?;
    reset(&mut site, "m3")?;
    wait_until_booted(&site, "m3")?;
    eventually("a public page", DEADLINE, || page(&site).map(drop))
}

/// Cuts all power, and powers `count` machines on beside one that is installed. The operator stays away.
pub(super) fn return_unattended(name: &str, count: usize) -> anyhow::Result<()> {
    let Some(mut site) = Site::new(name, &Options::default())? else { return Ok(()) };
    let names = site.add_many("m", count, 0, Goal::Init)?;
    site.home.listed.extend(names.iter().map(|name| (name.clone(), Listing::default())));
    set_with_secret(&mut site, "", "")?;
    site.operator_arrives()?;
    site.boot_fast(&names)?;
    site.home.leave()?;
    site.power_off(&names)?;

    site.power_on(&names)?;
    let _installed = site.start_installed("installed")?;
    for name in &names {
        wait_until_booted(&site, name)?;
        let machine = &site.machines[name];
        wait_for_secret(&site, name)?;
        assert!(
            machine.host()?.events().all().iter().all(|event| !event.is("not-admitted")),
            "{name} has waited"
        );
    }
    Ok(())
}

#[test]
fn machines_return_from_a_power_failure_with_one_installed_machine_and_no_operator() -> anyhow::Result<()> {
    return_unattended("unattended", 2)
}
