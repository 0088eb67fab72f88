//! Reads the text on a machine's screen from the memory of its VGA card, through QEMU's monitor.

use std::path::Path;

use serde_json::{Value, json};

use super::qmp;

/// The size of the text mode in which a BIOS starts Linux.
const COLUMNS: usize = 80;
const ROWS: usize = 25;
/// The memory of the text mode. Each cell is a character and its colours.
const MEMORY_AT: u32 = 0xb8000;
const MEMORY_BYTES: usize = 32 << 10;
const CELL_BYTES: usize = 2;
/// The index ports of the graphics controller and of the CRT controller. The data port follows each.
const GRAPHICS: u16 = 0x3ce;
const CRT: u16 = 0x3d4;
/// The register of the graphics controller whose lowest bit is set in graphics modes.
const MISCELLANEOUS: u8 = 0x06;
/// The registers of the CRT controller with the first cell that is shown.
const START_HIGH: u8 = 0x0c;
const START_LOW: u8 = 0x0d;

/// The text on a machine's screen. Characters outside of ASCII are spaces, and long lines are wrapped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScreenText {
    /// The lines that are on the screen.
    pub visible: String,
    /// The lines that have scrolled off the top, the oldest first. The VGA card holds up to 179.
    pub scrolled: String,
}

/// Reads the screen. Pauses the guest meanwhile, because QEMU's monitor and the guest use the same VGA index registers.
pub(super) fn read(monitor: &Path) -> Result<ScreenText, String> {
    let was_running = qmp::execute(monitor, "query-status", &json!({}))?["running"] == true;
    qmp::execute(monitor, "stop", &json!({}))?;
    let text = read_stopped(monitor);
    if was_running {
        qmp::execute(monitor, "cont", &json!({}))?;
    }
    text
}

fn read_stopped(monitor: &Path) -> Result<ScreenText, String> {
    if register(monitor, GRAPHICS, MISCELLANEOUS)? & 1 == 1 {
        return Err(
            "its screen is in a graphics mode, as with UEFI or a graphics driver, and has no text".into()
        );
    }
    let start = [register(monitor, CRT, START_HIGH)?, register(monitor, CRT, START_LOW)?];
    let file = monitor.with_extension("screen");
    qmp::execute(monitor, "pmemsave", &json!({"val": MEMORY_AT, "size": MEMORY_BYTES, "filename": file}))?;
    let memory = std::fs::read(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    Ok(decode(&memory, u16::from_be_bytes(start).into()))
}

/// Reads the register `index` behind an index `port`, and leaves that port as it was.
fn register(monitor: &Path, port: u16, index: u8) -> Result<u8, String> {
    let before = input(monitor, port)?;
    human(monitor, &format!("o /b {port:#x} {index:#x}"))?;
    let value = input(monitor, port + 1)?;
    human(monitor, &format!("o /b {port:#x} {before:#x}"))?;
    Ok(value)
}

fn input(monitor: &Path, port: u16) -> Result<u8, String> {
    // Like `portb[0x03d4] = 0x0f`.
    let answer = human(monitor, &format!("i /b {port:#x}"))?;
    let digits = answer.as_str().and_then(|line| line.trim().rsplit_once("0x"));
    let value = digits.and_then(|(_, digits)| u8::from_str_radix(digits, 16).ok());
    value.ok_or_else(|| format!("cannot read the port {port:#x}: {answer}"))
}

/// Runs a command of the human monitor: QMP has none for ports.
fn human(monitor: &Path, line: &str) -> Result<Value, String> {
    qmp::execute(monitor, "human-monitor-command", &json!({"command-line": line}))
}

/// Decodes the VGA card's `memory`, which is shown from the cell `start` on.
///
/// Linux scrolls by moving the start. At the end of the memory it copies the lines that stay to the beginning.
fn decode(memory: &[u8], start: usize) -> ScreenText {
    let rows: Vec<String> =
        memory.as_chunks::<{ COLUMNS * CELL_BYTES }>().0.iter().map(|cells| row(cells)).collect();
    let first = start / COLUMNS;
    // Linux has copied the rows from `copied` on to the beginning, so they would appear twice.
    let copied = rows.len().saturating_sub(ROWS - 1);
    let oldest = rows.iter().take(copied).skip(first + ROWS);
    ScreenText {
        visible: join(rows.iter().skip(first).take(ROWS)),
        scrolled: join(oldest.chain(rows.iter().take(first))),
    }
}

fn row(cells: &[u8]) -> String {
    let bytes = cells.iter().step_by(CELL_BYTES);
    let text: String =
        bytes.map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { ' ' }).collect();
    text.trim_end().to_owned()
}

/// Joins the rows that are not empty.
fn join<'a>(rows: impl Iterator<Item = &'a String>) -> String {
    rows.filter(|row| !row.is_empty()).map(|row| format!("{row}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prints the numbers below `count` as Linux does, each on a line, and returns the screen.
    fn printed(count: usize) -> ScreenText {
        let width = COLUMNS * CELL_BYTES;
        let mut memory = vec![0; MEMORY_BYTES];
        let mut origin = 0;
        for number in 0..count {
            if number >= ROWS {
                origin += width;
            }
            if origin + ROWS * width > MEMORY_BYTES {
                memory.copy_within(origin..origin + (ROWS - 1) * width, 0);
                origin = 0;
            }
            let at = origin + number.min(ROWS - 1) * width;
            let cells: Vec<u8> = format!("{number:<COLUMNS$}").bytes().flat_map(|byte| [byte, 7]).collect();
            memory[at..at + width].copy_from_slice(&cells);
        }
        decode(&memory, origin / CELL_BYTES)
    }

    #[test]
    fn lines_keep_their_order_when_the_memory_wraps_around() {
        let lines =
            |range: std::ops::Range<usize>| range.map(|number| format!("{number}\n")).collect::<String>();
        for (count, oldest) in [(3, 0), (100, 0), (204, 0), (205, 25), (300, 120), (500, 320)] {
            let screen = printed(count);
            let top = count.saturating_sub(ROWS);
            assert_eq!(screen.visible, lines(top..count), "{count}");
            assert_eq!(screen.scrolled, lines(oldest..top), "{count}");
        }
    }

    #[test]
    fn a_start_beyond_the_memory_shows_nothing() {
        assert_eq!(decode(&[b'x'; MEMORY_BYTES], 0xffff).visible, "");
        assert_eq!(decode(&[], 0), ScreenText::default());
    }
}
