//! Whole answers in Redis' protocol, version 2 or 3, for what is asked once in a while.

/// Answers that a client asks for are nested four deep at most.
const DEPTH_MAX: usize = 8;

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RespValue<'a> {
    /// Nothing.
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

/// Why bytes are no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unread {
    /// More must arrive.
    Incomplete,
    /// They are not the protocol.
    Invalid,
}

/// Appends a command.
pub fn command(words: &[&str], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
}

impl<'a> RespValue<'a> {
    /// The answer with which `input` begins, and its length.
    pub fn read(input: &'a [u8]) -> Result<(Self, usize), Unread> {
        let mut rest = input;
        let value = Self::take(&mut rest, 0)?;
        Ok((value, input.len() - rest.len()))
    }

    fn take(rest: &mut &'a [u8], depth: usize) -> Result<Self, Unread> {
        let (&kind, behind) = rest.split_first().ok_or(Unread::Incomplete)?;
        if depth > DEPTH_MAX || !b"+-:_$*~%".contains(&kind) {
            return Err(Unread::Invalid);
        }
        let end = behind.windows(2).position(|two| two == b"\r\n").ok_or(Unread::Incomplete)?;
        let line = &behind[..end];
        *rest = &behind[end + 2..];
        Ok(match (kind, line) {
            (b'+', _) => Self::Text(line),
            (b'-', _) => Self::Error(line),
            (b':', _) => Self::Number(number(line)?),
            (b'_', b"") | (b'$' | b'*', b"-1") => Self::Null,
            (b'$', _) => {
                let length = number::<u32>(line)? as usize;
                let (text, behind) = rest.split_at_checked(length + 2).ok_or(Unread::Incomplete)?;
                *rest = behind;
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

fn number<T: std::str::FromStr>(digits: &[u8]) -> Result<T, Unread> {
    std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or(Unread::Invalid)
}

#[cfg(test)]
mod tests {
    use super::RespValue::*;
    use super::*;

    #[test]
    fn an_answer_is_read_once_it_is_whole() {
        let answer = b"%2\r\n+a\r\n*3\r\n:-1\r\n_\r\n$-1\r\n$2\r\n\r\n\r\n-no\r\n";
        for end in 0..answer.len() {
            assert_eq!(RespValue::read(&answer[..end]), Err(Unread::Incomplete), "{end}");
        }
        let list = List(vec![Number(-1), Null, Null]);
        let map = Map(vec![Text(b"a"), list, Text(b"\r\n"), Error(b"no")]);
        assert_eq!(RespValue::read(&[answer, &b"+more"[..]].concat()), Ok((map, answer.len())));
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
