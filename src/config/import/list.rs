//! Reads a CSV list of machines as spreadsheets save it: with any usual separator, captions, empty rows and extra columns.
//!
//! A column's "title" is its cell in the header row. A `Choice` is a value of `--column`, which assigns a column to a field.

mod columns;
mod filter;

use std::collections::HashSet;

use csv_core::{ReadFieldResult, ReaderBuilder};
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::names::is_host_name;

use super::draft::{Draft, Entry, Listed, Remarks, Unreadable, number};
use super::values::{REFUSED, bmc_address, bmc_mac, is_secret, kernel_args, kernel_words};
pub use columns::Choice;
pub(super) use columns::{Column, is_bmc};
use columns::{Columns, address, is_mac};
pub use filter::Filter;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// How many rows, such as captions, may precede the header.
const MAX_TITLES: usize = 100;
/// What people and programs write into a cell that has no value, in lower case.
const NOTHING: [&str; 10] = ["-", "--", "–", "—", "?", "n/a", "#n/a", "null", "nan", "\\n"];
/// What spreadsheets save for a formula that fails.
const FAILURES: [&str; 6] = ["#REF!", "#VALUE!", "#NAME?", "#DIV/0!", "#NUM!", "#NULL!"];
/// The titles of columns that tell servers from other devices, in lower case.
const KINDS: [&str; 6] = ["role", "device role", "device_role", "type", "device type", "kind"];
/// The fields of which a machine needs one.
const ADDRESSES: [Column; 3] = [Column::Mac, Column::Address, Column::Bmc];

/// A row that is not empty.
struct Row {
    line: usize,
    cells: Vec<String>,
    /// Whether a quote in it is still open at the end of the file.
    is_open: bool,
}

impl Row {
    fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", String::as_str)
    }

    /// Whether the row begins with `#`, and not in a column that numbers the rows.
    fn is_comment(&self, header: &Self) -> bool {
        let may_be = Column::titled(header.cell(0)).is_some() || header.cells.iter().all(String::is_empty);
        may_be && self.cell(0).starts_with('#') && !FAILURES.contains(&self.cell(0))
    }

    fn has_address(&self) -> bool {
        self.cells.iter().any(|cell| cell.parse::<Mac>().is_ok() || address(cell).is_some())
    }

    /// Whether the row has a title for `column`.
    fn has_title(&self, column: Column, choices: &[Choice]) -> bool {
        let chosen = || choices.iter().filter(|choice| choice.column == column && !choice.is_number());
        let mut cells = self.cells.iter().enumerate();
        cells.any(|(at, cell)| {
            Column::titled(cell) == Some(column) || chosen().any(|choice| choice.names(at, cell))
        })
    }
}

/// Finds the separator and the header, and returns all rows and the index of the header.
///
/// The header is the first row with titles for a name and an address. Failing that, it is a row with a title for a name
/// that precedes a row with an address. Failing that, an empty header is inserted if `--column` selects the name by number.
fn table(text: &str, choices: &[Choice]) -> Option<(Vec<Row>, usize)> {
    let starts = SEPARATORS.map(|separator| (separator, rows(text, separator, MAX_TITLES + 2)));
    let find = |is: &dyn Fn(&Row, Option<&Row>) -> bool| {
        starts.iter().find_map(|(separator, start)| {
            let at = start
                .iter()
                .enumerate()
                .position(|(at, row)| row.cells.len() > 1 && is(row, start.get(at + 1)))?;
            Some((rows(text, *separator, usize::MAX), at))
        })
    };
    let is_numbered = choices.iter().any(|choice| choice.column == Column::Name && choice.is_number());
    let has_name = |row: &Row| is_numbered || row.has_title(Column::Name, choices);
    find(&|row, _| has_name(row) && ADDRESSES.iter().any(|column| row.has_title(*column, choices)))
        .or_else(|| {
            find(&|row, next| has_name(row) && !row.has_address() && next.is_some_and(Row::has_address))
        })
        .or_else(|| {
            let (mut all, at) = find(&|row, _| is_numbered && row.has_address())?;
            let cells = vec![String::new(); all.iter().map(|row| row.cells.len()).max()?];
            all.insert(at, Row { line: all.get(at)?.line, cells, is_open: false });
            Some((all, at))
        })
}

/// Whether `text` has a row that can be the header of a list.
pub(super) fn has_header(text: &str, choices: &[Choice]) -> bool {
    table(text, choices).is_some()
}

/// Splits `text` into rows, of which it returns at most `most`.
fn rows(text: &str, separator: u8, most: usize) -> Vec<Row> {
    let mut reader = ReaderBuilder::new().delimiter(separator).build();
    let mut rows = Vec::new();
    let mut cells = Vec::new();
    let mut buffer = vec![0; text.len() + 1];
    // `start` is the rest at the beginning of the row, `length` the part of the buffer that its current cell fills.
    let mut rest = text.as_bytes();
    let mut start = text.as_bytes();
    let mut length = 0;
    let mut line = 1;
    while rows.len() < most {
        let (result, read, written) = reader.read_field(rest, buffer.get_mut(length..).unwrap_or_default());
        rest = rest.get(read..).unwrap_or_default();
        length += written;
        let is_last = match result {
            ReadFieldResult::InputEmpty => continue,
            ReadFieldResult::Field { record_end } => record_end,
            ReadFieldResult::OutputFull | ReadFieldResult::End => break,
        };
        let value = String::from_utf8_lossy(buffer.get(..std::mem::take(&mut length)).unwrap_or_default());
        let has_break = value.contains('\n');
        cells.push(cell(&value));
        if is_last {
            let raw = start.get(..start.len() - rest.len()).unwrap_or_default();
            let count = |wanted: u8| raw.iter().filter(|byte| **byte == wanted).count();
            let first = line + raw.iter().take_while(|byte| **byte == b'\n').count();
            let is_open = rest.is_empty() && has_break && count(b'"') % 2 == 1;
            let row = Row { line: first, cells: std::mem::take(&mut cells), is_open };
            rows.extend(Some(row).filter(|row| row.cells.iter().any(|cell| !cell.is_empty())));
            start = rest;
            line += count(b'\n');
        }
    }
    rows
}

/// Returns the value of a cell, without the marks that keep it from being read as a number: `'0012` and `="0012"`.
fn cell(text: &str) -> String {
    let text = text.replace(['\u{200b}', '\u{200e}', '\u{200f}', '\u{feff}'], "").replace('\u{a0}', " ");
    let text = text.trim();
    let inside = [("=\"", "\""), ("\"", "\""), ("'", "'"), ("'", "")];
    let inside = inside.iter().find_map(|(start, end)| text.strip_prefix(*start)?.strip_suffix(*end));
    let text = inside.unwrap_or(text).trim();
    if NOTHING.contains(&text.to_lowercase().as_str()) { String::new() } else { text.to_owned() }
}

/// Reads a list. `bmc_user` is for the BMCs that have no user in it.
pub(super) fn read(
    text: &str,
    choices: &[Choice],
    filters: &[Filter],
    subnet: Ipv4Net,
    bmc_user: Option<&str>,
) -> Result<Draft, Unreadable> {
    let no_header = || {
        let is_header = |row: &Row| row.cells.len() > 1 && row.has_title(Column::Name, choices);
        if let Some(row) = SEPARATORS
            .iter()
            .find_map(|separator| rows(text, *separator, MAX_TITLES).into_iter().find(is_header))
        {
            return (
                row.line,
                "no column has addresses: export the list with MAC addresses or IP addresses".to_owned(),
            );
        }
        let why = "there is no header: add a row with the titles `name` and `mac`, `address` or `bmc`, or name the \
                   columns like --column name=1";
        (1, why.to_owned())
    };
    let (mut all, titles) = table(text, choices).ok_or_else(no_header)?;
    if let Some(row) = all.last().filter(|row| row.is_open) {
        return Err((row.line, "a quote in this row is never closed: remove it, or close it".into()));
    }
    let mut rows = all.split_off(all.len().min(titles + 1));
    let header = all.get(titles).ok_or_else(no_header)?;
    filter::apply(filters, header, &mut rows)?;
    let mut draft = Draft::default();
    if filters.is_empty() && header.cells.iter().any(|title| KINDS.contains(&title.to_lowercase().as_str())) {
        let note = "each row is read as a machine: leave out switches and the like, as in --only Role=Server";
        draft.notes.push(note.to_owned());
    }
    let columns = Columns::new(header, &rows, choices, subnet, &mut draft)?;
    for row in all.iter().take(titles).filter(|row| row.has_address()) {
        let why = format!("line {} is above the header: move it down if it is a machine", row.line);
        if columns.get(row, Column::Mac).parse::<Mac>().is_ok() && !row.cell(0).starts_with('#') {
            draft.remarks.error(row.line, "row", "", &why);
        } else {
            draft.remarks.note(row.line, "row", "", &why);
        }
    }
    let mut seen = HashSet::from([&header.cells]);
    for row in &rows {
        if row.is_comment(header) {
            draft.remarks.note(row.line, "row", "", "rows that begin with `#` are comments");
        } else if !seen.insert(&row.cells) {
            draft.remarks.note(row.line, "row", "", "rows that repeat an earlier one are skipped");
        } else if row.cells.iter().skip(header.cells.len()).any(|cell| !cell.is_empty()) {
            let why = format!(
                "line {} has more cells than the header: quote a cell that has the separator",
                row.line
            );
            draft.remarks.error(row.line, "row", "", &format!("{why}. It is left out"));
        } else if row.cells.len() < header.cells.len()
            && row.cells.iter().filter(|cell| !cell.is_empty()).count() > 1
            && header.cells.iter().any(|title| is_secret(title))
        {
            let why =
                format!("line {} lacks cells, so its password may be in another column: add them", row.line);
            draft.remarks.error(row.line, "row", "", &format!("{why}. It is left out"));
        } else {
            add(&mut draft, row, &columns, bmc_user);
        }
    }
    Ok(draft)
}

/// Adds the machine of one row.
fn add(draft: &mut Draft, row: &Row, columns: &Columns, bmc_user: Option<&str>) {
    let line = row.line;
    let get = |column| columns.get(row, column);
    let name = get(Column::Name);
    let remarks = &mut draft.remarks;
    // Such a row is a subtitle or a total, unless it has a name like `n7`.
    let is_numbered =
        is_host_name(name) && name.contains(char::is_alphabetic) && name.ends_with(char::is_numeric);
    if !is_numbered && ADDRESSES.into_iter().all(|column| get(column).is_empty()) {
        return remarks.note(
            line,
            "row",
            name,
            "it has no mac, address or bmc, so it is not taken for a machine",
        );
    }
    // In dnsmasq's host lines, `ignore` marks a host that the server refuses.
    if name == "ignore" {
        return remarks.note(line, "ignore", get(Column::Mac), REFUSED);
    }
    if name.is_empty() {
        return remarks.error(
            line,
            "name",
            "",
            &format!("line {line} has none: add it. The machine is left out"),
        );
    }
    // These fields accept almost any text, so `config check` would not notice a value that is in the wrong column.
    for column in [Column::Group, Column::Rack, Column::Image, Column::KernelArgs, Column::BmcUser] {
        if columns
            .cells(row, column)
            .any(|cell| FAILURES.contains(&cell) || is_mac(cell) || address(cell).is_some())
        {
            let why =
                "its cell has an address, or the error of a formula: correct it. The machine is left out";
            return remarks.error(line, &column.name(), name, why);
        }
    }
    let filled = |column| Some(get(column)).filter(|text| !text.is_empty());
    let mut entries = Vec::from_iter(filled(Column::Rack).map(|rack| draft.rack(line, rack)));
    entries.extend(filled(Column::Image).map(|image| Entry::text("image", image, line)));
    let words = kernel_words(get(Column::KernelArgs));
    entries.extend(kernel_args(&words, line, name, &mut draft.remarks));
    entries.extend(bmc(line, filled, bmc_user, &mut draft.remarks));
    let mut seen = HashSet::new();
    let groups = columns.cells(row, Column::Group).flat_map(|cell| cell.split([',', ';', '|', ' ', '\n']));
    let groups = groups.filter(|group| !group.is_empty() && seen.insert(*group));
    draft.add(Listed {
        line,
        name: get(Column::Name).to_ascii_lowercase(),
        macs: vec![get(Column::Mac).to_owned()],
        address: get(Column::Address).to_owned(),
        groups: groups.map(str::to_owned).collect(),
        entries,
    });
}

/// Returns the entries for the BMC in a row, whose cells `filled` returns.
pub(super) fn bmc<'a>(
    line: usize,
    filled: impl Fn(Column) -> Option<&'a str>,
    default_user: Option<&str>,
    remarks: &mut Remarks,
) -> Vec<Entry> {
    let name = filled(Column::Name).unwrap_or_default();
    let port = filled(Column::BmcPort);
    let mac = |remarks: &mut Remarks| bmc_mac(filled(Column::BmcMac)?, line, name, remarks);
    let Some(address) = filled(Column::Bmc) else {
        for column in [Column::BmcUser, Column::BmcPort, Column::BmcProtocol] {
            if filled(column).is_some() {
                remarks.note(line, &column.name(), name, "the machine has no address of a BMC");
            }
        }
        return Vec::from_iter(mac(remarks));
    };
    let user = filled(Column::BmcUser).or(default_user);
    // People write `admin:password` and `admin/password`.
    if user.is_some_and(|user| user.contains([':', '/'])) {
        remarks.error(line, "bmc.user", name, "it may contain a password: write only the user");
        return Vec::new();
    }
    let protocol = filled(Column::BmcProtocol).or((port == Some("623")).then_some("ipmi"));
    let address = bmc_address(address, user.is_some(), line, name, remarks);
    let mac = mac(remarks);
    let entries = [
        address,
        mac,
        user.map(|user| Entry::text("bmc.user", user, line)),
        protocol.map(|protocol| Entry::text("bmc.protocol", &protocol.to_lowercase(), line)),
        port.map(|port| Entry::new("bmc.port", number(port), line)),
    ];
    entries.into_iter().flatten().collect()
}
