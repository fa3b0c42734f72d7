//! A value in the form of Ringlane's [DUMP](ringlane_types::dump), without the trailer.

use ringlane_types::ValueType;
use ringlane_types::call::Arguments;

/// The size of a field's deadline, which is little-endian.
const DEADLINE_BYTES: usize = 6;

/// A string or a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Value {
    /// The kind of the value.
    pub value_type: ValueType,
    /// The bytes of a string. For a collection, [`Arguments`]: the elements of a list, set or
    /// stream, each score and member of a sorted set, or each field and value of a hash. An
    /// expiring field is followed by its name again and its deadline. A JSON document or a Bloom filter has its rows.
    pub content: Vec<u8>,
}

/// A field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'b> {
    /// The field's name.
    pub name: &'b [u8],
    /// The field's value.
    pub value: &'b [u8],
    /// When the field expires, in Unix milliseconds.
    pub deadline: Option<u64>,
}

impl Value {
    /// An empty value.
    pub fn new(value_type: ValueType) -> Self {
        Self { value_type, content: Vec::new() }
    }

    /// A string.
    pub fn string(content: Vec<u8>) -> Self {
        Self { value_type: ValueType::String, content }
    }

    /// The JSON document with this `text`.
    ///
    /// # Errors
    /// Why the text cannot be stored.
    pub fn json(text: &[u8]) -> Result<Self, String> {
        let content = ringlane_json::rows_of(text).map_err(|why| why.trim_start_matches("ERR "))?;
        Ok(Self { value_type: ValueType::Json, content })
    }

    /// The text of a JSON document. `None` if its rows are malformed.
    pub fn json_text(&self) -> Option<Vec<u8>> {
        ringlane_json::text_of(self.strings()).ok()
    }

    /// Whether this is a collection without elements, which no key can hold.
    pub fn is_void(&self) -> bool {
        self.value_type != ValueType::String && self.content.is_empty()
    }

    /// The strings of a collection.
    pub fn strings(&self) -> Arguments<'_> {
        Arguments(&self.content)
    }

    /// Appends a string to a collection.
    pub fn push(&mut self, string: &[u8]) {
        Arguments::push(&mut self.content, string);
    }

    /// Appends the score of the next member, as the shortest text that is read as the same number.
    pub fn push_score(&mut self, score: f64) {
        self.push(format!("{score:e}").as_bytes());
    }

    /// Appends a field to a hash.
    pub fn push_field(&mut self, field: Field<'_>) {
        self.push(field.name);
        self.push(field.value);
        if let Some(deadline) = field.deadline {
            let deadline = deadline.clamp(1, (1 << (8 * DEADLINE_BYTES)) - 1);
            self.push(field.name);
            self.push(&deadline.to_le_bytes()[..DEADLINE_BYTES]);
        }
    }

    /// The fields of a hash.
    pub fn fields(&self) -> impl Iterator<Item = Field<'_>> {
        let mut strings = self.strings();
        std::iter::from_fn(move || {
            let (name, value) = (strings.next()?, strings.next()?);
            let is_expiring = { strings }.next() == Some(name);
            let bytes = if is_expiring { strings.nth(1) } else { None };
            let number = |bytes: &[u8]| bytes.iter().rfold(0, |all, it| all << 8 | u64::from(*it));
            Some(Field { name, value, deadline: bytes.map(number) })
        })
    }

    /// The scores and members of a sorted set, up to the first score that is no number.
    pub fn members(&self) -> impl Iterator<Item = (f64, &[u8])> {
        let mut strings = self.strings();
        std::iter::from_fn(move || Some((parse_score(strings.next()?)?, strings.next()?)))
    }
}

pub(crate) fn parse_score(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan())
}
