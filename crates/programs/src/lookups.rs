//! Looks up the values that SORT's BY and GET patterns refer to, in batches and core by core.

use std::collections::VecDeque;

use crate::requester::{BATCH, BATCH_BYTES, Reply, Requester, Step};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::hash::core_of;
use ringlane_types::key::KEY_BYTES_MAX;

/// The pattern of a BY or GET option.
#[derive(Debug)]
pub(crate) enum Pattern {
    /// `#`: the element.
    Itself,
    /// A pattern without `*`, which yields no value.
    Constant,
    /// The key formed by putting the element between these parts, or a hash field of that key.
    Key { before: Vec<u8>, behind: Vec<u8>, field: Option<Vec<u8>> },
}

impl Pattern {
    pub(crate) fn new(text: &[u8]) -> Self {
        let Some(star) = text.iter().position(|&byte| byte == b'*') else {
            return if text == b"#" { Self::Itself } else { Self::Constant };
        };
        let (before, rest) = (text[..star].to_vec(), &text[star + 1..]);
        match rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len()) {
            Some(at) => Self::Key {
                before,
                behind: rest[..at].to_vec(),
                field: Some(rest[at + 2..].to_vec()),
            },
            None => Self::Key { before, behind: rest.to_vec(), field: None },
        }
    }
}

#[derive(Debug)]
enum Cell {
    Wanted { core: u32, key: Vec<u8>, field: Option<Vec<u8>> },
    Known(Option<Vec<u8>>),
}

impl Cell {
    fn bytes(&self) -> usize {
        let bytes = |part: &Option<Vec<u8>>| part.as_ref().map_or(0, Vec::len);
        match self {
            Self::Wanted { key, field, .. } => key.len() + bytes(field),
            Self::Known(value) => bytes(value),
        }
    }
}

/// The values to look up, in order.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    cells: VecDeque<Cell>,
    bytes: usize,
}

impl Lookups {
    pub(crate) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.cells.len() >= BATCH || self.bytes > BATCH_BYTES / 2
    }

    /// Queues the lookup of `pattern` for `element`.
    pub(crate) fn push(&mut self, requester: &Requester, pattern: &Pattern, element: &[u8]) {
        let cell = match pattern {
            Pattern::Itself => Cell::Known(Some(element.to_vec())),
            Pattern::Key { before, behind, field }
                if before.len() + element.len() + behind.len() <= KEY_BYTES_MAX =>
            {
                let key = [before, element, behind].concat();
                let core = core_of(&key, requester.context.hash_seed, requester.context.core_count);
                Cell::Wanted { core, key, field: field.clone() }
            }
            _ => Cell::Known(None),
        };
        self.bytes += cell.bytes();
        self.cells.push_back(cell);
    }

    /// Looks up the first values: all, unless they are long. `None` if missing or of another type.
    pub(crate) fn take(&mut self, requester: &mut Requester) -> Step<Vec<Option<Vec<u8>>>> {
        while let Some(at) = self.next_wanted() {
            let Cell::Wanted { key, field, .. } = &self.cells[at] else { unreachable!("it is") };
            let reply = match field {
                Some(field) => requester.call(key, KeyCommand::HGet, &[field])?,
                None => requester.get(key)?,
            };
            let known = Cell::Known(match reply {
                Reply::Missing | Reply::WrongType => None,
                reply if field.is_none() => Some(reply.data()?),
                reply => match EncodedResp(&reply.data()?).next() {
                    Some(DataItem::Bytes(value)) => Some(value.to_vec()),
                    _ => None,
                },
            });
            self.bytes = self.bytes + known.bytes() - self.cells[at].bytes();
            self.cells[at] = known;
            requester.work += 1;
        }
        let mut values = Vec::new();
        while let Some(cell @ Cell::Known(_)) = self.cells.front_mut() {
            self.bytes -= cell.bytes();
            if let Some(Cell::Known(value)) = self.cells.pop_front() {
                values.push(value);
            }
        }
        Ok(values)
    }

    fn next_wanted(&self) -> Option<usize> {
        let looked_at = if self.bytes > BATCH_BYTES { 1 } else { BATCH };
        let wanted = |(at, cell): (usize, &Cell)| match cell {
            Cell::Wanted { core, .. } => Some((*core, at)),
            Cell::Known(_) => None,
        };
        self.cells.iter().take(looked_at).enumerate().filter_map(wanted).min().map(|(_, at)| at)
    }
}
