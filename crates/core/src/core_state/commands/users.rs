//! Handles logins and the ACL commands, and closes connections whose user has changed.
//!
//! A connection keeps the permissions that its user had at login, so no request reads shared state.
//! When the permissions change or the user is removed, the connection is closed, which also ends
//! its subscriptions, watches and blocking commands.

use std::fmt::Display;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use log::Level;

use super::plan::CommandPlan;
use crate::audit::{AuditEvent, AuditLog};
use crate::connection::{Life, List};
use crate::core_state::CoreState;
use crate::mesh::Mesh;
use ringlane_engine::Denied;
use ringlane_io::Token;
use ringlane_protocol::admin_command::AdminReply;
use ringlane_protocol::resp::AclQuery;
use ringlane_protocol::{Decoder, ReplyContext, ReplyForm, is_command};
use ringlane_types::data::DataWriter;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::{Attempt, Credentials, DEFAULT_USER, LoginRefusal, User};

/// Longest list of users in bytes; a longer one is refused.
const LIST_BYTES_MAX: usize = 64 << 10;
const SUBSCRIBER_STAYS: &str = "-ERR a subscriber must RESET before it becomes another user\r\n";
const OVER_QUOTA: &str = "-ERR this user has too many connections or requests\r\n";
const NO_USERS: &str = "ERR this node has no users: start it with --auth-file";

/// A core's part in logins.
#[derive(Default)]
pub(super) struct CoreLogins {
    /// Those whose password is being verified, one per connection.
    waiting: Vec<Login>,
    /// How much news about users and passwords this core has seen.
    news: u64,
    /// The revision of the users that its connections were last compared with.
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

impl CoreState {
    /// Logs a client in if the credentials match a user. Returns `None` if the client has to wait
    /// for their verification.
    pub(super) fn plan_login(
        &mut self,
        index: u32,
        credentials: &Credentials<'_>,
        client_name: Option<&[u8]>,
        form: ReplyForm,
    ) -> Option<CommandPlan> {
        // What one user has subscribed to or tracks must not outlive its rights under the name of another.
        let session = &self.connection_at(index).session;
        if session.has_subscribed()
            && session.user().is_some_and(|user| *user.name != *credentials.user)
        {
            return Some(CommandPlan::Data(SUBSCRIBER_STAYS.into()));
        }
        // One that has gone would not hear whether it was right.
        let (Ok(source), Some(mut logins)) = (self.client_address(index), self.node.logins())
        else {
            return Some(CommandPlan::Reply(AdminReply::LoginRefused));
        };
        let outcome = logins.check(credentials, source, self.now);
        drop(logins);
        let (token, attempt) = (self.connection_at(index).token, credentials.attempt());
        let login = Login { token, attempt, source, client_name: client_name.map(Box::from), form };
        let Some(outcome) = outcome else {
            self.node.verification_wanted.notify_one();
            self.connection_at(index).input.await_node();
            self.node_commands.logins.waiting.push(login);
            return None;
        };
        Some(self.end_login(&login, outcome))
    }

    fn end_login(
        &mut self,
        login: &Login,
        outcome: Result<Arc<User>, LoginRefusal>,
    ) -> CommandPlan {
        self.counters.auth_cmds += 1;
        let refusal = match outcome {
            Ok(user) if self.meter_user(login.token.index, &user).is_err() => {
                LoginRefusal::OverQuota
            }
            Ok(user) => {
                let connection = self.connection_at(login.token.index);
                connection.session.admit(user, login.form, login.client_name.as_deref());
                connection.lists.leave(List::LoggedOut);
                return self.plan_welcome(login.token.index, &ReplyContext::plain(login.form));
            }
            Err(refusal) => refusal,
        };
        self.counters.auth_errors += 1;
        self.node.record_refused_login(&login.attempt.user, login.source, refusal);
        match (refusal, &mut self.connections.at(login.token.index).session.decoder) {
            (LoginRefusal::OverQuota, Decoder::Resp(_)) => {
                return CommandPlan::Data(OVER_QUOTA.into());
            }
            (LoginRefusal::OverQuota, Decoder::Http(decoder)) => decoder.refuse_for_quota(),
            // Else the last password could be tried for without limit.
            (_, Decoder::Http(decoder)) => decoder.forget_password(),
            _ => {}
        }
        CommandPlan::Reply(AdminReply::LoginRefused)
    }

    /// Acts on what other threads have found out about users and passwords since the last turn.
    #[inline]
    pub(crate) fn poll_users(&mut self, mesh: &mut Mesh) {
        let news = self.node.user_news();
        if mem::replace(&mut self.node_commands.logins.news, news) != news {
            self.close_revoked();
            self.reply_verified(mesh);
        }
    }

    #[cold]
    fn close_revoked(&mut self) {
        let Some(logins) = self.node.logins() else { return };
        let revision = logins.revision();
        if mem::replace(&mut self.node_commands.logins.revision, revision) == revision {
            return;
        }
        let is_current =
            |user: &User| logins.users().named(&user.name).is_some_and(|it| **it == *user);
        for index in 0..self.connections.slots() {
            let Some(connection) = self.connections.get_mut(index) else { continue };
            if !connection.session.user().is_none_or(is_current) {
                connection.abort();
                self.ready_lists.mark_dirty(connection);
            } else if let Decoder::Http(decoder) = &mut connection.session.decoder {
                decoder.forget_password();
            }
        }
    }

    #[cold]
    fn reply_verified(&mut self, mesh: &mut Mesh) {
        for login in mem::take(&mut self.node_commands.logins.waiting) {
            if self.connection(login.token).is_none_or(|it| it.life == Life::Aborted) {
                continue;
            }
            let outcome = self.node.logins().and_then(|logins| logins.outcome(&login.attempt));
            match outcome.map(|outcome| self.end_login(&login, outcome)) {
                Some(plan) => {
                    self.carry_out(login.token.index, plan, &ReplyContext::plain(login.form), mesh)
                }
                None => self.node_commands.logins.waiting.push(login),
            }
        }
    }

    /// Counts and logs the requests that this turn has refused.
    pub(crate) fn audit_denials(&mut self) {
        self.counters.access_denials += mem::take(&mut self.engine.denials.count);
        for (Denied { user, command, denial }, count) in self.engine.denials.kept.drain(..) {
            let (name, reason) = (user.name.escape_ascii(), denial.name());
            let line =
                format_args!("refused {command} of user {name}: no permission for the {reason}");
            let fields: [(_, &dyn Display); 3] =
                [("user", &name), ("command", &command), ("reason", &reason)];
            self.node.log_fields(Level::Warn, (LogKind::Denial, &user.name), &fields, line);
            let event = AuditEvent { reason, command, user: user.name.clone() };
            self.node.audit().record(event, count, self.now);
        }
    }

    /// Adds the refusals of the admin port, which has no counters of its own, to those of this core.
    pub(crate) fn count_admin_refusals(&mut self) {
        use std::sync::atomic::Ordering::Relaxed;
        self.counters.auth_errors += self.node.admin_auth_errors.swap(0, Relaxed);
        self.counters.access_denials += self.node.admin_denials.swap(0, Relaxed);
    }

    /// Plans a subcommand of ACL.
    pub(super) fn plan_acl(&mut self, query: AclQuery<'_>, index: u32) -> CommandPlan {
        let mut reply = Vec::new();
        if let Err(error) = self.reply_to_acl(query, index, &mut DataWriter(&mut reply)) {
            reply.clear();
            DataWriter(&mut reply).error(&error);
        }
        CommandPlan::Data(reply)
    }

    fn reply_to_acl(
        &mut self,
        query: AclQuery<'_>,
        index: u32,
        reply: &mut DataWriter<'_>,
    ) -> Result<(), String> {
        self.audit_denials();
        let logins = || self.node.logins().ok_or(NO_USERS);
        match query {
            AclQuery::WhoAmI => {
                let user = self.connections.at(index).session.user();
                reply.bytes(user.map_or(DEFAULT_USER, |user| &user.name));
            }
            AclQuery::Names => list(logins()?.users().names(), reply)?,
            AclQuery::Rules => list(logins()?.users().descriptions(), reply)?,
            AclQuery::Set(name, rules) => {
                logins()?.change(|users| users.set(name, rules, is_command))?;
                self.record_user_changed(name);
                reply.word("OK");
            }
            AclQuery::Delete(names) => {
                let removed: Vec<&[u8]> =
                    logins()?.change(|users| names.filter(|name| users.remove(name)).collect());
                removed.iter().for_each(|name| self.record_user_changed(name));
                reply.integer(removed.len() as i64);
            }
            AclQuery::Log(entries) => self.node.audit().write(entries, self.now, reply),
            AclQuery::ResetLog => {
                *self.node.audit() = AuditLog::default();
                reply.word("OK");
            }
        }
        Ok(())
    }

    fn record_user_changed(&self, name: &[u8]) {
        let shown = name.escape_ascii();
        let line = format_args!(
            "a client changed user {shown}; the change lasts until --auth-file is reloaded"
        );
        self.node.log_fields(Level::Warn, (LogKind::Users, name), &[("user", &shown)], line);
        self.node.announce_user_news();
    }
}

fn list(
    entries: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
    reply: &mut DataWriter<'_>,
) -> Result<(), &'static str> {
    reply.list(entries.len());
    for entry in entries {
        reply.bytes(entry.as_ref());
        if reply.0.len() > LIST_BYTES_MAX {
            return Err("ERR too many users to be listed: look into their file");
        }
    }
    Ok(())
}
