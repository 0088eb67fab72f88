//! A machine with Debian's `live-boot`, which downloads its squashfs from nginx into memory.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use image::squashfs_options;

use crate::room::{MAC, Testbed, kernel_cmdline};
use crate::{Scenario, boot_server};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 20);

/// A boot server with the files.
pub(crate) struct LiveBoot {
    room: Testbed,
}

impl LiveBoot {
    /// Packs `tree` as `image build` does, and serves it. It keeps its SSH host keys.
    pub(crate) fn start(tree: &Path, scenario: &Scenario) -> anyhow::Result<Self> {
        let room = Testbed::new(&format!("{}-live", scenario.name), scenario.mbit)?;
        let files = room.lab.directory().join("www");
        std::fs::create_dir(&files)?;
        unpack_kernel_and_initramfs(&files)?;
        let options = squashfs_options(scenario.effort);
        run(Command::new("mksquashfs").arg(tree).arg(files.join("root.squashfs")).args(options.split(' ')))?;
        let base = format!("http://{}", boot_server::ADDRESS);
        let line = format!("{} boot=live fetch={base}/root.squashfs", kernel_cmdline());
        let script = format!("#!ipxe\nkernel {base}/vmlinuz {line}\ninitrd {base}/initrd.img\nboot\n");
        std::fs::write(files.join(boot_server::SCRIPT), script)?;
        // Without an answer from an IPv6 router, iPXE waits 13 s. A node gives that answer too.
        let address = ["address", "add", "fd00:77::1/64", "nodad", "dev", room.server.interface()];
        run(room.server.command("ip").args(address))?;
        let dhcp = [format!("--dhcp-host={MAC},{ADDRESS}"), "--dhcp-range=fd00:77::,ra-only".to_owned()];
        boot_server::start(&room.server, &files, &dhcp, room.lab.directory());
        Ok(Self { room })
    }

    /// Boots the machine. Returns the seconds until the login.
    pub(crate) fn boot(&self, number: usize) -> anyhow::Result<f64> {
        let (machine, began) = self.room.power_on(number)?;
        let login = (self.room.log_in(&machine, ADDRESS)? - began).as_secs_f64();
        machine.delete()?;
        eprintln!("  live-boot: login after {login:.1} s");
        Ok(login)
    }
}

/// Writes `vmlinuz` and `initrd.img` of a Debian with `live-boot`, which is made once beside the other assets.
fn unpack_kernel_and_initramfs(files: &Path) -> anyhow::Result<()> {
    let mut make = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/assets.sh"));
    make.arg("debian").env("NAME", "debian-live").env("ADD", "live-boot,zstd,linux-image-cloud-amd64");
    let printed = run(&mut make)?;
    let root = printed.trim().strip_prefix("DEBIAN_ROOT=").context("assets.sh names no root")?;
    let mut tar = Command::new("tar");
    tar.args(["-xf", root, "--strip-components=2", "--transform=s/-.*//", "--wildcards", "-C"]).arg(files);
    run(tar.args(["./boot/vmlinuz-*", "./boot/initrd.img-*"]))?;
    Ok(())
}

/// Runs `command`, and returns its output.
fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
