//! `systemctl`, the fstab generator and `systemd-sysctl` as judges.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use super::machine::{Machine, printed, put};

pub(super) const OWN: &str = "/etc/systemd/system";
pub(super) const VENDOR: &str = "/usr/lib/systemd/system";
/// Sections `[Install]`. `NAME` stands for the name of the unit, without instance and type.
const SECTIONS: [&str; 11] = [
    "WantedBy=multi-user.target a.target\nRequiredBy=b.target",
    "WantedBy=a.target\nWantedBy=\nWantedBy=b.target \\\n# comment\n  c.target",
    "WantedBy = \"a.target\"\r\n;WantedBy=b.target\r",
    "WantedBy=multi-user.target\nDefaultInstance=main",
    "WantedBy=tree@%i.service\nDefaultInstance=main",
    "WantedBy=x-%p.target y-%j.target",
    "WantedBy=container@.target",
    "WantedBy=a.target\nAlso=NAME.socket missing.socket",
    "Also=NAME.socket",
    "WantedBy=a.target\nAlias=NAME-alias.service",
    "WantedBy=a.target\nAlias=NAME-alias@.service\nDefaultInstance=main",
];

/// Returns the links among a root's own units, each with the name of its target.
fn links(root: &Path) -> anyhow::Result<BTreeSet<String>> {
    let mut find = Command::new("find");
    let found = printed(find.arg(root.join(&OWN[1..])).args(["-type", "l", "-printf", "%P %l\n"]))?;
    let short = |line: &str| Some(format!("{} {}", line.split_once(' ')?.0, line.rsplit(['/', ' ']).next()?));
    Ok(found.lines().filter_map(short).collect())
}

/// Runs `systemctl` on a root. Returns false if it fails.
pub(super) fn systemctl(root: &Path, verb: &str, unit: &str) -> bool {
    printed(Command::new("systemctl").arg("--root").arg(root).args([verb, unit])).is_ok()
}

pub(super) fn assert_same_links(machine: &Path, reference: &Path) -> anyhow::Result<()> {
    let ours = links(machine)?;
    let theirs = links(reference)?;
    let extra: Vec<_> = ours.difference(&theirs).collect();
    let missing: Vec<_> = theirs.difference(&ours).collect();
    assert!(extra.is_empty() && missing.is_empty(), "extra: {extra:#?}\nmissing: {missing:#?}");
    Ok(())
}

#[test]
fn units_get_the_links_that_systemctl_makes() -> anyhow::Result<()> {
    let mut image = Vec::new();
    let mut units = Vec::new();
    for (number, section) in SECTIONS.iter().enumerate() {
        for (kind, file, instance) in [("plain", "", ""), ("template", "@", "@"), ("instance", "@", "@a-b")] {
            let name = format!("u{number}-{kind}");
            let text =
                format!("[Service]\nExecStart=/bin/true\n[Install]\n{}\n", section.replace("NAME", &name));
            image.push((format!("{VENDOR}/{name}{file}.service"), text));
            image.push((format!("{VENDOR}/{name}.socket"), "[Install]\nWantedBy=sockets.target\n".into()));
            units.push(format!("{name}{instance}.service"));
        }
    }
    let wanted = "[Install]\nWantedBy=multi-user.target\n";
    for (path, text) in [
        ("real.service", wanted),
        ("nick.service", "-> real.service"),
        ("extended.service", wanted),
        ("extended.service.d/more.conf", "[Install]\nWantedBy=\nWantedBy=z.target\n"),
    ] {
        image.push((format!("{VENDOR}/{path}"), text.into()));
    }
    units.extend(["nick.service", "extended.service"].map(str::to_owned));
    let Some(machine) = Machine::boot("enable", &image)? else { return Ok(()) };
    let reference = tempfile::tempdir()?;
    let reference = reference.path();
    put(reference, &image)?;
    put(reference, &["job@", "file"].map(|name| (format!("{OWN}/{name}.service"), wanted)))?;
    let own = format!("units.'job@'.text = {wanted:?}\nfiles.'{OWN}/file.service'.text = {wanted:?}\n");
    let entries = |units: &[String], state: &str| -> String {
        units.iter().map(|unit| format!("units.'{unit}' = '{state}'\n")).collect()
    };

    // `systemctl` may leave links behind when it fails, so it tries each unit on another root first.
    let trial = tempfile::tempdir()?;
    put(trial.path(), &image)?;
    let (mut valid, invalid): (Vec<_>, Vec<_>) =
        units.into_iter().partition(|unit| systemctl(trial.path(), "enable", unit));
    let problems = machine.apply(&entries(&invalid, "enabled"))?;
    let unreported: Vec<_> = invalid.iter().filter(|unit| !problems.concat().contains(*unit)).collect();
    assert!(invalid.len() > 3 && unreported.is_empty(), "{unreported:?} in {problems:#?}");

    valid.extend(["job@a.service", "file.service"].map(str::to_owned));
    assert!(valid.iter().all(|unit| systemctl(reference, "enable", unit)));
    assert_eq!(machine.apply(&format!("{own}{}", entries(&valid, "enabled")))?, [""; 0]);
    assert_same_links(&machine.root, reference)?;

    // The same links as a part of the image.
    machine.apply("")?;
    valid.truncate(valid.len() - 2);
    assert!(["job@a", "file"].iter().all(|unit| systemctl(reference, "disable", unit)));
    assert!(valid.iter().all(|unit| systemctl(&machine.root, "enable", unit)));
    assert!(
        valid.iter().all(|unit| systemctl(reference, "disable", unit))
            && systemctl(reference, "mask", "real")
    );
    machine.jobs()?;
    assert_eq!(machine.apply(&format!("units.real = 'masked'\n{}", entries(&valid, "disabled")))?, [""; 0]);
    assert_same_links(&machine.root, reference)?;
    assert!(machine.jobs()?.contains(&"stop u7-plain.socket".to_owned()));
    Ok(())
}

#[test]
fn services_wait_for_mounts_and_the_boot_survives_without_them() -> anyhow::Result<()> {
    let image = [("/etc/fstab", "nas:/home /home nfs defaults 0 0\n"), ("/usr/local/bin/.keep", "")];
    let Some(machine) = Machine::boot("fstab", &image)? else { return Ok(()) };
    // The mount point, its entry, and the target that waits for it.
    let mounts = [
        ("/scratch", "what = 'a:/x', type = 'nfs'", Some("remote")),
        ("/typeless", "what = 'a:/x'", Some("remote")),
        ("/parallel", "what = 'beegfs_nodev', type = 'beegfs'", Some("remote")),
        ("/iscsi", "what = '/dev/sdc', options = '_netdev'", Some("remote")),
        ("/ost", "what = '/dev/sdb', type = 'lustre'", Some("remote")),
        ("/prepared", "what = '/dev/sde', options = 'x-systemd.after=prepare.service'", None),
        ("/prepared/tmp", "what = 'tmpfs', type = 'tmpfs'", Some("remote")),
        ("/bound", "what = '/scratch/a', options = 'bind'", Some("remote")),
        ("/scratch/tmp", "what = 'tmpfs', type = 'tmpfs'", Some("remote")),
        ("/home/tmp", "what = 'tmpfs', type = 'tmpfs'", Some("remote")),
        ("/var/lib/containers", "what = 'tmpfs', type = 'tmpfs'", Some("local")),
        ("/data disk", "what = 'LABEL=data', type = 'xfs'", Some("local")),
        ("/dev/hugepages1G", "what = 'none', type = 'hugetlbfs', options = 'pagesize=1G'", Some("local")),
        ("/optional", "what = 'a:/x', type = 'nfs', options = 'nofail'", None),
        ("/background", "what = 'a:/x', type = 'nfs', options = 'bg'", None),
    ];
    let mut all: String =
        mounts.iter().map(|(point, entry, _)| format!("mounts.'{point}' = {{{entry}}}\n")).collect();
    all += "swap = {'LABEL=swap' = true, '/dev/sdd' = 'pri=3'}\n";
    assert_eq!(machine.apply(&all)?, [""; 0]);

    let units = tempfile::tempdir()?;
    let generate =
        "echo >/run/systemd/container; exec /lib/systemd/system-generators/systemd-fstab-generator \"$@\"";
    let mut generator = machine.judge(&["sh", "-c", generate, "generator"]);
    printed(generator.args([units.path(); 3]))?;
    let jobs = machine.jobs()?;
    for (point, _, target) in mounts {
        let name = printed(Command::new("systemd-escape").args(["--path", "--suffix=mount", point]))?;
        let name = name.trim_end();
        let unit = std::fs::read_to_string(units.path().join(name))?;
        let before: Vec<&str> = unit.lines().filter_map(|line| line.strip_prefix("Before=")).collect();
        assert_eq!(before, Vec::from_iter(target.map(|target| format!("{target}-fs.target"))), "{point}");
        let is_in = |kind| {
            ["local", "remote"].map(|scope| units.path().join(format!("{scope}-fs.target.{kind}/{name}")))
        };
        assert!(is_in("wants").iter().any(|link| link.is_symlink()), "{point}");
        assert!(!is_in("requires").iter().any(|link| link.is_symlink()), "{point}");
        assert!(jobs.contains(&format!("start {name}")), "{name} in {jobs:?}");
    }
    assert!(units.path().join("remote-fs.target.wants/typeless.mount").is_symlink());
    // The generator ignores swap in a container.
    let mut findmnt = Command::new("findmnt");
    findmnt.args(["--types=swap", "--raw", "--noheadings", "--output=SOURCE,OPTIONS", "--tab-file"]);
    assert_eq!(
        printed(findmnt.arg(machine.path("/etc/fstab")))?,
        "/dev/sdd pri=3,nofail\nLABEL=swap nofail\n"
    );
    assert!(jobs.contains(&r"start dev-disk-by\x2dlabel-swap.swap".to_owned()), "{jobs:?}");
    Ok(())
}

#[test]
fn filesystems_of_the_kernel_get_their_options_without_an_unmount() -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("remount", &[("/etc/fstab", "")])? else { return Ok(()) };
    let all = "mounts.'/proc' = {what = 'proc', type = 'proc', options = 'hidepid=2'}\n\
               mounts.'/dev/shm' = {what = 'tmpfs', type = 'tmpfs', options = 'size=3M'}";
    put(&machine.root, &[("/bin/mkdir", "-> busybox")])?;
    let mounts = || std::fs::read_to_string(format!("/proc/{}/mounts", machine.agent.pid()));
    for (size, shown) in [("3M", "size=3072k"), ("4M", "size=4096k")] {
        assert_eq!(machine.apply(&all.replace("3M", size))?, [""; 0]);
        assert!(mounts()?.contains(shown) && mounts()?.contains("hidepid="), "{}", mounts()?);
    }
    machine.set("")?;
    machine.wait_for("needs-reboot", "")?;
    assert!(mounts()?.contains("size=4096k") && machine.read("/etc/fstab").is_empty());
    Ok(())
}

#[test]
fn kernel_parameters_have_the_same_values_after_a_change_and_after_a_boot() -> anyhow::Result<()> {
    let image = ["/etc/sysctl.d/99-sysctl.conf", "/etc/sysctl.d/99-zz.conf"]
        .map(|path| (path, "net.ipv4.ip_default_ttl=9\n"));
    let Some(machine) = Machine::boot("sysctl", &image)? else { return Ok(()) };
    machine.host.namespace().ip(&["link", "add", "v.1", "type", "veth", "peer", "name", "v.2"])?;
    let parameters = [
        ("net.ipv4.ip_default_ttl", "ip_default_ttl", "77", "1"),
        ("net.ipv4.ip_local_port_range", "ip_local_port_range", "20000\t30000", "40000 50000"),
        ("net.ipv4.conf.v/1.arp_ignore", "conf/v.1/arp_ignore", "2", "0"),
        ("net/ipv4/conf/v.2/arp_ignore", "conf/v.2/arp_ignore", "1", "0"),
    ];
    let all: String =
        parameters.iter().map(|(name, _, value, _)| format!("sysctl.'{name}' = {value:?}\n")).collect();
    assert_eq!(machine.apply(&all)?, [""; 0]);
    let check_and_reset = || {
        machine.host.run_in(|| {
            for (name, file, value, other) in parameters {
                let file = Path::new("/proc/sys/net/ipv4").join(file);
                assert_eq!(std::fs::read_to_string(&file)?.trim_end(), value, "{name}");
                std::fs::write(file, other)?;
            }
            std::io::Result::Ok(())
        })
    };
    check_and_reset()??;
    // Only the parameters of the machine's own network namespace.
    printed(&mut machine.judge(&[
        "/lib/systemd/systemd-sysctl",
        "--prefix=/net/ipv4/conf",
        "--prefix=/net/ipv4/ip_default_ttl",
        "--prefix=/net/ipv4/ip_local_port_range",
    ]))?;
    check_and_reset()??;
    let problems = machine.apply("sysctl.'net.ipv4.ip_defualt_ttl' = 1")?;
    assert!(problems.concat().contains("no such parameter"), "{problems:?}");
    Ok(())
}
