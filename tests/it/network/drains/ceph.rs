//! `docs/08-integrations/08-ceph.md`. The machine `s1` has two OSDs and one daemon of each other kind, and `s2` has one OSD.

use std::fs;
use std::process::Command;

use super::{BUSY, Commands, names, put, remove, rollout_of, set, wait_for_repeat};
use crate::repository::manual::block_with;
use testkit::built_root::{EMPTY_PROGRAM, Machine, Site};
use testkit::parts::run;

const PAGE: &str = "docs/08-integrations/08-ceph.md";
const DAEMONS: &str = concat!(
    r#"{"mon":{"m1":["a"],"m2":["b"],"s1":["c"]},"osd":{"s1":[0,1],"s2":[10]},"#,
    r#""mds":{"s10":["fs.a"],"s1":["fs.b"]},"mgr":{"m1":["x"],"s1":["y"]}}"#
);
const DEGRADED: (&str, &str) = ("groups", "4 active+undersized+degraded, 29 active+clean");
/// The files of a cluster in which all is well.
const SOUND: [(&str, &str); 7] = [
    ("daemons", DAEMONS),
    ("osd/osd.0", "up"),
    ("osd/osd.1", "up"),
    ("osd/osd.10", "up"),
    ("groups", "33 active+clean"),
    ("quorum", r#""a","b","c""#),
    ("needed", "none"),
];

/// Follows the page up to its rollout, and returns the machine `s1`.
fn follow_page(name: &'static str) -> anyhow::Result<Option<(Site, Machine)>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    set(&site, &SOUND);
    fs::create_dir(site.cluster("keys"))?;
    fs::create_dir(site.cluster("noout"))?;
    site.put("usr/bin/ceph", include_str!("ceph.sh"))?;
    site.put("usr/sbin/ceph-volume", EMPTY_PROGRAM)?;
    site.put("usr/sbin/chronyd", EMPTY_PROGRAM)?;
    site.put("etc/chrony/chrony.conf", "sourcedir /etc/chrony/sources.d\n")?;
    site.build("ceph")?;
    site.build("ceph")?;

    let script = format!(
        "ceph() {{ sh ../root/usr/bin/ceph \"$@\"; }}; mkdir configuration; cd configuration\n{}",
        block_with(PAGE, "client.rollout")
    );
    let mut shell = Command::new("sh");
    run(shell.args(["-ec", &script]).env("CLUSTER", site.cluster("")).current_dir(&site.operator.directory));
    site.configure(&block_with(PAGE, "[group.storage]"))?;
    site.up()?;
    let machine = site.boot("s1", 11)?;
    Ok(Some((site, machine)))
}

/// Checks which OSDs have the flag `noout`, and which machines have a turn.
#[track_caller]
fn has_marks(site: &Site, flagged: &[&str], turns: &[&str]) {
    assert_eq!(names(site, "noout"), flagged);
    assert_eq!(names(site, "keys"), turns);
}

#[test]
fn a_machine_reboots_only_while_the_data_is_whole_and_its_osds_have_noout() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("ceph-rollout")? else { return Ok(()) };
    set(&site, &[DEGRADED]);
    let mut steps = site.start_rollout(&rollout_of(PAGE))?;
    steps.reach("draining")?;
    steps.reach("staged")?;
    assert_eq!(names(&site, "noout"), [""; 0]);

    set(&site, &SOUND);
    steps.reach("restarting")?;
    has_marks(&site, &["osd.0", "osd.1"], &["s1"]);
    // The map still shows the old OSDs as up.
    site.reboot(machine)?;
    wait_for_repeat(&site, "osd dump")?;
    set(&site, &[DEGRADED, ("up-from", "26")]);
    wait_for_repeat(&site, "pg stat")?;
    has_marks(&site, &["osd.0", "osd.1"], &["s1"]);

    set(&site, &SOUND);
    steps.reach("healthy")?;
    has_marks(&site, &[], &[]);
    Ok(())
}

#[test]
fn a_machine_is_busy_while_ceph_needs_it_or_a_daemon_is_down() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("ceph-busy")? else { return Ok(()) };
    let s1 = Commands::of(&site, &machine, &rollout_of(PAGE))?;
    for (obstacle, reason) in [
        (DEGRADED, "not whole: 4 active+undersized+degraded"),
        (
            ("groups", "32 active+clean, 1 active+clean+inconsistent"),
            "not whole: 1 active+clean+inconsistent",
        ),
        (("groups", "33 active+clean+novel"), "novel"),
        (("groups", ""), "no placement groups"),
        (("needed", "mds"), "standby MDS"),
        (("osd/osd.1", "down"), "osd.1 is down"),
        (("osd/osd.1", "autoout"), "osd.1 is down"),
        (("quorum", r#""a","b""#), "mon.c is not in the quorum"),
        (("quorum", r#""a","c""#), "not enough monitors"),
    ] {
        set(&site, &[obstacle]);
        s1.says("drain", BUSY, reason);
        s1.ends("resume", 0);
        has_marks(&site, &[], &[]);
        set(&site, &SOUND);
    }

    // A drain that has changed nothing needs no monitor to resume.
    set(&site, &[("silent", "")]);
    s1.ends("drain", BUSY);
    s1.ends("resume", 0);
    remove(&site, "silent");

    set(
        &site,
        &[("groups", "3 active+remapped+backfill_wait, 30 active+clean+scrubbing+deep"), ("needed", "osd.1")],
    );
    s1.says("drain", BUSY, "data is still moving");
    set(&site, &[("osd/osd.1", "out")]);
    s1.ends("drain", 0);
    s1.ends("health", 0);
    s1.ends("resume", 0);

    // Without the page's key it is the administrator, and without any key it fails.
    let keys = machine.root.join("etc/ceph");
    fs::remove_file(keys.join("ceph.client.rollout.keyring"))?;
    s1.ends("drain", 1);
    fs::write(keys.join("ceph.client.admin.keyring"), "")?;
    s1.ends("drain", 0);
    Ok(())
}

#[test]
fn a_drain_fails_if_ceph_does_not_know_the_machine_or_can_never_spare_it() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("ceph-fails")? else { return Ok(()) };
    let s1 = Commands::of(&site, &machine, &rollout_of(PAGE))?;
    for (absent, file, reason) in [
        ("", ("needed", "osd.1"), "the pool data would stop"),
        (r#""m1":["a"],"m2":["b"],"#, ("quorum", r#""c""#), "no quorum without mon.c"),
        (r#""s10":["fs.a"],"#, ("needed", "mds"), "a standby for mds.fs.b"),
        (r#""m1":["x"],"#, ("needed", "none"), "a standby for mgr.y"),
        (DAEMONS, ("needed", "none"), "has no host s1"),
    ] {
        set(&site, &[("daemons", &DAEMONS.replace(absent, "")), file]);
        s1.says("drain", 1, reason);
        s1.ends("resume", 0);
        has_marks(&site, &[], &[]);
        set(&site, &SOUND);
    }

    for (path, name) in [
        ("var/lib/ceph/osd/ceph-10/whoami", "osd.10"),
        ("var/lib/ceph/mon/ceph-a", "mon.a"),
        ("var/lib/ceph/FSID/osd.10/whoami", "osd.10"),
        ("var/lib/ceph/FSID/mds.fs.a", "mds.fs.a"),
        ("var/lib/rook/rook-ceph/FSID_UUID/whoami", "osd.10"),
        ("var/lib/rook/mon-b", "mon.b"),
    ] {
        put(&machine, path, "10\n");
        s1.says("drain", 1, &format!("{name} on another host"));
        fs::remove_file(machine.root.join(path))?;
    }

    put(&machine, "var/lib/ceph/FSID/osd.0/whoami", "0\n");
    set(&site, &[("daemons", &DAEMONS.replace(r#""s1""#, r#""S1.example.org""#))]);
    s1.ends("drain", 0);
    has_marks(&site, &["osd.0", "osd.1"], &["s1"]);
    Ok(())
}

#[test]
fn machines_take_turns_and_remove_only_their_own_flags() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("ceph-turns")? else { return Ok(()) };
    let own = "--health '! test -e /cluster/sick' --resume 'ls /cluster/noout >/cluster/resumed'";
    let s1 = Commands::of(&site, &machine, &format!("{} {own}", rollout_of(PAGE)))?;
    let s2 = s1.on("s2");
    set(&site, &[("noout/osd.0", "")]);
    for _ in 0..2 {
        s1.ends("drain", 0);
        s2.ends("drain", BUSY);
        s2.ends("resume", 0);
        has_marks(&site, &["osd.0", "osd.1"], &["s1"]);
    }

    let without_mds = DAEMONS.replace(r#","s1":["fs.b"]"#, "");
    let renamed = DAEMONS.replace("s1", "localhost");
    for obstacle in [
        ("daemons", without_mds.as_str()),
        ("daemons", &renamed),
        ("osd/osd.0", "down"),
        ("quorum", r#""a","b""#),
        DEGRADED,
    ] {
        set(&site, &[obstacle]);
        s1.ends("health", 1);
        set(&site, &SOUND);
    }
    s1.ends("health", 0);
    set(&site, &[("sick", "")]);
    s1.ends("health", 1);
    remove(&site, "sick");

    set(&site, &[("silent", "")]);
    s1.ends("resume", 1);
    remove(&site, "silent");
    s1.ends("resume", 0);
    assert_eq!(fs::read_to_string(site.cluster("resumed"))?, "osd.0\nosd.1\n");
    s1.ends("resume", 0);
    has_marks(&site, &["osd.0"], &[]);

    // The next machine's reboot does not fail the soak time of this one.
    s2.ends("drain", 0);
    has_marks(&site, &["osd.0", "osd.10"], &["s2"]);
    set(&site, &[("osd/osd.10", "down"), DEGRADED]);
    s1.ends("health", 0);
    Ok(())
}
