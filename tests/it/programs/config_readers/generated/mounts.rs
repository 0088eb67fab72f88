//! Trees of mounts, judged by systemd's fstab generator.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use testkit::link::Link;

use super::{Dice, Image, Seeds};
use crate::programs::config_readers::machine::{judge, printed};

/// Sources with their types, and whether each needs the network.
const SOURCES: [(&str, &str, bool); 11] = [
    ("nas:/export/a b", "nfs", true),
    ("[fd00::1]:/x", "nfs4", true),
    ("nas:/x", "auto", true),
    ("//nas/share", "cifs", true),
    ("10.0.0.1@o2ib:/fs", "lustre", true),
    ("gluster:/volume", "glusterfs", true),
    ("beegfs_nodev", "beegfs", true),
    ("/dev/sdb1", "xfs", false),
    ("/dev/mapper/a-b", "auto", false),
    ("tmpfs", "tmpfs", false),
    ("none", "hugetlbfs", false),
];
const GENERATE: &str = "echo >/run/systemd/container; exec /lib/systemd/system-generators/systemd-fstab-generator \"$0\" \"$0\" \"$0\"";

struct Mount {
    what: &'static str,
    kind: &'static str,
    options: Vec<&'static str>,
    needs_network: bool,
    is_of_image: bool,
}

fn mounts(dice: &mut Dice) -> BTreeMap<String, Mount> {
    let mount = |dice: &mut Dice| {
        let parts =
            dice.many(1, 3, |dice| dice.pick(&["/a", "/a", "/a-b", "/c d", "/é#1", "/e\\040", "/%n"]));
        let (what, kind, needs_network) = dice.pick(&SOURCES);
        let options = dice.some(6, &["ro", "noatime", "nofail", "_netdev", "x-systemd.device-timeout=5"]);
        let needs_network = needs_network || options.contains(&"_netdev");
        (
            format!("/srv{}", parts.concat()),
            Mount { what, kind, options, needs_network, is_of_image: dice.one_in(5) },
        )
    };
    dice.many(4, 12, mount).into_iter().collect()
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    let Some(link) = Link::new("any-mounts")? else { return Ok(()) };
    let host = link.lab.host("n1", &link.switch)?;
    seeds.each(|dice| {
        let mounts = mounts(dice);
        let mut all = String::new();
        let mut fstab = String::new();
        for (point, Mount { what, kind, options, is_of_image, .. }) in &mounts {
            let options = [&["rw"], &options[..]].concat().join(",");
            let escaped = |text: &str| text.replace('\\', "\\134").replace(' ', "\\040");
            match is_of_image {
                true => {
                    fstab += &format!("{}\t{}  {kind} {options},nofail 0 0\n", escaped(what), escaped(point));
                }
                false => {
                    all += &format!(
                        "mounts.'{point}' = {{what = '{what}', type = '{kind}', options = '{options}'}}\n"
                    );
                }
            }
        }
        dice.note("/etc/fstab", &fstab);
        dice.note("[all]", &all);
        let image = Image::new(&[("/etc/fstab".into(), fstab)])?;
        let output = tempfile::tempdir()?;
        assert_eq!(image.configure(&all)?, [""; 0]);
        printed(judge(&host, image.root(), &["sh", "-c", GENERATE]).arg(output.path()))?;
        let files = output.path().read_dir()?.flatten();
        let units: Vec<_> = files
            .filter_map(|file| Some((file.file_name(), std::fs::read_to_string(file.path()).ok()?)))
            .collect();
        for (point, mount) in mounts.iter().filter(|(_, mount)| !mount.is_of_image) {
            let place = format!("\nWhere={}\n", point.replace('%', "%%"));
            let (name, unit) = units.iter().find(|(_, unit)| unit.contains(&place)).context(place)?;
            let values = |key: &str| Vec::from_iter(unit.lines().filter_map(|line| line.strip_prefix(key)));
            assert_eq!(values("What="), [mount.what], "{unit}");
            assert_eq!(values("Type=").first().unwrap_or(&"auto"), &mount.kind, "{unit}");
            let options = values("Options=").concat();
            let mut written = mount.options.iter().filter(|option| !option.starts_with("x-"));
            assert!(written.all(|option| options.split(',').any(|present| present == *option)), "{unit}");
            // The network starts after `local-fs.target`, and a mount after those above it.
            let mut above = mounts.iter().filter(|(above, _)| Path::new(point).starts_with(above));
            let target = if above.any(|(_, mount)| mount.needs_network) {
                "remote-fs.target"
            } else {
                "local-fs.target"
            };
            let expected = Vec::from_iter((!mount.options.contains(&"nofail")).then_some(target));
            assert_eq!(values("Before="), expected, "{unit}");
            let is_in = |kind: &str| {
                let link = |target| output.path().join(format!("{target}-fs.target.{kind}")).join(name);
                ["local", "remote"].map(link).iter().any(|link| link.is_symlink())
            };
            assert!(is_in("wants") && !is_in("requires"), "{unit}");
        }
        Ok(())
    })
}
