//! The two encodings of a stream's entries.
//!
//! ```text
//! plain      id u128, big-endian | fields and values as RESP strings
//! compact    milliseconds | sequence number | strings | 128, or 129 + the index of the field names
//! ```
//!
//! Snapshots, logs, dumps and other nodes get only plain elements, which end with a line feed. So do
//! the [floor](super::floor), the [rows](super::rows) and long entries.
//!
//! A compact entry has only its values if the floor lists its field names. Its numbers are LEB128. Each
//! string is twice its length followed by its bytes, or twice its value plus one for a whole number.

use arrayvec::ArrayString;
use ringlane_types::call::{Arguments, integer};
use ringlane_types::data::DataWriter;
use ringlane_types::values::stream_id::StreamId;

use crate::layout::string;

/// The last byte of a compact entry that has its own field names.
const OWN_NAMES: u8 = 128;
/// Longest entry that is compacted. A search may see only the beginning of a much longer one.
const COMPACT_BYTES_MAX: usize = 4 << 10;
/// Maximum lists of field names that a stream shares, and the bytes of one and of all.
pub(super) const NAME_LISTS_MAX: usize = 8;
const NAME_LIST_BYTES_MAX: usize = 512;
pub(super) const NAMES_BYTES_MAX: usize = NAME_LISTS_MAX * NAME_LIST_BYTES_MAX;

/// The lists of field names that a stream's entries share, each as one string of [`Arguments`].
#[derive(Clone, Copy, Default)]
pub(super) struct FieldNames<'n>(pub(super) &'n [u8]);

impl<'n> FieldNames<'n> {
    fn lists(self) -> impl Iterator<Item = Arguments<'n>> {
        Arguments(self.0).take(NAME_LISTS_MAX).map(Arguments)
    }

    /// Whether further lists are refused. Which lists are shared then depends on the stream's past.
    pub(super) fn are_full(self) -> bool {
        self.lists().count() == NAME_LISTS_MAX
    }

    fn position(self, words: Arguments<'_>) -> Option<usize> {
        self.lists().position(|names| names.eq(words.step_by(2)))
    }

    /// Returns these lists and that of the entry `words`, which is appended or else replaces the `unused` one. `None`
    /// if it is known or does not fit.
    pub(super) fn with(self, words: Arguments<'_>, unused: Option<usize>) -> Option<Vec<u8>> {
        let is_wanted = words.0.len() <= COMPACT_BYTES_MAX && self.position(words).is_none();
        (is_wanted && (unused.is_some() || !self.are_full())).then_some(())?;
        let mut names = Vec::new();
        words.step_by(2).for_each(|name| Arguments::push(&mut names, name));
        let mut rest = Arguments(self.0);
        rest.by_ref().take(unused.unwrap_or(NAME_LISTS_MAX)).for_each(drop);
        let mut all = self.0[..self.0.len() - rest.0.len()].to_vec();
        let kept_bytes = all.len();
        Arguments::push(&mut all, &names);
        (all.len() - kept_bytes <= NAME_LIST_BYTES_MAX).then_some(())?;
        rest.skip(1).for_each(|list| Arguments::push(&mut all, list));
        (all.len() <= NAMES_BYTES_MAX).then_some(all)
    }
}

/// Splits the content of a plain element, or its beginning, into its id and its strings.
pub(super) fn split_plain(content: &[u8]) -> (StreamId, Arguments<'_>) {
    let (id, words) = content.split_first_chunk().unwrap_or((&[0; 16], b""));
    (StreamId(u128::from_be_bytes(*id)), Arguments(words))
}

/// The content of an element, or of its beginning.
pub(super) fn content(element: &[u8]) -> &[u8] {
    let (start, end) = string(element);
    &element[start..end.min(element.len())]
}

/// An element other than the floor.
#[derive(Clone, Copy)]
pub(super) enum Entry<'e> {
    Plain(StreamId, Arguments<'e>),
    Compact { id: StreamId, strings: &'e [u8], names: Option<usize> },
}

impl<'e> Entry<'e> {
    /// Decodes an element, or its beginning.
    #[inline]
    pub(super) fn of(element: &'e [u8]) -> Self {
        if let Some((id, words)) = Self::plain(element) {
            return Self::Plain(id, words);
        }
        let (last, mut strings) = content(element).split_last().expect("it is compact");
        let millis = take_number(&mut strings).unwrap_or(0);
        let sequence = take_number(&mut strings).unwrap_or(0);
        let names = last.checked_sub(OWN_NAMES + 1).map(usize::from);
        Self::Compact { id: StreamId::new(millis, sequence), strings, names }
    }

    /// Decodes an element, or its beginning, unless it is compact.
    #[inline]
    pub(super) fn plain(element: &'e [u8]) -> Option<(StreamId, Arguments<'e>)> {
        match content(element) {
            [strings @ .., OWN_NAMES..=u8::MAX] if strings.len() < COMPACT_BYTES_MAX => None,
            content => Some(split_plain(content)),
        }
    }

    pub(super) fn id(self) -> StreamId {
        match self {
            Self::Plain(id, _) | Self::Compact { id, .. } => id,
        }
    }

    /// Visits the fields and values.
    fn visit(self, names: FieldNames<'_>, mut visit: impl FnMut(&[u8])) {
        let (mut strings, mut names) = match self {
            Self::Plain(_, words) => return words.for_each(visit),
            Self::Compact { strings, names: None, .. } => (strings, None),
            Self::Compact { strings, names: Some(at), .. } => (strings, names.lists().nth(at)),
        };
        while let Some(head) = take_number(&mut strings) {
            if let Some(names) = &mut names {
                visit(names.next().unwrap_or_default());
            }
            match head & 1 {
                0 => visit(strings.split_off(..(head >> 1) as usize).unwrap_or_default()),
                _ => visit(itoa::Buffer::new().format(head >> 1).as_bytes()),
            }
        }
    }

    /// Writes the id, and the list of fields and values.
    pub(super) fn reply(self, names: FieldNames<'_>, reply: &mut DataWriter<'_>) {
        let mut count = 0;
        self.visit(names, |_| count += 1);
        reply.list(2);
        reply_id(reply, self.id());
        reply.list(count);
        self.visit(names, |word| reply.bytes(word));
    }

    /// Appends the content of the plain element.
    pub(super) fn put_plain(self, names: FieldNames<'_>, to: &mut Vec<u8>) {
        to.extend_from_slice(&self.id().0.to_be_bytes());
        self.visit(names, |word| Arguments::push(to, word));
    }
}

/// Writes an id as text.
pub(super) fn reply_id(reply: &mut DataWriter<'_>, id: StreamId) {
    let mut text = ArrayString::<41>::new();
    text.push_str(itoa::Buffer::new().format(id.millis()));
    text.push('-');
    text.push_str(itoa::Buffer::new().format(id.0 as u64));
    reply.bytes(text.as_bytes());
}

/// Appends the content of a compact entry. Returns false, and appends nothing, unless `words` are a few
/// fields and values.
pub(super) fn put_compact(
    id: StreamId,
    words: Arguments<'_>,
    names: FieldNames<'_>,
    to: &mut Vec<u8>,
) -> bool {
    let mut rest = words;
    let is_short = words.0.len() <= COMPACT_BYTES_MAX - 32;
    if !is_short
        || id == StreamId(0)
        || !rest.by_ref().count().is_multiple_of(2)
        || !rest.0.is_empty()
    {
        return false;
    }
    let known = names.position(words);
    put_number(id.millis(), to);
    put_number(id.0 as u64, to);
    let own = words.skip(usize::from(known.is_some())).step_by(1 + usize::from(known.is_some()));
    for word in own {
        match integer(word).and_then(|number| u64::try_from(number).ok()) {
            Some(number) => put_number(number << 1 | 1, to),
            None => {
                put_number(2 * word.len() as u64, to);
                to.extend_from_slice(word);
            }
        }
    }
    to.push(known.map_or(OWN_NAMES, |at| OWN_NAMES + 1 + at as u8));
    true
}

/// The list of field names that the content of a compact entry uses; `None` if it includes its own.
pub(super) fn list_of(content: &[u8]) -> Option<usize> {
    content.last()?.checked_sub(OWN_NAMES + 1).map(usize::from)
}

fn put_number(mut number: u64, to: &mut Vec<u8>) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

#[inline]
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::push_listed;
    use ringlane_seeded::prelude::*;

    fn word() -> impl Strategy<Value = String> {
        prop_oneof!["[-+0]?[0-9]{0,20}", "[a-c]{0,2}", ".{0,200}", Just(i64::MAX.to_string())]
    }

    proptest! {
        #[test]
        fn a_compact_entry_gives_back_its_plain_form(
            id in prop_oneof![1..u128::MAX, 1..300u128],
            pairs in prop::collection::vec(("[a-c0-9]{0,3}", word()), 0..5),
            are_names_known: bool,
        ) {
            let mut words = Vec::new();
            pairs.iter().flat_map(|(name, value)| [name, value])
                .for_each(|word| Arguments::push(&mut words, word.as_bytes()));
            let names = FieldNames::default().with(Arguments(&words), None).filter(|_| are_names_known);
            let names = FieldNames(names.as_deref().unwrap_or_default());
            let (mut content, mut element, mut plain) = (Vec::new(), Vec::new(), Vec::new());
            prop_assert!(put_compact(StreamId(id), Arguments(&words), names, &mut content));
            push_listed(&mut element, &content);
            Entry::of(&element).put_plain(names, &mut plain);
            prop_assert_eq!(plain, [&id.to_be_bytes()[..], &words].concat());
        }

        #[test]
        fn forged_bytes_do_no_harm(content: Vec<u8>, names: Vec<u8>) {
            let (mut element, mut plain) = (Vec::new(), Vec::new());
            push_listed(&mut element, &content);
            Entry::of(&element).put_plain(FieldNames(&names), &mut plain);
            prop_assert!(plain.len() <= 16 + 32 * content.len() + names.len());
        }
    }
}
