//! Reads the hosts that dnsmasq knows: `dhcp-host=` lines, a `dhcp-hostsfile`, and `/etc/ethers`.
//!
//! As in dnsmasq, the form of a field says what it is, so their order does not matter. Tags become groups. Other options
//! are reported by their names.

use std::net::Ipv4Addr;

use linux::mac::Mac;

use super::draft::{Draft, Listed, Remarks};
use super::files::Files;
use super::hosts::{add_client_id, colon_bytes};
use super::values::{BOOT_FILES, LEASES, NO_SETTING, OPTIONS, POOLS, REFUSED, keyword};

/// The file that `read-ethers` reads.
const ETHERS: &str = "/etc/ethers";

/// What the lines of a file are.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// `dhcp-host=FIELDS` and other options.
    Options,
    /// Only the fields.
    Hosts,
    /// A MAC address, and a name or an IP address.
    Ethers,
}

/// Returns the lines that are not empty, without comments and quotes, each with its index.
fn lines(text: &str) -> impl Iterator<Item = (usize, String)> {
    let plain = |line: &str| {
        let mut plain = String::new();
        let mut is_quoted = false;
        for c in line.chars() {
            match c {
                '"' => is_quoted = !is_quoted,
                '#' if !is_quoted && plain.chars().next_back().is_none_or(char::is_whitespace) => break,
                c => plain.push(c),
            }
        }
        plain.trim().to_owned()
    };
    text.lines().map(plain).enumerate().filter(|(_, line)| !line.is_empty())
}

/// Splits a line of options into name and value.
fn option(line: &str) -> (&str, &str) {
    let (name, value) = line.split_once('=').unwrap_or((line, ""));
    (name.trim(), value.trim())
}

fn is_mac(text: &str) -> bool {
    text.contains(':') && text.parse::<Mac>().is_ok()
}

/// Whether `text` has an option that only dnsmasq has.
pub(super) fn is_configuration(text: &str) -> bool {
    let names = [
        "dhcp-host",
        "dhcp-hostsfile",
        "dhcp-hostsdir",
        "dhcp-range",
        "dhcp-boot",
        "conf-file",
        "conf-dir",
        "read-ethers",
    ];
    lines(text).any(|(_, line)| names.contains(&option(&line).0))
}

/// Whether at least half of the lines fit, and at least one.
fn mostly(text: &str, fits: impl Fn(&str) -> bool) -> bool {
    2 * lines(text).filter(|(_, line)| fits(line)).count() >= lines(text).count().max(1)
}

/// Whether `text` is a `dhcp-hostsfile`.
/// `has_header` means that a comment could be the header row of a CSV list. Then the first entry must have a field that
/// only dnsmasq uses, such as `set:TAG`.
pub(super) fn is_hostsfile(text: &str, has_header: bool) -> bool {
    let has = |line: &str, is: fn(&str) -> bool| line.split(',').map(str::trim).any(is);
    let is_own = |field: &str| {
        ["set:", "tag:", "id:"].iter().any(|prefix| field.starts_with(prefix))
            || field == "ignore"
            || field == "infinite"
    };
    let is_address = |field: &str| is_mac(field) || field.parse::<Ipv4Addr>().is_ok();
    let is_marked = if has_header {
        lines(text).next().is_some_and(|(_, line)| has(&line, is_own))
    } else {
        lines(text).any(|(_, line)| has(&line, is_own) || has(&line, is_mac))
    };
    is_marked && mostly(text, |line| has(line, is_own) || has(line, is_address))
}

/// Whether `text` is an ethers file: most lines are a MAC address and a host.
/// `has_header` means that a comment could be the header row of a CSV list. Then all lines must have that form.
pub(super) fn is_ethers(text: &str, has_header: bool) -> bool {
    let fits = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        matches!(words.as_slice(), [mac, host] if mac.parse::<Mac>().is_ok() && !host.contains([',', ';', '|']))
    };
    mostly(text, fits) && (!has_header || lines(text).all(|(_, line)| fits(&line)))
}

/// Returns the hosts of `text` and of the files that it names.
pub(super) fn read(kind: Kind, text: &str, files: &mut Files<'_>, draft: &mut Draft) -> Vec<Listed> {
    let mut reader = Reader { files, remarks: &mut draft.remarks, hosts: Vec::new(), depth: 0 };
    reader.file(kind, text, 1);
    reader.hosts
}

struct Reader<'a, 'b> {
    files: &'a mut Files<'b>,
    remarks: &'a mut Remarks,
    hosts: Vec<Listed>,
    depth: usize,
}

impl Reader<'_, '_> {
    fn file(&mut self, kind: Kind, text: &str, first_line: usize) {
        for (index, content) in lines(text) {
            let line = first_line + index;
            match kind {
                Kind::Options => self.option(line, &content),
                Kind::Hosts => self.host(line, &content),
                Kind::Ethers => self.ether(line, &content),
            }
        }
    }

    fn option(&mut self, line: usize, content: &str) {
        let (name, value) = option(content);
        let why = match name {
            "dhcp-host" => return self.host(line, value),
            "dhcp-hostsfile" | "dhcp-hostsdir" => return self.include(line, name, Kind::Hosts, value, &[]),
            "read-ethers" => return self.include(line, name, Kind::Ethers, ETHERS, &[]),
            "conf-file" => return self.include(line, name, Kind::Options, value, &[]),
            "conf-dir" => {
                let mut fields = value.split(',').map(str::trim);
                let path = fields.next().unwrap_or_default();
                return self.include(line, name, Kind::Options, path, &fields.collect::<Vec<_>>());
            }
            "dhcp-range" => POOLS,
            "dhcp-option" | "dhcp-option-force" | "dhcp-optsfile" | "dhcp-optsdir" | "domain" => OPTIONS,
            "dhcp-boot" | "pxe-service" | "pxe-prompt" | "enable-tftp" | "tftp-root" => BOOT_FILES,
            "dhcp-ignore" => "with `strangers = \"no\"` the fabric answers only the machines that it lists",
            _ if content.split([',', '=', ' ']).any(is_mac) && !name.starts_with("dhcp-") => {
                let why = format!(
                    "line {} has a MAC address: begin it with `dhcp-host=`",
                    self.files.lines.label(line)
                );
                return self.remarks.error(line, "host", "", &why);
            }
            _ => NO_SETTING,
        };
        self.remarks.note(line, &keyword(name), "", why);
    }

    /// Reads a file, or the files of a directory. Of the `endings`, `*.conf` selects files and `.bak` skips them.
    fn include(&mut self, line: usize, option: &str, kind: Kind, path: &str, endings: &[&str]) {
        let wanted: Vec<&str> = endings.iter().filter_map(|ending| ending.strip_prefix('*')).collect();
        let is_read = |name: &&String| {
            let is_backup =
                name.starts_with('.') || name.ends_with('~') || name.starts_with('#') && name.ends_with('#');
            let is_skipped = endings.iter().any(|ending| !ending.is_empty() && name.ends_with(ending));
            !is_backup
                && !is_skipped
                && (wanted.is_empty() || wanted.iter().any(|ending| name.ends_with(ending)))
        };
        let paths = match self.files.list(path) {
            Some(names) => names
                .iter()
                .filter(is_read)
                .map(|name| format!("{}/{name}", path.trim_end_matches('/')))
                .collect(),
            None => vec![path.to_owned()],
        };
        for path in paths {
            match self.files.open(&path, self.depth) {
                Ok(Some(file)) => {
                    self.depth += 1;
                    self.file(kind, &file.text, file.first_line);
                    self.depth -= 1;
                }
                Ok(None) => {}
                Err(why) => self.remarks.error(line, option, "", &why),
            }
        }
    }

    /// Reads the fields of one `dhcp-host`.
    fn host(&mut self, line: usize, content: &str) {
        let fields: Vec<Field<'_>> =
            content.split(',').map(str::trim).filter(|field| !field.is_empty()).map(Field::of).collect();
        let mut host = Listed { line, ..Listed::default() };
        let mut client_id = None;
        let mut fault = None;
        for field in &fields {
            match *field {
                Field::Mac(mac) => host.macs.push(mac.to_owned()),
                Field::Address(address) if host.address.is_empty() => address.clone_into(&mut host.address),
                Field::Name(name) if host.name.is_empty() => name.clone_into(&mut host.name),
                Field::Address(_) | Field::Name(_) => {
                    fault = Some(
                        "has two names or two addresses, or a mistyped one: correct it, or read a list with --column",
                    );
                }
                Field::Bad(why) => fault = Some(why),
                Field::Id(ref id) => client_id = Some(id),
                Field::Tag(tag) => host.groups.push(tag.to_owned()),
                Field::Ignore | Field::Pattern | Field::Other(..) => {}
            }
        }
        let owner = Some(&host.name)
            .filter(|name| !name.is_empty())
            .or(host.macs.first())
            .cloned()
            .unwrap_or_default();
        if let Some(why) = fault {
            let why = format!("line {} {why}. The machine is left out", self.files.lines.label(line));
            return self.remarks.error(line, "dhcp-host", "", &why);
        }
        if fields.contains(&Field::Ignore) {
            return self.remarks.note(line, "ignore", &owner, REFUSED);
        }
        for field in &fields {
            match field {
                Field::Other(what, why) => self.remarks.note(line, what, &owner, why),
                Field::Pattern => {
                    let why = "a machine needs a whole Ethernet address, without `*`";
                    self.remarks.note(line, "MAC address", &owner, why);
                }
                _ => {}
            }
        }
        if owner.is_empty() && host.address.is_empty() {
            return self.remarks.note(
                line,
                "dhcp-host",
                "",
                "it has no name and no address, so it is no machine",
            );
        }
        if let Some(id) = client_id {
            add_client_id(&mut host, id, self.remarks);
        }
        self.hosts.push(host);
    }

    fn ether(&mut self, line: usize, content: &str) {
        let words: Vec<&str> = content.split_whitespace().collect();
        match words.as_slice() {
            [first, ..] if first.starts_with('+') => {
                self.remarks.note(line, "+", "", "the import does not ask NIS");
            }
            [mac, host] => {
                let mut listed = Listed { line, macs: vec![(*mac).to_owned()], ..Listed::default() };
                let is_address = host.chars().all(|c| c == '.' || c.is_ascii_digit());
                (*host).clone_into(if is_address { &mut listed.address } else { &mut listed.name });
                self.hosts.push(listed);
            }
            _ => {
                let line_name = self.files.lines.label(line);
                let why = format!(
                    "line {line_name} needs a MAC address, and a name or an IP address. It is left out"
                );
                self.remarks.error(line, "host", "", &why);
            }
        }
    }
}

/// One field of a `dhcp-host`.
#[derive(Debug, PartialEq, Eq)]
enum Field<'a> {
    Mac(&'a str),
    /// A MAC address with `*`, or of another kind of network.
    Pattern,
    Id(Vec<u8>),
    Address(&'a str),
    Name(&'a str),
    Tag(&'a str),
    Ignore,
    /// What the field is, and why it is not carried over.
    Other(&'static str, &'static str),
    /// What is wrong, as the end of a sentence about its line.
    Bad(&'static str),
}

impl<'a> Field<'a> {
    fn of(text: &'a str) -> Self {
        let digits = text.strip_suffix(['w', 'd', 'h', 'm', 's', 'W', 'D', 'H', 'M', 'S']).unwrap_or(text);
        let is_time =
            text == "infinite" || !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        match text.split_once(':') {
            Some((kind, "*")) if kind.eq_ignore_ascii_case("id") => {
                Self::Other("id:*", "machines are found by their MAC addresses first")
            }
            Some((kind, id)) if kind.eq_ignore_ascii_case("id") => {
                let bytes = if id.contains(':') { colon_bytes(id) } else { Some(id.into()) };
                bytes.map_or(
                    Self::Bad("has a client identifier that is not hexadecimal: correct it"),
                    Self::Id,
                )
            }
            Some(("set" | "net", tag)) => Self::Tag(tag),
            Some(("tag", _)) => {
                Self::Other("tag:", "bootfabric has no conditions, so the line always counts")
            }
            Some(_) if text.starts_with('[') => {
                Self::Other("IPv6 address", "a machine's IPv6 address follows from its IPv4 address")
            }
            // A number and a hyphen may give the kind of network.
            Some((first, _)) => match first.split_once('-') {
                _ if text.contains('*') => Self::Pattern,
                Some((kind @ ("1" | "01"), _)) => Self::Mac(text.get(kind.len() + 1..).unwrap_or_default()),
                Some(_) => Self::Pattern,
                None => Self::Mac(text),
            },
            None if text.parse::<Ipv4Addr>().is_ok() => Self::Address(text),
            None if text == "ignore" => Self::Ignore,
            None if text.len() > 12 && text.parse::<Mac>().is_ok() => {
                Self::Bad("has a MAC address without colons: add them")
            }
            None if is_time => Self::Other("lease time", LEASES),
            None => Self::Name(text),
        }
    }
}
