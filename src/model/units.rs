//! Formatting numbers for people.

/// Formats a size: `52.3 MB`.
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    #[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let unit_name = UNITS.get(unit).copied().unwrap_or("B");
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {unit_name}") }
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
    use super::{counted, human_bytes, human_seconds};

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
    }
}
