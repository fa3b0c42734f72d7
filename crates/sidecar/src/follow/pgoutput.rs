//! Decodes the messages of `pgoutput` that invalidate keys, in version 1 of its protocol.
//!
//! That version sends a transaction only after its commit. Values are borrowed, and most are
//! skipped. The formats are in "Logical Replication Message Formats" in PostgreSQL's manual.

use bytes::Buf;

#[derive(Debug, PartialEq, Eq)]
pub enum Message<'m> {
    Begin {
        xid: u32,
    },
    Commit {
        end: u64,
    },
    /// Precedes the first change of a table, and the first after its definition has changed.
    Relation {
        table: u32,
        columns: Vec<&'m [u8]>,
    },
    /// An insert, an update or a deletion. An update has `old` if it may have changed the key.
    Change {
        table: u32,
        old: Option<Vec<Datum<'m>>>,
        new: Option<Vec<Datum<'m>>>,
    },
    Truncate {
        tables: Vec<u32>,
    },
    /// The name of a type, or the origin of a transaction.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Datum<'m> {
    Null,
    /// A value in TOAST storage, which an update has not changed.
    Unchanged,
    Text(&'m [u8]),
}

/// Returns `None` if the message is malformed or unknown.
pub fn decode(mut input: &[u8]) -> Option<Message<'_>> {
    let input = &mut input;
    Some(match input.try_get_u8().ok()? {
        b'B' => {
            // The position and the time of the commit.
            take(input, 16)?;
            Message::Begin { xid: input.try_get_u32().ok()? }
        }
        b'C' => {
            // Flags, and the start of the commit record.
            take(input, 9)?;
            Message::Commit { end: input.try_get_u64().ok()? }
        }
        b'R' => relation(input)?,
        b'I' | b'U' | b'D' => {
            let (table, mut old, mut new) = (input.try_get_u32().ok()?, None, None);
            while let Ok(kind) = input.try_get_u8() {
                match kind {
                    b'K' | b'O' => old = Some(tuple(input)?),
                    b'N' => new = Some(tuple(input)?),
                    _ => return None,
                }
            }
            old.as_ref().or(new.as_ref())?;
            Message::Change { table, old, new }
        }
        b'T' => {
            let count = input.try_get_u32().ok()?;
            // CASCADE and RESTART IDENTITY.
            take(input, 1)?;
            let tables = (0..count).map(|_| input.try_get_u32().ok());
            Message::Truncate { tables: tables.collect::<Option<_>>()? }
        }
        b'Y' | b'O' => Message::Other,
        _ => return None,
    })
}

fn relation<'m>(input: &mut &'m [u8]) -> Option<Message<'m>> {
    let table = input.try_get_u32().ok()?;
    let (_schema, _name, _identity) = (name(input)?, name(input)?, take(input, 1)?);
    let count = input.try_get_u16().ok()?;
    let column = |_| {
        let (_flags, column, _type) = (take(input, 1)?, name(input)?, take(input, 8)?);
        Some(column)
    };
    Some(Message::Relation { table, columns: (0..count).map(column).collect::<Option<_>>()? })
}

fn tuple<'m>(input: &mut &'m [u8]) -> Option<Vec<Datum<'m>>> {
    let count = input.try_get_u16().ok()?;
    let datum = |_| match input.try_get_u8().ok()? {
        b'n' => Some(Datum::Null),
        b'u' => Some(Datum::Unchanged),
        b't' => {
            let length = input.try_get_u32().ok()?;
            take(input, length as usize).map(Datum::Text)
        }
        _ => None,
    };
    (0..count).map(datum).collect()
}

fn name<'m>(input: &mut &'m [u8]) -> Option<&'m [u8]> {
    let length = input.iter().position(|&byte| byte == 0)?;
    take(input, length + 1).map(|it| &it[..length])
}

fn take<'m>(input: &mut &'m [u8], count: usize) -> Option<&'m [u8]> {
    input.split_off(..count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_of_the_key_has_both_rows_and_is_malformed_when_cut() {
        let update = b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u";
        let old = Some(vec![Datum::Text(b"1"), Datum::Null]);
        let new = Some(vec![Datum::Text(b"2"), Datum::Unchanged]);
        assert_eq!(decode(update), Some(Message::Change { table: 7, old, new }));
        // The first 15 bytes are a complete deletion.
        for length in (0..update.len()).filter(|&length| length != 15) {
            assert_eq!(decode(&update[..length]), None, "{length}");
        }
    }
}
