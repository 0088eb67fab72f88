//! What somebody changes on a machine is reported, and only `config set` repairs it. A script stands in for systemd.

use std::fs;

use testkit::parts::has;

use super::machine::{Machine, printed, put};

/// Mounts, and shows a unit as stopped until it is started.
const SYSTEMCTL: &str = r#"#!/bin/sh
echo "$*" >>/run/calls
case "$*" in
    'start -- data.mount') mount -t tmpfs tmpfs /data ;;
    *'start -- daemon.service') echo ActiveState=active >/run/shown ;;
    show*) cat /run/shown ;;
esac
"#;
const STOPPED: &str = "ActiveState=inactive\nRemainAfterExit=yes\nActiveEnterTimestampMonotonic=1\n";
const ENTRIES: &str = r#"
files.'/etc/slurm.conf' = {text = "ClusterName=hpc\n", restart = 'daemon'}
files.'/etc/munge.key' = {text = 'chestnut', mode = '0400'}
files.'/etc/counter'.text = '0'
may-differ.'/etc/counter' = true
users.ann.uid = 1001
sysctl.'net.ipv4.ip_default_ttl' = '0x41'
mounts.'/data' = {what = 'tmpfs', type = 'tmpfs'}
units.daemon.text = "[Install]\nWantedBy=multi-user.target\n"
"#;

#[test]
fn changes_by_hand_are_shown_outlast_the_node_and_are_repaired_by_the_same_files() -> anyhow::Result<()> {
    let Some(mut machine) = Machine::boot("drift", &[("/bin/systemctl", SYSTEMCTL)])? else { return Ok(()) };
    let generation = machine.set(ENTRIES)?;
    printed(&mut machine.config(&["status", "--wait"]))?;
    assert_eq!(machine.set(ENTRIES)?, generation, "a machine that is in order needs no repair");

    put(
        &machine.root,
        &[("/etc/slurm.conf", "ClusterName=test\n"), ("/etc/counter", "1"), ("/run/shown", STOPPED)],
    )?;
    fs::write(machine.path("/etc/munge.key"), "walnut")?;
    fs::write(machine.path("/etc/passwd"), machine.read("/etc/passwd").replace("ann:x:1001", "ann:x:0"))?;
    machine.wait_for("differs", "")?;
    printed(machine.host.command("sh").args(["-c", "echo 9 >/proc/sys/net/ipv4/ip_default_ttl"]))?;
    // The next process has a mount namespace without /data, and looks at the kernel at once.
    machine.agent.kill()?;
    machine.restart()?;
    let status = || printed(&mut machine.ask(&["status"])).unwrap_or_default();
    let explained = || printed(&mut machine.ask(&["explain", "n1"])).unwrap_or_default();
    let is_complete = || {
        status().contains("n1 differs: /data, /etc/munge.key, /etc/slurm.conf")
            && ["unit daemon.service", "user ann"].iter().all(|entry| explained().contains(entry))
    };
    testkit::eventually("all differences", testkit::TIMEOUT, || is_complete().then_some(()))
        .map_err(|error| error.context(status() + &explained()))?;
    assert_eq!(machine.ask(&["status", "--check"]).output()?.status.code(), Some(3));
    assert!(printed(&mut machine.config(&["status", "--wait"])).is_err());
    let text = explained();
    has(
        &text,
        &[
            "/data: is not mounted",
            "/etc/munge.key: has other content, which is private",
            "-ClusterName=hpc\n    +ClusterName=test",
            "sysctl net.ipv4.ip_default_ttl: is 9 instead of 0x41",
            "unit daemon.service: is stopped",
            "user ann: has another line in /etc/passwd",
        ],
    );
    assert!(!text.contains("nut") && !text.contains("counter"), "{text}");

    let file = machine.root.with_file_name("cluster.toml");
    let messages = printed(machine.config(&["set", "--yes"]).arg(file))?;
    has(
        &messages,
        &["this overwrites what was changed on n1: /data, /etc/munge.key, /etc/slurm.conf", "is active"],
    );
    printed(&mut machine.config(&["status", "--wait"]))?;
    printed(&mut machine.ask(&["status", "--check"]))?;
    let files = ["/etc/slurm.conf", "/etc/munge.key", "/etc/counter"].map(|path| machine.read(path));
    assert_eq!(files, ["ClusterName=hpc\n", "chestnut", "1"]);
    has(&machine.read("/etc/passwd"), &["ann:x:1001"]);
    has(&machine.jobs()?.join(", "), &["start daemon.service"]);
    has(&fs::read_to_string(format!("/proc/{}/mounts", machine.agent.pid()))?, &["/data tmpfs"]);
    has(&printed(machine.host.command("cat").arg("/proc/sys/net/ipv4/ip_default_ttl"))?, &["65"]);
    Ok(())
}

#[test]
fn a_new_ca_is_trusted_at_once_and_new_user_data_waits_for_a_reboot() -> anyhow::Result<()> {
    let image = [
        ("/usr/bin/cloud-init", ""),
        (
            "/usr/sbin/update-ca-certificates",
            "#!/bin/sh\ncat /usr/local/share/ca-certificates/*.crt >/etc/bundle; :\n",
        ),
    ];
    let Some(machine) = Machine::boot("trust", &image)? else { return Ok(()) };
    machine.set("files.'/etc/pki/ca-trust/source/anchors/site.pem'.text = 'site'")?;
    printed(&mut machine.config(&["status", "--wait"]))?;
    assert_eq!(machine.read("/etc/bundle"), "site");

    fs::write(machine.root.with_file_name("seed"), "#cloud-config\nusers: [ann]\n")?;
    machine.set("user-data = 'seed'")?;
    has(&printed(&mut machine.config(&["status", "--wait"]))?, &["needs a reboot for cloud-init user-data"]);
    assert_eq!(machine.read("/etc/bundle"), "", "a CA that is removed is not trusted");
    Ok(())
}
