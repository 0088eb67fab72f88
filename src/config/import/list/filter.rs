//! Selects the rows of a list by the cells of a column.

use std::collections::BTreeMap;

use super::Row;
use crate::import::draft::Unreadable;

/// A value of `--only`: the title of a column, and a value of its cells. Case does not matter.
#[derive(Debug, Clone)]
pub struct Filter {
    title: String,
    value: String,
}

impl std::str::FromStr for Filter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (title, value) = text.split_once('=').ok_or("write TITLE=VALUE, like Role=Server")?;
        Ok(Self { title: title.trim().to_lowercase(), value: value.trim().to_lowercase() })
    }
}

/// Keeps the `rows` that have one of the given values in each filtered column.
pub(super) fn apply(filters: &[Filter], header: &Row, rows: &mut Vec<Row>) -> Result<(), Unreadable> {
    let mut values = BTreeMap::<usize, Vec<&str>>::new();
    for Filter { title, value } in filters {
        let refusal = |why: String| (header.line, format!("{why}: correct --only"));
        let column = header.cells.iter().position(|cell| cell.to_lowercase() == *title);
        let column = column.ok_or_else(|| refusal(format!("no column has the title `{title}`")))?;
        if !rows.iter().any(|row| row.cell(column).to_lowercase() == *value) {
            return Err(refusal(format!("no row has `{value}` in the column `{title}`")));
        }
        values.entry(column).or_default().push(value);
    }
    rows.retain(|row| {
        values.iter().all(|(column, values)| values.contains(&&*row.cell(*column).to_lowercase()))
    });
    Ok(())
}
