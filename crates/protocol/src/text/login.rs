//! Authentication in the memcached text protocol: a `set` of any key, whose value is a user name
//! and a password.
//!
//! The password is everything after the first space of the value. memcached 1.6.18 ends the
//! password at the next space; later releases do not. Rejected alternative: one error line for
//! several invalid commands, which memcached sends when the commands arrive together.

use super::line::{Line, Tokens};
use super::{TextForm, reply};
use crate::login_step::{LOGIN_BYTES_MAX, LoginStep};
use crate::{AdminCommand, MemcachedCommand, ReplyContext, ReplyForm, Step, numbers};
use ringlane_types::users::Credentials;

/// Longest line, as in memcached.
const LINE_BYTES_MAX: usize = 2048;

// memcached's wording.
const UNAUTHENTICATED: &[u8] = b"CLIENT_ERROR unauthenticated\r\n";
const TOO_LONG: &[u8] = b"CLIENT_ERROR auth token too long\r\n";
const WRONG_END: &[u8] = b"CLIENT_ERROR bad command line termination\r\n";
const WRONG_FORMAT: &[u8] = b"CLIENT_ERROR bad authentication token format\r\n";

/// Takes the next step of a connection that has yet to log in.
pub(crate) fn log_in(input: &[u8]) -> LoginStep<'_> {
    let Some(newline) = memchr::memchr(b'\n', &input[..input.len().min(LINE_BYTES_MAX)]) else {
        let is_too_long = input.len() >= LINE_BYTES_MAX;
        return LoginStep::Step(if is_too_long { Step::Close } else { Step::Incomplete });
    };
    let line = Line::new(input, newline);
    let mut tokens = Tokens::new(line.text);
    let is_set = tokens.next() == Some(b"set");
    let Some(value_bytes) = tokens.nth(3).and_then(numbers::strict_u32).filter(|_| is_set) else {
        return LoginStep::Step(reply(line, UNAUTHENTICATED));
    };
    let value_bytes = value_bytes as usize;
    if value_bytes > LOGIN_BYTES_MAX {
        return LoginStep::Last(TOO_LONG);
    }
    let Some(block) = input[line.bytes..].get(..value_bytes + 2) else {
        return LoginStep::Step(Step::Incomplete);
    };
    let (value, end) = block.split_at(value_bytes);
    let whole = Line { bytes: line.bytes + block.len(), ..line };
    LoginStep::Step(match memchr::memchr(b' ', value) {
        _ if end != b"\r\n" => reply(whole, WRONG_END),
        None => reply(whole, WRONG_FORMAT),
        Some(space) => Step::Admin {
            consumed: whole.bytes,
            command: AdminCommand::LogIn {
                credentials: Credentials { user: &value[..space], password: &value[space + 1..] },
                client_name: None,
            },
            // `noreply` is ignored.
            reply_context: ReplyContext::plain(ReplyForm::Text(TextForm::line(
                MemcachedCommand::Set,
                false,
            ))),
        },
    })
}
