//! Formats and parses sizes, durations and counts for people.

use std::time::Duration;

use bytesize::{ByteSize, ParseOptions, UnitSystem};
use jiff::fmt::friendly::SpanParser;

/// Formats a size: `52.3 MB`.
pub fn human_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

/// Parses a size in bytes, in which `1G` means `1GB`.
pub fn parse_decimal_size(text: &str) -> Option<u64> {
    parse_size(text, UnitSystem::Si)
}

/// Parses a size in bytes, in which `1G` means `1GiB`.
pub fn parse_binary_size(text: &str) -> Option<u64> {
    parse_size(text, UnitSystem::Iec)
}

fn parse_size(text: &str, short_units: UnitSystem) -> Option<u64> {
    let ByteSize(bytes) = ParseOptions::default().short_units(short_units).parse(text).ok()?;
    // The library saturates on overflow, and takes `1.5` for one byte.
    let lacks_unit = text.contains('.') && !text.contains(char::is_alphabetic);
    (bytes < u64::MAX && !lacks_unit).then_some(bytes)
}

/// Parses a duration with units: `5ms`, `90s`, `1h30m`, `1.5d`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    // The library would take `1,000s` for one second.
    if text.contains(',') {
        return None;
    }
    let zero = if text.starts_with('.') { "0" } else { "" };
    // The library's days belong to calendars, and have no fractions. Ours have 24 hours.
    let (text, factor) = match text.strip_suffix('d') {
        Some(days) if days.trim_end().parse::<f64>().is_ok() => (format!("{zero}{days}h"), 24),
        _ => (format!("{zero}{text}"), 1),
    };
    SpanParser::new().parse_unsigned_duration(text).ok()?.checked_mul(factor)
}

/// Formats a duration in its largest unit: `3 h`.
pub fn human_seconds(seconds: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(24 * 3600, "days"), (3600, "h"), (60, "min"), (1, "s")];
    let unit = UNITS.iter().find(|(length, _)| seconds >= 2 * length).unwrap_or(&(1, "s"));
    format!("{} {}", seconds / unit.0, unit.1)
}

/// Formats a number with a noun whose plural ends in `s`: `1 machine`, `2 machines`.
pub fn counted(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!(
            [0, 1, 2].map(|count| counted(count, "machine")),
            ["0 machines", "1 machine", "2 machines"]
        );
    }

    #[test]
    fn durations_have_one_unit() {
        let texts = [0, 119, 120, 7199, 7200, 172_800].map(human_seconds);
        assert_eq!(texts, ["0 s", "119 s", "2 min", "119 min", "2 h", "2 days"]);
    }

    #[test]
    fn sizes_have_three_digits() {
        assert_eq!(human_bytes(999), "999 B");
        assert_eq!(human_bytes(52_340_000), "52.3 MB");
        assert_eq!([1000, 999_999].map(human_bytes), ["1.0 kB", "1.0 MB"]);
    }

    #[test]
    fn durations_are_parsed_exactly() {
        let texts = ["5ms", ".5s", "5 min", "0.1h", "1h30m", "1.5d", "1 second"];
        let millis = texts.map(|text| parse_duration(text).unwrap().as_millis());
        assert_eq!(millis, [5, 500, 300_000, 360_000, 5_400_000, 129_600_000, 1000]);
        for text in ["", "5", "d", "5M", "1mo", "-5s", "5s ago", "1,000s", "1e3d", "99999999999999999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
