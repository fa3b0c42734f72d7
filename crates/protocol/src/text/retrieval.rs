//! Decodes memcached's `get`, `gets`, `gat` and `gats`: a line of keys, which are served one by
//! one.

use super::line::{Line, Tokens, first_low, leading_spaces, token_end};
use super::{TextError, TextForm, checked_key};
use crate::numbers::strict_i32;
use crate::{Context, MemcachedCommand, ReplyContext, ReplyForm, Step, TakeRequest};
use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;
use ringlane_types::request::{Get, Operation, Purpose};
use ringlane_types::time::Deadline;

/// Fast path for a line with exactly one key, which starts at `key_at`. Returns the key and the
/// line's length. `None` falls back: the line may be incomplete, longer or invalid.
#[inline(always)]
pub(super) fn sole_key(input: &[u8], key_at: usize) -> Option<(&[u8], usize)> {
    // The longest key, `\r` and `\n`: searching further would be repeated at every arrival.
    let rest = input.get(key_at..input.len().min(key_at + MEMCACHED_KEY_BYTES_MAX + 2))?;
    let end = first_low(rest)?;
    let ending_bytes = match rest[end..] {
        [b'\r', b'\n', ..] => 2,
        [b'\n', ..] => 1,
        _ => return None,
    };
    let is_key = (1..=MEMCACHED_KEY_BYTES_MAX).contains(&end);
    is_key.then(|| (&rest[..end], key_at + end + ending_bytes))
}

/// The request for one key.
#[inline(always)]
pub(super) fn get<'b, T>(
    key: &'b [u8],
    get: Get,
    form: TextForm,
    consumed: usize,
    context: &Context<'b>,
    take: impl TakeRequest<'b, T>,
) -> T {
    let request = context.request(key, Operation::Get(get));
    take(consumed, request, ReplyContext::plain(ReplyForm::Text(form)))
}

/// The remaining keys of one line, which has been validated as a whole.
#[derive(Clone, Copy, Debug)]
pub(super) struct Multiget {
    /// `get`, `gets`, `gat` or `gats`.
    command: MemcachedCommand,
    /// The deadline set by gat and gats.
    touch: Option<Deadline>,
    /// Remaining bytes of keys and spaces, from the start of the input.
    text_bytes: u32,
    /// Length of the line's ending: `\n` or `\r\n`.
    ending_bytes: u8,
}

impl Multiget {
    /// Validates the `tokens` of a whole line and returns the start of its keys.
    pub(super) fn new<'b>(
        command: MemcachedCommand,
        tokens: Tokens<'b>,
        line: Line<'b>,
        checked: Checked,
        context: &Context<'b>,
    ) -> Result<(Self, usize), TextError> {
        let mut tokens = tokens;
        let touches = matches!(command, MemcachedCommand::Gat | MemcachedCommand::Gats);
        let touch = if touches { tokens.next() } else { None };
        let keys = tokens.rest();
        if keys.is_empty() {
            return Err(TextError::CommandLine);
        }
        let touch = match touch {
            None => None,
            Some(token) => {
                let exptime = strict_i32(token).ok_or(TextError::Exptime)?;
                Some(Deadline::from_exptime(exptime.into(), context.now))
            }
        };
        if keys.len() > MEMCACHED_KEY_BYTES_MAX {
            if checked.is_spoiled() {
                return Err(TextError::CommandLine);
            }
            let checked_bytes = (checked.token_at as usize).min(line.text.len());
            let to_check = tokens.len().min(line.text.len() - checked_bytes);
            for key in Tokens::new(&line.text[line.text.len() - to_check..]) {
                checked_key(key)?;
            }
        }
        let start = line.text.len() - tokens.len();
        let multiget = Self {
            command,
            touch,
            text_bytes: u32::try_from(tokens.len()).expect("lines are bounded"),
            ending_bytes: (line.bytes - line.text.len()) as u8,
        };
        Ok((multiget, start))
    }

    /// The step for the next key, which begins at or soon after `from` in `input`.
    pub(super) fn next_key<'b>(
        &mut self,
        input: &'b [u8],
        from: usize,
        context: &Context<'b>,
    ) -> Step<'b> {
        let Some(text) = input.get(from..from + self.text_bytes as usize) else {
            return Step::Incomplete;
        };
        let start = leading_spaces(text);
        let end = start + token_end(&text[start..]).unwrap_or(text.len() - start);
        let next = end + leading_spaces(&text[end..]);
        self.text_bytes -= next as u32;
        let last = self.is_finished();
        let ending_bytes = if last { usize::from(self.ending_bytes) } else { 0 };
        let purpose = if self.touch.is_some() { Purpose::Touch } else { Purpose::Get };
        get(
            &text[start..end],
            Get { purpose, touch: self.touch, ..Get::default() },
            TextForm::retrieval(self.command, last),
            from + next + ending_bytes,
            context,
            Step::request,
        )
    }

    /// Whether all keys have been requested.
    pub(super) fn is_finished(&self) -> bool {
        self.text_bytes == 0
    }
}

/// The validation state of the keys of a long line that has not arrived completely. Validating all
/// keys at the end would take as long as serving them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    /// Start of the last token, which may be incomplete; [`Checked::SPOILED`] if one before it is
    /// too long for a key.
    token_at: u32,
}

impl Checked {
    const SPOILED: u32 = u32::MAX;

    /// Validates newly arrived input. `input` contains no end of a line.
    pub(super) fn look(&mut self, input: &[u8]) {
        if self.is_spoiled() {
            return;
        }
        let mut at = self.token_at as usize;
        // A valid line has a space in every window of this size; only the last one matters.
        while input.len() - at > MEMCACHED_KEY_BYTES_MAX + 1 {
            let window = &input[at..=at + MEMCACHED_KEY_BYTES_MAX];
            let Some(space) = memchr::memrchr(b' ', window) else {
                self.token_at = Self::SPOILED;
                return;
            };
            at += space + 1;
        }
        loop {
            let token = &input[at..];
            let end = token_end(token);
            // The last byte of an incomplete token may be the line's `\r`.
            let bytes = end.unwrap_or_else(|| token.len().saturating_sub(1));
            if bytes > MEMCACHED_KEY_BYTES_MAX {
                self.token_at = Self::SPOILED;
                return;
            }
            let Some(end) = end else { break };
            at += end + leading_spaces(&token[end..]);
        }
        self.token_at = at as u32;
    }

    fn is_spoiled(self) -> bool {
        self.token_at == Self::SPOILED
    }
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_key_too_long_is_found_wherever_it_is_and_however_it_arrives(
            tokens in prop::collection::vec((1usize..=3, 240usize..=252), 1..9),
            arrivals in prop::collection::vec(1usize..600, 0..9),
        ) {
            let text: Vec<u8> = tokens
                .iter()
                .flat_map(|&(spaces, bytes)| [vec![b' '; spaces], vec![b'k'; bytes]].concat())
                .chain(*b" ")
                .collect();
            let mut checked = Checked::default();
            let mut arrived = 0;
            for bytes in arrivals.into_iter().chain([text.len()]) {
                arrived = text.len().min(arrived + bytes);
                checked.look(&text[..arrived]);
            }
            let is_spoiled = tokens.iter().any(|&(_, bytes)| bytes > MEMCACHED_KEY_BYTES_MAX);
            prop_assert_eq!(checked.is_spoiled(), is_spoiled);
            prop_assert!(is_spoiled || checked.token_at as usize == text.len());
        }
    }
}
