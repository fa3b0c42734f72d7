//! JSON documents, their paths, and the `JSON.*` commands.
//!
//! A document is a list of byte strings, its *rows*, which the caller stores like the elements of a Redis list.
//! A small document is one row of text. A large one is cut so that a command reads and rewrites only the rows on its
//! path. A command changes nothing itself: it returns [`Changes`], which the caller applies all or not at all.
//!
//! Replies are those of RedisJSON in RESP3.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod canonical;
mod commands;
mod document;
mod editor;
mod number;
mod path;
mod rows;
#[cfg(test)]
mod tests;
mod text;

pub use commands::{Limits, run};
pub use editor::Changes;
pub use rows::Rows;

use ringlane_types::call::Arguments;

/// The most arrays and objects that may enclose each other.
pub const DEPTH_MAX: usize = 128;

/// The error message of a command that has changed nothing.
pub type Refusal = &'static str;

const TOO_DEEP: Refusal = "ERR a JSON document can be nested at most 128 levels deep";

/// Returns the rows of the document with this `text`, as [arguments](Arguments).
pub fn rows_of(text: &[u8]) -> Result<Vec<u8>, Refusal> {
    Ok(rows::of_document(&canonical::parse(text)?.text))
}

/// Returns the text of the document that has these `rows`.
pub fn text_of(rows: Arguments<'_>) -> Result<Vec<u8>, Refusal> {
    let rows = Vec::from_iter(rows);
    let document = document::Document::open(&rows[..]).ok_or("ERR a document has no rows")?;
    let mut text = Vec::new();
    document.write(&document.root, usize::MAX, &mut text)?;
    Ok(text)
}
