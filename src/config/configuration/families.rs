//! The fields `ipv6`, `dns6` and `ipv4`, and the addresses that machines have because of them.
//!
//! Everything in the configuration names a machine by its IPv4 address, its [number](pxe::ipv6). A program that connects
//! to the machine needs [`Configuration::main_address`] instead.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::families::{BadPrefix, Families, Prefix};
use pxe::dhcp::{Authority, Subnet};
use toml::Spanned;

use super::Configuration;
use super::check::Checker;
use super::file::YesNo;
use super::options;

/// Parses the IPv6 prefix of a subnet. Fails if one of the `earlier` subnets has the same prefix.
pub(super) fn prefix<'a>(
    text: &str,
    mut earlier: impl Iterator<Item = &'a Subnet>,
) -> Result<Prefix, String> {
    let prefix: Prefix = text.parse().map_err(|error: BadPrefix| error.to_string())?;
    match earlier.find(|subnet| subnet.ipv6 == Some(prefix)) {
        Some(other) => Err(format!("{} has this prefix too: give each subnet its own", name_of(other))),
        None => Ok(prefix),
    }
}

/// Checks an entry of `dns`.
pub(super) fn ipv4_name_server(text: &str) -> Result<Ipv4Addr, String> {
    match text.trim().parse::<Ipv6Addr>() {
        Ok(address) => Err(format!("{address} is an IPv6 address: move it to `dns6`")),
        Err(_) => options::address(text),
    }
}

/// Checks an entry of `dns6`.
pub(super) fn ipv6_name_server(text: &str) -> Result<Ipv6Addr, String> {
    let address = text.trim().parse().ok();
    let is_usable = |address: &Ipv6Addr| {
        !address.is_unspecified() && !address.is_multicast() && !address.is_unicast_link_local()
    };
    address.filter(is_usable).ok_or_else(|| {
        format!(
            "`{}` is not a server's IPv6 address, like fd77::53; IPv4 addresses belong in `dns`",
            text.escape_debug()
        )
    })
}

/// Applies the field `ipv4` to a `configuration` that has its subnets.
pub(super) fn check_ipv4(
    checker: &mut Checker<'_>,
    written: Option<Spanned<YesNo>>,
    configuration: &mut Configuration,
) {
    let Some(off) = written.filter(|written| !written.get_ref().0) else { return };
    if let Some(subnet) = configuration.subnets().find(|subnet| subnet.authority == Authority::Site) {
        let why = format!(
            "without IPv4 only nodes can give addresses: remove `dhcp = \"site\"` from [subnet.\"{}\"]",
            name_of(subnet)
        );
        return checker.problem(off.span(), "ipv4".into(), why);
    }
    let Some(subnet) = configuration.subnets().find(|subnet| subnet.ipv6.is_none()) else {
        configuration.has_ipv4 = false;
        return;
    };
    let name = name_of(subnet);
    let why = format!("the machines of {name} would have no address: set `ipv6` in [subnet.\"{name}\"]");
    checker.problem(off.span(), "ipv4".into(), why);
}

fn name_of(subnet: &Subnet) -> String {
    format!("{}/{}", subnet.network.address(), subnet.network.prefix())
}

impl Configuration {
    /// Whether machines have IPv4 addresses.
    pub fn has_ipv4(&self) -> bool {
        self.has_ipv4
    }

    /// Whether the machines of any subnet have IPv6 addresses.
    pub fn has_ipv6(&self) -> bool {
        self.subnets().any(|subnet| subnet.ipv6.is_some())
    }

    /// Returns the address families of the host with this `number`. A host outside of all subnets has only IPv4.
    pub fn families_at(&self, number: Ipv4Addr) -> Families {
        Families::new(self.subnet_of(number).and_then(|subnet| subnet.ipv6), self.has_ipv4)
    }

    /// Returns the address at which programs reach the host with this `number`.
    pub fn main_address(&self, number: Ipv4Addr) -> IpAddr {
        self.families_at(number).main(number)
    }

    /// Returns all addresses of the machine with this `number`, the main one first.
    pub fn addresses_at(&self, number: Ipv4Addr) -> Vec<IpAddr> {
        self.families_at(number).addresses(number)
    }

    /// Returns the address at which machines reach a `server`; `None` if that needs IPv4, and they have none.
    pub(crate) fn reachable(&self, server: Ipv4Addr) -> Option<IpAddr> {
        Some(self.main_address(server))
            .filter(|address| self.has_ipv4 || address.is_ipv6() || address.is_loopback())
    }

    /// Returns the number of the host at `address`; `None` for an IPv6 address that no machine can have.
    pub fn number_of(&self, address: IpAddr) -> Option<Ipv4Addr> {
        match address {
            IpAddr::V4(number) => Some(number),
            IpAddr::V6(address) => self.subnets().find_map(|subnet| {
                subnet.ipv6?.number_of(address).filter(|number| subnet.network.contains(*number))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::configuration::compare::compare;
    use crate::configuration::one_text;
    use crate::configuration::system::{Os, System, SystemQuery};
    use crate::configuration::tests::{other_settings, read_with_prefix, with_prefix};

    #[test]
    fn mistakes_have_a_place_and_a_remedy() {
        let second = "subnet.'10.8.0.0/24'.pools = '10.8.0.10-10.8.0.20'";
        for (line, place, remedy) in [
            ("subnet.'10.8.0.0/24'.ipv6 = 'fd08::/48'", "subnet.\"10.8.0.0/24\".ipv6", "like fd08::/64"),
            ("subnet.'10.8.0.0/24'.ipv6 = 'fd08::'", "subnet.\"10.8.0.0/24\".ipv6", "with its length"),
            ("ipv4 = false", "ipv4", "set `ipv6` in [subnet.\"10.8.0.0/24\"]"),
            ("ipv6 = 'fd08::/64'", "ipv6", "a setting of a subnet"),
            (
                "subnet.'10.8.0.0/24'.routers = 'fd08::1'",
                "subnet.\"10.8.0.0/24\".routers",
                "even without IPv4",
            ),
            ("ipv4 = false\nsubnet.'10.8.0.0/24'.dhcp = 'site'", "ipv4", "remove `dhcp = \"site\"`"),
            ("subnet.'10.8.0.0/24'.dhcp = 'kea'", "subnet.\"10.8.0.0/24\".dhcp", "site"),
            ("dhcp = 'site'", "dhcp", "a setting of a subnet"),
            ("all.ipv4 = false", "all.ipv4", "move it to the top of the file"),
            ("subnet.'10.8.0.0/24'.dns6 = '10.8.0.1'", "subnet.\"10.8.0.0/24\".dns6", "belong in `dns`"),
            ("subnet.'10.8.0.0/24'.dns6 = 'fe80::1'", "subnet.\"10.8.0.0/24\".dns6", "like fd77::53"),
            ("subnet.'10.8.0.0/24'.dns = 'fd08::1'", "subnet.\"10.8.0.0/24\".dns", "move it to `dns6`"),
            ("all.kernel-args = 'bootfabric.ipv4=no'", "all.kernel-args", "set by the fabric itself"),
        ] {
            let error = read_with_prefix(&format!("{second}\n{line}")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("cluster.toml:3: {place}: ")), "{line}: {error}");
            assert!(error.contains(remedy), "{line}: {error}");
        }
        let twice = format!("{second}\nsubnet.'10.8.0.0/24'.ipv6 = 'fd09::/64'");
        let error = read_with_prefix(&twice).unwrap_err().to_string();
        assert!(error.contains("\".ipv6: 10.") && error.ends_with("give each subnet its own"), "{error}");
    }

    /// Returns the system of the machine `a`, which has the number 10.9.0.1.
    fn system(has_ipv4: bool) -> System {
        let mut files = with_prefix(&format!(
            "ipv4 = {has_ipv4}\n\
             subnet.'10.9.0.0/24'.dns = ['10.9.0.2', '192.0.2.1', '127.0.0.1']\n\
             subnet.'10.9.0.0/24'.dns6 = ['fd00::53', 'fd09::a09:2']\n\
             all.ntp = '@all'\nall.files.'/t'.template = 't'\n\
             node.a = {{mac = '02:00:00:00:00:01', address = '10.9.0.1'}}\n\
             node.b = {{mac = '02:00:00:00:00:02', address = '10.9.0.2'}}\n"
        ));
        files.insert("t".into(), b"{{ node.address }} {{ hostvars.b.ansible_host }}".to_vec());
        let configuration = Arc::new(Configuration::read(&files, &other_settings()).unwrap());
        let query = SystemQuery { machine: Some("a"), name: "a", address: None, os: &Os::default() };
        let (system, problems) = configuration.system(query);
        assert_eq!(problems, []);
        system
    }

    #[test]
    fn with_both_families_a_system_names_machines_by_ipv4() {
        let System { name_servers, time_group, files, .. } = system(true);
        assert_eq!(format!("{name_servers:?}"), "[10.9.0.2, 192.0.2.1, 127.0.0.1, fd00::53, fd09::a09:2]");
        let group = time_group.unwrap();
        assert_eq!(format!("{:?} {:?}", group.servers, group.clients), "[10.9.0.2] [10.9.0.0/24, fd09::/64]");
        assert_eq!(format!("{:?}", files["/t"].as_ref().unwrap().content), "\"10.9.0.1 10.9.0.2\"");
    }

    #[test]
    fn without_ipv4_a_system_has_no_number() {
        let System { name_servers, time_group, files, .. } = system(false);
        assert_eq!(format!("{name_servers:?}"), "[fd09::a09:2, 127.0.0.1, fd00::53]");
        let group = time_group.unwrap();
        assert_eq!(format!("{:?} {:?}", group.servers, group.clients), "[fd09::a09:2] [fd09::/64]");
        assert_eq!(format!("{:?}", files["/t"].as_ref().unwrap().content), "\"fd09::a09:1 fd09::a09:2\"");
    }

    #[test]
    fn without_ipv4_a_bmc_in_a_subnet_is_reached_over_ipv6() {
        let bmcs = "all.bmc.user = 'u'\nnode.a.bmc = {address = '10.9.0.1', mac = '02:00:00:00:00:01'}\n\
                    node.b.bmc.address = '192.0.2.1'";
        for (has_ipv4, expected) in [(true, "10.9.0.1:443"), (false, "[fd09::a09:1]:443")] {
            let read = read_with_prefix(&format!("ipv4 = {has_ipv4}\n{bmcs}")).unwrap();
            assert_eq!(
                ["a", "b"].map(|name| read.bmc(name).unwrap().authority()),
                [expected, "192.0.2.1:443"]
            );
            assert_eq!(read.find_device("fd09::a09:1"), Some(("a-bmc", Ipv4Addr::new(10, 9, 0, 1))));
        }
    }

    #[test]
    fn other_families_affect_all_machines() {
        let node = "node.a.mac = '02:00:00:00:00:01'";
        let all = [one_text(node), with_prefix(node), with_prefix(&format!("ipv4 = false\n{node}"))];
        let read = all.each_ref().map(|files| Configuration::read(files, &other_settings()).unwrap());
        for old in [0, 1] {
            let difference = compare((&all[old], &read[old]), (&all[old + 1], &read[old + 1]));
            assert!(difference.others && difference.reboot.is_empty());
            assert_eq!(difference.machines, ["a"]);
        }
    }
}
