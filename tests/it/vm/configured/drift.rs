//! A machine with the real systemd, cloud-init and update-ca-certificates shows drift, and has it repaired.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster};
use testkit::parts::has;
use testkit::{eventually, this_program};

const CONFIGURATION: &str = r#"
strangers = "yes"
[all]
user-data = "seed"
locale = "de_DE.UTF-8"
sysctl."vm.swappiness" = 7
modules.dummy = true
files."/etc/slurm.conf".text = "ClusterName=hpc\n"
files."/usr/local/share/ca-certificates/site.crt".source = "site.crt"
mounts."/srv/home" = {what = "tmpfs", type = "tmpfs"}
users.ann = {home = "/srv/home/ann", password-hash = "*"}
[all.units]
daemon.text = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
idle = {state = "disabled", text = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"}
# It ends by itself, and succeeds only if the CA is trusted before services start.
early.text = "[Service]\nExecStart=/usr/bin/openssl verify /usr/local/share/ca-certificates/site.crt\n[Install]\nWantedBy=multi-user.target\n"
"#;
const DISTURB: &str = "echo Debug=9 >>/etc/slurm.conf && umount /srv/home && echo 60 >/proc/sys/vm/swappiness && \
                       modprobe -r dummy && systemctl stop daemon && systemctl start idle";
const LOOK: &str = "cat /etc/slurm.conf /proc/sys/vm/swappiness; stat -c %U /srv/home/ann; grep -c ^dummy /proc/modules; \
                    systemctl is-active daemon idle; :";
const AS_CONFIGURED: &str = "ClusterName=hpc\n7\nann\n1\nactive\ninactive";

#[test]
#[ignore = "verify: only a machine runs systemd and cloud-init"]
fn drift_is_shown_and_repaired_and_cloud_init_accepts_its_seed() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "drift", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let mut make = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/assets.sh"));
    make.arg("debian").env("NAME", "debian-cloud").env("ADD", "cloud-init,ca-certificates,locales");
    let made = make.output()?;
    let root = std::str::from_utf8(&made.stdout)?.trim().strip_prefix("DEBIAN_ROOT=");
    let root = Path::new(root.with_context(|| String::from_utf8_lossy(&made.stderr).into_owned())?);
    let home = cluster.lab().directory().join("origin.home");
    ensure!(Command::new(program).args(["init", "--fabric"]).arg(&home).status()?.success());
    let version = ["--version", "1", "--fast", "--cmdline", &Assets::kernel_cmdline("")];
    cluster.assets().build(RootKind::Debian, root, &home, &version)?;
    let origin = cluster.start_host("origin", home, &[])?;
    let bench = Debian { cluster, origin };

    let folder = tempfile::tempdir()?;
    let mut openssl = Command::new("openssl");
    openssl
        .args("req -x509 -newkey ed25519 -nodes -keyout /dev/null -out site.crt -subj /CN=Site".split(' '));
    ensure!(openssl.current_dir(&folder).output()?.status.success());
    fs::write(folder.path().join("all.toml"), CONFIGURATION)?;
    let set = |user: &str| {
        fs::write(folder.path().join("seed"), format!("#cloud-config\nusers:\n  - name: {user}\n"))?;
        bench.origin.operate(&["config", "set", "--yes", folder.path().to_str().unwrap()])
    };
    set("leaver")?;
    let machine = bench.cluster.power_on_as(&bench.cluster.spec("a").memory_mib(1536))?;
    machine.booted(RootKind::Debian)?;
    let status = || bench.origin.operate(&["config", "status"]).unwrap_or_default();
    let shows = |words: &str| {
        eventually(words, BOOT_DEADLINE, || status().contains(words).then_some(())).with_context(status)
    };
    shows("1 of 1 machines have")?;
    let looks = bench.ssh(
        &machine,
        "cloud-init status && id -un leaver && systemctl show -p Result early && su - ann -c 'date -d 2026-03-01 +%B'",
    )?;
    ensure!(looks == "status: done\nleaver\nResult=success\nMärz", "{looks}");
    assert_eq!(bench.ssh(&machine, "grep 'Invalid cloud-config' /var/log/cloud-init.log; :")?, "");
    assert_eq!(bench.ssh(&machine, LOOK)?, AS_CONFIGURED);
    bench.log("cloud-init has run, the CA is trusted, and the locale works");

    bench.ssh(&machine, DISTURB)?;
    let name = bench.ssh(&machine, "hostname")?;
    let explain = |more: &[&str]| bench.origin.ask(&[&["explain", &name], more].concat()).output().unwrap();
    let explained = || String::from_utf8(explain(&[]).stdout).unwrap();
    let expected = [
        "/etc/slurm.conf: has other content",
        "/srv/home: is not mounted",
        "module dummy: is not loaded",
        "sysctl vm.swappiness: is 60 instead of 7",
        "unit daemon.service: is stopped",
        "unit idle.service: is running",
    ];
    let has_all = || Some(explained()).filter(|text| expected.iter().all(|line| text.contains(line)));
    eventually("all differences", BOOT_DEADLINE, has_all).with_context(explained)?;
    let json: serde_json::Value = serde_json::from_slice(&explain(&["--json"]).stdout)?;
    assert_eq!(json["differences"].as_array().unwrap().len(), expected.len(), "{json}");
    bench.log(&explained());

    has(&set("leaver")?, &["is active"]);
    shows("1 of 1 machines have")?;
    assert_eq!(bench.ssh(&machine, LOOK)?, AS_CONFIGURED);
    set("newcomer")?;
    shows("needs a reboot for cloud-init user-data")?;
    ensure!(!status().contains("differs"), "{}", status());
    bench.sound(&machine)
}
