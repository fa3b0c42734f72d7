//! Reads a value of any encoding, in steps of one element or one container.

use ringlane_types::ValueType;

use crate::fault::{Outcome, RdbFault, require};
use crate::input::Input;
use crate::packed::{Container, Entries};
use crate::stream::StreamReader;
use crate::value::{Field, Value, parse_score};

/// The first version of Valkey's own numbering.
pub(crate) const VALKEY_VERSION: u16 = 80;

/// How the parts of a value are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    String,
    /// Each part is an element of a list or set.
    Elements,
    TextScores,
    BinaryScores,
    Fields,
    /// Each field follows its distance from the earliest deadline, plus one; or zero.
    FieldsAfterDeadlines,
    /// Each field precedes its deadline, or -1.
    FieldsBeforeDeadlines,
    /// The only part is a container.
    Packed(Container),
    /// A listpack in which a deadline, or zero, follows each field.
    PackedDeadlines,
    Ziplists,
    /// Each part is a listpack or a single long element.
    Listpacks,
    /// The revision of the stream's layout, from 1.
    Stream(u8),
    Module,
    Array,
}

fn encoding_of(code: u8, version: u16) -> Option<(ValueType, Encoding)> {
    use Container::*;
    use Encoding::*;
    use ValueType::{Hash, List, Set, SortedSet};
    Some(match code {
        0 => (ValueType::String, String),
        1 => (List, Elements),
        2 => (Set, Elements),
        3 => (SortedSet, TextScores),
        4 => (Hash, Fields),
        5 => (SortedSet, BinaryScores),
        7 => (ValueType::String, Module),
        9 => (Hash, Packed(Zipmap)),
        10 => (List, Packed(Ziplist)),
        11 => (Set, Packed(Integers)),
        12 => (SortedSet, Packed(Ziplist)),
        13 => (Hash, Packed(Ziplist)),
        14 => (List, Ziplists),
        15 => (ValueType::Stream, Stream(1)),
        16 => (Hash, Packed(Listpack)),
        17 => (SortedSet, Packed(Listpack)),
        18 => (List, Listpacks),
        19 => (ValueType::Stream, Stream(2)),
        20 => (Set, Packed(Listpack)),
        21 => (ValueType::Stream, Stream(3)),
        22 if version >= VALKEY_VERSION => (Hash, FieldsBeforeDeadlines),
        _ if version >= VALKEY_VERSION => return None,
        22 | 24 => (Hash, FieldsAfterDeadlines),
        23 | 25 => (Hash, PackedDeadlines),
        26 => (ValueType::Stream, Stream(4)),
        27 => (ValueType::Stream, Stream(5)),
        28 => (ValueType::List, Array),
        _ => return None,
    })
}

/// A value of which some parts have been read.
#[derive(Debug)]
pub(crate) struct ValueReader {
    encoding: Encoding,
    /// Unread parts; `None` before the value's head.
    left: Option<u64>,
    /// The head has the earliest deadline of the fields.
    has_earliest: bool,
    earliest: u64,
    stream: StreamReader,
    value: Value,
}

impl ValueReader {
    pub(crate) fn new(code: u8, version: u16) -> Outcome<Self> {
        let (value_type, encoding) =
            encoding_of(code, version).ok_or(RdbFault::UnknownType(code))?;
        let (stream, value) = (StreamReader::default(), Value::new(value_type));
        let has_earliest = matches!(code, 24 | 25);
        Ok(Self { encoding, left: None, has_earliest, earliest: 1, stream, value })
    }

    /// The size of what has been decoded.
    pub(crate) fn bytes(&self) -> usize {
        self.value.content.len()
    }

    /// Reads the next part. Returns the value after the last.
    pub(crate) fn step(&mut self, input: &mut Input<'_>) -> Outcome<Option<Value>> {
        match self.left {
            None => self.left = Some(self.head(input)?),
            Some(0) => return self.finish(input).map(Some),
            Some(left) => {
                self.part(input)?;
                self.left = Some(left - 1);
            }
        }
        if self.bytes() > input.bytes_max { Err(RdbFault::TooLong) } else { Ok(None) }
    }

    /// Returns the number of parts.
    fn head(&mut self, input: &mut Input<'_>) -> Outcome<u64> {
        if self.has_earliest {
            self.earliest = input.time()?.cast_unsigned();
        }
        match self.encoding {
            Encoding::String | Encoding::Packed(_) | Encoding::PackedDeadlines => Ok(1),
            Encoding::Module => Ok(1),
            Encoding::Array => {
                let (count, has_cursor) = (input.length()?, input.length()? != 0);
                input.skip_lengths(has_cursor.into()).map(|()| count)
            }
            _ => input.length(),
        }
    }

    fn finish(&mut self, input: &mut Input<'_>) -> Outcome<Value> {
        match self.encoding {
            Encoding::Stream(revision) => self.stream.finish(revision, input, &mut self.value)?,
            Encoding::Array => {
                return Err(RdbFault::Unsupported("arrays are not supported".into()));
            }
            _ => {}
        }
        Ok(std::mem::take(&mut self.value))
    }

    fn part(&mut self, input: &mut Input<'_>) -> Outcome {
        match self.encoding {
            Encoding::String => self.value.content = input.string()?,
            Encoding::Elements => self.value.push(&input.string()?),
            Encoding::TextScores | Encoding::BinaryScores => {
                let (member, score) = (input.string()?, self.score(input)?);
                self.value.push_score(score.ok_or(RdbFault::Malformed)?);
                self.value.push(&member);
            }
            Encoding::Fields | Encoding::FieldsAfterDeadlines | Encoding::FieldsBeforeDeadlines => {
                self.field(input)?;
            }
            Encoding::Packed(container) => self.unpack(container, input)?,
            Encoding::PackedDeadlines => self.unpack(Container::Listpack, input)?,
            Encoding::Ziplists => self.unpack(Container::Ziplist, input)?,
            Encoding::Listpacks => match input.length()? {
                1 => self.value.push(&input.string()?),
                form => {
                    require(form == 2).and_then(|()| self.unpack(Container::Listpack, input))?
                }
            },
            Encoding::Stream(_) => self.stream.node(input, &mut self.value)?,
            Encoding::Module => self.value = crate::modules::read(input)?,
            // An index, a tag, and a number of eight bytes or a string.
            Encoding::Array => match input.skip_lengths(1).and_then(|()| input.length())? {
                1 | 2 => _ = input.array::<8>()?,
                tag => require(tag < 4).and_then(|()| input.string().map(drop))?,
            },
        }
        Ok(())
    }

    fn score(&self, input: &mut Input<'_>) -> Outcome<Option<f64>> {
        if self.encoding == Encoding::BinaryScores {
            return Ok(Some(f64::from_le_bytes(input.array()?)).filter(|it| !it.is_nan()));
        }
        Ok(match input.byte()? {
            253 => None,
            254 => Some(f64::INFINITY),
            255 => Some(f64::NEG_INFINITY),
            length => parse_score(&input.take(length.into())?),
        })
    }

    fn field(&mut self, input: &mut Input<'_>) -> Outcome {
        let mut deadline = None;
        if self.encoding == Encoding::FieldsAfterDeadlines {
            deadline = input.length()?.checked_sub(1).map(|it| it.saturating_add(self.earliest));
        }
        let (name, value) = (&input.string()?, &input.string()?);
        if self.encoding == Encoding::FieldsBeforeDeadlines {
            deadline = input.time()?.try_into().ok();
        }
        self.value.push_field(Field { name, value, deadline });
        Ok(())
    }

    fn unpack(&mut self, container: Container, input: &mut Input<'_>) -> Outcome {
        let bytes = input.string()?;
        let (mut entries, out) = (Entries::new(container, &bytes)?, &mut self.value);
        while !entries.is_empty() {
            let first = entries.entry()?;
            match out.value_type {
                ValueType::SortedSet => {
                    let score = entries.entry()?.with_text(parse_score);
                    out.push_score(score.ok_or(RdbFault::Malformed)?);
                    first.with_text(|member| out.push(member));
                }
                ValueType::Hash => {
                    let second = entries.entry()?;
                    let is_timed = self.encoding == Encoding::PackedDeadlines;
                    let millis = if is_timed { entries.number()? } else { 0 };
                    let deadline = u64::try_from(millis).ok().filter(|it| *it > 0);
                    first.with_text(|name| {
                        second.with_text(|value| out.push_field(Field { name, value, deadline }));
                    });
                }
                _ => first.with_text(|element| out.push(element)),
            }
            if out.content.len() > input.bytes_max {
                return Err(RdbFault::TooLong);
            }
        }
        Ok(())
    }
}
