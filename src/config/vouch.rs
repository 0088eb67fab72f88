//! Decides whether a member vouches for a booting machine that asks to join the fabric. Does no I/O.
//!
//! A bare machine has no secret, so the conditions only show that root on it has just booted from this fabric. That
//! stops users, containers, hosts behind a router and mistakes. It does not stop root on the boot network.

use std::net::Ipv4Addr;

use fabric::heads::Heads;
use fabric::trust::TrustRoot;
use linux::mac::Mac;
use model::foreign;
use model::identity::voucher::{Refusal, Request};
use model::kernel_cmdline::value::default_name;
use pxe::dhcp::ClientKey;
use serde::{Deserialize, Serialize};

use crate::configuration::{Authority, Configuration};
use crate::{known, list};

/// The first port that any user can bind.
const FIRST_USER_PORT: u16 = 1024;

/// The latest boot step that nodes have seen of a machine's firmware. Records depend on the order: add variants last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootObservation {
    /// A node has answered its PXE request, and the machine has taken this address.
    At(Ipv4Addr),
    /// A node has answered its PXE request, and has not seen which address another server has given it.
    Unaddressed,
    /// The machine has started a third-party image, or its local disk.
    OtherImage,
}

/// Where a request comes from.
#[derive(Debug, Clone, Copy)]
pub struct Source {
    /// The address under which nodes know the host; `None` if it is outside of the fabric's networks.
    pub address: Option<Ipv4Addr>,
    /// The TCP port.
    pub port: u16,
    /// The MAC address that has that address, by this node's leases or its ARP table.
    pub holder: Option<Mac>,
}

/// What a member knows when it decides about a request.
pub struct Gate<'a> {
    /// The fabric.
    pub trust_root: TrustRoot,
    /// The node's signed heads.
    pub heads: &'a Heads,
    /// The node's active configuration.
    pub configuration: &'a Configuration,
}

/// Checks that a `request` from `source` comes from root on a machine that is booting.
///
/// A privileged source port shows that root sent it. `sighting` is the last boot step that nodes have seen of the machine.
///
/// # Errors
/// The condition that does not hold.
pub fn check_boot(
    configuration: &Configuration,
    request: &Request,
    source: Source,
    sighting: Option<BootObservation>,
) -> Result<(), Refusal> {
    if source.port >= FIRST_USER_PORT {
        return Err(Refusal::UserPort);
    }
    let fixed = configuration.reserved(ClientKey::ethernet(request.mac.0));
    // The site's server may send a machine to a node that gets none of its DHCP requests.
    let is_from_site = |address| configuration.authority_at(address) == Some(Authority::Site);
    let taken = match sighting {
        None if fixed.is_some_and(is_from_site) && source.address == fixed => return Ok(()),
        None => return Err(Refusal::NoPxeRequest),
        Some(BootObservation::OtherImage) => return Err(Refusal::OtherImage),
        Some(BootObservation::At(address)) => Some(address),
        Some(BootObservation::Unaddressed) => None,
    };
    let address = source.address.ok_or(Refusal::OtherAddress)?;
    // If the boot script passes no address, the first stage runs DHCP itself, and may get another one than the firmware.
    let is_its_own = taken == Some(address) || source.holder == Some(request.mac) || fixed == Some(address);
    if is_its_own { Ok(()) } else { Err(Refusal::OtherAddress) }
}

impl Gate<'_> {
    /// Checks that operators let the machine of a `request` join.
    ///
    /// # Errors
    /// The condition that does not hold.
    pub fn check_machine(&self, request: &Request) -> Result<(), Refusal> {
        let Self { trust_root, heads, configuration } = self;
        let by_mac = configuration.name_of(Some(ClientKey::ethernet(request.mac.0)), None);
        let mut uuids =
            configuration.by_uuid().filter(|(_, name)| by_mac.is_none_or(|own| own == *name)).peekable();
        let has_uuid = uuids.peek().is_some();
        let by_uuid = uuids.find(|(uuid, _)| request.proves(trust_root, *uuid)).map(|(_, name)| name);
        if by_mac.is_some() && has_uuid && by_uuid.is_none() {
            return Err(Refusal::OtherUuid);
        }
        if heads.is_node_revoked(request.node) {
            return Err(Refusal::Revoked);
        }
        let listed_as = by_mac.or(by_uuid);
        let image = listed_as.and_then(|name| configuration.image_of(Some(name)));
        if image.is_some_and(|image| foreign::is_image(heads, image)) {
            return Err(Refusal::OtherImage);
        }
        check_standing(heads, configuration, Some(request.mac), listed_as)
    }
}

/// Checks that the machine `mac` is not revoked, and is known if it must be. `listed_as` is its configured name.
///
/// # Errors
/// [`Refusal::Revoked`] or [`Refusal::Unknown`].
pub fn check_standing(
    heads: &Heads,
    configuration: &Configuration,
    mac: Option<Mac>,
    listed_as: Option<&str>,
) -> Result<(), Refusal> {
    let name = listed_as.map(str::to_owned).or(mac.map(default_name));
    if name.is_some_and(|name| list::is_revoked(heads, &name))
        || mac.is_some_and(|mac| heads.is_machine_revoked(mac.0))
    {
        return Err(Refusal::Revoked);
    }
    let is_known = listed_as.is_some() || mac.is_some_and(|mac| known::is_known(heads, configuration, mac));
    if !is_known && (configuration.has_secrets() || !configuration.allows_strangers()) {
        return Err(Refusal::Unknown);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};
    use fabric::trust::{Head, KeyDir, Settings, SignedHead};

    use super::*;
    use crate::configuration::one_text;

    const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3732";
    const OWN: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 20);
    const FIXED: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 5);

    fn mac(number: u8) -> Mac {
        Mac([2, 0, 0, 0, 0, number])
    }

    fn configuration(more: &str) -> Configuration {
        let text = format!(
            "{more}\nnode.n1 = {{ mac = '02:00:00:00:00:01', address = '{FIXED}' }}\n\
             node.n2 = {{ mac = '02:00:00:00:00:02', uuid = '{UUID}' }}\n"
        );
        Configuration::read(&one_text(&text), &Settings::default_for_bare_switch("lab")).unwrap()
    }

    fn request(trust_root: &TrustRoot, number: u8, uuid: Option<&str>) -> Request {
        let uuid = uuid.map(|uuid| uuid.parse().unwrap());
        let route = Request::new(trust_root, mac(number), NodeId(Hash::of(&[number])), uuid).route();
        Request::parse(route.strip_prefix("/member/").unwrap()).unwrap()
    }

    #[test]
    fn only_root_at_the_address_of_a_machine_that_has_just_booted_passes() {
        let configuration = configuration("");
        let request = request(&TrustRoot::from_bytes([1; 32]), 1, None);
        let root = Source { address: Some(OWN), port: 1023, holder: None };
        let seen = Some(BootObservation::At(OWN));
        let unaddressed = Some(BootObservation::Unaddressed);
        for (source, sighting, expected) in [
            (root, seen, Ok(())),
            (Source { port: 1024, ..root }, seen, Err(Refusal::UserPort)),
            (root, None, Err(Refusal::NoPxeRequest)),
            (Source { holder: Some(mac(1)), ..root }, None, Err(Refusal::NoPxeRequest)),
            (root, Some(BootObservation::OtherImage), Err(Refusal::OtherImage)),
            (root, Some(BootObservation::At([10, 77, 0, 21].into())), Err(Refusal::OtherAddress)),
            (Source { address: None, ..root }, seen, Err(Refusal::OtherAddress)),
            (root, unaddressed, Err(Refusal::OtherAddress)),
            (Source { holder: Some(mac(9)), ..root }, unaddressed, Err(Refusal::OtherAddress)),
            (Source { holder: Some(mac(1)), ..root }, unaddressed, Ok(())),
            (Source { address: Some(FIXED), ..root }, unaddressed, Ok(())),
        ] {
            assert_eq!(
                check_boot(&configuration, &request, source, sighting),
                expected,
                "{source:?} {sighting:?}"
            );
        }
    }

    #[test]
    fn without_a_pxe_request_only_a_fixed_address_from_the_sites_server_passes() {
        let request = request(&TrustRoot::from_bytes([1; 32]), 1, None);
        let from = |address| Source { address: Some(address), port: 1023, holder: Some(mac(1)) };
        let site = configuration("subnet.'10.77.0.0/22'.dhcp = 'site'");
        assert_eq!(check_boot(&site, &request, from(FIXED), None), Ok(()));
        assert_eq!(check_boot(&site, &request, from(OWN), None), Err(Refusal::NoPxeRequest));
        assert_eq!(check_boot(&configuration(""), &request, from(FIXED), None), Err(Refusal::NoPxeRequest));
    }

    #[test]
    fn a_machine_needs_its_uuid_no_revocation_and_with_secrets_to_be_known() {
        let directory = tempfile::tempdir().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let trust_root = operator.trust_root();
        let secret = "all.files.'/etc/key' = { text = 'x', mode = '0600' }";
        let any = Some(Hash::of(b""));
        let other_uuid = Some("4c4c4544-0042-4d10-8056-b4c04f4d3733");
        for (more, head, number, uuid, expected) in [
            ("", None, 9, None, Ok(())),
            (secret, None, 9, None, Err(Refusal::Unknown)),
            ("strangers = 'no'", None, 9, None, Err(Refusal::Unknown)),
            (secret, Some((known::head(mac(9)), any)), 9, None, Ok(())),
            (secret, None, 9, Some(UUID), Ok(())),
            (secret, None, 1, None, Ok(())),
            ("", None, 2, Some(UUID), Ok(())),
            ("", None, 2, None, Err(Refusal::OtherUuid)),
            ("", None, 2, other_uuid, Err(Refusal::OtherUuid)),
            ("", Some((Head::member("n1"), None)), 1, None, Err(Refusal::Revoked)),
            ("", Some((Head::member("node-020000000009"), None)), 9, None, Err(Refusal::Revoked)),
            ("", Some((Head::revoked_machine(mac(1).0), any)), 1, None, Err(Refusal::Revoked)),
        ] {
            let mut heads = Heads::new(trust_root);
            if let Some((name, target)) = head.clone() {
                let signed = SignedHead::sign(&operator, &Head { name, generation: 1, target }).unwrap();
                heads.merge(signed.bytes()).unwrap();
            }
            let gate = Gate { trust_root, heads: &heads, configuration: &configuration(more) };
            let checked = gate.check_machine(&request(&trust_root, number, uuid));
            assert_eq!(checked, expected, "{more} {head:?} {number} {uuid:?}");
        }
    }
}
