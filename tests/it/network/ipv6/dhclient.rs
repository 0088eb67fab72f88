//! ISC's DHCPv6 client, as itself or with the options of firmware.

use std::fs;
use std::net::Ipv6Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::Context;
use netlab::{Cidr, Host, Process};

use testkit::network::add_address;
use testkit::{TIMEOUT, eventually};

/// The options 16 and 61 of x86-64 UEFI, which asks for option 59.
const FIRMWARE: &str = r#"
option dhcp6.firmware-class code 16 = { unsigned integer 32, unsigned integer 16, text };
option dhcp6.architecture code 61 = unsigned integer 16;
option dhcp6.url code 59 = text;
send dhcp6.firmware-class 343 32 "PXEClient:Arch:00007:UNDI:003001";
send dhcp6.architecture 7;
request dhcp6.url;
"#;
/// The option 15, which iPXE adds.
const IPXE: &str = r#"
option dhcp6.loader-class code 15 = { unsigned integer 16, text };
send dhcp6.loader-class 4 "iPXE";
"#;
/// What dhclient runs. It configures nothing, and writes the lease beside itself.
const ON_LEASE: &str = r#"#!/bin/sh
[ "$reason" != BOUND6 ] || echo "$new_ip6_address $new_dhcp6_url" >"$0.txt"
"#;

/// What the client says that it is.
#[derive(Clone, Copy)]
pub(super) enum Class {
    Plain,
    Firmware,
    Ipxe,
}

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) address: Ipv6Addr,
    /// The boot file; empty if there is none.
    pub(super) url: String,
}

pub(super) struct Dhclient {
    pub(super) process: Process,
    lease_file: PathBuf,
}

impl Dhclient {
    /// Starts a client that remembers nothing.
    pub(super) fn start(host: &Host, class: Class) -> anyhow::Result<Self> {
        let file = |ending: &str| host.events_path().with_extension(ending);
        let options = match class {
            Class::Plain => String::new(),
            Class::Firmware => FIRMWARE.to_owned(),
            Class::Ipxe => format!("{FIRMWARE}{IPXE}"),
        };
        fs::write(file("conf"), options)?;
        fs::write(file("leases"), "")?;
        fs::write(file("bound.txt"), "")?;
        fs::write(file("bound"), ON_LEASE)?;
        fs::set_permissions(file("bound"), fs::Permissions::from_mode(0o755))?;
        wait_for_link_local(host)?;
        let mut command = host.command("dhclient");
        command.args(["-6", "-d", "--no-pid", "-cf"]).arg(file("conf"));
        command.arg("-sf").arg(file("bound")).arg("-lf").arg(file("leases")).arg(host.interface());
        Ok(Self { process: host.spawn("dhclient", &mut command)?, lease_file: file("bound.txt") })
    }
}

/// Gets a lease, and gives its address to the host.
pub(super) fn lease(host: &Host, class: Class) -> anyhow::Result<Lease> {
    let client = Dhclient::start(host, class)?;
    let read = || fs::read_to_string(&client.lease_file).ok().filter(|text| text.ends_with('\n'));
    let text = eventually("a DHCPv6 lease", TIMEOUT, read).with_context(|| client.process.describe())?;
    client.process.kill()?;
    let (address, url) = text.split_once(' ').context("the script has written no lease")?;
    let address: Ipv6Addr = address.parse()?;
    add_address(host, host.interface(), Cidr::new(address.into(), 64)?)?;
    Ok(Lease { address, url: url.trim().to_owned() })
}

/// Waits until the kernel has tested the host's link-local address. Until then no program can bind it.
pub(super) fn wait_for_link_local(host: &Host) -> anyhow::Result<()> {
    let show = ["-6", "address", "show", "dev", host.interface(), "scope", "link", "-tentative"];
    eventually("a link-local address", TIMEOUT, || {
        host.namespace().ip(&show).ok().filter(|shown| shown.contains("fe80:"))
    })?;
    Ok(())
}
