//! Entry point for `tests/fuzz`. The program does not call it.

use super::witnesses::{self, MAX_TESTED};

/// Reads a report of obstacles. Its verdicts must survive a round trip.
pub fn obstacles(value: &[u8]) -> Option<()> {
    let verdicts = witnesses::decode(value);
    assert!(verdicts.len() <= MAX_TESTED);
    let written = witnesses::encode(&verdicts).ok()?;
    assert_eq!(witnesses::decode(&written), verdicts);
    (!verdicts.is_empty()).then_some(())
}
