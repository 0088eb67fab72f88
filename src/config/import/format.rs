//! Recognises the format of a file by its content, and runs its reader.

use std::path::Path;

use anyhow::{anyhow, ensure};
use ipnet::Ipv4Net;

use super::draft::{Draft, Unreadable};
use super::files::{Disk, Files};
use super::{ansible, dhcpd, dnsmasq, hosts, list, warewulf};

/// The end of the error about a file of no known format.
const OTHER_FORMATS: &str = "The import reads CSV lists, dhcpd.conf, dnsmasq's host lines, /etc/ethers, Ansible \
                             inventories and Warewulf's nodes.conf";

/// A file to import, and the operator's options.
pub struct Input<'a> {
    /// Where the file is.
    pub path: &'a Path,
    /// Its content.
    pub text: &'a str,
    /// Where included files come from.
    pub disk: &'a dyn Disk,
    /// The fabric's subnet.
    pub subnet: Ipv4Net,
    /// The values of `--column`.
    pub columns: &'a [list::Choice],
    /// The user for the BMCs that have none in the file.
    pub bmc_user: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    List,
    Warewulf,
    Dhcpd,
    Dnsmasq,
    Hostsfile,
    Ethers,
    AnsibleIni,
    AnsibleYaml,
}

impl Format {
    fn name(self) -> &'static str {
        match self {
            Self::List => "a list",
            Self::Warewulf => "a nodes.conf",
            Self::Dhcpd => "a dhcpd.conf",
            Self::Dnsmasq => "a configuration of dnsmasq",
            Self::Hostsfile => "a dhcp-hostsfile of dnsmasq",
            Self::Ethers => "an ethers file",
            Self::AnsibleIni | Self::AnsibleYaml => "an Ansible inventory",
        }
    }

    /// Returns the format that the content shows. Lines that a list could have too count only without `--column`.
    fn of(text: &str, columns: &[list::Choice]) -> Option<Self> {
        let has_header = list::has_header(text, columns);
        Some(if ansible::is_yaml(text) {
            Self::AnsibleYaml
        } else if warewulf::is_nodes_conf(text) {
            Self::Warewulf
        } else if dnsmasq::is_configuration(text) {
            Self::Dnsmasq
        } else if dhcpd::is_configuration(text) {
            Self::Dhcpd
        } else if !columns.is_empty() {
            return None;
        } else if dnsmasq::is_ethers(text, has_header) {
            Self::Ethers
        } else if dnsmasq::is_hostsfile(text, has_header) {
            Self::Hostsfile
        } else if ansible::is_ini(text, has_header) {
            Self::AnsibleIni
        } else if has_header {
            Self::List
        } else {
            return None;
        })
    }
}

/// Reads a file of any format.
///
/// # Errors
/// If nothing of it can be imported. The message has file and line.
pub fn read(input: &Input<'_>) -> anyhow::Result<Draft> {
    let Input { path, text, disk, columns, .. } = *input;
    let file = path.display().to_string();
    ensure!(
        !text.lines().any(|line| line.starts_with("c_name[")),
        "{file} is a shell script of OpenHPC: import the /etc/warewulf/nodes.conf that was made from it"
    );
    let extension = path.extension().map(|it| it.to_string_lossy().to_lowercase());
    let known = match extension.as_deref() {
        Some("csv" | "tsv") => Some(Format::List),
        _ => Format::of(text, columns),
    };
    let is_yaml = matches!(extension.as_deref(), Some("conf" | "yaml" | "yml")) && columns.is_empty();
    let format = known.unwrap_or(if is_yaml { Format::Warewulf } else { Format::List });
    ensure!(
        columns.is_empty() || format == Format::List,
        "{file} is read as {}, which has no columns: remove --column",
        format.name()
    );
    let mut files = Files::new(disk, path, text);
    match read_as(format, input, &mut files) {
        Ok(mut draft) => {
            draft.lines = files.lines;
            Ok(draft)
        }
        Err((line, why)) => {
            let (included, line) = files.lines.place(line);
            let hint = if known.is_none() && columns.is_empty() {
                format!(". {OTHER_FORMATS}")
            } else {
                String::new()
            };
            Err(anyhow!("{}:{line}: {why}{hint}", included.unwrap_or(&file)))
        }
    }
}

fn read_as(format: Format, input: &Input<'_>, files: &mut Files<'_>) -> Result<Draft, Unreadable> {
    let Input { text, subnet, columns, bmc_user, .. } = *input;
    let mut draft = Draft::default();
    draft.notes.push(format!(
        "it is read as {}, and its hosts as machines: remove the other computers, and make switches and the like a [device]",
        format.name()
    ));
    let hosts = match format {
        Format::List => return list::read(text, columns, subnet, bmc_user),
        Format::Warewulf => return warewulf::read(text, subnet, bmc_user),
        Format::Dhcpd => dhcpd::read(text, subnet, files, &mut draft)?,
        Format::Dnsmasq => dnsmasq::read(dnsmasq::Kind::Options, text, files, &mut draft),
        Format::Hostsfile => dnsmasq::read(dnsmasq::Kind::Hosts, text, files, &mut draft),
        Format::Ethers => dnsmasq::read(dnsmasq::Kind::Ethers, text, files, &mut draft),
        Format::AnsibleIni => {
            ansible::ini::read(text, &mut draft)?.hosts(subnet, bmc_user, files, &mut draft)?
        }
        Format::AnsibleYaml => {
            ansible::tree::read(text, &mut draft)?.hosts(subnet, bmc_user, files, &mut draft)?
        }
    };
    hosts::add(hosts, subnet, bmc_user, &mut draft);
    Ok(draft)
}
