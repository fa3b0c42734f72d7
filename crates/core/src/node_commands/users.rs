//! Handles logins, and the connections whose user has changed.
//!
//! A connection has a copy of its user's permissions, so no request reads shared state. When they
//! change, a Redis client gets the new ones. Its connection is closed instead if it subscribes to,
//! tracks, watches or waits for something that it may no longer see. So are the connections of other
//! protocols, and those of a removed user.

use ringlane_types::users::{DEFAULT_USER, IMPLIED_USER};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use super::acl::update_user;
use super::command_plan::CommandPlan;
use super::plan::plan_welcome;
use crate::clients::Clients;
use crate::connection::{Input, Life, List};
use crate::context::CoreContext;
use crate::limits::rate_limiting::RateLimiters;
use crate::node::SharedNode;
use ringlane_io::Token;
use ringlane_protocol::admin_command::AdminReply;
use ringlane_protocol::resp::WRONG_PASSWORD;
use ringlane_protocol::{Decoder, ReplyForm};
use ringlane_types::users::{Attempt, Credentials, LoginRefusal, User};

const SUBSCRIBER_STAYS: &str = "-ERR a subscriber must RESET before it becomes another user\r\n";
const NO_PASSWORD: &str = "-ERR AUTH <password> called without any password configured for the \
    default user. Are you sure your configuration is correct?\r\n";
const OVER_QUOTA: &str = "-ERR this user has too many connections or requests\r\n";

/// A core's login state.
#[derive(Default)]
pub(crate) struct CoreLogins {
    /// Logins whose password is being verified, one per connection.
    waiting: Vec<Login>,
    /// The last value of the node's `user_news` counter that this core has seen.
    news: u64,
    /// The users' revision that this core's connections were last checked against.
    revision: u64,
}

struct Login {
    token: Token,
    attempt: Attempt,
    source: Option<IpAddr>,
    client_name: Option<Box<[u8]>>,
    /// The form of its reply.
    form: ReplyForm,
}

impl CoreLogins {
    /// Logs a client in if the credentials match a user. Returns `None` if the client has to wait
    /// for their verification.
    pub(crate) fn plan_login(
        &mut self,
        cx: &mut CoreContext<'_>,
        rate_limiters: &mut RateLimiters,
        index: u32,
        credentials: &Credentials<'_>,
        client_name: Option<&[u8]>,
        form: ReplyForm,
    ) -> Option<CommandPlan> {
        // Subscriptions and tracking must not pass to another user.
        let session = &cx.clients.at(index).session;
        if session.is_listening()
            && session.user().is_some_and(|user| *user.name != *credentials.user)
        {
            return Some(CommandPlan::Data(SUBSCRIBER_STAYS.into()));
        }
        // A disconnected client could not receive the outcome, so skip the check.
        let Ok(source) = cx.clients.at(index).source_ip() else {
            return Some(CommandPlan::Reply(AdminReply::LoginRefused));
        };
        let user = match credentials.user {
            IMPLIED_USER if !cx.node.requires_login() => {
                return Some(CommandPlan::Data(NO_PASSWORD.into()));
            }
            IMPLIED_USER => DEFAULT_USER,
            user => user,
        };
        let credentials = &Credentials { user, ..*credentials };
        let outcome = cx.node.logins().check(credentials, source, cx.now);
        let is_throttled = matches!(outcome, Some(Err(LoginRefusal::TooMany)));
        let outcome = outcome.filter(|_| is_throttled || !cx.node.holds_logins());
        let (token, attempt) = (cx.clients.at(index).token, credentials.attempt());
        let login = Login { token, attempt, source, client_name: client_name.map(Box::from), form };
        let Some(outcome) = outcome else {
            cx.node.verification_wanted.notify_one();
            cx.clients.at(index).input.await_node();
            self.waiting.push(login);
            return None;
        };
        Some(end_login(cx, rate_limiters, &login, outcome))
    }

    /// Whether other threads have changed users or verified passwords since the last call.
    #[inline]
    pub(crate) fn take_news(&mut self, node: &SharedNode) -> bool {
        let news = node.user_news();
        mem::replace(&mut self.news, news) != news
    }

    /// Makes the next turn look at the waiting logins again. A starting node's hold ends without any news.
    pub(crate) fn review_waiting(&mut self) {
        self.news = self.news.wrapping_sub(u64::from(!self.waiting.is_empty()));
    }

    /// Updates or closes the connections whose user has changed.
    #[cold]
    pub(crate) fn apply_changed_users(&mut self, clients: &mut Clients, node: &SharedNode) {
        let logins = node.logins();
        let revision = logins.revision();
        if mem::replace(&mut self.revision, revision) == revision {
            return;
        }
        clients.abort_where(|connection| {
            // A client that has revoked its own user is closed after the reply.
            if connection.life == Life::Draining && connection.input == Input::AwaitingNode {
                return false;
            }
            let is_revoked = !update_user(connection, logins.users());
            if !is_revoked && let Decoder::Http(decoder) = &mut connection.session.decoder {
                decoder.forget_password();
            }
            is_revoked
        });
    }

    /// Ends the logins whose password has been verified. Returns the slot of each, with the form
    /// and the plan of its reply.
    #[cold]
    pub(crate) fn take_verified(
        &mut self,
        cx: &mut CoreContext<'_>,
        rate_limiters: &mut RateLimiters,
    ) -> Vec<(u32, ReplyForm, CommandPlan)> {
        let mut ended = Vec::new();
        if cx.node.holds_logins() {
            return ended;
        }
        for login in mem::take(&mut self.waiting) {
            if cx.clients.named(login.token).is_none_or(|it| it.life == Life::Aborted) {
                continue;
            }
            let outcome = cx.node.logins().outcome(&login.attempt);
            match outcome.map(|outcome| end_login(cx, rate_limiters, &login, outcome)) {
                Some(plan) => ended.push((login.token.index, login.form, plan)),
                None => self.waiting.push(login),
            }
        }
        ended
    }
}

fn end_login(
    cx: &mut CoreContext<'_>,
    rate_limiters: &mut RateLimiters,
    login: &Login,
    outcome: Result<Arc<User>, LoginRefusal>,
) -> CommandPlan {
    cx.clients.counters.auth_cmds += 1;
    let refusal = match outcome {
        Ok(user) if rate_limiters.meter_user(cx, login.token.index, &user).is_err() => {
            LoginRefusal::OverQuota
        }
        Ok(user) => {
            cx.engine.check_rights();
            let connection = cx.clients.at(login.token.index);
            connection.session.admit(user, login.form, login.client_name.as_deref());
            connection.lists.leave(List::LoggedOut);
            return plan_welcome(cx, login.token.index, login.form);
        }
        Err(refusal) => refusal,
    };
    cx.clients.counters.auth_errors += 1;
    cx.node.record_refused_login(&login.attempt.user, login.source, refusal);
    match (refusal, &mut cx.clients.at(login.token.index).session.decoder) {
        (LoginRefusal::OverQuota, Decoder::Resp(_)) => {
            return CommandPlan::Data(OVER_QUOTA.into());
        }
        // As data, the error is counted.
        (_, Decoder::Resp(_)) => return CommandPlan::data(|data| data.error(WRONG_PASSWORD)),
        (LoginRefusal::OverQuota, Decoder::Http(decoder)) => decoder.refuse_for_quota(),
        // Otherwise a client could make unlimited guesses at the last password.
        (_, Decoder::Http(decoder)) => decoder.forget_password(),
        _ => {}
    }
    CommandPlan::Reply(AdminReply::LoginRefused)
}

/// Logs in a client before its first request, as the first user that matches one of the
/// client's verified names.
pub(crate) fn begin_as<'n>(
    cx: &mut CoreContext<'_>,
    rate_limiters: &mut RateLimiters,
    index: u32,
    names: impl IntoIterator<Item = &'n [u8]>,
) {
    let user = |name| cx.node.logins().users().named(name).cloned();
    if let Some(user) = names.into_iter().find_map(user) {
        if rate_limiters.meter_user(cx, index, &user).is_err() {
            cx.clients.mark_dirty(index);
            return cx.clients.at(index).life.advance(Life::Draining);
        }
        let connection = cx.clients.at(index);
        connection.session.begin_as(user, connection.listener.protocols);
    }
}
