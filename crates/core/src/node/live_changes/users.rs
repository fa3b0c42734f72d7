//! The changes of users.

use std::time::Duration;

use log::Level;

use super::{ChangeTicket, USER_PARTS};
use crate::node::SharedNode;
use ringlane_protocol::is_command;
use ringlane_shared::register::{Change, Register, Subject};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;
use ringlane_types::users::{DEFAULT_USER, UserPart, Users};

/// Maximum deleted users that are remembered, besides those of the file. The oldest are forgotten.
const DELETED_MAX: usize = 4096;
/// For this long, a client may repeat at this node a removal that it has sent to another.
const REPEAT_TIME: Duration = Duration::from_secs(60);

fn subject(name: &[u8], part: UserPart) -> Subject {
    Subject::new(USER_PARTS[part as usize], name)
}

impl SharedNode {
    /// `ACL SETUSER`.
    ///
    /// # Errors
    /// An error for the client.
    pub(crate) fn set_user<'r>(
        &self,
        name: &[u8],
        rules: impl Iterator<Item = &'r [u8]> + Clone,
    ) -> Result<Option<ChangeTicket>, String> {
        let (outcome, ticket) = self.record_changes(|register| -> Result<(), String> {
            let mut logins = self.logins();
            let is_new = logins.users().describe(name).is_none();
            let outcome = logins.change(|users| users.set(name, rules.clone(), is_command));
            if outcome.is_err() && self.take_repeat(register, &subject(name, UserPart::Passwords)) {
                let is_due = |rule: &&[u8]| !logins.users().removes_absent_password(name, rule);
                let due = Vec::from_iter(rules.clone().filter(is_due));
                logins.change(|users| users.set(name, due.into_iter(), is_command))?;
            } else {
                outcome?;
            }
            let is_set = |part: UserPart| is_new || rules.clone().any(|rule| part.is_set_by(rule));
            self.record_user(register, logins.users(), name, is_set);
            Ok(())
        });
        outcome?;
        self.announce_user(name, "a client");
        Ok(ticket)
    }

    /// `ACL DELUSER`. Returns the number of users that have existed.
    pub(crate) fn delete_users<'n>(
        &self,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> (usize, Option<ChangeTicket>) {
        self.record_changes(|register| {
            let mut count = 0;
            for name in names {
                if self.logins().change(|users| users.remove(name)) {
                    count += 1;
                    self.record_user(register, self.logins().users(), name, |_| true);
                    self.announce_user(name, "a client");
                } else if self.take_repeat(register, &subject(name, UserPart::State)) {
                    count += 1;
                }
            }
            self.forget_deleted_users(register);
            count
        })
    }

    /// Replaces the users by those of the reloaded file. The users that clients have changed get the file's
    /// state on all nodes.
    pub fn load_users(&self, users: Users) {
        // Cores wait for the locks, so the old users are freed outside them.
        let _old = self.record_changes(|register| {
            let changed = register.of_kind(USER_PARTS[0]).map(|(it, _)| it.name.clone());
            let is_overridden = |name: &[u8]| {
                UserPart::ALL.iter().any(|part| register.overrides_file(&subject(name, *part)))
            };
            for name in Vec::from_iter(changed.filter(|name| is_overridden(name))) {
                for part in UserPart::ALL {
                    let change =
                        Change { is_from_file: true, ..self.change_to(users.part(&name, part)) };
                    register.record(subject(&name, part), change);
                }
            }
            self.logins().replace(users)
        });
        self.announce_user_news();
    }

    /// Records the parts of a user that a client has set. The others follow with the lowest stamp, if
    /// the other nodes may lack them.
    fn record_user(
        &self,
        register: &mut Register,
        users: &Users,
        name: &[u8],
        is_set: impl Fn(UserPart) -> bool,
    ) {
        for part in UserPart::ALL.into_iter().filter(|_| self.shares_user(name)) {
            let change = self.change_to(users.part(name, part));
            if is_set(part) {
                register.record(subject(name, part), change);
            } else if !register.overrides_file(&subject(name, part)) {
                register.record(subject(name, part), Change { stamp: 0, ..change });
            }
        }
    }

    /// A node without users stays open, and opens no other.
    fn shares_user(&self, name: &[u8]) -> bool {
        self.config.cluster.is_some() && (name != DEFAULT_USER || self.config.auth_file.is_some())
    }

    /// Whether another node has just changed `subject`. True only once, so that a program can still send
    /// its command to every node.
    fn take_repeat(&self, register: &mut Register, subject: &Subject) -> bool {
        register.get_mut(subject).is_some_and(|entry| {
            let age = self.clock.now().since(Instant::from_millis(entry.change.stamp));
            age < REPEAT_TIME && std::mem::take(&mut entry.is_foreign)
        })
    }

    /// Applies the recorded parts of a user, once all have arrived.
    pub(super) fn adopt_user(&self, register: &Register, name: &[u8]) -> Result<(), String> {
        let value = |part| register.get(&subject(name, part)).map(|it| &it.change.value[..]);
        let [Some(state), Some(passwords), Some(rights)] = UserPart::ALL.map(value) else {
            return Ok(());
        };
        if self.shares_user(name) {
            let mut logins = self.logins();
            let assembled = logins.change(|users| users.assemble(name, [state, passwords, rights]));
            assembled.map_err(|_| format!("user {} is malformed", name.escape_ascii()))?;
            // Only a node with a users file has the thread that verifies them.
            if self.config.auth_file.is_none() {
                logins.change(|users| users.drop_slow_hashes(name));
            }
            drop(logins);
            self.announce_user(name, "another node");
        }
        Ok(())
    }

    pub(super) fn forget_deleted_users(&self, register: &mut Register) {
        let listed = self.config.auth_file.as_ref().map(|file| &file.users);
        let deleted = register.of_kind(USER_PARTS[0]).filter(|(user, entry)| {
            entry.change.value.is_empty()
                && listed.is_none_or(|it| it.describe(&user.name).is_none())
        });
        let mut deleted = Vec::from_iter(deleted.map(|(user, it)| (it.change.stamp, &user.name)));
        let excess = deleted.len().saturating_sub(DELETED_MAX);
        if excess > 0 {
            deleted.select_nth_unstable(excess);
            for name in Vec::from_iter(deleted[..excess].iter().map(|(_, name)| name.to_vec())) {
                UserPart::ALL.iter().for_each(|part| register.remove(&subject(&name, *part)));
            }
        }
    }

    fn announce_user(&self, name: &[u8], by: &str) {
        let shown = name.escape_ascii();
        let end =
            if self.config.cluster.is_some() { "a restart of all nodes" } else { "a restart" };
        let line = format_args!(
            "{by} changed user {shown}; the change lasts until {end} or a reload of --auth-file"
        );
        self.log_fields(Level::Warn, LogKind::Users, name, &[("user", &shown)], line);
        let is_default_open = self.logins().users().open_default().is_some();
        self.record_users_changed(is_default_open);
    }
}
