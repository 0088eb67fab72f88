//! A switch: a network namespace that holds a Linux bridge, and a second one while the switch is split.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;

use crate::netns::Namespace;
use crate::port::{self, Port};
use crate::shared::{Shared, Stage};
use crate::wait::{Progress, wait_progress};
use crate::{Capture, CaptureOptions, Error, Mac, Result, tool};

const BRIDGE: &str = "br0";
/// The bridge of the other half while the switch is split.
const OTHER_BRIDGE: &str = "br1";
/// Longest time until a new port forwards. It takes milliseconds, unless the computer is overloaded.
const FORWARDING_WAIT: Duration = Duration::from_secs(30);

/// A switch of the lab. Clones are handles to the same switch.
#[derive(Clone)]
pub struct Switch(Arc<Inner>);

struct Inner {
    name: String,
    shared: Arc<Shared>,
    namespace: Namespace,
    /// Whether there are two halves.
    is_split: Mutex<bool>,
}

impl Switch {
    pub(crate) fn create(shared: &Arc<Shared>, name: &str) -> Result<Switch> {
        let namespace = shared.create_namespace(&shared.claim_name(name)?)?;
        let inner =
            Inner { name: name.into(), shared: Arc::clone(shared), namespace, is_split: Mutex::default() };
        let switch = Switch(Arc::new(inner));
        // Else the interfaces of the switch would send router solicitations and MLD reports.
        switch.namespace().disable_ipv6()?;
        add_bridge(switch.namespace(), BRIDGE)?;
        Ok(switch)
    }

    /// Returns its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns its namespace.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        &self.0.namespace
    }

    /// Separates the ports `away` from the others until [`Switch::heal`].
    ///
    /// # Errors
    /// When the switch is split already, or a port is gone or belongs to another switch.
    pub fn split(&self, away: &[&Port]) -> Result<()> {
        let bad = |problem| Error::Name { name: self.0.name.clone(), problem };
        let mut is_split = self.0.is_split.lock();
        if *is_split {
            return Err(bad("the switch is split already: heal it first"));
        }
        if away.iter().any(|port| !port.belongs_to(self)) {
            return Err(bad("a port to split off belongs to another switch"));
        }
        add_bridge(self.namespace(), OTHER_BRIDGE)?;
        *is_split = true;
        for port in away {
            self.isolate(port)?;
        }
        drop(is_split);
        self.note(
            json!({"event": "split", "ports": away.iter().map(|port| port.interface()).collect::<Vec<_>>()}),
        );
        Ok(())
    }

    /// Moves a port to the half that [`Switch::split`] has separated.
    ///
    /// # Errors
    /// When the switch is not split, or the port is gone.
    pub fn isolate(&self, port: &Port) -> Result<()> {
        self.namespace().ip(&["link", "set", &port.bridged(), "master", OTHER_BRIDGE])?;
        Ok(())
    }

    /// Joins the halves again. Does nothing when the switch is not split.
    ///
    /// # Errors
    /// When the switch is gone.
    pub fn heal(&self) -> Result<()> {
        let mut is_split = self.0.is_split.lock();
        if !*is_split {
            return Ok(());
        }
        let links = self.namespace().ip(&["-brief", "link", "show", "master", OTHER_BRIDGE])?;
        for interface in links.lines().filter_map(|line| line.split(['@', ' ']).next()) {
            self.namespace().ip(&["link", "set", interface, "master", BRIDGE])?;
        }
        self.namespace().ip(&["link", "del", OTHER_BRIDGE])?;
        *is_split = false;
        drop(is_split);
        self.note(json!({"event": "heal"}));
        Ok(())
    }

    /// Drops all IPv4 and ARP frames from now on, at present and later ports, with or without a VLAN tag.
    ///
    /// A capture of the switch no longer sees them. That of the sender's [port](Port::capture) does.
    ///
    /// # Errors
    /// When the switch is gone, or the kernel refuses the rules.
    pub fn drop_ipv4(&self) -> Result<()> {
        let rules = "add table bridge no_ipv4; \
                     add chain bridge no_ipv4 frames { type filter hook prerouting priority 0; }; \
                     add rule bridge no_ipv4 frames ether type { ip, arp } drop; \
                     add rule bridge no_ipv4 frames vlan type { ip, arp } drop";
        tool::finish(self.namespace().command("nft").arg(rules))?;
        self.note(json!({"event": "drop-ipv4"}));
        Ok(())
    }

    /// Connects the switch `lower` to this one with an uplink cable. Returns the port on this switch.
    ///
    /// # Errors
    /// When a switch is gone.
    pub fn connect(&self, lower: &Switch) -> Result<Port> {
        let uplink = self.0.shared.next_port();
        let port = self.plug(lower.name(), lower.namespace(), &uplink, None)?;
        lower.namespace().ip(&["link", "set", &uplink, "master", BRIDGE])?;
        lower.wait_until_forwarding(&uplink)?;
        self.0.shared.own(Stage::Node, Arc::new(port.clone()));
        Ok(port)
    }

    /// Returns the bridge of which `interface` is a port.
    pub(crate) fn bridge_of(&self, interface: &str) -> Result<String> {
        let other = self.namespace().ip(&["-brief", "link", "show", "master", OTHER_BRIDGE]);
        let is_away =
            |links: String| links.lines().any(|line| line.split(['@', ' ']).next() == Some(interface));
        Ok(if other.is_ok_and(is_away) { OTHER_BRIDGE } else { BRIDGE }.to_owned())
    }

    /// Captures the traffic of the switch (of its first half while it is split); returns once tcpdump is ready.
    /// `filter` is a pcap-filter(7) expression; an empty one matches everything.
    ///
    /// # Errors
    /// When tcpdump does not start, or refuses the filter.
    pub fn capture(&self, name: &str, filter: &str) -> Result<Capture> {
        self.capture_with(name, &CaptureOptions { filter: filter.into(), ..CaptureOptions::default() })
    }

    /// As [`Switch::capture`], with all options.
    ///
    /// # Errors
    /// As [`Switch::capture`].
    pub fn capture_with(&self, name: &str, options: &CaptureOptions) -> Result<Capture> {
        Capture::start(&self.0.shared, self.namespace(), BRIDGE, name, options)
    }

    /// Connects a new port with a new interface `far_interface` of the node's namespace.
    pub(crate) fn plug(
        &self,
        node: &str,
        far: &Namespace,
        far_interface: &str,
        mac: Option<Mac>,
    ) -> Result<Port> {
        let interface = self.0.shared.next_port();
        let mac = mac.map(|mac| mac.to_string());
        let mut args = vec!["link", "add", &interface, "type", "veth", "peer", "name", far_interface];
        if let Some(mac) = &mac {
            args.extend(["address", mac]);
        }
        args.extend(["netns", far.name()]);
        self.namespace().ip(&args)?;
        self.namespace().ip(&["link", "set", &interface, "master", BRIDGE, "up"])?;
        far.ip(&["link", "set", far_interface, "up"])?;
        self.wait_until_forwarding(&interface)?;
        Ok(Port::new(port::Inner {
            node: node.into(),
            switch: self.clone(),
            interface,
            far: far.clone(),
            far_interface: far_interface.into(),
            shaped: Mutex::default(),
            relay: Mutex::default(),
        }))
    }

    /// Waits until the bridge forwards the frames of the port `interface`.
    ///
    /// The kernel tells the bridge about a new link some time after `ip link set up` has returned. Until then frames
    /// are lost, and a lost ARP request delays the first connection by a second.
    fn wait_until_forwarding(&self, interface: &str) -> Result<()> {
        wait_progress(&format!("the port {interface} to forward"), FORWARDING_WAIT, || {
            let link = self.namespace().ip(&["-details", "link", "show", "dev", interface])?;
            if link.contains("bridge_slave state forwarding") {
                Ok(Progress::Done(()))
            } else {
                Ok(Progress::Pending(link))
            }
        })
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    pub(crate) fn is_same(&self, other: &Switch) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    fn note(&self, value: serde_json::Value) {
        self.0.shared.timeline().note(&self.0.name, value);
    }
}

/// Makes a bridge that forwards at once: no spanning tree and no delay (a port in "learning" drops the first DHCP
/// packets), and no multicast snooping (which drops groups until a member has reported itself).
pub(crate) fn add_bridge(namespace: &Namespace, name: &str) -> Result<()> {
    let kind = ["type", "bridge", "stp_state", "0", "forward_delay", "0", "mcast_snooping", "0"];
    let mut args = vec!["link", "add", name];
    args.extend(kind);
    namespace.ip(&args)?;
    namespace.ip(&["link", "set", name, "up"])?;
    Ok(())
}
