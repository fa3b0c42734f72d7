//! Parses whole RESP2 and RESP3 replies, for the client library, the command line and the admin
//! port.

/// The deepest nesting that is accepted. The replies of interest have at most four levels.
const DEPTH_MAX: usize = 8;

/// A reply that borrows its strings from the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RespValue<'a> {
    /// A null.
    Null,
    /// A status or a string.
    Text(&'a [u8]),
    /// An error.
    Error(&'a [u8]),
    /// An integer.
    Number(i64),
    /// An array or a set.
    List(Vec<RespValue<'a>>),
    /// A map: keys and values in turn.
    Map(Vec<RespValue<'a>>),
}

/// The reason why bytes are not a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unread {
    /// More bytes must arrive.
    Incomplete,
    /// The bytes are not RESP.
    Invalid,
}

impl<'a> RespValue<'a> {
    /// Parses the reply at the start of `input`, and returns it with its length.
    pub fn read(input: &'a [u8]) -> Result<(Self, usize), Unread> {
        let mut rest = input;
        let value = Self::take(&mut rest, 0)?;
        Ok((value, input.len() - rest.len()))
    }

    fn take(rest: &mut &'a [u8], depth: usize) -> Result<Self, Unread> {
        let (&kind, after) = rest.split_first().ok_or(Unread::Incomplete)?;
        if depth > DEPTH_MAX || !b"+-:_$*~%".contains(&kind) {
            return Err(Unread::Invalid);
        }
        let end = memchr::memmem::find(after, b"\r\n").ok_or(Unread::Incomplete)?;
        let line = &after[..end];
        *rest = &after[end + 2..];
        Ok(match (kind, line) {
            (b'+', _) => Self::Text(line),
            (b'-', _) => Self::Error(line),
            (b':', _) => Self::Number(number(line)?),
            (b'_', b"") | (b'$' | b'*', b"-1") => Self::Null,
            (b'$', _) => {
                let length = number::<u32>(line)? as usize;
                let (text, after) = rest.split_at_checked(length + 2).ok_or(Unread::Incomplete)?;
                *rest = after;
                Self::Text(text.strip_suffix(b"\r\n").ok_or(Unread::Invalid)?)
            }
            (b'*' | b'~', _) => Self::List(Self::take_many(rest, number(line)?, depth)?),
            (b'%', _) => {
                let count = number::<u64>(line)?.saturating_mul(2);
                Self::Map(Self::take_many(rest, count, depth)?)
            }
            _ => return Err(Unread::Invalid),
        })
    }

    fn take_many(rest: &mut &'a [u8], count: u64, depth: usize) -> Result<Vec<Self>, Unread> {
        (0..count).map(|_| Self::take(rest, depth + 1)).collect()
    }
}

/// A reply that owns its strings.
#[derive(Debug, PartialEq, Eq)]
pub enum RedisReply {
    /// An integer.
    Number(i64),
    /// A status or a string.
    Bytes(Vec<u8>),
    /// A null.
    Nothing,
    /// An array, a set, or the keys and values of a map in turn.
    List(Vec<RedisReply>),
    /// An error.
    Error(String),
}

impl From<RespValue<'_>> for RedisReply {
    fn from(value: RespValue<'_>) -> Self {
        match value {
            RespValue::Null => Self::Nothing,
            RespValue::Text(text) => Self::Bytes(text.into()),
            RespValue::Error(line) => Self::Error(String::from_utf8_lossy(line).into()),
            RespValue::Number(number) => Self::Number(number),
            RespValue::List(items) | RespValue::Map(items) => {
                Self::List(items.into_iter().map(Self::from).collect())
            }
        }
    }
}

impl RedisReply {
    /// The integer, if the reply is one.
    pub fn number(&self) -> Option<i64> {
        if let Self::Number(number) = self { Some(*number) } else { None }
    }

    /// The status or string; empty for other replies.
    pub fn bytes(&self) -> &[u8] {
        if let Self::Bytes(bytes) = self { bytes } else { &[] }
    }

    /// The status or string as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into()
    }

    /// The elements of an array; empty for other replies.
    pub fn list(&self) -> &[Self] {
        if let Self::List(list) = self { list } else { &[] }
    }
}

fn number<T: std::str::FromStr>(digits: &[u8]) -> Result<T, Unread> {
    std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or(Unread::Invalid)
}

#[cfg(test)]
mod tests {
    use super::RespValue::*;
    use super::*;

    #[test]
    fn a_reply_is_read_once_it_is_whole() {
        let reply = b"%2\r\n+a\r\n*3\r\n:-1\r\n_\r\n$-1\r\n$2\r\n\r\n\r\n-no\r\n";
        for end in 0..reply.len() {
            assert_eq!(RespValue::read(&reply[..end]), Err(Unread::Incomplete), "{end}");
        }
        let list = List(vec![Number(-1), Null, Null]);
        let map = Map(vec![Text(b"a"), list, Text(b"\r\n"), Error(b"no")]);
        assert_eq!(RespValue::read(&[reply, &b"+more"[..]].concat()), Ok((map, reply.len())));
    }

    #[test]
    fn nonsense_is_refused_and_claims_allocate_nothing() {
        for input in ["ERROR\r\n", "$1\r\nabc", "$-2\r\n", "*x\r\n", "_1\r\n", &"*1\r\n".repeat(99)]
        {
            assert_eq!(RespValue::read(input.as_bytes()), Err(Unread::Invalid), "{input}");
        }
        assert_eq!(RespValue::read(b"%18446744073709551615\r\n"), Err(Unread::Incomplete));
    }
}
