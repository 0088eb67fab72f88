//! Reports link changes and the first frames after link-up to the core, which infers whether the switch port forwards.

use std::future::pending;
use std::io;
use std::net::Ipv4Addr;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use crate::dhcp::bpdu::Bpdu;
use crate::dhcp::core::Core;
use crate::dhcp::interface::Interface;
use crate::dhcp::packet_socket::{Frames, PacketSocket};
use crate::dhcp::time::Time;
use crate::link_changes::{LinkChange, LinkChanges};

/// Bytes of a frame that are read: enough for a BPDU.
const HEAD: usize = 64;

/// What has happened on the port.
#[derive(Debug, Clone, Copy)]
pub(super) enum PortEvent {
    Link {
        is_up: bool,
    },
    Bpdu(Bpdu),
    /// A frame of another host.
    Frame,
}

/// Watches the port of one interface.
#[derive(Debug)]
pub(super) struct PortWatch {
    interface: Interface,
    changes: LinkChanges,
    is_up: bool,
    /// Open only while the core waits for a frame, because the kernel runs every packet through this socket's filter.
    frames: Option<PacketSocket>,
}

impl PortWatch {
    /// Starts to watch, and tells a new core the state of the link.
    pub(super) fn start(interface: &Interface, core: &mut Core) -> io::Result<Self> {
        let mut watch = Self::open(interface)?;
        watch.tell(core, Time::ZERO, PortEvent::Link { is_up: watch.is_up });
        Ok(watch)
    }

    fn open(interface: &Interface) -> io::Result<Self> {
        let changes = LinkChanges::open()?;
        let is_up = has_link(interface)?;
        Ok(Self { interface: interface.clone(), changes, is_up, frames: None })
    }

    /// Waits for the next event. Cancel safe.
    pub(super) async fn next(&self) -> PortEvent {
        loop {
            tokio::select! {
                change = self.changes.next() => {
                    if let Some(is_up) = self.link_after(change)
                        && is_up != self.is_up
                    {
                        return PortEvent::Link { is_up };
                    }
                }
                event = self.next_frame() => return event,
            }
        }
    }

    /// Returns whether the interface has a link after `change`, if the change can concern it.
    fn link_after(&self, change: LinkChange) -> Option<bool> {
        match change {
            LinkChange::Link { index, is_up } if index == self.interface.index => Some(is_up),
            LinkChange::Lost => {
                self.changes.skip();
                has_link(&self.interface).ok()
            }
            LinkChange::Link { .. } | LinkChange::Other => None,
        }
    }

    async fn next_frame(&self) -> PortEvent {
        let Some(socket) = &self.frames else { return pending().await };
        let mut head = [0; HEAD];
        while socket.readable().await.is_ok() {
            let Ok(frame) = socket.try_receive(&mut head) else { continue };
            let frame = head.get(..frame.length).unwrap_or_default();
            if !Bpdu::is_one(frame) {
                return PortEvent::Frame;
            }
            if let Some(bpdu) = Bpdu::parse(frame) {
                return PortEvent::Bpdu(bpdu);
            }
        }
        pending().await
    }

    /// Passes an event on to the core.
    pub(super) fn tell(&mut self, core: &mut Core, now: Time, event: PortEvent) {
        match event {
            PortEvent::Link { is_up: true } => {
                self.is_up = true;
                core.link_came_up(now, &self.addresses());
                // Without the socket, the first request of a client still shows that the port forwards.
                self.frames = PacketSocket::open(&self.interface, Frames::Forwarded)
                    .inspect_err(
                        |error| tracing::warn!(%error, "cannot watch whether the switch port forwards"),
                    )
                    .ok();
            }
            PortEvent::Link { is_up: false } => {
                self.is_up = false;
                core.link_went_down();
            }
            PortEvent::Bpdu(bpdu) => core.bpdu_arrived(now, bpdu),
            PortEvent::Frame => core.frame_arrived(now),
        }
        if let Some(socket) = self.frames.take_if(|_| !core.awaits_frame()) {
            // Closing a packet socket takes the kernel tens of milliseconds, and a client may be waiting.
            tokio::task::spawn_blocking(move || drop(socket));
        }
    }

    fn addresses(&self) -> Vec<Ipv4Addr> {
        let now = Interface::find(&self.interface.name);
        now.as_ref().unwrap_or(&self.interface).addresses.iter().map(|(address, _)| *address).collect()
    }
}

fn has_link(interface: &Interface) -> io::Result<bool> {
    Ok(getifaddrs()?.any(|entry| {
        entry.interface_name == interface.name && entry.flags.contains(InterfaceFlags::IFF_RUNNING)
    }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::process::Command;
    use std::time::Duration;

    use nix::sched::{CloneFlags, unshare};
    use tokio::time::{sleep, timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn shell(script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
    }

    /// A machine with many containers has that many notifications.
    #[tokio::test]
    async fn a_link_that_returns_is_noticed_although_its_notification_was_lost() {
        if std::env::var_os("BOOTFABRIC_SKIP_LAB").is_some() {
            return;
        }
        unshare(CloneFlags::CLONE_NEWNET).expect("network namespaces need root");
        shell("ip link add card type veth peer name port; ip link set card up");
        let nic = Interface::find("card").unwrap();
        let watch = PortWatch::open(&nic).unwrap();
        assert!(!watch.is_up);

        shell("seq -f 'link set lo mtu %g' 2000 6000 | ip -batch -; ip link set port up");
        let returned = async {
            while !has_link(&nic).unwrap() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, returned).await.unwrap();
        let event = timeout(TIMEOUT, watch.next()).await;
        assert_matches!(event, Ok(PortEvent::Link { is_up: true }));
    }
}
