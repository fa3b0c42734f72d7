//! Authentication in the Redis protocol: AUTH, and HELLO with the AUTH option.

use ringlane_types::users::IMPLIED_USER;
use std::sync::Arc;

use super::arrival::{is_overlong, word_count, word_length};
use super::invocation::Invocation;
use super::{Decoded, Facts, Mode, RespDecoder};
use crate::resp::options::SYNTAX;
use crate::resp::{RespCommand, RespForm};
use crate::{AdminCommand, Limits, Step};
use ringlane_types::users::{Credentials, DEFAULT_USER, User};

pub(super) const UNAUTHENTICATED: &str = "NOAUTH Authentication required.";
pub(super) const HELLO_UNAUTHENTICATED: &str = "NOAUTH HELLO must be called with the client already \
    authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and \
    select the RESP protocol version at the same time";

/// Maximum number of arguments, and bytes per argument, in an unauthenticated client's command, as
/// in Redis.
const UNAUTHENTICATED_WORDS_MAX: usize = 10;
const UNAUTHENTICATED_WORD_BYTES_MAX: usize = 16 << 10;
/// Maximum bytes of an unauthenticated client's command, inline or not.
pub(super) const UNAUTHENTICATED_BYTES_MAX: usize = UNAUTHENTICATED_WORD_BYTES_MAX + 1024;

/// Rejects a command that is too long for an unauthenticated client, in Redis' wording.
#[cold]
pub(super) fn check_unauthenticated(input: &[u8], limits: &Limits) -> Result<(), &'static str> {
    const WORDS: &str = "ERR Protocol error: unauthenticated multibulk length";
    const BYTES: &str = "ERR Protocol error: unauthenticated bulk length";
    if is_overlong(input) {
        return Err(WORDS);
    }
    // The regular parser detects any other malformed input.
    let Ok(Some((words, mut at))) = word_count(input, limits.words_max) else { return Ok(()) };
    if words > UNAUTHENTICATED_WORDS_MAX {
        return Err(WORDS);
    }
    for _ in 0..words {
        let Some(rest @ [b'$', ..]) = input.get(at..) else { break };
        if is_overlong(rest) {
            return Err(BYTES);
        }
        let Ok(Some((bytes, line))) = word_length(rest) else { break };
        at += line + bytes + 2;
        if bytes > UNAUTHENTICATED_WORD_BYTES_MAX || at > UNAUTHENTICATED_BYTES_MAX {
            return Err(BYTES);
        }
    }
    Ok(())
}

impl RespDecoder {
    /// Completes a successful login. `form` is the reply form of the login command.
    pub(crate) fn admit(&mut self, user: Arc<User>, form: RespForm, client_name: Option<&[u8]>) {
        if self.mode == Mode::Unauthenticated {
            self.mode = Mode::Any;
        }
        self.about.get_or_insert_default().user = Some(user);
        if form.command == RespCommand::Hello {
            self.greet(form.version3, client_name);
        }
    }

    /// Replaces the user that is logged in, if any, by its successor with other permissions.
    pub fn update_user(&mut self, user: &Arc<User>) {
        let former = self.about.as_mut().and_then(|about| about.user.as_mut());
        if let Some(former) = former.filter(|former| !Arc::ptr_eq(former, user)) {
            *former = Arc::clone(user);
        }
    }

    /// `AUTH [user] password`
    pub(super) fn auth<'b>(&self, call: &Invocation<'b, '_>) -> Decoded<'b> {
        let mut words = call.arguments;
        let credentials = match (words.next(), words.next(), words.next()) {
            (Some(user), Some(password), None) => Credentials { user, password },
            (Some(password), None, _) => Credentials { user: DEFAULT_USER, password },
            _ => return Err(SYNTAX),
        };
        if self.is_guarded() {
            return Ok(call.log_in(credentials, None));
        }
        if self.about.as_ref().is_some_and(|about| about.is_certified) {
            return Err("ERR the certificate of this connection has logged it in already".into());
        }
        let user = if call.arguments.count() == 1 { IMPLIED_USER } else { credentials.user };
        Ok(call.log_in(Credentials { user, ..credentials }, None))
    }

    /// Applies HELLO's protocol version and client name.
    pub(super) fn greet(&mut self, version3: bool, client_name: Option<&[u8]>) {
        self.facts.set(Facts::VERSION3, version3);
        self.record_subscriptions(self.mode != Mode::Any);
        if let Some(name) = client_name {
            self.about.get_or_insert_default().name = name.to_vec();
        }
    }
}

impl<'b> Invocation<'b, '_> {
    pub(super) fn log_in(
        &self,
        credentials: Credentials<'b>,
        client_name: Option<&'b [u8]>,
    ) -> Step<'b> {
        self.admin(AdminCommand::LogIn { credentials, client_name })
    }
}
