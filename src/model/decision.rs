//! Classifies a signed head by its name: which kind of operator decision it records.
//!
//! Rules match on [`Decision`], so that the compiler reports a kind that they forget.

use std::fmt;

use fabric::trust::Head;

/// The subject of a head. Its `Display` is the head's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision<'a> {
    /// The settings with the configuration.
    Config,
    /// One version of an image exists.
    Version {
        /// The image.
        image: &'a str,
        /// The version, which may contain a slash.
        version: &'a str,
        /// The architecture.
        arch: &'a str,
    },
    /// The released version of an image.
    Released {
        /// The image.
        image: &'a str,
        /// The architecture.
        arch: &'a str,
    },
    /// This image is a third-party image.
    Foreign(&'a str),
    /// The rollout of this group.
    Rollout(&'a str),
    /// How many versions of this image are kept. `None` applies to all images.
    Retention(Option<&'a str>),
    /// The mark of this machine.
    Mark(&'a str),
    /// A one-time boot of this machine.
    Order(&'a str),
    /// A node is admitted as the member with this name.
    Member(&'a str),
    /// This part of the admission key, or this revocation of vouchers.
    Admission(&'a str),
    /// The unlisted machine with this MAC address is accepted.
    Accepted(&'a str),
    /// The key of this node is revoked.
    RevokedNode(&'a str),
    /// No node answers DHCP.
    DhcpStop,
    /// Nodes look for the site's DHCP server again.
    DhcpResume,
    /// An operator's key exists.
    Key {
        /// The public key.
        id: &'a str,
        /// The key's name.
        name: &'a str,
    },
    /// This operator's key is revoked.
    RevokedKey(&'a str),
    /// An entry of the log.
    Log(&'a str),
    /// An archive of heads.
    Archive(&'a str),
    /// This policy for all machines.
    Policy(&'a str),
    /// This record about Secure Boot.
    SecureBoot(&'a str),
    /// The hash of this image for Secure Boot.
    SignedImage(&'a str),
    /// The certificate that has signed this image.
    ImageSigner(&'a str),
    /// This revocation for firmware.
    FirmwareRevocation(&'a str),
    /// A head of a later release, with its whole name. Nodes keep it and pass it on.
    Unknown(&'a str),
}

impl<'a> Decision<'a> {
    /// Returns what `head` decides.
    pub fn of(head: &'a Head) -> Self {
        Self::parse(&head.name)
    }

    /// Reads the name of a head.
    pub fn parse(name: &'a str) -> Self {
        Self::known(name).unwrap_or(Self::Unknown(name))
    }

    fn known(name: &'a str) -> Option<Self> {
        match name {
            Head::CONFIG => return Some(Self::Config),
            "keep" => return Some(Self::Retention(None)),
            "dhcp/stop" => return Some(Self::DhcpStop),
            "dhcp/resume" => return Some(Self::DhcpResume),
            _ => {}
        }
        let (kind, rest) = name.split_once('/')?;
        Some(match kind {
            "version" => {
                let (image, rest) = rest.split_once('/')?;
                let (version, arch) = rest.rsplit_once('/')?;
                Self::Version { image, version, arch }
            }
            "image" => {
                let (image, arch) = rest.split_once('/')?;
                Self::Released { image, arch }
            }
            "key" => {
                let (id, name) = rest.split_once('/')?;
                Self::Key { id, name }
            }
            "foreign" => Self::Foreign(rest),
            "rollout" => Self::Rollout(rest),
            "keep" => Self::Retention(Some(rest)),
            "mark" => Self::Mark(rest),
            "once" => Self::Order(rest),
            "member" => Self::Member(rest),
            "admission" => Self::Admission(rest),
            "accepted" => Self::Accepted(rest),
            "revoked-node" => Self::RevokedNode(rest),
            "revoked" => Self::RevokedKey(rest),
            "log" => Self::Log(rest),
            "archive" => Self::Archive(rest),
            "policy" => Self::Policy(rest),
            "secure-boot" => Self::SecureBoot(rest),
            "signed" => Self::SignedImage(rest),
            "signer" => Self::ImageSigner(rest),
            "dbx" => Self::FirmwareRevocation(rest),
            _ => return None,
        })
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config => f.write_str(Head::CONFIG),
            Self::Version { image, version, arch } => write!(f, "version/{image}/{version}/{arch}"),
            Self::Released { image, arch } => write!(f, "image/{image}/{arch}"),
            Self::Foreign(image) => write!(f, "foreign/{image}"),
            Self::Rollout(group) => write!(f, "rollout/{group}"),
            Self::Retention(None) => f.write_str("keep"),
            Self::Retention(Some(image)) => write!(f, "keep/{image}"),
            Self::Mark(machine) => write!(f, "mark/{machine}"),
            Self::Order(machine) => write!(f, "once/{machine}"),
            Self::Member(name) => write!(f, "member/{name}"),
            Self::Admission(name) => write!(f, "admission/{name}"),
            Self::Accepted(mac) => write!(f, "accepted/{mac}"),
            Self::RevokedNode(id) => write!(f, "revoked-node/{id}"),
            Self::DhcpStop => f.write_str("dhcp/stop"),
            Self::DhcpResume => f.write_str("dhcp/resume"),
            Self::Key { id, name } => write!(f, "key/{id}/{name}"),
            Self::RevokedKey(id) => write!(f, "revoked/{id}"),
            Self::Log(slot) => write!(f, "log/{slot}"),
            Self::Archive(id) => write!(f, "archive/{id}"),
            Self::Policy(name) => write!(f, "policy/{name}"),
            Self::SecureBoot(name) => write!(f, "secure-boot/{name}"),
            Self::SignedImage(name) => write!(f, "signed/{name}"),
            Self::ImageSigner(name) => write!(f, "signer/{name}"),
            Self::FirmwareRevocation(id) => write!(f, "dbx/{id}"),
            Self::Unknown(name) => f.write_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Arch;

    use super::*;
    use crate::foreign::{self, once};
    use crate::identity::KeepIdentity;
    use crate::{secure_boot, settings};

    #[test]
    fn the_names_that_commands_sign_are_known() {
        let version = Decision::Version { image: "os", version: "a/b", arch: "x86_64" };
        for (name, decision) in [
            (Head::CONFIG.to_owned(), Decision::Config),
            (Head::version("os", "a/b", Arch::X86_64), version),
            (Head::image("os", Arch::X86_64), Decision::Released { image: "os", arch: "x86_64" }),
            (Head::member("n1.listed"), Decision::Member("n1.listed")),
            (Head::ADMISSION_KEY.to_owned(), Decision::Admission("key")),
            (foreign::head("os"), Decision::Foreign("os")),
            (once::head("n1"), Decision::Order("n1")),
            (settings::DHCP_STOP.to_owned(), Decision::DhcpStop),
            (settings::DHCP_RESUME.to_owned(), Decision::DhcpResume),
            (KeepIdentity::HEAD.to_owned(), Decision::Policy("keep-identity")),
            (secure_boot::SHIM_HEAD.to_owned(), Decision::SecureBoot("shim")),
            ("accepted/02:00:00:00:00:01".to_owned(), Decision::Accepted("02:00:00:00:00:01")),
            ("keep".to_owned(), Decision::Retention(None)),
            ("key/12/ann".to_owned(), Decision::Key { id: "12", name: "ann" }),
            ("version/os".to_owned(), Decision::Unknown("version/os")),
            ("later/kind".to_owned(), Decision::Unknown("later/kind")),
        ] {
            assert_eq!(Decision::parse(&name), decision);
            assert_eq!(decision.to_string(), name);
        }
    }
}
