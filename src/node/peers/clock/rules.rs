//! Decides whether a clock is far from most others. A *lead* is the seconds by which it is ahead of another.

/// Seconds by which a clock must differ. Kerberos and MUNGE refuse at five minutes, and clocks without NTP drift by
/// seconds a day.
const FAR: u64 = 60;
/// Seconds by which a result must change before other nodes learn of it. Measurements vary by less.
pub(super) const TOLERANCE: u64 = 10;
/// How many nodes must agree with a clock that was right before, so that no more are asked.
const ENOUGH: usize = 3;

/// Whether these first `leads` make further ones unnecessary. `known` is the last result.
pub(super) fn is_enough(leads: &[i64], known: Option<i64>) -> bool {
    known.is_none() && leads.len() >= ENOUGH && leads.iter().all(|lead| lead.unsigned_abs() <= FAR)
}

/// Returns the lead over the median of all clocks, this one included, if it is far. `known` is the last result.
///
/// A result means that more than half of the clocks are far away on one side. If there are only two clocks, neither is blamed.
pub(super) fn judge(leads: &[i64], known: Option<i64>) -> Option<i64> {
    let mut all = [leads, &[0]].concat();
    all.sort();
    let lower = *all.get((all.len() - 1) / 2)?;
    let upper = *all.get(all.len() / 2)?;
    // An even number of clocks has two medians. The lead is the value between them that is nearest to zero.
    let lead = 0.clamp(lower, upper);
    let limit = if known.is_some() { FAR - TOLERANCE } else { FAR };
    if lead.unsigned_abs() <= limit {
        return None;
    }
    match known {
        Some(known) if known.abs_diff(lead) <= TOLERANCE => Some(known),
        _ => Some(lead),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what each of the nodes with these clocks finds.
    fn found(clocks: &[i64]) -> Vec<Option<i64>> {
        let mut found = Vec::new();
        for (me, own) in clocks.iter().enumerate() {
            let mut leads: Vec<i64> = clocks.iter().map(|other| own - other).collect();
            leads.remove(me);
            found.push(judge(&leads, None));
        }
        found
    }

    #[test]
    fn only_clocks_that_differ_from_the_majority_are_named() {
        assert_eq!(found(&[0, 1, 3600]), [None, None, Some(3599)]);
        assert_eq!(found(&[-7200, -7200, 0, 0, 0]), [Some(-7200), Some(-7200), None, None, None]);
        assert_eq!(found(&[-900, 0, 0, 900]), [Some(-900), None, None, Some(900)]);
        for without_majority in [&[0][..], &[0, 3600], &[0, 0, 3600, 3600], &[0, 30, 60]] {
            assert!(found(without_majority).iter().all(Option::is_none), "{without_majority:?}");
        }
        assert_eq!(judge(&[0, i64::MIN], None), None, "one node's word does not count");
    }

    #[test]
    fn a_result_stays_until_the_clock_changes() {
        assert_eq!(judge(&[3601, 3602], Some(3600)), Some(3600));
        assert_eq!(judge(&[59, 59], Some(61)), Some(61));
        assert_eq!(judge(&[600, 600], Some(3600)), Some(600));
        assert_eq!(judge(&[1, 0], Some(3600)), None);
    }

    #[test]
    fn a_node_asks_few_others_unless_it_has_doubts() {
        assert!(is_enough(&[0, 1, -1], None));
        assert!(!is_enough(&[0, 1], None) && !is_enough(&[0, 0, 3600, 0], None));
        assert!(!is_enough(&[0, 0, 0], Some(3600)), "these three may be wrong too");
    }
}
