//! Prints results as the tables of `docs/internals/benchmarks.md`. Progress belongs on the standard error.

/// Prints the header of a table.
pub(crate) fn header(columns: &[&str]) {
    println!("\n| {} |", columns.join(" | "));
    println!("|{}", "---|".repeat(columns.len()));
}

/// Prints a row.
pub(crate) fn row(name: &str, cells: &[String]) {
    println!("| {name} | {} |", cells.join(" | "));
}

/// Returns the median of `values`; the lower one for an even count.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(f64::NAN)
}

/// Formats the median of `values`, and their range if they differ.
pub(crate) fn figure(values: &[f64], decimals: usize) -> String {
    let low = format!("{:.decimals$}", values.iter().copied().fold(f64::INFINITY, f64::min));
    let high = format!("{:.decimals$}", values.iter().copied().fold(f64::NEG_INFINITY, f64::max));
    if low == high { low } else { format!("{:.decimals$} ({low}–{high})", median(values)) }
}

/// Formats one figure of several runs.
pub(crate) fn figure_of<T>(runs: &[T], decimals: usize, get: impl Fn(&T) -> f64) -> String {
    figure(&runs.iter().map(get).collect::<Vec<_>>(), decimals)
}
