//! What the services of a node see of a boot, and the events that follow from it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use fabric::id::ObjectId;
use model::event::{self, Event};
use pxe::dhcp::BootEvent;
use pxe::dhcp::observation::Observation;
use pxe::files::Service;
use pxe::http::status::Status;
use pxe::service_event::{Finished, Outcome};
use pxe::tftp::packet::ErrorCode;

use super::dhcp::stage_name;

/// Something that may advance the boot of a machine.
pub(crate) enum Step {
    Dhcp(BootEvent),
    Observed(Observation),
    File(Transfer),
    /// The next transfer of `boot.efi` to `client` is the signed image of `release`.
    SignedImageChosen {
        client: Ipv4Addr,
        release: ObjectId,
    },
    /// The shim of `client` starts a foreign `release`.
    ForeignShimStarted {
        client: Ipv4Addr,
        release: ObjectId,
    },
    /// The node with this number has connected.
    Joined(Ipv4Addr),
}

/// A request over TFTP or HTTP that has ended.
pub(crate) struct Transfer {
    service: Service,
    pub(super) client: SocketAddr,
    /// The address under which the node knows the client. For an IPv6 client it comes from the configuration.
    pub(super) number: Option<Ipv4Addr>,
    pub(super) name: String,
    pub(super) ending: Ending,
    /// The ending as text for events and messages. Decisions use `ending`.
    pub(super) status: String,
    pub(super) bytes: u64,
    pub(super) millis: u64,
}

/// How a request has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Complete,
    /// The client wanted only the size.
    Probe,
    /// No download slot was free.
    Busy,
    /// There is no such file.
    Missing,
    /// The node has refused it for another reason.
    Refused,
    /// The client has left, or the node could not send the file.
    Broken,
}

impl Step {
    /// Returns the event that reports this step.
    pub(super) fn event(&self) -> Option<Event> {
        Some(match self {
            Self::Dhcp(dhcp) => Event::Dhcp {
                mac: dhcp.client.to_string(),
                class: dhcp.class.map_or_default(|class| class.to_string()),
                stage: stage_name(dhcp.stage).to_owned(),
                address: dhcp.address,
                reason: dhcp.reason.clone(),
            },
            Self::Observed(Observation::UBoot { client }) => Event::UBoot { mac: client.to_string() },
            Self::Observed(Observation::OtherBootFile { client, server, file }) => {
                Event::OtherBootFile { mac: client.to_string(), server: *server, file: file.clone() }
            }
            Self::File(transfer) => transfer.event(),
            Self::SignedImageChosen { client, release } => {
                Event::SignedImageChosen { client: *client, release: release.to_string() }
            }
            Self::ForeignShimStarted { client, release } => {
                Event::ForeignShimStarted { client: *client, release: release.to_string() }
            }
            // `peer-up` is among the events of the swarm.
            Self::Observed(_) | Self::Joined(_) => return None,
        })
    }
}

impl Transfer {
    pub(super) fn has_failed(&self) -> bool {
        !matches!(self.ending, Ending::Complete | Ending::Probe)
    }

    /// Whether the client has got some of the content.
    pub(super) fn has_loaded(&self) -> bool {
        self.bytes > 0 && self.ending != Ending::Probe
    }

    pub(crate) fn event(&self) -> Event {
        Event::FileServed {
            service: match self.service {
                Service::Tftp => "tftp".into(),
                Service::Http => "http".into(),
            },
            name: self.name.clone(),
            client: self.client.to_string(),
            bytes: self.bytes,
            status: self.status.clone(),
            millis: self.millis,
        }
    }
}

impl From<Finished> for Transfer {
    fn from(Finished { service, client, name, status: code, bytes, elapsed, outcome }: Finished) -> Self {
        let (ending, status) = match (outcome, code) {
            (Outcome::Complete, Some(code)) => (Ending::Complete, code.to_string()),
            (Outcome::Complete, None) => (Ending::Complete, "done".to_owned()),
            (Outcome::Probe, _) => (Ending::Probe, "probe".to_owned()),
            (Outcome::ClientLeft(reason), _) => (Ending::Broken, format!("client left: {reason}")),
            (Outcome::Refused(reason), _) => (refusal(service, code), format!("refused: {reason}")),
            (Outcome::Failed(reason), _) => (Ending::Broken, format!("failed: {reason}")),
        };
        let number = match client.ip() {
            IpAddr::V4(number) => Some(number),
            IpAddr::V6(_) => None,
        };
        Self { service, client, number, name, ending, status, bytes, millis: event::millis(elapsed) }
    }
}

/// Returns the ending of a request that `service` has refused with `code`.
fn refusal(service: Service, code: Option<u16>) -> Ending {
    match (service, code) {
        (Service::Http, Some(code)) if code == Status::ServiceUnavailable.code() => Ending::Busy,
        (Service::Http, Some(code)) if code == Status::NotFound.code() => Ending::Missing,
        (Service::Tftp, Some(code)) if code == ErrorCode::NotFound.number() => Ending::Missing,
        _ => Ending::Refused,
    }
}

/// Steps for tests, of machines in 10.77.0.0/24.
#[cfg(test)]
pub(super) mod examples {
    use std::time::Duration;

    use pxe::dhcp::Stage;
    use pxe::dhcp::lease::Holder;

    use super::*;

    /// Returns a DHCP message. It has no address if `last` is 0.
    pub(crate) fn dhcp(mac: &str, class: &str, stage: Stage, last: u8) -> Step {
        Step::Dhcp(BootEvent {
            class: Some(class.parse().unwrap()),
            address: (last > 0).then_some(Ipv4Addr::new(10, 77, 0, last)),
            ..BootEvent::new(stage, Holder::Client(mac.parse().unwrap()))
        })
    }

    /// Returns a request that has ended. `boot/ab/` in its name stands for a release.
    pub(crate) fn ended(last: u8, name: &str, bytes: u64, how: (Service, Option<u16>, Outcome)) -> Step {
        let (service, status, outcome) = how;
        Step::File(Transfer::from(Finished {
            service,
            client: ([10, 77, 0, last], 1025).into(),
            name: name.replace("boot/ab/", &format!("boot/{}/", "ab".repeat(32))),
            status,
            bytes,
            elapsed: Duration::from_millis(7),
            outcome,
        }))
    }

    /// Returns a request that HTTP has answered with `status`.
    pub(crate) fn file(last: u8, name: &str, bytes: u64, status: Status) -> Step {
        let outcome =
            if status.is_success() { Outcome::Complete } else { Outcome::Refused(status.reason().into()) };
        ended(last, name, bytes, (Service::Http, Some(status.code()), outcome))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_code_decides_how_a_request_has_ended_and_the_event_has_the_words() {
        let refused = || Outcome::Refused("why".into());
        for (how, ending, words) in [
            ((Service::Http, Some(206), Outcome::Complete), Ending::Complete, "206"),
            ((Service::Tftp, None, Outcome::Complete), Ending::Complete, "done"),
            ((Service::Tftp, None, Outcome::Probe), Ending::Probe, "probe"),
            ((Service::Http, Some(503), refused()), Ending::Busy, "refused: why"),
            ((Service::Http, Some(404), refused()), Ending::Missing, "refused: why"),
            ((Service::Tftp, Some(1), refused()), Ending::Missing, "refused: why"),
            ((Service::Http, Some(409), refused()), Ending::Refused, "refused: why"),
            ((Service::Tftp, None, refused()), Ending::Refused, "refused: why"),
            (
                (Service::Http, Some(503), Outcome::ClientLeft("why".into())),
                Ending::Broken,
                "client left: why",
            ),
            ((Service::Http, Some(500), Outcome::Failed("why".into())), Ending::Broken, "failed: why"),
        ] {
            let Step::File(transfer) = examples::ended(30, "kernel", 0, how) else { panic!("no transfer") };
            assert_eq!(transfer.ending, ending, "{words}");
            assert_matches!(transfer.event(), Event::FileServed { status, .. } if status == words, "{words}");
        }
    }
}
