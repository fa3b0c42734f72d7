//! The protocol-independent methods of `Decoder`: detects a connection's protocol and dispatches to
//! its decoder.

use crate::resp::RespDecoder;
use crate::{Context, Decoder, Protocols, Step, TakeRequest, login, memcached_binary};
use ringlane_types::key::Database;
use ringlane_types::request::Request;

pub(crate) mod command_names;
pub(crate) mod key_peek;

/// Inline commands that people type first in lower case, and that memcached lacks.
const LOWER_CASE_GREETINGS: [&[u8]; 4] = [b"ping", b"info", b"auth", b"hello"];

/// Whether the first bytes of a connection are Redis' protocol: an array, or an inline command.
/// memcached's commands are lower case. `None` until enough bytes have arrived.
fn begins_redis(input: &[u8]) -> Option<bool> {
    if matches!(input.first()?, b'*' | b'A'..=b'Z') {
        return Some(true);
    }
    let greeting = LOWER_CASE_GREETINGS.iter().find(|it| it.iter().zip(input).all(|(a, b)| a == b));
    greeting.map_or(Some(false), |it| input.get(it.len()).map(u8::is_ascii_whitespace))
}

impl Decoder {
    /// Returns the Redis decoder if options follow the long value that is being streamed.
    pub fn with_options_of_value(&mut self) -> Option<&mut RespDecoder> {
        match self {
            Decoder::Resp(decoder) if decoder.has_options_of_value() => Some(decoder),
            _ => None,
        }
    }

    /// Takes the next step from `input`, which begins where the last step's `consumed` (and
    /// `skip`, or data block and trailer) ended.
    #[inline]
    pub fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        self.next_plain(input, context, Step::request)
            .unwrap_or_else(|| self.next_other(input, context))
    }

    /// Passes the next request to `take` if it is a common read or store. On `None`, nothing has
    /// changed, and the caller falls back to [`Decoder::next_other`].
    ///
    /// The callback builds the request in its final place. A [`Step`] is written in small pieces
    /// and moved in large ones, which stalls the processor.
    #[inline(always)]
    pub fn next_plain<'b, T>(
        &mut self,
        input: &'b [u8],
        context: &Context<'b>,
        take: impl TakeRequest<'b, T>,
    ) -> Option<T> {
        match self {
            Decoder::Text(decoder) => decoder.next_plain(input, context, take),
            Decoder::Resp(decoder) => {
                let database = decoder.database();
                decoder.next_plain(
                    input,
                    context,
                    #[inline(always)]
                    |consumed, request: Request<'b>, reply_context| {
                        take(
                            consumed,
                            Request { hash: request.hash.in_database(database), ..request },
                            reply_context,
                        )
                    },
                )
            }
            _ => None,
        }
    }

    /// Returns the next step without trying [`Decoder::next_plain`].
    #[inline]
    pub fn next_other<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        loop {
            match self {
                Decoder::Text(decoder) => return decoder.next_other(input, context),
                // Returning the step unchanged avoids a move.
                Decoder::Compact(decoder) => match decoder.database() {
                    Database::FIRST => return decoder.next(input, context),
                    database => return decoder.next(input, context).in_database(database),
                },
                Decoder::MemcachedBinary(decoder) => return decoder.next(input, context),
                Decoder::Resp(decoder) => match decoder.database() {
                    Database::FIRST => return decoder.next_other(input, context),
                    database => return decoder.next_other(input, context).in_database(database),
                },
                Decoder::Http(decoder) => return decoder.next(input, context),
                Decoder::Undecided | Decoder::Login(_) | Decoder::Known(_) => {
                    if let Some(step) = self.begin(input, context) {
                        return step;
                    }
                }
            }
        }
    }

    /// Takes the next step of a new or unauthenticated connection. `None` if `self` has been
    /// replaced by the decoder of the client's protocol.
    #[cold]
    #[inline(never)]
    fn begin<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Option<Step<'b>> {
        let Some(&first) = input.first() else { return Some(Step::Incomplete) };
        let is_chosen = matches!(self, Decoder::Login(decoder) if !decoder.is_undecided());
        let Some(is_redis) = (if is_chosen { Some(false) } else { begins_redis(input) }) else {
            return Some(Step::Incomplete);
        };
        *self = match (&mut *self, first) {
            (Decoder::Login(_), _) if is_redis => login::resp_decoder(),
            (Decoder::Login(decoder), _) => return Some(decoder.next(input, context)),
            (Decoder::Known(user), _) if is_redis => {
                Decoder::of_user(Protocols::Redis, user.clone())
            }
            (_, _) if is_redis => Decoder::Resp(Default::default()),
            (_, memcached_binary::REQUEST_MAGIC) => Decoder::MemcachedBinary(Default::default()),
            (_, 0x82..) => Decoder::Compact(Default::default()),
            (_, _) => Decoder::Text(Default::default()),
        };
        None
    }

    /// Undoes the last step, whose input was not consumed, so that it is decoded again.
    #[inline]
    pub fn undo_step(&mut self) {
        match self {
            Decoder::Resp(decoder) => decoder.undo_step(),
            Decoder::Http(decoder) => decoder.undo_step(),
            Decoder::Compact(decoder) => decoder.undo_step(),
            _ => {}
        }
    }

    /// Whether the connection must be closed without waiting for more input.
    #[inline]
    pub fn has_ended(&self) -> bool {
        matches!(self, Decoder::Http(decoder) if decoder.has_ended())
    }

    /// The database of the connection's requests.
    pub fn database(&self) -> Database {
        match self {
            Decoder::Compact(decoder) => decoder.database(),
            Decoder::Resp(decoder) => decoder.database(),
            _ => Database::FIRST,
        }
    }

    /// Whether the bytes after a streamed data block are the trailer required by the protocol.
    pub fn trailer_is_valid(&self, trailer: &[u8]) -> bool {
        match self {
            Decoder::Text(_) => trailer == b"\r\n",
            // Redis does not check the trailer either.
            Decoder::Resp(_) => true,
            _ => trailer.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_commands_select_redis_and_memcacheds_do_not() {
        for input in ["*1\r\n", "PING\r\n", "S", "Set a b\n", "ping\r\n", "auth secret\n"] {
            assert_eq!(begins_redis(input.as_bytes()), Some(true), "{input}");
        }
        for input in ["get a", "incr a 1", "prepend", "add", "config get cluster", "pings", "\r\n"]
        {
            assert_eq!(begins_redis(input.as_bytes()), Some(false), "{input}");
        }
        for input in ["", "p", "in", "ping"] {
            assert_eq!(begins_redis(input.as_bytes()), None, "{input}");
        }
    }
}
