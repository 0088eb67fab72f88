//! Ring sizes and offloads of NICs, over generic netlink (Documentation/networking/ethtool-netlink.rst of the
//! kernel).

use std::collections::BTreeMap;

use config::network::links::{Tuning, kernel_names};
use netlink_packet_core::{DefaultNla, NLM_F_ACK};

use super::generic::{find, nested, number, read, send, text};
use super::netlink::{LinkIndex, NetlinkError};

/// Commands (linux/ethtool_netlink.h).
const FEATURES_GET: u8 = 11;
const FEATURES_SET: u8 = 12;
const RINGS_GET: u8 = 15;
const RINGS_SET: u8 = 16;
/// Attributes of these commands.
const HEADER: u16 = 1;
const DEVICE_INDEX: u16 = 1;
const WANTED: u16 = 3;
const ACTIVE: u16 = 4;
const RINGS_RX: u16 = 6;
const RINGS_TX: u16 = 9;
/// Attributes of a bit set with named bits.
const BITS: u16 = 3;
const BIT: u16 = 1;
const BIT_NAME: u16 = 2;
const BIT_VALUE: u16 = 3;

/// Sends a command about a NIC and returns the attributes of the answer.
fn command(
    what: &'static str,
    link: LinkIndex,
    command: u8,
    more: Vec<DefaultNla>,
) -> Result<Vec<DefaultNla>, NetlinkError> {
    let header = nested(HEADER, &[number(DEVICE_INDEX, link.0)])?;
    let flags = if more.is_empty() { 0 } else { NLM_F_ACK };
    send("ethtool", what, command, [vec![header], more].concat(), flags)
}

/// Sets ring sizes and offloads. If the NIC refuses one of the two, the other is still set.
pub(super) fn tune(link: LinkIndex, tuning: &Tuning) -> Result<(), NetlinkError> {
    set_rings(link, tuning).and(set_offloads(link, tuning))
}

fn set_rings(link: LinkIndex, tuning: &Tuning) -> Result<(), NetlinkError> {
    let sizes = [(RINGS_RX, tuning.rx), (RINGS_TX, tuning.tx)];
    let sizes: Vec<_> = sizes.into_iter().filter_map(|(kind, size)| Some(number(kind, size?))).collect();
    if sizes.is_empty() { Ok(()) } else { command("set the ring sizes", link, RINGS_SET, sizes).map(drop) }
}

fn set_offloads(link: LinkIndex, tuning: &Tuning) -> Result<(), NetlinkError> {
    const WHAT: &str = "set the offloads";
    if tuning.offloads.is_empty() {
        return Ok(());
    }
    let bits = tuning.offloads.iter().map(|(name, on)| {
        let value = on.then(|| DefaultNla::new(BIT_VALUE, Vec::new()));
        nested(BIT, &[vec![text(BIT_NAME, name)], value.into_iter().collect()].concat())
    });
    let wanted = nested(WANTED, &[nested(BITS, &bits.collect::<Result<Vec<_>, _>>()?)?])?;
    command(WHAT, link, FEATURES_SET, vec![wanted])?;
    // The kernel also reports success for an offload that the NIC cannot change.
    let now = current(link, &Tuning { offloads: tuning.offloads.clone(), ..Tuning::default() })?.offloads;
    let is_on = |name: &String| now.get(name) == Some(&true);
    // `tx` and `tso` stand for several offloads, of which a NIC needs only one.
    let groups = ["tx", "tso"].map(kernel_names);
    let has_other =
        |name: &String| groups.iter().any(|group| group.contains(name) && group.iter().any(is_on));
    let unchanged =
        tuning.offloads.iter().filter(|(name, on)| is_on(name) != **on && !(**on && has_other(name)));
    let unchanged: Vec<&str> = unchanged.map(|(name, _)| name.as_str()).collect();
    if unchanged.is_empty() {
        return Ok(());
    }
    let why = format!("the NIC cannot change {} (see `ethtool -k`)", unchanged.join(", "));
    Err(NetlinkError::Refused { what: WHAT, source: std::io::Error::other(why) })
}

/// Returns the current values of the properties in `tuning`.
pub(super) fn current(link: LinkIndex, tuning: &Tuning) -> Result<Tuning, NetlinkError> {
    let mut now = Tuning::default();
    if tuning.rx.or(tuning.tx).is_some() {
        let answer = command("report the ring sizes", link, RINGS_GET, Vec::new())?;
        let size = |kind| Some(u32::from_ne_bytes(*find(&answer, kind)?.first_chunk()?));
        now.rx = tuning.rx.and_then(|_| size(RINGS_RX));
        now.tx = tuning.tx.and_then(|_| size(RINGS_TX));
    }
    if !tuning.offloads.is_empty() {
        let answer = command("report the offloads", link, FEATURES_GET, Vec::new())?;
        let active = find(&answer, ACTIVE).map(|set| read(&set)).transpose()?.unwrap_or_default();
        let bits = find(&active, BITS).map(|bits| read(&bits)).transpose()?.unwrap_or_default();
        let names = bits.iter().filter_map(|bit| find(&read(bit.value()).ok()?, BIT_NAME));
        let names: Vec<_> = names.filter_map(|name| String::from_utf8(name).ok()).collect();
        let is_on = |wanted: &String| names.iter().any(|name| name.trim_end_matches('\0') == wanted);
        now.offloads =
            tuning.offloads.keys().map(|name| (name.clone(), is_on(name))).collect::<BTreeMap<_, _>>();
    }
    Ok(now)
}

#[cfg(test)]
mod tests {
    use netlab::Lab;

    use super::*;

    #[test]
    fn offloads_change_and_are_read_back() {
        if !netlab::ready_or_skip().unwrap() {
            return;
        }
        let lab = Lab::new("ethtool").unwrap();
        let switch = lab.switch("sw0").unwrap();
        let host = lab.host("host", &switch).unwrap();
        let done = host.run_in(|| -> Result<_, NetlinkError> {
            let link = LinkIndex::of(host.interface())?;
            let wanted = |name: &str, on| {
                let offloads = kernel_names(name).into_iter().map(|name| (name, on)).collect();
                Tuning { offloads, ..Tuning::default() }
            };
            let mut seen = Vec::new();
            for name in ["tso", "gro", "tx-tcp-segmentation"] {
                for on in [false, true, false] {
                    tune(link, &wanted(name, on))?;
                    seen.push(current(link, &wanted(name, on))? == wanted(name, on));
                }
            }
            let unknown =
                Tuning { offloads: BTreeMap::from([("no-such".into(), true)]), ..Tuning::default() };
            tune(link, &wanted("tx", true))?;
            let fixed = tune(link, &wanted("lro", true));
            let refused =
                tune(link, &unknown).is_err() && format!("{fixed:?}").contains("cannot change rx-lro");
            Ok((seen, refused))
        });
        assert_eq!(done.unwrap().unwrap(), (vec![true; 9], true));
    }
}
