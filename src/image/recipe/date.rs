//! Converts the date of a recipe.

use model::calendar;
use toml::value::Datetime;

/// Returns the seconds since 1970 of a date, at midnight UTC, or of a date with time and offset (RFC 3339). `None` for
/// anything else and for earlier times.
pub(super) fn seconds(written: &Datetime) -> Option<i64> {
    let midnight = if written.time.is_none() { "T00:00:00Z" } else { "" };
    calendar::seconds(&format!("{written}{midnight}")).filter(|seconds| *seconds >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_coreutils() {
        for text in ["1970-01-01", "1999-12-31", "2000-02-29", "2026-11-27", "2100-03-01"] {
            let output = std::process::Command::new("date").args(["-u", "-d", text, "+%s"]).output().unwrap();
            let known: i64 = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
            assert_eq!(seconds(&text.parse().unwrap()), Some(known), "{text}");
        }
        let zoned = |text: &str| seconds(&text.parse().unwrap());
        assert_eq!(zoned("1970-01-02T01:00:05+01:00"), Some(86_405));
        assert_eq!(zoned("1970-01-01 00:01-01:00"), Some(3660));
        assert_eq!(zoned("1970-01-01T00:00:01.9Z"), Some(1));
        assert_eq!(zoned("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(zoned("1970-01-01T00:00:00"), None);
        assert_eq!(zoned("1969-12-31"), None);
        assert_eq!(zoned("12:00:00"), None);
    }
}
