//! Recognises the format of a file by its content, and runs its reader.

use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use model::encoding;

use super::draft::{Draft, Unreadable};
use super::files::{Disk, Files};
use super::subnets::Subnets;
use super::{ansible, dhcpd, dnsmasq, hosts, kea, list, warewulf};
use crate::yaml::{self, Value};

/// The end of the error about a file of no known format.
const OTHER_FORMATS: &str = "The import reads CSV lists, dhcpd.conf, kea-dhcp4.conf, dnsmasq's host lines, /etc/ethers, \
                             Ansible inventories and nodes.conf";

/// A file to import, and the operator's options.
pub struct Input<'a> {
    /// Where the file is.
    pub path: &'a Path,
    /// The file's content.
    pub text: &'a str,
    /// Where included files come from.
    pub disk: &'a dyn Disk,
    /// The fabric's subnets.
    pub subnets: Subnets<'a>,
    /// The values of `--column`.
    pub columns: &'a [list::Choice],
    /// The values of `--only`.
    pub filters: &'a [list::Filter],
    /// The user for the BMCs that have none in the file.
    pub bmc_user: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    List,
    Warewulf,
    Dhcpd,
    Kea,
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
            Self::Kea => "a configuration of Kea",
            Self::Dnsmasq => "a configuration of dnsmasq",
            Self::Hostsfile => "a dhcp-hostsfile of dnsmasq",
            Self::Ethers => "an ethers file",
            Self::AnsibleIni | Self::AnsibleYaml => "an Ansible inventory",
        }
    }

    /// Detects the format from the content.
    ///
    /// With `--column`, a file is never detected as ethers or a hostsfile, because their lines could be rows of a list.
    fn of(text: &str, columns: &[list::Choice]) -> Option<Self> {
        let has_header = list::has_header(text, columns);
        Some(if kea::is_configuration(text) {
            Self::Kea
        } else if ansible::is_yaml(text) {
            Self::AnsibleYaml
        } else if warewulf::is_nodes_conf(text) {
            Self::Warewulf
        } else if dnsmasq::is_configuration(text) {
            Self::Dnsmasq
        } else if dhcpd::is_configuration(text) {
            Self::Dhcpd
        } else if !columns.is_empty() {
            return ansible::is_ini(text, has_header).then_some(Self::AnsibleIni);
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

/// Describes a file that has no reader, although it may look like the `known` format.
fn unsupported(text: &str, known: Option<Format>, extension: Option<&str>) -> Option<&'static str> {
    let has_line =
        |start: &str| text.lines().any(|line| line.trim_start_matches([' ', '\t', '-']).starts_with(start));
    let start = text.trim_start();
    match known {
        Some(Format::List | Format::Kea) => None,
        _ if has_line("objtype=") => Some("a stanza file of xCAT"),
        Some(Format::Warewulf) if has_line("xname:") => Some("a list of OpenCHAMI's nodes"),
        _ if text.contains("\"Dhcp6\"") => {
            Some("the configuration of Kea's DHCPv6 server, which has no IPv4 addresses")
        }
        Some(Format::AnsibleIni) if start.trim_start_matches('[').trim_start().starts_with('{') => {
            Some("JSON of an unknown layout")
        }
        Some(_) => None,
        None if start.starts_with('<') => Some("XML"),
        None if start.starts_with(['{', '[']) || extension == Some("json") => {
            Some("JSON of an unknown layout")
        }
        None if !matches!(extension, Some("conf" | "yaml" | "yml")) => None,
        None if yaml::parse(text).is_ok_and(|document| matches!(document.value, Value::Map(_))) => {
            Some("YAML of an unknown layout: there is no `nodes:` and no `hosts:`")
        }
        None => Some("in an unknown format"),
    }
}

/// Returns the `bytes` of the file `name` as text with Linux line ends.
///
/// Invalid bytes become U+FFFD, because they do no harm in comments and in columns that are not read. [`Draft`] refuses
/// the values that have one.
///
/// # Errors
/// If the file is binary, or UTF-16 without a byte order mark.
pub fn decode(name: &str, bytes: &[u8]) -> anyhow::Result<String> {
    let text = encoding::decode_lossy(bytes);
    encoding::refuse_nul(&text).map_err(|error| anyhow!("{name}:{}: {error}", error.line))?;
    // A row of CSV may also end in a carriage return alone.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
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
    let extension = path.extension().map(|extension| extension.to_string_lossy().to_lowercase());
    let known = match extension.as_deref() {
        Some("csv" | "tsv") => Some(Format::List),
        _ => Format::of(text, columns),
    };
    if columns.is_empty()
        && let Some(what) = unsupported(text, known, extension.as_deref())
    {
        bail!(
            "{file} is {what}. {OTHER_FORMATS}: write its machines as a list with the columns name, mac and address"
        );
    }
    let format = known.unwrap_or(Format::List);
    ensure!(
        columns.is_empty() || matches!(format, Format::List | Format::AnsibleIni | Format::AnsibleYaml),
        "{file} is read as {}, which has no columns: remove --column",
        format.name()
    );
    ensure!(
        input.filters.is_empty() || format == Format::List,
        "{file} is read as {}, which has no rows: remove --only",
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
    let Input { text, subnets, columns, filters, bmc_user, .. } = *input;
    let subnet = subnets.own;
    let mut draft = Draft::default();
    draft.notes.push(format!(
        "it is read as {}, and its hosts as machines: remove the other computers, and make switches and the like a [device]",
        format.name()
    ));
    draft.is_of_dhcp_server =
        matches!(format, Format::Dhcpd | Format::Kea | Format::Dnsmasq | Format::Hostsfile);
    let hosts = match format {
        Format::List => return list::read(text, columns, filters, subnet, bmc_user),
        Format::Warewulf => return warewulf::read(text, subnet, bmc_user),
        Format::Dhcpd => dhcpd::read(text, subnets, files, &mut draft)?,
        Format::Kea => kea::read(text, subnets, files, &mut draft)?,
        Format::Dnsmasq => dnsmasq::read(dnsmasq::Kind::Options, text, files, &mut draft),
        Format::Hostsfile => dnsmasq::read(dnsmasq::Kind::Hosts, text, files, &mut draft),
        Format::Ethers => dnsmasq::read(dnsmasq::Kind::Ethers, text, files, &mut draft),
        Format::AnsibleIni => {
            ansible::ini::read(text, columns, &mut draft)?.hosts(subnet, bmc_user, files, &mut draft)?
        }
        Format::AnsibleYaml => ansible::tree::read(text, columns, subnet, &mut draft)?
            .hosts(subnet, bmc_user, files, &mut draft)?,
    };
    hosts::add(hosts, subnet, bmc_user, &mut draft);
    Ok(draft)
}
