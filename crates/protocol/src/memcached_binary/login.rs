//! Authentication in the classic memcached binary protocol: SASL with the mechanism PLAIN.
//!
//! ```text
//! SASL_LIST                                        ->  "PLAIN"
//! SASL_AUTH "PLAIN", "\\0user\\0password"            ->  "Authenticated", or Auth failure
//! ```
//!
//! A client that sends no data with SASL_AUTH is asked to continue, and sends its credentials with
//! SASL_STEP.

use super::decode::{error_packet, packet_bytes};
use super::{HEADER_BYTES, MemcachedBinaryForm, REQUEST_MAGIC, Status, opcode};
use crate::login_step::{LOGIN_BYTES_MAX, LoginStep};
use crate::{AdminCommand, Context, ImmediateReply, ReplyContext, ReplyForm, Step};
use ringlane_types::users::Credentials;

/// The only mechanism.
const PLAIN: &[u8] = b"PLAIN";

/// Takes the next step of a connection that has yet to log in.
pub(crate) fn log_in<'b>(input: &'b [u8], context: &Context<'b>) -> LoginStep<'b> {
    if input.first().is_some_and(|&magic| magic != REQUEST_MAGIC) {
        return LoginStep::Step(Step::Close);
    }
    let Some(header) = input.first_chunk::<HEADER_BYTES>() else {
        return LoginStep::Step(Step::Incomplete);
    };
    let form = MemcachedBinaryForm {
        opcode: header[1],
        opaque: [header[12], header[13], header[14], header[15]],
    };
    let key_bytes = u16::from_be_bytes([header[2], header[3]]) as usize;
    let body_bytes = u32::from_be_bytes([header[8], header[9], header[10], header[11]]) as usize;
    let is_sasl = matches!(form.opcode, opcode::SASL_AUTH | opcode::SASL_STEP);
    let is_known = match form.opcode {
        opcode::SASL_LIST | opcode::VERSION => body_bytes == 0,
        _ => is_sasl && header[4] == 0 && (key_bytes..=LOGIN_BYTES_MAX).contains(&body_bytes),
    };
    if !is_known {
        return LoginStep::Last(error_packet(form, Status::AuthError, context));
    }
    let Some(body) = input[HEADER_BYTES..].get(..body_bytes) else {
        return LoginStep::Step(Step::Incomplete);
    };
    let consumed = HEADER_BYTES + body_bytes;
    let reply = |packet| Step::Reply { consumed, reply: ImmediateReply::Bytes(packet), skip: 0 };
    let (mechanism, message) = body.split_at(key_bytes);
    LoginStep::Step(match form.opcode {
        opcode::VERSION => {
            reply(packet_bytes(form, Status::Success, crate::VERSION.as_bytes(), context))
        }
        opcode::SASL_LIST => reply(packet_bytes(form, Status::Success, PLAIN, context)),
        _ if mechanism == PLAIN && message.is_empty() => {
            reply(packet_bytes(form, Status::AuthContinue, b"", context))
        }
        _ => match plain(message).filter(|_| mechanism == PLAIN) {
            None => reply(error_packet(form, Status::AuthError, context)),
            Some(credentials) => Step::Admin {
                consumed,
                command: AdminCommand::LogIn { credentials, client_name: None },
                reply_context: ReplyContext::plain(ReplyForm::MemcachedBinary(form)),
            },
        },
    })
}

/// Parses `[authzid] NUL user NUL password`. A user cannot act on behalf of another user.
fn plain(message: &[u8]) -> Option<Credentials<'_>> {
    let mut parts = message.splitn(3, |&byte| byte == 0);
    let (acts_as, user, password) = (parts.next()?, parts.next()?, parts.next()?);
    (acts_as.is_empty() || acts_as == user).then_some(Credentials { user, password })
}
