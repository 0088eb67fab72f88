//! A switch port and its cable: a veth pair that tests can disconnect, rate-limit, filter and impair.
//!
//! The "node" is the host, machine or other switch at the far end. To impair a cable (to inject faults), this process
//! passes its frames through a "relay" in user space.
//!
//! Machines are behind a veth pair too, because a token bucket limits only what leaves an interface: a tap alone could
//! be shaped in one direction.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;

use crate::events::Timeline;
use crate::frames::PacketSocket;
use crate::impair::{Impairment, Relay};
use crate::netns::Namespace;
use crate::offloads::{Interface, Offloads};
use crate::shared::Owned;
use crate::{Capture, CaptureOptions, Error, LinkShape, Result, tool};

/// States of a bridge's port (linux/if_bridge.h).
const LISTENING: &str = "1";
const FORWARDING: &str = "3";
/// The multicast groups that IPv6 has in place of broadcast: all nodes, all routers, DHCPv6, and neighbour discovery.
const IPV6_LINK_GROUPS: &str = "ff02::1, ff02::2, ff02::1:2, ff02::1:ff00:0/104";

/// What a switch drops at a port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PortFilter {
    /// Multicast frames. Broadcast still passes, and so do the IPv6 groups for neighbour discovery and DHCPv6.
    pub multicast: bool,
    /// The replies of DHCP and DHCPv6 servers, as DHCP snooping does at an untrusted port.
    pub dhcp_replies: bool,
}

/// A port of a [`crate::Switch`] with the cable in it. Clones are handles to the same port.
#[derive(Clone)]
pub struct Port(Arc<Inner>);

pub(crate) struct Inner {
    /// The node at the far end, for the timeline.
    pub(crate) node: String,
    pub(crate) switch: crate::Switch,
    /// The interface in the switch's namespace.
    pub(crate) interface: String,
    pub(crate) far: Namespace,
    /// The interface in the node's namespace.
    pub(crate) far_interface: String,
    /// The limits in force: to the node, from the node.
    pub(crate) shaped: Mutex<(Option<LinkShape>, Option<LinkShape>)>,
    /// Forwards the frames while the cable has faults.
    pub(crate) relay: Mutex<Option<Relay>>,
}

/// Frames of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Traffic {
    /// Bytes, Ethernet headers included. An unshaped cable carries large TCP segments whole, so the headers of the
    /// frames that a real NIC would make of them are missing (about 3 %).
    pub bytes: u64,
    /// Frames.
    pub packets: u64,
    /// Frames that were dropped.
    pub dropped: u64,
}

/// Traffic of a port since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Sent by the node.
    pub from_node: Traffic,
    /// Sent to the node.
    pub to_node: Traffic,
}

impl Port {
    pub(crate) fn new(inner: Inner) -> Port {
        Port(Arc::new(inner))
    }

    /// Returns its interface in the switch's namespace.
    #[must_use]
    pub fn interface(&self) -> &str {
        &self.0.interface
    }

    /// Disconnects the cable until [`Port::up`].
    ///
    /// # Errors
    /// When the port is gone.
    pub fn down(&self) -> Result<()> {
        self.switch_namespace().ip(&["link", "set", self.interface(), "down"])?;
        self.timeline().note(&self.0.node, json!({"event": "port-down"}));
        Ok(())
    }

    /// Connects the cable again.
    ///
    /// # Errors
    /// When the port is gone.
    pub fn up(&self) -> Result<()> {
        self.switch_namespace().ip(&["link", "set", self.interface(), "up"])?;
        self.timeline().note(&self.0.node, json!({"event": "port-up"}));
        Ok(())
    }

    /// Limits both directions to the same rate.
    ///
    /// # Errors
    /// When the port is gone or the kernel refuses the values.
    pub fn shape(&self, shape: LinkShape) -> Result<()> {
        self.shape_each(Some(shape), Some(shape))
    }

    /// Removes the limits.
    ///
    /// # Errors
    /// When the port is gone.
    pub fn unshape(&self) -> Result<()> {
        self.shape_each(None, None)
    }

    /// Limits each direction to its own rate or none.
    ///
    /// # Errors
    /// When the port is gone or the kernel refuses the values.
    pub fn shape_each(&self, to_node: Option<LinkShape>, from_node: Option<LinkShape>) -> Result<()> {
        let mut shaped = self.0.shaped.lock();
        set_shape(self.switch_namespace(), self.interface(), shaped.0, to_node)?;
        shaped.0 = to_node;
        set_shape(&self.0.far, &self.0.far_interface, shaped.1, from_node)?;
        shaped.1 = from_node;
        drop(shaped);
        let rate = |shape: Option<LinkShape>| shape.map(|shape| shape.rate_bit);
        let value = json!({"event": "port-shape", "to_node": rate(to_node), "from_node": rate(from_node)});
        self.timeline().note(&self.0.node, value);
        Ok(())
    }

    /// Sets the faults of the cable, replacing earlier ones. The default [`Impairment`] removes them.
    ///
    /// # Errors
    /// When the port is gone.
    pub fn impair(&self, impairment: Impairment) -> Result<()> {
        let mut relay = self.0.relay.lock();
        if impairment == Impairment::default() {
            if relay.take().is_some() {
                self.remove_relay()?;
            }
        } else {
            if relay.is_none() {
                // A half-inserted relay would cut the node off for good.
                *relay = Some(self.insert_relay().inspect_err(|_| drop(self.remove_relay()))?);
            }
            if let Some(relay) = relay.as_ref() {
                relay.set(impairment);
                self.set_offloads(impairment.offloads())?;
            }
        }
        drop(relay);
        self.timeline().note(&self.0.node, json!({"event": "port-impair", "faults": impairment}));
        Ok(())
    }

    /// Redirects the frames through a relay in this process.
    fn insert_relay(&self) -> Result<Relay> {
        let namespace = self.switch_namespace();
        let own = self.interface();
        let [near, far] = self.relay_interfaces();
        let bridge = self.0.switch.bridge_of(own)?;
        namespace.ip(&["link", "add", &near, "type", "veth", "peer", "name", &far])?;
        namespace.ip(&["link", "set", own, "nomaster"])?;
        namespace.ip(&["link", "set", &far, "master", &bridge, "up"])?;
        namespace.ip(&["link", "set", &near, "up"])?;
        self.set_offloads(Offloads::None)?;
        let open = || Ok((PacketSocket::with_headers(own)?, PacketSocket::with_headers(&near)?));
        let (node, switch) = namespace.run(open)?.map_err(Error::system("open a cable in user space"))?;
        Relay::start(node, switch)
    }

    /// Sets the offloads of the two interfaces that send to the relay.
    fn set_offloads(&self, offloads: Offloads) -> Result<()> {
        let [_, far] = self.relay_interfaces();
        for (namespace, interface) in [(&self.0.far, &self.0.far_interface), (self.switch_namespace(), &far)]
        {
            let set = namespace.run(|| Interface::open(interface)?.set_offloads(offloads))?;
            set.map_err(Error::system("change a cable in user space"))?;
        }
        Ok(())
    }

    /// Undoes [`Port::insert_relay`].
    fn remove_relay(&self) -> Result<()> {
        let [near, far] = self.relay_interfaces();
        let bridge = self.0.switch.bridge_of(&far)?;
        self.switch_namespace().ip(&["link", "del", &near])?;
        self.switch_namespace().ip(&["link", "set", self.interface(), "master", &bridge])?;
        let restored =
            self.0.far.run(|| Interface::open(&self.0.far_interface)?.set_offloads(Offloads::All))?;
        restored.map_err(Error::system("restore a cable"))
    }

    /// Returns the names of the relay's veth pair: the end that the relay opens, and the end in the bridge.
    fn relay_interfaces(&self) -> [String; 2] {
        ["a", "b"].map(|end| format!("{}{end}", self.interface()))
    }

    /// Returns the interface that is in the switch's bridge.
    pub(crate) fn bridged(&self) -> String {
        let relay = self.0.relay.lock();
        let [_, far] = self.relay_interfaces();
        if relay.is_some() { far } else { self.interface().to_owned() }
    }

    /// Drops all packets to and from these UDP and TCP ports of the node, so that its services are silent.
    /// Replaces the ports of an earlier call.
    ///
    /// # Errors
    /// When the node is gone, or the kernel refuses the rules.
    pub fn silence(&self, ports: &[u16]) -> Result<()> {
        let device = &self.0.far_interface;
        let table = format!("netdev silence_{device}");
        let mut rules = format!("add table {table}; delete table {table}");
        if !ports.is_empty() {
            let ports = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
            rules += &format!(
                "; add table {table}; \
                 add chain {table} out {{ type filter hook egress device \"{device}\" priority 0; }}; \
                 add chain {table} in {{ type filter hook ingress device \"{device}\" priority 0; }}; \
                 add rule {table} out meta l4proto {{ tcp, udp }} th sport {{ {ports} }} drop; \
                 add rule {table} in meta l4proto {{ tcp, udp }} th dport {{ {ports} }} drop"
            );
        }
        tool::finish(self.0.far.command("nft").arg(rules))?;
        self.timeline().note(&self.0.node, json!({"event": "silence", "ports": ports}));
        Ok(())
    }

    /// Adds `filter` to the rules for frames that enter the switch at this port. An impaired link bypasses the rules.
    ///
    /// # Errors
    /// When the port is gone.
    pub fn filter(&self, filter: PortFilter) -> Result<()> {
        if filter == PortFilter::default() {
            return Ok(());
        }
        let port = self.interface();
        let mut rules = format!(
            "add table netdev filter; add chain netdev filter {port} {{ type filter hook ingress device \"{port}\" priority 0; }}"
        );
        let link_groups = format!("ip6 daddr {{ {IPV6_LINK_GROUPS} }} accept");
        for (applies, rule) in [
            (filter.dhcp_replies, "udp sport 67 @th,64,8 2 drop"),
            (filter.dhcp_replies, "udp sport 547 drop"),
            (filter.multicast, link_groups.as_str()),
            (filter.multicast, "meta pkttype multicast drop"),
        ] {
            rules.extend(applies.then(|| format!("; add rule netdev filter {port} {rule}")));
        }
        tool::finish(self.switch_namespace().command("nft").arg(rules))?;
        Ok(())
    }

    /// Sets whether the switch forwards frames of this port. Spanning tree stops a port for 30 s after its link came up.
    ///
    /// # Errors
    /// When the port is gone.
    pub fn forward(&self, forwards: bool) -> Result<()> {
        let state = if forwards { FORWARDING } else { LISTENING };
        let port = self.bridged();
        self.switch_namespace().ip(&["link", "set", &port, "type", "bridge_slave", "state", state])?;
        self.timeline().note(&self.0.node, json!({"event": "port-forward", "forwards": forwards}));
        Ok(())
    }

    /// Returns the traffic of both directions since the port was made, without what a shaped queue dropped.
    ///
    /// # Errors
    /// When the port is gone.
    pub fn counters(&self) -> Result<Counters> {
        let args = ["-json", "-statistics", "link", "show", "dev", self.interface()];
        let shown = self.switch_namespace().ip(&args)?;
        parse_counters(&shown)
            .ok_or_else(|| Error::Output { command: format!("ip {}", args.join(" ")), problem: shown })
    }

    /// Captures the traffic of this cable.
    ///
    /// # Errors
    /// As [`crate::Switch::capture`].
    pub fn capture(&self, name: &str, filter: &str) -> Result<Capture> {
        let options = CaptureOptions { filter: filter.into(), ..CaptureOptions::default() };
        Capture::start(self.0.switch.shared(), self.switch_namespace(), self.interface(), name, &options)
    }

    /// Deletes the cable, if it still exists.
    pub(crate) fn unplug(&self) -> Result<()> {
        // The relay's sockets would keep the namespace alive.
        let relay = self.0.relay.lock().take();
        if relay.is_some() && self.switch_namespace().exists() {
            let [near, _] = self.relay_interfaces();
            self.switch_namespace().ip(&["link", "del", &near])?;
        }
        drop(relay);
        if self.switch_namespace().exists() {
            let gone = |error: &Error| matches!(error, Error::Tool { stderr, .. } if stderr.contains("Cannot find device"));
            match self.switch_namespace().ip(&["link", "del", self.interface()]) {
                Err(error) if !gone(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks whether it is a port of `switch`.
    #[must_use]
    pub fn belongs_to(&self, switch: &crate::Switch) -> bool {
        self.0.switch.is_same(switch)
    }

    fn switch_namespace(&self) -> &Namespace {
        self.0.switch.namespace()
    }

    fn timeline(&self) -> &Timeline {
        self.0.switch.shared().timeline()
    }
}

impl Owned for Port {
    fn shut_down(&self) -> Result<()> {
        self.unplug()
    }
}

fn set_shape(
    namespace: &Namespace,
    interface: &str,
    old: Option<LinkShape>,
    new: Option<LinkShape>,
) -> Result<()> {
    match (old, new) {
        (old, Some(new)) if old != Some(new) => {
            let words = new.words();
            let mut args = vec!["qdisc", "replace", "dev", interface];
            args.extend(words.iter().map(String::as_str));
            namespace.tc(&args)?;
        }
        (Some(_), None) => {
            namespace.tc(&["qdisc", "del", "dev", interface, "root"])?;
        }
        _ => {}
    }
    Ok(())
}

/// Parses the output of `ip -json -statistics link show`. What the switch receives was sent by the node.
fn parse_counters(json: &str) -> Option<Counters> {
    #[derive(Deserialize)]
    struct Link {
        stats64: Stats,
    }
    #[derive(Deserialize)]
    struct Stats {
        rx: Traffic,
        tx: Traffic,
    }
    let links: Vec<Link> = serde_json::from_str(json).ok()?;
    let stats = links.into_iter().next()?.stats64;
    Some(Counters { from_node: stats.rx, to_node: stats.tx })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_from_json() {
        let json = r#"[{"ifname":"p1","stats64":{"rx":{"bytes":10,"packets":1,"errors":0,"dropped":0,"over_errors":0,
            "multicast":0},"tx":{"bytes":20,"packets":2,"errors":0,"dropped":3,"carrier_errors":0,"collisions":0}}}]"#;
        let counters = parse_counters(json).unwrap();
        assert_eq!(counters.from_node, Traffic { bytes: 10, packets: 1, dropped: 0 });
        assert_eq!(counters.to_node, Traffic { bytes: 20, packets: 2, dropped: 3 });
        assert_eq!(parse_counters("[{}]"), None);
        assert_eq!(parse_counters("[]"), None);
        assert_eq!(parse_counters(""), None);
    }
}
