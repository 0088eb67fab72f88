//! Parses the options that take a time. Each accepts a number without a unit, and forms such as `90s` and `5m`.

use std::ops::RangeInclusive;
use std::time::Duration;

use model::units::parse_duration;

/// Longest time in seconds: 136 years. No deadline overflows with it.
const MAX_SECONDS: u32 = u32::MAX;

/// Parses a time. A number without a unit means seconds.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    parse(text, Duration::from_secs, "use whole seconds, or a time such as 90s, 5m, 2h or 3d")
}

/// Parses a time. A number without a unit means milliseconds.
pub(super) fn short_duration(text: &str) -> Result<Duration, String> {
    parse(text, Duration::from_millis, "use milliseconds, or a time such as 350ms, 90s or 5m")
}

/// Parses a time that is kept in whole seconds.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    seconds_in(text, 0..=MAX_SECONDS)
}

/// Parses a time that is kept in whole seconds, and must be in `range`.
pub(super) fn seconds_in(text: &str, range: RangeInclusive<u32>) -> Result<u32, String> {
    let time = duration(text)?;
    if time.subsec_nanos() > 0 {
        return Err(format!("use whole seconds, such as {}s", time.as_secs() + 1));
    }
    match u32::try_from(time.as_secs()) {
        Ok(seconds) if range.contains(&seconds) => Ok(seconds),
        Ok(seconds) if seconds < *range.start() => Err(format!("use at least {}", in_words(*range.start()))),
        _ => Err(format!("use at most {}", in_words(*range.end()))),
    }
}

fn parse(text: &str, without_unit: fn(u64) -> Duration, expected: &str) -> Result<Duration, String> {
    let text = text.trim();
    let time = text.parse().ok().map(without_unit).or_else(|| parse_duration(text)).ok_or(expected)?;
    if time.as_secs() > MAX_SECONDS.into() {
        return Err(format!("use at most {}", in_words(MAX_SECONDS)));
    }
    Ok(time)
}

fn in_words(seconds: u32) -> String {
    model::units::counted(seconds as usize, "second")
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    #[test]
    fn times_are_seconds_or_have_a_unit() {
        assert_eq!(
            ["0", "600", "90s", "5m", "5 min", "1.5h", "2000ms", "3d"].map(seconds),
            [0, 600, 90, 300, 300, 5400, 2, 259_200].map(Ok)
        );
        for wrong in ["", "-1", "1.5", "5M", "m", "soon", "99999999999", "50000d"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!(["350", "0.35s"].map(short_duration), [350, 350].map(Duration::from_millis).map(Ok));
    }

    #[test]
    fn nothing_is_rounded() {
        assert_eq!(seconds("1500ms").unwrap_err(), "use whole seconds, such as 2s");
        assert_eq!(seconds_in("0", 1..=60).unwrap_err(), "use at least 1 second");
        assert_eq!(seconds_in("2m", 1..=60).unwrap_err(), "use at most 60 seconds");
    }

    /// Whether the name of an option or of its value suggests a time.
    fn takes_time(option: &Arg) -> bool {
        let words = "time timeout duration interval delay patience within ttl age ms sec secs seconds minutes hours days";
        let values = option.get_value_names().unwrap_or_default().iter().map(clap::builder::Str::as_str);
        let mut parts = values.chain(option.get_long()).flat_map(|name| name.split(['-', '_']));
        option.get_action().takes_values()
            && parts.any(|part| words.split(' ').any(|word| word.eq_ignore_ascii_case(part)))
    }

    #[test]
    fn every_option_that_takes_a_time_accepts_units() {
        let mut top = crate::cli::command();
        top.build();
        let mut commands = vec![&top];
        let mut count = 0;
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands());
            for option in command.get_arguments().filter(|option| takes_time(option)) {
                let alone = Command::new("test")
                    .arg(Arg::new("time").value_parser(option.get_value_parser().clone()));
                let accepts = |text| alone.clone().try_get_matches_from(["test", text]).is_ok();
                let name = format!("{} {option}", command.get_name());
                assert_eq!(["90", "90s", "5m", "5M"].map(accepts), [true, true, true, false], "{name}");
                count += 1;
            }
        }
        assert!(count >= 30, "only {count} options were found");
    }
}
