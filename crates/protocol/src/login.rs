//! Decodes the input of unauthenticated connections, on listeners that require authentication.
//!
//! The login decoder accepts only each protocol's login command. After a successful login the
//! protocol's own decoder replaces it, so later requests pay no overhead. The Redis decoder handles
//! both phases itself, since a client can negotiate the protocol version before it logs in. All
//! input from an unauthenticated client must fit into a few kilobytes.
//!
//! | protocol | login command | any other command |
//! | --- | --- | --- |
//! | memcached text | `set KEY FLAGS EXPTIME BYTES` with the value `user password` | error |
//! | classic binary | SASL with the mechanism PLAIN | error and disconnect, except VERSION |
//! | compact binary | HELLO with user and password | error and disconnect |
//! | Redis | AUTH, HELLO | error, except QUIT and RESET |
//! | HTTP | the Authorization header, in every request | 401 |

use std::sync::Arc;

use crate::http::HttpDecoder;
use crate::login_step::LoginStep;
use crate::{Context, Decoder, Protocols, ReplyForm, Step, compact, memcached_binary, resp, text};
use ringlane_types::users::User;

/// The decoder of a connection that has yet to log in.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoginDecoder {
    protocol: LoginProtocol,
    /// The final reply has been issued.
    closing: bool,
    /// The features that a compact client's HELLO has asked for.
    features: u32,
}

#[derive(Clone, Copy, Debug, Default)]
enum LoginProtocol {
    /// No byte has arrived yet.
    #[default]
    Undecided,
    Text,
    MemcachedBinary,
    Compact,
}

impl LoginDecoder {
    /// Takes the next step from `input`, whose first byte is known not to belong to Redis' protocol.
    pub(crate) fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if self.closing {
            return Step::Close;
        }
        let step = match self.protocol {
            LoginProtocol::Undecided => {
                let Some(&first) = input.first() else { return Step::Incomplete };
                self.protocol = match first {
                    memcached_binary::REQUEST_MAGIC => LoginProtocol::MemcachedBinary,
                    0x82.. => LoginProtocol::Compact,
                    _ => LoginProtocol::Text,
                };
                return self.next(input, context);
            }
            LoginProtocol::Text => text::log_in(input),
            LoginProtocol::MemcachedBinary => memcached_binary::log_in(input, context),
            LoginProtocol::Compact => compact::log_in(input, &mut self.features, context),
        };
        match step {
            LoginStep::Step(step) => step,
            LoginStep::Last(reply) => {
                self.closing = true;
                // Leaves the remaining input, so that the caller calls again and gets the close.
                Step::Reply { consumed: 1, reply: crate::ImmediateReply::Bytes(reply), skip: 0 }
            }
        }
    }

    /// Returns the decoder that takes over after the login.
    pub(crate) fn successor(self) -> Decoder {
        match self.protocol {
            LoginProtocol::Undecided => Decoder::Undecided,
            LoginProtocol::Text => Decoder::Text(Default::default()),
            LoginProtocol::MemcachedBinary => Decoder::MemcachedBinary(Default::default()),
            LoginProtocol::Compact => {
                Decoder::Compact(compact::CompactDecoder::with_features(self.features))
            }
        }
    }

    /// Whether the protocol has not been detected yet.
    pub(crate) fn is_undecided(self) -> bool {
        matches!(self.protocol, LoginProtocol::Undecided)
    }
}

impl Decoder {
    /// The decoder of a connection that may speak these protocols, and has to log in if it is `guarded`.
    pub fn of(protocols: Protocols, guarded: bool) -> Self {
        match protocols {
            Protocols::All if guarded => Decoder::Login(Default::default()),
            Protocols::All => Decoder::Undecided,
            Protocols::Redis if guarded => resp_decoder(),
            Protocols::Redis => Decoder::Resp(Default::default()),
            Protocols::Http if guarded => Decoder::Http(HttpDecoder::guarded(false)),
            Protocols::Http => Decoder::Http(Default::default()),
        }
    }

    /// Whether the client has to log in before it may do anything else.
    pub fn is_unauthenticated(&self) -> bool {
        match self {
            Decoder::Login(_) => true,
            Decoder::Resp(decoder) => decoder.is_unauthenticated(),
            Decoder::Http(decoder) => decoder.is_unauthenticated(),
            _ => false,
        }
    }

    /// Admits a client that has sent [`LogIn`](crate::AdminCommand::LogIn). `form` is the form of
    /// the login's reply.
    pub fn admit(&mut self, user: Arc<User>, form: ReplyForm, client_name: Option<&[u8]>) {
        match (&mut *self, form) {
            (Decoder::Login(decoder), _) => *self = decoder.successor(),
            (Decoder::Resp(decoder), ReplyForm::Resp(form)) => {
                decoder.admit(user, form, client_name)
            }
            (Decoder::Http(decoder), _) => decoder.admit(),
            _ => unreachable!("it knows no command that logs in"),
        }
    }

    /// Creates the decoder of a client that was authenticated as `user` before its first byte.
    pub fn of_user(protocols: Protocols, user: Arc<User>) -> Self {
        match protocols {
            Protocols::All => Decoder::Known(user),
            Protocols::Redis => Decoder::Resp(resp::RespDecoder::of_user(user)),
            Protocols::Http => Decoder::Http(HttpDecoder::guarded(true)),
        }
    }
}

/// The Redis decoder for an unauthenticated client.
pub(crate) fn resp_decoder() -> Decoder {
    Decoder::Resp(resp::RespDecoder::guarded())
}

#[cfg(test)]
mod tests;
