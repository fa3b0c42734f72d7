//! The one key that names a row.
//!
//! It consists of PostgreSQL's own text for each column of the primary key, under fixed
//! [`SETTINGS`]. The stream of changes carries that text, and a load compares it with the key that
//! was asked for. Other spellings of the same value, such as `007`, are therefore never cached.

use tokio_postgres::types::Type;

/// The settings on which the text of a value depends.
pub const SETTINGS: [(&str, &str); 5] = [
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "1"),
];
const SEPARATOR: char = ':';
const ESCAPE: char = '\\';

/// A column of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyColumn {
    pub name: String,
    /// The type as SQL, without a length.
    pub type_name: String,
    /// The OID of the type, or of a domain's base type.
    pub base: u32,
}

/// Joins the texts of the columns. In all but the last, `:` and `\` are escaped.
pub fn join(columns: &[KeyColumn], texts: &[&str]) -> String {
    let mut key = String::new();
    for (at, (column, text)) in columns.iter().zip(texts).enumerate() {
        let is_padded = column.base == Type::BPCHAR.oid();
        let text = if is_padded { text.trim_end_matches(' ') } else { text };
        if at + 1 == columns.len() {
            key += text;
            break;
        }
        for character in text.chars() {
            key.extend([SEPARATOR, ESCAPE].contains(&character).then_some(ESCAPE));
            key.push(character);
        }
        key.push(SEPARATOR);
    }
    key
}

/// The texts of `count` columns; `None` if no row can have this key.
pub fn split(key: &[u8], count: usize) -> Option<Vec<String>> {
    let mut characters = str::from_utf8(key).ok().filter(|it| !it.contains('\0'))?.chars();
    let mut texts = Vec::new();
    for _ in 1..count {
        let mut text = String::new();
        loop {
            match characters.next()? {
                SEPARATOR => break,
                ESCAPE => text.push(characters.next()?),
                character => text.push(character),
            }
        }
        texts.push(text);
    }
    texts.push(characters.collect());
    Some(texts)
}

/// The content of a `text` or `bytea` column, which is the key in a `through` or `behind` table.
pub fn content(column: &KeyColumn, text: &str) -> Option<Vec<u8>> {
    if column.base != Type::BYTEA.oid() {
        return Some(text.into());
    }
    let digits = text.strip_prefix("\\x")?;
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_key_has_the_texts_that_it_was_joined_from(
            texts in ringlane_seeded::collection::vec("[a:\\\\ é]{0,4}", 1..4),
        ) {
            let column = KeyColumn { name: "k".into(), type_name: "text".into(), base: 25 };
            let parts: Vec<_> = texts.iter().map(String::as_str).collect();
            let key = join(&vec![column; texts.len()], &parts);
            prop_assert_eq!(split(key.as_bytes(), texts.len()), Some(texts));
        }
    }
}
