//! Converts between the timestamps of RFC 3339 and seconds since 1970.

use jiff::Timestamp;

/// Returns the seconds since 1970 of a timestamp with an offset: `2026-03-01T12:00:00+01:00`.
pub fn seconds(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_second)
}

/// Formats seconds since 1970 as `2026-03-01T12:00:00Z`. The latest time that it prints is in the year 9999.
pub fn utc(seconds: u64) -> String {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX).min(Timestamp::MAX.as_second());
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_that_date_prints() {
        for seconds in [0, 951_782_400, 951_868_799, 1_798_761_599, 4_107_542_400, 99_999_999_999] {
            let date = std::process::Command::new("date")
                .args(["-u", "+%FT%TZ", "-d", &format!("@{seconds}")])
                .output();
            assert_eq!(utc(seconds), String::from_utf8(date.unwrap().stdout).unwrap().trim());
        }
        assert_eq!(utc(u64::MAX).len(), utc(0).len());
    }
}
