//! Converts a stream's elements to the plain form in which they leave the shard.

use super::entries::{Entry, FieldNames, content};
use super::floor;

/// Converts the elements of one stream, beginning with its floor.
#[derive(Debug, Default)]
pub(crate) struct PlainStream {
    /// The stream's field names, once its floor has been seen.
    names: Option<Vec<u8>>,
    buffer: Vec<u8>,
}

impl PlainStream {
    /// Converts the elements that follow this floor.
    pub(crate) fn after(floor: &[u8]) -> Self {
        Self { names: Some(floor::field_names(floor).0.to_vec()), buffer: Vec::new() }
    }

    /// Returns the content of the next element.
    pub(crate) fn convert<'e>(&'e mut self, element: &'e [u8]) -> &'e [u8] {
        let Some(names) = &self.names else {
            let (names, content) = (floor::field_names(element), content(element));
            self.names = Some(names.0.to_vec());
            // A reader finds the same lists or fewer by itself, unless some were refused.
            let left_out = if names.are_full() { 0 } else { names.0.len() };
            return &content[..content.len() - left_out];
        };
        match Entry::of(element) {
            Entry::Plain(..) => content(element),
            compact => {
                self.buffer.clear();
                compact.put_plain(FieldNames(names), &mut self.buffer);
                &self.buffer
            }
        }
    }
}
