//! One event.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

/// The author of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The node.
    Node,
    /// The lab, which did something to the node: `power-on`, `kill`, `port-down`.
    Lab,
}

/// One line of the timeline.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Event {
    /// Position in the timeline, from 0.
    pub index: u64,
    /// Time since the start of the lab when the lab read it.
    #[serde(serialize_with = "seconds")]
    pub at: Duration,
    /// The node it is about.
    pub node: String,
    /// Whether the node or the lab wrote it.
    pub source: Source,
    /// The JSON object.
    pub value: Value,
}

impl Event {
    /// Returns the field `event`, which names the kind of event.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.text("event")
    }

    /// Checks whether the field `event` is `name`.
    #[must_use]
    pub fn is(&self, name: &str) -> bool {
        self.name() == Some(name)
    }

    /// Returns a field of the object.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Value> {
        self.value.get(name)
    }

    /// Returns a field that is a string.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.field(name)?.as_str()
    }

    /// Returns a field that is an unsigned number.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.as_u64()
    }
}

/// Formats one human-readable line: `   3.120 s  a  power-on  firmware="bios"`.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:8.3} s  {:<8}  {}", self.at.as_secs_f64(), self.node, self.name().unwrap_or("-"))?;
        let rest = self.value.as_object().into_iter().flatten().filter(|(key, _)| *key != "event");
        for (key, value) in rest {
            write!(f, "  {key}={value}")?;
        }
        Ok(())
    }
}

fn seconds<S: serde::Serializer>(at: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(at.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_and_line() {
        let value = serde_json::json!({"event": "root-ready", "bytes": 12, "from": "10.0.0.1"});
        let event = Event {
            index: 0,
            at: Duration::from_millis(1500),
            node: "a".into(),
            source: Source::Node,
            value,
        };
        assert!(event.is("root-ready"));
        assert_eq!((event.number("bytes"), event.text("from")), (Some(12), Some("10.0.0.1")));
        assert_eq!((event.number("from"), event.text("none")), (None, None));
        assert_eq!(event.to_string(), "   1.500 s  a         root-ready  bytes=12  from=\"10.0.0.1\"");
    }
}
