//! A recipe decides all about its image, and its build harms no caller. The distribution is made of this computer's dpkg.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use testkit::operator::Operator;
use testkit::parts::{has, run};
use testkit::small_disk::small_disk;
use testkit::{TIMEOUT, eventually, this_program};

use crate::builds::source_formats::operator;
use crate::repository::manual::block_with;

/// Makes a repository with the packages `base`, `driver` in two versions, and `pin`. `own.deb` is another `driver` 590.
const REPOSITORY: &str = r#"chmod 755 .; mkdir repo
package() {
    mkdir p/DEBIAN; printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: x\n%bDescription: x\n' "$1" "$2" "${4-}" >p/DEBIAN/control
    dpkg-deb -Znone -b p "$3"; rm -r p
}
mkdir -p p/bin p/sbin p/etc p/tmp p/usr/bin p/var/log; cd p; cp /bin/busybox bin; cp /bin/dash bin/sh; ln -s ../bin/sh sbin/init
for name in cat chmod diff grep ls rm sed sleep; do ln -s busybox bin/$name; done
for name in dpkg dpkg-deb dpkg-split tar env; do cp /usr/bin/$name usr/bin; done
ldd usr/bin/* bin/sh | grep -o '/lib[^ ]*' | sort -u | xargs cp -L --parents -t .
cp /bin/true sbin/ldconfig; cp /bin/true sbin/start-stop-daemon; echo root:x:0:0::/:/bin/sh >etc/passwd; echo root:x:0: >etc/group
cd ..; package base 1 repo/base.deb 'Essential: yes\n'
for version in 580 590; do mkdir -p p/etc; echo $version >p/etc/driver; package driver $version repo/driver$version.deb; done
mkdir -p p/etc; echo own >p/etc/driver; package driver 590 own.deb
mkdir -p p/etc/apt/preferences.d; printf 'Package: driver\nPin: version 580\nPin-Priority: 900\n' >p/etc/apt/preferences.d/vendor
package pin 1 repo/pin.deb
cd repo; for file in *.deb; do
    dpkg-deb -f $file; printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $file $(wc -c <$file) $(sha256sum <$file | cut -c-64)
done >Packages
printf 'Codename: small\nDate: %s\nSHA256:\n %s %s Packages\n' "$(date -Ru)" $(sha256sum <Packages | cut -c-64) $(wc -c <Packages) >Release"#;

/// Writes `x.toml`, with all options for the small parts and these further `fields`.
fn write_recipe(operator: &Operator, fields: &str) {
    let recipe = format!(
        "name = 'x'\nsuite = 'small'\nvariant = 'essential'\nmirror = 'deb [trusted=yes] copy://{} ./'
        kernel-paths = ['kernel']\nprogram = 'init'\nmodules = ['virtio_net']\nshell = false\nfirmware = false\nfast = true
        loaders = {{'undionly.kpxe' = 'loader', 'snponly.efi' = 'loader'}}\n{fields}",
        operator.path("repo").display()
    );
    operator.write("x.toml", recipe);
}

fn driver(operator: &Operator) -> String {
    operator.printed("image shell x --discard -- cat /etc/driver").unwrap().trim().to_owned()
}

#[test]
fn a_recipe_has_all_options_and_its_pins_and_local_packages_count() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = operator(REPOSITORY)?;
    let pin = block_with("docs/02-images/04-drivers.md", "Pin-Priority")
        .replace("src:nvidia-* nvidia-* libnvidia-* libcuda*", "driver")
        .replace("595", "580");
    write_recipe(
        &operator,
        &format!("packages = ['driver']\ncmdline = 'iommu=pt'\nroot-mode = 'tmpfs'\n{pin}"),
    );
    let release = &operator.json("image build x.toml")?["release"];
    assert!(release["cmdline"].as_str().is_some_and(|line| line.starts_with("iommu=pt ")), "{release}");
    assert_eq!((&release["root_mode"], driver(&operator)), (&"tmpfs".into(), "580".into()));

    write_recipe(&operator, "packages = ['driver', 'pin']");
    has(
        &operator.done("image build x.toml")?,
        &["lacks what x@1 was built with: --cmdline 'iommu=pt', --root-mode tmpfs"],
    );
    assert_eq!(driver(&operator), "580");

    write_recipe(&operator, "packages = ['own.deb']");
    operator.done("image build x.toml")?;
    assert_eq!(driver(&operator), "own");
    Ok(())
}

#[test]
fn a_full_disk_spares_the_caller_and_the_next_build_removes_a_killed_one() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = operator(&format!("{REPOSITORY}; mkdir ../tmp"))?;
    write_recipe(&operator, "commands = ['echo >/begun; sleep 100']");
    let command = |script: &str| {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", script, this_program()])
            .env("TMPDIR", operator.path("tmp"))
            .current_dir(&operator.directory);
        shell.process_group(0);
        shell
    };
    let mut build = command(r#"exec "$0" image build x.toml --fabric home 2>/dev/null"#).spawn()?;
    let find = |name: &str| {
        Command::new("find").arg(operator.path("tmp")).args(["-maxdepth", "3", "-name", name]).output()
    };
    let exists = |name| find(name).is_ok_and(|found| !found.stdout.is_empty());
    let begun = eventually("the recipe's command runs", TIMEOUT, || exists("begun").then_some(()));
    build.kill()?;
    build.wait()?;
    begun?;
    let tmp = operator.path("tmp").display().to_string();
    let names_tmp =
        |file: PathBuf| fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(&tmp));
    let is_mounted = || {
        fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .any(|process| names_tmp(process.path().join("mounts")))
    };
    eventually("no process has the mounts of mmdebstrap", TIMEOUT, || (!is_mounted()).then_some(()))?;
    assert!(exists("bootfabric-work-*"));

    let builds = operator.path("home/store/builds");
    fs::remove_dir_all(&builds)?;
    let _disk = small_disk(&builds, "1m");
    let output =
        run(&mut command(r#""$0" image build x.toml --no-cache --fabric home 2>&1; echo "status $?""#));
    has(&String::from_utf8(output.stdout)?, &["no space left", "status 1\n"]);
    assert_eq!(fs::read_dir(operator.path("tmp"))?.count(), 0);
    Ok(())
}
