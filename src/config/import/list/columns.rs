//! Decides what each column of a list means: by `--column`, else by its title, else by its cells.

use std::collections::{BTreeMap, HashSet};
use std::net::Ipv4Addr;

use clap::ValueEnum;
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::encoding::is_damaged;

use super::Row;
use crate::import::draft::{Draft, Unreadable};
use crate::import::values::{NOT_UTF8, PASSWORD, is_secret};

/// What titles call a BMC.
const BMCS: &str = "bmc ipmi idrac ilo";
const RARE_BMCS: &str = "oob xcc imm cimc irmc redfish";
/// What titles call the port over which a machine boots. Vendors count from 0 or from 1.
const BOOT_PORTS: &str = "admin boot pxe primary provision provisioning host node lan nic eth 0 1 lan0 lan1 nic0 nic1 \
                          port0 port1 eth0 eno1 em1 lom1 nic1port1";
/// Parts of titles whose addresses belong to something else.
const OTHERS: &str = "switch pdu gateway gw router dns nameserver ntp mask infiniband ipoib parent";
/// Parts of titles that may mean the machine or its BMC.
const DOUBTFUL: &str = "mgmt mgt manage";

/// A field that a column can fill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(in crate::import) enum Column {
    Name,
    Mac,
    Address,
    Group,
    Rack,
    Image,
    KernelArgs,
    Bmc,
    BmcMac,
    BmcUser,
    BmcPort,
    BmcProtocol,
}

/// Returns `title` in lower case, with only its letters and digits.
fn plain(title: &str) -> String {
    title.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

fn mentions(title: &str, words: &str) -> bool {
    words.split(' ').any(|word| plain(title).contains(word))
}

/// Whether `word` is a name for a BMC, in lower case.
pub(in crate::import) fn is_bmc(word: &str) -> bool {
    is_in(BMCS, word) || is_in(RARE_BMCS, word)
}

impl Column {
    /// Returns its name in `--column`.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }

    /// Returns the column with this title, whatever its case and punctuation.
    pub(in crate::import) fn titled(title: &str) -> Option<Self> {
        Self::usual(title).or_else(|| Self::rare(title))
    }

    /// Returns the field that a common title names.
    fn usual(title: &str) -> Option<Self> {
        let title = plain(title);
        let is_address = |rest: &str| matches!(rest, "" | "ip" | "ipv4");
        let short = ["address", "adresse", "addr"].iter().find_map(|end| title.strip_suffix(*end));
        let of_bmc = BMCS.split(' ').find_map(|prefix| short.unwrap_or(&title).strip_prefix(prefix));
        Some(match (short.unwrap_or(&title), of_bmc) {
            ("", _) if short.is_none() => return None,
            (_, Some("user" | "username")) => Self::BmcUser,
            (_, Some("mac")) => Self::BmcMac,
            (_, Some(rest)) if is_address(rest) => Self::Bmc,
            ("name" | "host" | "hostname" | "node" | "nodename" | "machine", _) if short.is_none() => {
                Self::Name
            }
            ("mac" | "mac1" | "bootmac" | "pxemac" | "hw" | "hardware" | "ethernet", _) => Self::Mac,
            ("group" | "groups" | "profile" | "profiles", _) => Self::Group,
            ("rack", _) => Self::Rack,
            ("image", _) => Self::Image,
            ("kernelargs" | "kernelarguments", _) => Self::KernelArgs,
            (rest, _) if is_address(rest) => Self::Address,
            _ => return None,
        })
    }

    /// Returns the field that a less common title names. A column with a usual title wins if its cells fit as well.
    fn rare(title: &str) -> Option<Self> {
        let title =
            ["address", "adresse", "addr"].iter().fold(plain(title), |title, word| title.replace(word, ""));
        let is_of_boot_port = |word: &str| {
            let port = title.strip_prefix(word).or_else(|| title.strip_suffix(word));
            port.is_some_and(|port| is_in(BOOT_PORTS, port))
        };
        let of_bmc =
            BMCS.split(' ').chain(RARE_BMCS.split(' ')).find_map(|prefix| title.strip_prefix(prefix));
        Some(match (title.as_str(), of_bmc) {
            (_, Some("" | "ip" | "ipv4" | "host" | "hostname")) => Self::Bmc,
            (_, Some("user" | "username")) => Self::BmcUser,
            (_, Some("mac" | "lanmac" | "nicmac" | "hw")) => Self::BmcMac,
            _ if title.strip_prefix("mac").is_some_and(is_bmc) => Self::BmcMac,
            (_, Some("port")) => Self::BmcPort,
            (_, Some("protocol")) => Self::BmcProtocol,
            ("devicename" | "servername" | "machinename" | "computername" | "fqdn", _) => Self::Name,
            ("groupname" | "functionalgroupname", _) => Self::Group,
            ("rackname", _) => Self::Rack,
            _ if is_of_boot_port("mac") => Self::Mac,
            _ if is_of_boot_port("ip") || is_of_boot_port("ipv4") => Self::Address,
            _ => return None,
        })
    }
}

/// A value of `--column`: a field, and the title or number of its column. With `FIELD=` alone, no column fills the field.
#[derive(Debug, Clone)]
pub struct Choice {
    pub(super) column: Column,
    pub(super) title: String,
}

impl std::str::FromStr for Choice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = |(field, title): (&str, &str)| {
            Some(Self {
                column: ValueEnum::from_str(field.trim(), true).ok()?,
                title: title.trim().to_owned(),
            })
        };
        text.split_once('=').and_then(read).ok_or_else(|| {
            let fields: Vec<String> = Column::value_variants().iter().map(|column| column.name()).collect();
            format!("write FIELD=TITLE, like mac=\"LAN2 MAC\". The fields are {}", fields.join(", "))
        })
    }
}

impl Choice {
    pub(in crate::import) fn column(&self) -> Column {
        self.column
    }

    pub(in crate::import) fn title(&self) -> &str {
        &self.title
    }

    pub(super) fn is_number(&self) -> bool {
        self.title.parse::<usize>().is_ok()
    }

    /// Whether the choice names the column at `index`, which has this `title`.
    pub(super) fn names(&self, index: usize, title: &str) -> bool {
        match self.title.parse::<usize>() {
            Ok(number) => number == index + 1,
            Err(_) => !plain(title).is_empty() && plain(&self.title) == plain(title),
        }
    }
}

/// Whether a cell is a MAC address. Twelve digits without separators could be a serial number.
pub(super) fn is_mac(cell: &str) -> bool {
    cell.len() > 12 && cell.parse::<Mac>().is_ok()
}

/// Returns the IPv4 address in a cell, which may have a prefix length.
pub(super) fn address(cell: &str) -> Option<Ipv4Addr> {
    cell.split('/').next()?.parse().ok()
}

/// One column of the file.
struct Source<'a> {
    index: usize,
    title: &'a str,
    /// The column's cells that are not empty.
    cells: Vec<&'a str>,
}

impl Source<'_> {
    /// Returns how messages name it.
    fn label(&self) -> String {
        if self.title.is_empty() { (self.index + 1).to_string() } else { format!("`{}`", self.title) }
    }

    /// Returns the `--column` option that assigns this column of the file to the field `column`.
    fn option(&self, column: Column) -> String {
        format!("--column {}={}", column.name(), self.index + 1)
    }

    fn is_mostly(&self, is: impl Fn(&str) -> bool) -> bool {
        2 * self.cells.iter().filter(|cell| is(cell)).count() > self.cells.len()
    }

    fn has_macs(&self) -> bool {
        let may_be_bare = mentions(self.title, "mac") || mentions(self.title, BMCS);
        self.is_mostly(|cell| is_mac(cell) || may_be_bare && cell.parse::<Mac>().is_ok())
    }

    /// Whether its cells look like those of `column`.
    fn fits(&self, column: Column) -> bool {
        match column {
            Column::Mac | Column::BmcMac => self.is_mostly(|cell| cell.parse::<Mac>().is_ok()),
            Column::Address => self.is_mostly(|cell| address(cell).is_some()),
            // A `BMC port` may also be the port of a switch.
            Column::BmcPort => self.is_mostly(|cell| matches!(cell.parse::<u16>(), Ok(443 | 623 | 1024..))),
            Column::Bmc => !self.cells.is_empty() && !self.has_macs(),
            _ => !self.cells.is_empty(),
        }
    }

    /// Returns the field that its cells suggest, unless its title names another device.
    fn suggests(&self, subnet: Ipv4Net) -> Option<Column> {
        let mut words = self.title.split(|c: char| !c.is_alphabetic());
        let is_other = [BMCS, RARE_BMCS, OTHERS].iter().any(|all| mentions(self.title, all))
            || words.any(|word| word.eq_ignore_ascii_case("ib"));
        // A value that is equal in all rows, such as the router, cannot be a machine's own address.
        let is_shared =
            self.cells.len() > 1 && self.cells.iter().all(|cell| Some(cell) == self.cells.first());
        if is_other || is_shared || is_secret(self.title) {
            None
        } else if self.has_macs() {
            Some(Column::Mac)
        } else {
            self.is_mostly(|cell| address(cell).is_some_and(|address| subnet.contains(&address)))
                .then_some(Column::Address)
        }
    }

    /// Explains why it is not read.
    fn why_unread(&self) -> String {
        if is_secret(self.title) {
            return PASSWORD.to_owned();
        }
        if mentions(self.title, "gateway router mask dns nameserver") && self.fits(Column::Address) {
            return "it describes the network: set `routers` or `dns` in [subnet], which also has the netmask".to_owned();
        }
        let column = match Column::titled(self.title) {
            Some(column) => column,
            None if self.has_macs() => {
                let mac = self.option(Column::Mac);
                let bmc = self.option(Column::BmcMac);
                return format!(
                    "it has MAC addresses: `{mac}` takes them for the boot NIC, `{bmc}` for the BMC"
                );
            }
            None if self.fits(Column::Address) => {
                let address = self.option(Column::Address);
                let bmc = self.option(Column::Bmc);
                return format!(
                    "it has IP addresses: `{address}` or `{bmc}` takes them. Further interfaces belong in `network`"
                );
            }
            None => return "no setting has this title: --column gives it one".to_owned(),
        };
        format!(
            "another column fits its field better, or its cells do not. If that is wrong, add `{}`",
            self.option(column)
        )
    }
}

/// The indexes of the columns that fill each field.
pub(super) struct Columns(BTreeMap<Column, Vec<usize>>);

impl Columns {
    /// Assigns the columns below `header`, and reports those that have values and are not read.
    pub(super) fn new(
        header: &Row,
        rows: &[Row],
        choices: &[Choice],
        subnet: Ipv4Net,
        draft: &mut Draft,
    ) -> Result<Self, Unreadable> {
        let rows: Vec<&Row> =
            rows.iter().filter(|row| row.cells != header.cells && !row.is_comment(header)).collect();
        let all = header.cells.iter().enumerate().map(|(index, title)| {
            let cells = rows.iter().map(|row| row.cell(index)).filter(|cell| !cell.is_empty()).collect();
            Source { index, title, cells }
        });
        let all: Vec<Source<'_>> = all.collect();
        let mut found = BTreeMap::<Column, Vec<&Source<'_>>>::new();
        for choice in choices {
            let named: Vec<_> =
                all.iter().filter(|source| choice.names(source.index, source.title)).collect();
            if named.is_empty() && !choice.title.is_empty() {
                let title = &choice.title;
                let why = if !title.is_ascii() && header.cells.iter().any(|cell| is_damaged(cell)) {
                    format!("there is no column `{title}`, and the header {NOT_UTF8}")
                } else {
                    format!("there is no column `{title}`: give --column a title or a number")
                };
                return Err((header.line, why));
            }
            found.entry(choice.column).or_default().extend(named);
        }
        let mut taken: HashSet<usize> = found.values().flatten().map(|column| column.index).collect();
        for &column in Column::value_variants() {
            let best = found.entry(column).or_insert_with(|| {
                by_title(column, all.iter().filter(|source| !taken.contains(&source.index)))
            });
            taken.extend(best.iter().map(|source| source.index));
            check_agreement(column, best, &rows)?;
        }
        for column in [Column::Mac, Column::Address] {
            let known = found.entry(column).or_default();
            if choices.iter().any(|choice| choice.column == column)
                || known.iter().any(|source| !source.cells.is_empty())
            {
                continue;
            }
            let free = all.iter().filter(|source| !taken.contains(&source.index));
            let likely: Vec<_> = free.filter(|source| source.suggests(subnet) == Some(column)).collect();
            taken.extend(likely.iter().map(|source| source.index));
            known.extend(by_cells(column, &likely, header.line, draft));
        }
        for source in all.iter().filter(|source| !taken.contains(&source.index) && !source.cells.is_empty()) {
            draft.remarks.note(header.line, &format!("column {}", source.label()), "", &source.why_unread());
        }
        Ok(Self(
            found
                .into_iter()
                .map(|(column, all)| (column, all.iter().map(|source| source.index).collect()))
                .collect(),
        ))
    }

    /// Returns the filled cells of a `row` for a field. Several columns of one field agree, unless the field is `Group`.
    pub(super) fn cells<'a>(&'a self, row: &'a Row, column: Column) -> impl Iterator<Item = &'a str> {
        self.0
            .get(&column)
            .into_iter()
            .flatten()
            .map(|index| row.cell(*index))
            .filter(|cell| !cell.is_empty())
    }

    /// Returns the value of a field in a `row`; empty if it has none.
    pub(super) fn get<'a>(&'a self, row: &'a Row, column: Column) -> &'a str {
        self.cells(row, column).next().unwrap_or_default()
    }
}

/// Returns the best of the columns with a title for `column`: first by their cells, then by how usual the title is.
fn by_title<'a>(column: Column, free: impl Iterator<Item = &'a Source<'a>>) -> Vec<&'a Source<'a>> {
    let rank = |source: &Source<'_>| (source.fits(column), Column::usual(source.title).is_some());
    let is_titled = |source: &&Source<'_>| match Column::titled(source.title) {
        // Another column has the BMC's address, so this one may have its MAC address.
        Some(Column::Bmc) if column == Column::BmcMac => source.has_macs(),
        titled => titled == Some(column),
    };
    let mut titled: Vec<_> = free.filter(is_titled).collect();
    let best = titled.iter().map(|source| rank(source)).max();
    titled.retain(|source| match column {
        Column::Group => true,
        Column::BmcPort | Column::BmcMac => source.fits(column),
        _ => Some(rank(source)) == best,
    });
    titled
}

/// Returns the only column whose cells suggest `column`. Several, or one with a doubtful title, are an error.
fn by_cells<'a>(
    column: Column,
    likely: &[&'a Source<'a>],
    line: usize,
    draft: &mut Draft,
) -> Option<&'a Source<'a>> {
    let field = column.name();
    if let [only] = likely
        && !mentions(only.title, DOUBTFUL)
    {
        let label = only.label();
        draft
            .notes
            .push(format!("column {label} is read as `{field}` because of its cells: --column changes that"));
        return Some(only);
    }
    for source in likely {
        let option = source.option(column);
        let why = format!(
            "it may be the `{field}` of the machines: add `{option}`, or `--column {field}=` if no column is"
        );
        draft.remarks.error(line, &format!("column {}", source.label()), "", &why);
    }
    None
}

/// Checks that the columns for one field have the same value in each row, or none.
fn check_agreement(column: Column, sources: &[&Source<'_>], rows: &[&Row]) -> Result<(), Unreadable> {
    let is_same = |a: &str, b: &str| {
        a.eq_ignore_ascii_case(b)
            || address(a).is_some_and(|a| address(b) == Some(a))
            || a.parse::<Mac>().is_ok_and(|a| b.parse() == Ok(a))
    };
    for row in rows.iter().filter(|_| column != Column::Group) {
        let mut filled = sources.iter().filter(|source| !row.cell(source.index).is_empty());
        if let Some(first) = filled.next()
            && let Some(other) = filled.find(|source| !is_same(row.cell(first.index), row.cell(source.index)))
        {
            let [(a, take_a), (b, take_b)] =
                [first, other].map(|source| (source.label(), source.option(column)));
            let why = format!(
                "the columns {a} and {b} mean the same, and differ here: add `{take_a}` or `{take_b}`"
            );
            return Err((row.line, why));
        }
    }
    Ok(())
}
