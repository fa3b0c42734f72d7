//! Reads the elements of a list, set or sorted set in batches, for commands such as SORT and
//! SINTER.

use std::ops::Range;

use crate::name::Name;
use crate::requester::{BATCH, BATCH_BYTES, MALFORMED, Reply, Requester, Step, Stop};
use ringlane_collections::read_score;
use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::program::EventOverride;
use ringlane_types::request::ReplyLimit;

/// An element of a list, set or sorted set. The score is 1 unless it is from a sorted set.
#[derive(Clone, Debug)]
pub(crate) struct Element {
    pub(crate) name: Name,
    pub(crate) score: f64,
}

/// The function that counts the elements of a collection.
pub(crate) fn counter(value_type: ValueType) -> KeyCommand {
    match value_type {
        ValueType::List => KeyCommand::LLen,
        ValueType::Set => KeyCommand::SCard,
        _ => KeyCommand::ZCard,
    }
}

/// Finds the type and the number of elements of a key that may have any of several types.
#[derive(Debug, Default)]
pub(crate) struct Measuring {
    tried: usize,
}

impl Measuring {
    /// Returns the type and size of `key`, and resets. A missing key has the first of `types`.
    pub(crate) fn measure(
        &mut self,
        requester: &mut Requester,
        key: &[u8],
        types: &[ValueType],
    ) -> Step<(ValueType, usize)> {
        loop {
            let value_type = types[self.tried];
            match requester.call(key, counter(value_type), &[])? {
                Reply::WrongType if self.tried + 1 < types.len() => self.tried += 1,
                reply => {
                    self.tried = 0;
                    return Ok((value_type, reply.count()?));
                }
            }
        }
    }
}

/// Reads a collection that does not change in the meantime.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    key: Vec<u8>,
    left: Left,
    /// Elements per request; fewer if they are long.
    width: usize,
    is_reversed: bool,
}

/// What is still to be read.
#[derive(Debug, Default)]
enum Left {
    #[default]
    Nothing,
    Indexes(Range<usize>),
    Ranks(Range<usize>),
    /// The cursor at which the scan of a set continues.
    Cursor(Vec<u8>),
}

impl Reader {
    /// Creates a reader for the positions in `range`. A set is always read in full.
    pub(crate) fn new(key: &[u8], value_type: ValueType, range: Range<usize>) -> Self {
        let left = match value_type {
            _ if range.is_empty() => Left::Nothing,
            ValueType::List => Left::Indexes(range),
            ValueType::Set => Left::Cursor(b"0".to_vec()),
            _ => Left::Ranks(range),
        };
        Self { key: key.to_vec(), left, width: BATCH, is_reversed: false }
    }

    /// Makes the reader go from the last element to the first, if `is_reversed`.
    pub(crate) fn reversed(self, is_reversed: bool) -> Self {
        Self { is_reversed, ..self }
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.left, Left::Nothing)
    }

    /// Reads the next batch, which may be empty although more elements follow.
    pub(crate) fn read(&mut self, requester: &mut Requester) -> Step<Vec<Element>> {
        let (function, range) = match &mut self.left {
            Left::Nothing => return Ok(Vec::new()),
            Left::Cursor(_) => return self.scan(requester),
            Left::Indexes(range) => (KeyCommand::LRange, range),
            Left::Ranks(range) => (KeyCommand::ZRange, range),
        };
        let count = self.width.min(range.len());
        let first = if self.is_reversed { range.end - count } else { range.start };
        let reply_limit = match count {
            1 => requester.reply_limit(),
            _ => ReplyLimit::of(BATCH_BYTES.min(requester.context.capacity / 2)),
        };
        let reply = requester.call_within(
            &self.key,
            function,
            reply_limit,
            EventOverride::AsUsual,
            |words| {
                words.number(first).number(first + count - 1);
                if function == KeyCommand::ZRange {
                    words.push("WITHSCORES");
                }
            },
        );
        // A reply above the maximum item size is an error, so retry with fewer elements. Any other
        // failure recurs for a single element.
        if count > 1 && matches!(reply, Ok(Reply::TooLarge) | Err(Stop::Failed(_))) {
            self.width = count.div_ceil(4);
            return Ok(Vec::new());
        }
        let data = reply?.data()?;
        let mut batch = elements(&mut EncodedResp(&data), usize::MAX)?;
        if batch.len() != count {
            return Err(Stop::StartOver);
        }
        if data.len() < BATCH_BYTES.min(requester.context.capacity / 2) / 4 {
            self.width = BATCH.min(2 * self.width);
        }
        if self.is_reversed {
            batch.reverse();
            range.end -= count;
        } else {
            range.start += count;
        }
        if range.start == range.end {
            self.left = Left::Nothing;
        }
        requester.work += count / 2;
        Ok(batch)
    }

    fn scan(&mut self, requester: &mut Requester) -> Step<Vec<Element>> {
        let Left::Cursor(cursor) = &self.left else { unreachable!("it reads a set") };
        let reply = requester.call_with(&self.key, KeyCommand::SScan, |words| {
            words.push(cursor).push("COUNT").number(BATCH / 2);
        });
        let data = reply?.data()?;
        let mut items = EncodedResp(&data);
        self.left = match items.nth(1) {
            Some(DataItem::Bytes(b"0")) => Left::Nothing,
            Some(DataItem::Bytes(cursor)) => Left::Cursor(cursor.to_vec()),
            _ => return Err(MALFORMED),
        };
        let batch = elements(&mut items, usize::MAX)?;
        requester.work += batch.len() / 2;
        Ok(batch)
    }
}

/// Parses up to `count` elements from a reply, each with its score if it has one.
pub(crate) fn elements(items: &mut EncodedResp<'_>, count: usize) -> Step<Vec<Element>> {
    // An element of a reply has at least these bytes.
    let mut elements: Vec<Element> = Vec::with_capacity(count.min(items.0.len() / 6).min(BATCH));
    let mut rest = *items;
    while let Some(item) = rest.next() {
        match item {
            DataItem::Bytes(_) if elements.len() == count => break,
            DataItem::Bytes(name) => {
                elements.push_mut(Element { name: Name::EMPTY, score: 1.0 }).name.fill(name);
            }
            DataItem::Double(text) => {
                elements.last_mut().ok_or(MALFORMED)?.score = read_score(text).ok_or(MALFORMED)?;
            }
            _ => {}
        }
        *items = rest;
    }
    Ok(elements)
}

/// The scores that a set or a sorted set has for these elements.
pub(crate) fn scores(
    requester: &mut Requester,
    (key, value_type): (&[u8], ValueType),
    batch: &[Element],
) -> Step<Vec<Option<f64>>> {
    let function =
        if value_type == ValueType::Set { KeyCommand::SMIsMember } else { KeyCommand::ZMScore };
    let reply = requester.call_with(key, function, |words| {
        batch.iter().for_each(|element| _ = words.push(&element.name));
    });
    let score = |item| match item {
        DataItem::Integer(1) => Some(1.0),
        DataItem::Double(text) => read_score(text),
        _ => None,
    };
    let data = reply?.data()?;
    let mut scores = Vec::with_capacity(batch.len());
    scores.extend(EncodedResp(&data).skip(1).map(score));
    requester.work += batch.len() / 4;
    if scores.len() == batch.len() { Ok(scores) } else { Err(MALFORMED) }
}
