//! An imitation of what UEFI firmware, Debian's shim and Debian's GRUB request from the network.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use netlab::Host;
use netlab::pcap::{DhcpKind, DhcpMessage};

use testkit::link::{Farm, PXE_CLIENT, RETRY, packet};
use testkit::parts;
use testkit::{TIMEOUT, eventually};

/// The block sizes that the three programs ask for.
const FIRMWARE_BLOCK: u16 = 1468;
const SHIM_BLOCK: u16 = 512;
const GRUB_BLOCK: u16 = 1024;
/// The files that shim 15.8 or 16 tries before GRUB (`load_unbundled_trust` in shim.c).
const SHIM_TRIES: [&str; 4] =
    ["revocations.efi", "revocations_sku.efi", "revocations_sbat.efi", "shim_certificate_0.efi"];
/// The files that Debian 12's `grubnetx64.efi` tries before `/grub/grub.cfg`, by the script in its memdisk.
const GRUB_TRIES: [&str; 5] = [
    "/grub/x86_64-efi/command.lst",
    "/grub/x86_64-efi/fs.lst",
    "/grub/x86_64-efi/crypto.lst",
    "/grub/x86_64-efi/terminal.lst",
    "/grub/x86_64-efi/grub.cfg",
];
/// curl's exit status for the TFTP error "file not found".
const NOT_FOUND: i32 = 68;
/// The option with the netmask, and the request for it (RFC 2132).
const MASK: u8 = 1;
const WANTS_MASK: [u8; 3] = [55, 1, MASK];

/// A machine whose firmware has a lease.
pub(super) struct Firmware {
    pub(super) host: Host,
    pub(super) address: Ipv4Net,
    /// The next server of the lease, which shim and GRUB ask too.
    pub(super) server: Ipv4Addr,
    file: String,
}

/// What GRUB starts.
pub(super) struct Linux {
    pub(super) kernel: Vec<u8>,
    pub(super) initrd: Vec<u8>,
    pub(super) line: String,
}

impl Firmware {
    /// Gets a lease for a host that has no address, and configures its interface.
    pub(super) fn lease(host: Host) -> anyhow::Result<Self> {
        let farm = Farm::new(&host)?;
        let ask = |kind: DhcpKind, options: &[u8], wanted: DhcpKind| -> Option<DhcpMessage> {
            let options = [options, &WANTS_MASK, &PXE_CLIENT].concat();
            let mut message = packet(host.mac().0[5], kind.into(), Ipv4Addr::UNSPECIFIED, &options);
            message[28..34].copy_from_slice(&host.mac().0);
            farm.socket.send_to(&message, "255.255.255.255:67").ok()?;
            farm.within(RETRY).find(|answer| answer.kind == wanted && answer.chaddr == host.mac())
        };
        let ack = eventually("a lease", TIMEOUT, || {
            let offer = ask(DhcpKind::Discover, &[], DhcpKind::Offer)?;
            let chosen =
                [&[54, 4][..], &offer.server_id()?.octets(), &[50, 4], &offer.yiaddr.octets()].concat();
            ask(DhcpKind::Request, &chosen, DhcpKind::Ack)
        })?;
        let mask = ack.options.get(&MASK).and_then(|mask| mask.first_chunk::<4>()).context("no netmask")?;
        let address = Ipv4Net::with_netmask(ack.yiaddr, Ipv4Addr::from(*mask))?;
        host.add_address(address.into())?;
        Ok(Self { host, address, server: ack.siaddr, file: ack.file })
    }

    /// Loads the file of the lease. Firmware requests it twice, the first time for its size.
    pub(super) fn boot_file(&self) -> anyhow::Result<Vec<u8>> {
        let size = self.load(self.server, &self.file, FIRMWARE_BLOCK)?.len();
        let file = self.load(self.server, &self.file, FIRMWARE_BLOCK)?;
        ensure!(file.len() == size, "{} has changed between two requests", self.file);
        Ok(file)
    }

    /// Loads GRUB as a shim does, from the directory of the boot file.
    pub(super) fn run_shim(&self) -> anyhow::Result<Vec<u8>> {
        let directory = self.file.trim_end_matches(|letter| letter != '/');
        for name in SHIM_TRIES {
            self.miss(&format!("{directory}{name}"), SHIM_BLOCK)?;
        }
        self.load(self.server, &format!("{directory}grubx64.efi"), SHIM_BLOCK)
    }

    /// Loads a file from the next server. `name` is a part of a URL.
    pub(super) fn get(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        self.load(self.server, name, FIRMWARE_BLOCK)
    }

    /// Loads GRUB's configuration, and the files that it names from its first peer.
    pub(super) fn run_grub(&self) -> anyhow::Result<Linux> {
        for name in GRUB_TRIES {
            self.miss(name, GRUB_BLOCK)?;
        }
        let script = String::from_utf8(self.load(self.server, "/grub/grub.cfg", GRUB_BLOCK)?)?;
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, &script)?;
        parts::run(Command::new("grub-script-check").arg(file.path()));

        let words_after = |start: &str| {
            let (_, rest) = script.split_once(start).with_context(|| format!("no `{start}` in {script}"))?;
            rest.split_once("; ").and_then(|(words, _)| shlex::split(words)).context("a command has no end")
        };
        let peer = words_after("for peer in ")?[0].parse()?;
        let linux = words_after(" linux (tftp,$peer)")?;
        let initrd = words_after(" initrd (tftp,$peer)")?;
        Ok(Linux {
            kernel: self.load(peer, &linux[0], GRUB_BLOCK)?,
            initrd: self.load(peer, &initrd[0], GRUB_BLOCK)?,
            line: linux[1..].join(" ").replace("$net_default_mac", &self.host.mac().to_string()),
        })
    }

    fn request(&self, server: Ipv4Addr, name: &str, block: u16) -> Command {
        let mut curl = self.host.command("curl");
        curl.args(["-sS", "--noproxy", "*", "--max-time", "300", "--tftp-blksize", &block.to_string()]);
        // The first slash is no part of the name.
        curl.arg(format!("tftp://{server}/{name}"));
        curl
    }

    fn load(&self, server: Ipv4Addr, name: &str, block: u16) -> anyhow::Result<Vec<u8>> {
        let output = self.request(server, name, block).output()?;
        ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Requests an optional file. The loader would use any content, and wait if it got no answer.
    fn miss(&self, name: &str, block: u16) -> anyhow::Result<()> {
        let status = self.request(self.server, name, block).output()?.status;
        ensure!(status.code() == Some(NOT_FOUND), "{name} is not reported as missing: {status}");
        Ok(())
    }
}
