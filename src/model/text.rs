//! Formats text for terminals: sanitises what other machines and programs have written, and aligns tables.

use std::fmt::{self, Write};

/// Maximum width of a column. A wider cell shifts only the rest of its own row.
const WIDEST_COLUMN: usize = 72;

/// Text from outside. It prints a space for each character that could control a terminal, or hide or reverse text.
#[derive(Debug, Clone, Copy)]
pub struct Printable<'a> {
    text: &'a str,
    keeps_lines: bool,
}

impl<'a> Printable<'a> {
    /// Prints `text` in one line.
    pub fn line(text: &'a str) -> Self {
        Self { text, keeps_lines: false }
    }

    /// Prints `text` with its line feeds.
    pub fn lines(text: &'a str) -> Self {
        Self { text, keeps_lines: true }
    }

    /// Returns the text in at most `bytes`. If it is longer, an ellipsis replaces its end.
    pub fn within(self, bytes: usize) -> String {
        const ELLIPSIS: char = '…';
        if self.text.len() <= bytes {
            return self.to_string();
        }
        let end = self.text.floor_char_boundary(bytes.saturating_sub(ELLIPSIS.len_utf8()));
        format!("{}{ELLIPSIS}", Self { text: &self.text[..end], ..self })
    }
}

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.chars().try_for_each(|c| {
            f.write_char(match c {
                '\n' if self.keeps_lines => c,
                '\u{61c}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{2069}'
                | '\u{feff}' => ' ',
                _ if c.is_control() => ' ',
                _ => c,
            })
        })
    }
}

/// Rows of [`Printable`] cells. Each column is as wide as its widest cell.
#[derive(Debug, Default)]
pub struct Table {
    indent: &'static str,
    right: &'static [usize],
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Makes a table whose first row has these titles.
    pub fn titled(titles: &[&str]) -> Self {
        Self { rows: vec![titles.iter().map(|title| (*title).to_owned()).collect()], ..Self::default() }
    }

    /// Makes a table that stands below a heading.
    pub fn indented() -> Self {
        Self { indent: "  ", ..Self::default() }
    }

    /// Aligns these columns to the right. The first has the number 0.
    #[must_use]
    pub fn right(self, columns: &'static [usize]) -> Self {
        Self { right: columns, ..self }
    }

    /// Adds a row.
    pub fn row(&mut self, cells: &[&dyn fmt::Display]) {
        self.rows.push(cells.iter().map(|cell| Printable::line(&cell.to_string()).to_string()).collect());
    }

    /// Adds a line about the last row. It belongs to no column.
    pub fn note(&mut self, text: impl fmt::Display) {
        self.row(&[&format!("  {text}")]);
    }

    /// Returns its lines.
    pub fn lines(&self) -> Vec<String> {
        let width = |column: usize| {
            let cells = self.rows.iter().filter(|row| row.len() > 1).filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).filter(|width| *width <= WIDEST_COLUMN).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.rows.iter().map(Vec::len).max().unwrap_or(0)).map(width).collect();
        let line = |row: &Vec<String>| {
            let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, &width))| {
                if self.right.contains(&column) {
                    format!("{cell:>width$}  ")
                } else {
                    format!("{cell:width$}  ")
                }
            });
            format!("{}{}", self.indent, cells.collect::<String>().trim_end())
        };
        self.rows.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_cells_and_no_cell_forges_a_row() {
        let mut table = Table::titled(&["NAME", "SIZE", "STATE"]).right(&[1]);
        table.row(&[&"größere", &7, &""]);
        table.note("a note that is wider than the column");
        table.row(&[&"a\nb", &12345, &"\x1b[2J"]);
        let expected = [
            "NAME      SIZE  STATE",
            "größere      7",
            "  a note that is wider than the column",
            "a b      12345   [2J",
        ];
        assert_eq!(table.lines(), expected);
    }

    #[test]
    fn foreign_text_cannot_reverse_a_line_and_is_cut_between_characters() {
        assert_eq!(Printable::lines("a\u{202e}b\r\nc").to_string(), "a b \nc");
        assert_eq!(Printable::line("a\nééé").within(6), "a …");
        assert_eq!(Printable::line("a\nééé").within(8), "a ééé");
    }
}
