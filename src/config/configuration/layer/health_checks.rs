//! The field `health-checks`: when a machine runs its image's checks outside of rollouts.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::de::{Deserialize, Deserializer, Error, Unexpected, Visitor};

/// Valid intervals in seconds. All nodes learn of each change of a result, so a shorter one would burden the fabric.
const INTERVALS: RangeInclusive<u64> = 5..=86_400;

/// When a machine runs its health checks outside of rollouts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HealthChecks {
    /// Never.
    #[default]
    Off,
    /// After each boot.
    Boot,
    /// After each boot, and then with this pause between two runs.
    Every(Duration),
}

impl<'de> Deserialize<'de> for HealthChecks {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Reader)
    }
}

struct Reader;

impl Visitor<'_> for Reader {
    type Value = HealthChecks;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "\"boot\", an interval of {} to {} seconds like 300, or false",
            INTERVALS.start(),
            INTERVALS.end()
        )
    }

    fn visit_bool<E: Error>(self, is: bool) -> Result<HealthChecks, E> {
        if is { Err(E::invalid_value(Unexpected::Bool(is), &self)) } else { Ok(HealthChecks::Off) }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<HealthChecks, E> {
        match u64::try_from(number) {
            Ok(seconds) if INTERVALS.contains(&seconds) => {
                Ok(HealthChecks::Every(Duration::from_secs(seconds)))
            }
            _ => Err(E::invalid_value(Unexpected::Signed(number), &self)),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<HealthChecks, E> {
        if text == "boot" {
            Ok(HealthChecks::Boot)
        } else if let Ok(seconds) = text.parse::<u32>() {
            Err(E::custom(format!("a number has no quotes: write health-checks = {seconds}")))
        } else {
            Err(E::invalid_value(Unexpected::Str(text), &self))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::layer::{Layered, SystemLayer};

    fn read(value: &str) -> Result<SystemLayer, String> {
        toml::from_str(&format!("health-checks = {value}")).map_err(|error| error.message().to_owned())
    }

    #[test]
    fn a_higher_layer_replaces_the_value() {
        let mut layer = SystemLayer::default();
        for (value, expected) in [
            ("300", HealthChecks::Every(Duration::from_secs(300))),
            ("'boot'", HealthChecks::Boot),
            ("false", HealthChecks::Off),
        ] {
            layer.override_with(&read(value).unwrap());
            layer.override_with(&SystemLayer::default());
            assert_eq!(layer.health_checks, Some(expected));
        }
    }

    #[test]
    fn a_wrong_value_is_explained() {
        for value in ["true", "0", "4", "-5", "86401", "1.5", "'5m'", "''", "['boot']", "{interval = 60}"] {
            assert!(read(value).unwrap_err().contains("5 to 86400 seconds"), "{value}");
        }
        assert!(read("'300'").unwrap_err().contains("write health-checks = 300"));
    }
}
