//! Parses inline commands, as typed by hand: `SET greeting "hello world"`.
//!
//! Blanks separate the arguments. As in Redis, quotes group text and allow escapes: double quotes
//! allow `\n \r \t \b \a \xHH` and any other character after a backslash, and single quotes allow
//! only `\'`.

use std::borrow::Cow;

use super::arrival::LINE_BYTES_MAX;
use super::login::UNAUTHENTICATED_BYTES_MAX;
use super::{Arrival, Mode, RespDecoder, Words};
use crate::{Context, Step};
use ringlane_types::call::Arguments;

/// A quoted word that lacks its closing quote, or a blank after it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unbalanced;

/// The words of a line.
pub(super) struct LineWords<'b>(pub(super) &'b [u8]);

impl<'b> LineWords<'b> {
    /// The next word, if there is one.
    pub(super) fn next(&mut self) -> Result<Option<Cow<'b, [u8]>>, Unbalanced> {
        let start = self.0.iter().position(|byte| !is_blank(*byte));
        let Some(start) = start else {
            self.0 = &[];
            return Ok(None);
        };
        let text = &self.0[start..];
        let plain = text.iter().position(|&byte| is_blank(byte) || byte == b'"' || byte == b'\'');
        let end = plain.unwrap_or(text.len());
        if text.get(end).is_none_or(|&byte| is_blank(byte)) {
            self.0 = &text[end..];
            return Ok(Some(Cow::Borrowed(&text[..end])));
        }
        let (word, rest) = quoted_word(text)?;
        self.0 = rest;
        Ok(Some(Cow::Owned(word)))
    }
}

/// Returns the offset at which the first word of an inline command ends.
pub(super) fn first_word_end(input: &[u8]) -> usize {
    let mut words = LineWords(input);
    let _ = words.next();
    input.len() - words.0.len()
}

/// Takes a key, and its value if `has_value`, from an inline command whose words were counted. Also
/// returns the remaining input, which after the last key is the next command.
#[cold]
pub(super) fn take_from_line<'b>(
    line: &'b [u8],
    has_value: bool,
    is_last: bool,
    context: &Context<'b>,
) -> (&'b [u8], &'b [u8], &'b [u8]) {
    let mut words = LineWords(line);
    let mut word = || match words.next() {
        Ok(Some(Cow::Borrowed(word))) => word,
        Ok(Some(Cow::Owned(word))) => &*context.scratch.alloc_slice_copy(&word),
        _ => unreachable!("its words were counted"),
    };
    let key = word();
    let value = if has_value { word() } else { b"" };
    let rest = words.0;
    if !is_last {
        return (key, value, rest);
    }
    let end = memchr::memchr(b'\n', rest).expect("the line was whole");
    (key, value, &rest[end + 1..])
}

fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

/// Parses a word that contains quotes. Also returns the remaining text.
fn quoted_word(text: &[u8]) -> Result<(Vec<u8>, &[u8]), Unbalanced> {
    let mut word = Vec::new();
    let mut rest = text;
    while let Some((&byte, after)) = rest.split_first()
        && !is_blank(byte)
    {
        rest = after;
        if byte != b'"' && byte != b'\'' {
            word.push(byte);
            continue;
        }
        loop {
            let (&inner, after) = rest.split_first().ok_or(Unbalanced)?;
            rest = after;
            if inner == byte {
                break;
            }
            let escapes = inner == b'\\' && (byte == b'"' || rest.first() == Some(&b'\''));
            if !escapes {
                word.push(inner);
                continue;
            }
            let (&escaped, after) = rest.split_first().ok_or(Unbalanced)?;
            rest = after;
            word.push(match escaped {
                _ if byte == b'\'' => escaped,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'b' => 0x08,
                b'a' => 0x07,
                b'x' => match rest.first_chunk::<2>().and_then(hex) {
                    Some(value) => {
                        rest = &rest[2..];
                        value
                    }
                    None => escaped,
                },
                other => other,
            });
        }
        if rest.first().is_some_and(|&next| !is_blank(next)) {
            return Err(Unbalanced);
        }
    }
    Ok((word, rest))
}

fn hex(digits: &[u8; 2]) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    Some((digit(digits[0])? << 4 | digit(digits[1])?) as u8)
}

/// Whether the words of a line begin an HTTP request, or are its `Host` field.
fn is_http(mut words: Arguments<'_>) -> bool {
    const METHODS: [&[u8]; 8] =
        [b"GET", b"HEAD", b"PUT", b"DELETE", b"OPTIONS", b"PATCH", b"TRACE", b"CONNECT"];
    let name = words.next().unwrap_or_default();
    [&b"POST"[..], b"Host:"].iter().any(|word| name.eq_ignore_ascii_case(word))
        || METHODS.contains(&name) && words.nth(1).is_some_and(|it| it.starts_with(b"HTTP/"))
}

impl RespDecoder {
    /// Decodes the inline command at the start of `input`.
    #[cold]
    pub(super) fn line<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        // Resumes where the last scan stopped.
        let seen = self.arrival.scanned as usize;
        let end = memchr::memchr(b'\n', &input[seen..]).map(|at| seen + at);
        let is_unauthenticated = self.mode == Mode::Unauthenticated;
        let bytes_max = if is_unauthenticated { UNAUTHENTICATED_BYTES_MAX } else { LINE_BYTES_MAX };
        if end.unwrap_or(input.len()) > bytes_max {
            return self.close_after("ERR Protocol error: too big inline request", context);
        }
        let Some(end) = end else {
            self.arrival = Arrival::of_line(input.len());
            return Step::Incomplete;
        };
        self.arrival = Arrival::default();
        let (mut line, mut list, mut words) =
            (LineWords(&input[..end]), Vec::new(), Words::default());
        loop {
            match line.next() {
                Ok(Some(word)) => {
                    words.add(word.len());
                    Arguments::push(&mut list, &word);
                }
                Ok(None) => break,
                Err(Unbalanced) => {
                    let refusal = "ERR Protocol error: unbalanced quotes in request";
                    return self.close_after(refusal, context);
                }
            }
        }
        // A transaction queues the command as an array, so the limits of arrays must hold.
        let (limits, array_bytes) = (context.limits, "*99999\r\n".len() + list.len());
        if words.count > limits.words_max || array_bytes > limits.query_bytes_max() {
            return self.close_after("ERR Protocol error: too big inline request", context);
        }
        let arguments = Arguments(context.scratch.alloc_slice_copy(&list));
        if is_http(arguments) {
            // A cross-protocol attack through a browser. Redis also closes the connection.
            self.mode = Mode::Closing;
            return Step::Close;
        }
        self.command(words, arguments, end + 1, input, context)
    }
}
