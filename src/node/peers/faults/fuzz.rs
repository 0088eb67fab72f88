//! Entry point for `tests/fuzz`. The program does not call it.

use super::Report;

/// Reads a report of faults. Its texts must be printable, and it must survive a round trip.
pub fn faults(value: &[u8]) -> Option<()> {
    let report = Report::decode(value)?;
    for fault in &report.faults {
        let symptom = fault.symptom();
        let text = symptom.detail + &symptom.remedy.unwrap_or_default();
        assert!(!text.contains(char::is_control), "{fault:?}");
    }
    let again = Report::decode(&report.encode().ok()?);
    assert_eq!(again, Some(report));
    Some(())
}
