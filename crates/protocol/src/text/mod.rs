//! The decoder and encoder of the memcached text protocol.
//!
//! A request is one line, followed by a data block for storage commands. [`TextDecoder`] takes one
//! step at a time. Between requests it stores only how far it has searched for the end of a line,
//! and the rest of a multiget. A multiget line is validated as a whole (one overlong key
//! invalidates the line) and then served key by key, so that a connection can pause between two
//! keys. The meta commands, in `meta`, share lines, tokens and data blocks with the classic
//! commands.
//!
//! Rejected alternative: tokenising every line into an array first. Nearly all requests are a `get`
//! of one key or a `set` with three plain numbers. These requests are recognised by their first
//! four bytes and parsed in one pass, and fall back to the general path as soon as anything is
//! unusual.

use std::mem;

use super::{
    Context, ImmediateReply, MemcachedCommand, ReplyContext, ReplyForm, Step, TakeRequest,
};
use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;
use ringlane_types::request::Get;

mod admin;
mod dump;
mod encode;
mod error;
mod keyed;
mod line;
mod login;
pub mod meta;
mod retrieval;
mod storage;

pub use admin::encode_admin;
pub use dump::{Dump, append_word, url_encode};
pub use encode::encode;
pub use error::TextError;
pub(crate) use line::first_low;
use line::{Line, Tokens};
pub(super) use login::log_in;
use retrieval::{Checked, Multiget};

/// The form of the reply to a classic text command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TextForm {
    /// The command.
    pub command: MemcachedCommand,
    /// Whether all replies are suppressed, including errors.
    pub noreply: bool,
    /// Whether `END` follows the reply, as it does for the last key of a retrieval.
    pub last: bool,
}

impl TextForm {
    /// The form for a command other than a retrieval.
    #[inline]
    pub const fn line(command: MemcachedCommand, noreply: bool) -> Self {
        Self { command, noreply, last: false }
    }

    /// The form for one key of a retrieval.
    #[inline]
    pub(crate) const fn retrieval(command: MemcachedCommand, last: bool) -> Self {
        Self { command, noreply: false, last }
    }
}

/// The text decoder of one connection.
#[derive(Debug, Default)]
pub struct TextDecoder {
    /// Bytes at the start of the input known to contain no newline.
    scanned: u32,
    /// The validation state of the keys among them, if the line is a long `get`.
    checked: Checked,
    /// The rest of a `get` line that is being served key by key.
    multiget: Option<Multiget>,
}

impl TextDecoder {
    /// Takes the next step from `input`. After [`Step::Incomplete`] the caller passes the same
    /// bytes followed by more.
    #[cfg(test)]
    fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        self.next_plain(input, context, Step::request)
            .unwrap_or_else(|| self.next_other(input, context))
    }

    /// See [`Decoder::next_plain`](crate::Decoder::next_plain).
    #[inline(always)]
    pub(crate) fn next_plain<'b, T>(
        &mut self,
        input: &'b [u8],
        context: &Context<'b>,
        take: impl TakeRequest<'b, T>,
    ) -> Option<T> {
        if self.multiget.is_none()
            && let Some((name, rest)) = input.split_first_chunk::<4>()
        {
            let cas = name == b"gets";
            if (name == b"get " || cas && rest.first() == Some(&b' '))
                && let Some((key, consumed)) = retrieval::sole_key(input, 4 + usize::from(cas))
            {
                self.scanned = 0;
                let command = if cas { MemcachedCommand::Gets } else { MemcachedCommand::Get };
                let form = TextForm::retrieval(command, true);
                return Some(retrieval::get(key, Get::default(), form, consumed, context, take));
            }
            if name == b"set "
                && let Some(set) = storage::plain_set(input, context)
            {
                self.scanned = 0;
                return Some(storage::set(set, context, take));
            }
        }
        None
    }

    /// The general path, for lines that `next_plain` does not handle.
    #[inline(never)]
    pub(crate) fn next_other<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if let Some(multiget) = &mut self.multiget {
            let step = multiget.next_key(input, 0, context);
            if multiget.is_finished() {
                self.multiget = None;
            }
            return step;
        }
        let from = input.len().min(self.scanned as usize);
        let Some(newline) = memchr::memchr(b'\n', &input[from..]).map(|at| from + at) else {
            return self.look_ahead(input, context);
        };
        self.scanned = 0;
        self.line(Line::new(input, newline), input, context)
    }

    pub(crate) fn is_between_commands(&self) -> bool {
        self.multiget.is_none()
    }

    /// Records the state of an incomplete line.
    fn look_ahead<'b>(&mut self, input: &[u8], context: &Context<'b>) -> Step<'b> {
        if line_is_too_long(input, context) {
            return Step::Close;
        }
        self.scanned = input.len() as u32;
        if input.len() > context.limits.line_bytes_max && input.starts_with(b"get") {
            self.checked.look(input);
        }
        Step::Incomplete
    }

    /// Decodes one whole line.
    fn line<'b>(&mut self, line: Line<'b>, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        // The shortest valid line is two letters and `\r\n`.
        if line.bytes < 4 {
            return refuse(line, TextError::CommandLine);
        }
        let name_bytes = line::token_end(line.text).unwrap_or(line.text.len());
        let (name, rest) = line.text.split_at(name_bytes);
        let tokens = Tokens::new(rest);
        use MemcachedCommand::*;
        // Admin commands are also recognised after leading spaces.
        let Some(command) = MemcachedCommand::named(name) else {
            return admin::decode(line, context);
        };
        match command {
            MetaGet | MetaSet | MetaDelete | MetaArithmetic | MetaDebug | MetaNoop => {
                meta::decode(command, tokens, line, input, context)
            }
            Set | Add | Replace | Append | Prepend | Cas => {
                storage::decode(command, tokens, line, input, context)
            }
            Get | Gets | Gat | Gats => {
                let checked = mem::take(&mut self.checked);
                match Multiget::new(command, tokens, line, checked, context) {
                    Ok((mut multiget, keys_at)) => {
                        let step = multiget.next_key(input, keys_at, context);
                        if !multiget.is_finished() {
                            self.multiget = Some(multiget);
                        }
                        step
                    }
                    Err(error) => refuse(line, error),
                }
            }
            Delete => keyed::delete(tokens, line, context),
            Incr | Decr => keyed::arithmetic(command, tokens, line, context),
            Touch => keyed::touch(tokens, line, context),
            _ => admin::decode(line, context),
        }
    }
}

/// The reply to a streamed data block that was not followed by `\r\n`: an error, suppressed by
/// `noreply` but not by meta's `q`.
pub fn bad_data_chunk(reply_context: &ReplyContext<'_>) -> ImmediateReply<'static> {
    match reply_context.form {
        ReplyForm::Text(TextForm { noreply: true, .. }) => ImmediateReply::Silence,
        _ => ImmediateReply::Bytes(TextError::DataChunk.line()),
    }
}

/// Whether too much has arrived without the end of a line.
fn line_is_too_long(input: &[u8], context: &Context<'_>) -> bool {
    /// Spaces allowed before a long `get`.
    const LEADING_SPACES_MAX: usize = 100;
    if input.len() <= context.limits.line_bytes_max {
        return false;
    }
    let spaces = input.iter().take_while(|&&byte| byte == b' ').count();
    let command = &input[spaces..];
    let multiget = spaces <= LEADING_SPACES_MAX
        && (command.starts_with(b"get ") || command.starts_with(b"gets "));
    !multiget || input.len() > context.limits.multiget_line_bytes_max
}

/// An unknown command. `noreply` suppresses even this error, and an HTTP client is disconnected.
fn unknown<'b>(tokens: Tokens<'b>, line: Line<'b>) -> Step<'b> {
    match tokens.last() {
        Some(b"noreply") => silence(line),
        Some(last) if last.starts_with(b"HTTP/") => Step::Close,
        _ => refuse(line, TextError::Unknown),
    }
}

/// The key, if its length is acceptable.
fn checked_key(key: &[u8]) -> Result<&[u8], TextError> {
    if key.len() <= MEMCACHED_KEY_BYTES_MAX { Ok(key) } else { Err(TextError::CommandLine) }
}

/// Consumes a line and replies with `error`.
fn refuse<'b>(line: Line<'b>, error: TextError) -> Step<'b> {
    reply(line, error.line())
}

/// Consumes a line and replies with `error`, unless the client suppressed replies.
fn refuse_unless<'b>(noreply: bool, line: Line<'b>, error: TextError) -> Step<'b> {
    if noreply { silence(line) } else { refuse(line, error) }
}

/// Consumes a line and replies with `bytes`.
fn reply<'b>(line: Line<'b>, bytes: &'b [u8]) -> Step<'b> {
    Step::Reply { consumed: line.bytes, reply: ImmediateReply::Bytes(bytes), skip: 0 }
}

/// Consumes a line without a reply.
fn silence(line: Line<'_>) -> Step<'_> {
    Step::Reply { consumed: line.bytes, reply: ImmediateReply::Silence, skip: 0 }
}

#[cfg(test)]
mod tests;
