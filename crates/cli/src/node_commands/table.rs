//! Formats JSON rows as aligned text tables, for the CLI commands and `ringlane top`.

use serde_json::Value;

use ringlane_config::values::printable;

/// How the cells of a column are shown.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// As they are, at the left.
    Text,
    /// As they are, at the right.
    Exact,
    /// In a unit, at the right.
    In(fn(f64) -> String),
}

/// A column's heading, the field that it shows, and how.
pub(super) type Column = (&'static str, &'static str, Form);

/// Rows, and which of their fields people see.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub columns: &'static [Column],
    pub rows: Vec<Value>,
    /// What is said if there are no rows.
    pub when_empty: &'static str,
}

impl Table {
    /// The headings and a line for each row, or one line that says that there is none.
    pub(super) fn lines(&self) -> Vec<String> {
        if self.rows.is_empty() {
            return vec![self.when_empty.into()];
        }
        let mut lines = vec![String::new(); 1 + self.rows.len()];
        for &(heading, field, form) in self.columns {
            let cells = self.rows.iter().map(|row| cell(&row[field], form));
            let cells: Vec<String> = std::iter::once(heading.into()).chain(cells).collect();
            // One long cell pushes the rest of its own line only.
            let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or(0).min(48);
            for (line, cell) in lines.iter_mut().zip(cells) {
                *line += &match form {
                    Form::Text => format!("{cell:width$}  "),
                    Form::Exact | Form::In(_) => format!("{cell:>width$}  "),
                };
            }
        }
        lines.iter().map(|line| line.trim_end().into()).collect()
    }
}

fn cell(value: &Value, form: Form) -> String {
    match (value, form) {
        (Value::Null, _) => "-".into(),
        (Value::String(text), _) if text.is_empty() => "-".into(),
        (Value::String(text), _) => printable(text),
        (Value::Bool(is_so), _) => if *is_so { "yes" } else { "no" }.into(),
        (Value::Number(number), Form::In(unit)) => unit(number.as_f64().unwrap_or(f64::NAN)),
        (other, _) => printable(&other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::units;
    use super::*;
    use serde_json::json;

    #[test]
    fn columns_are_aligned_and_no_control_character_gets_through() {
        let columns = &[
            ("key", "key", Form::Text),
            ("size", "bytes", Form::In(units::bytes as fn(f64) -> String)),
        ];
        let rows = vec![json!({ "key": "\x1b[2J", "bytes": 2048 }), json!({ "key": "b" })];
        let table = Table { columns, rows, when_empty: "none" };
        assert_eq!(
            table.lines(),
            ["key            size", "\\u{1b}[2J  2.00 KiB", "b                 -"]
        );
        assert_eq!(Table { rows: vec![], ..table }.lines(), ["none"]);
    }
}
