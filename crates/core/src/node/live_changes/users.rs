//! The changes of users.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use log::Level;

use super::{ChangeTicket, JOIN_TIME, Joining, USER_PARTS};
use crate::node::SharedNode;
use ringlane_protocol::is_command;
use ringlane_shared::register::{Change, Register, Subject};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;
use ringlane_types::users::{DEFAULT_USER, UserPart, Users, check_name};
use ringlane_types::wire::CodecError;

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
            if let Err(error) = logins.change(|users| users.set(name, rules.clone(), is_command)) {
                let passwords = self.take_repeat(register, &subject(name, UserPart::Passwords));
                let mut former = Users::default();
                let _ = former.assemble(name, [&[1], &passwords.ok_or(error)?, b""]);
                let is_done = |rule: &&[u8]| {
                    logins.users().removes_absent_password(name, rule)
                        && !former.removes_absent_password(name, rule)
                };
                let due = Vec::from_iter(rules.clone().filter(|rule| !is_done(rule)));
                logins.change(|users| users.set(name, due.into_iter(), is_command))?;
            }
            let is_set = |part: &UserPart| is_new || rules.clone().any(|rule| part.is_set_by(rule));
            self.record_user(
                register,
                logins.users(),
                name,
                UserPart::ALL.into_iter().filter(is_set),
            );
            Ok(())
        });
        outcome?;
        self.announce_user(name, "a client");
        self.check_joined().map(|()| ticket)
    }

    /// `ACL DELUSER`. Returns the number of users that have existed.
    ///
    /// # Errors
    /// An error for the client.
    pub(crate) fn delete_users<'n>(
        &self,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<(usize, Option<ChangeTicket>), String> {
        let outcome = self.record_changes(|register| {
            let mut count = 0;
            for name in names {
                let state = subject(name, UserPart::State);
                let has_existed = self.logins().change(|users| users.remove(name));
                if has_existed {
                    self.announce_user(name, "a client");
                }
                let is_repeat = !has_existed
                    && self.take_repeat(register, &state).is_some_and(|it| !it.is_empty());
                count += usize::from(has_existed || is_repeat);
                // The file of another node may have a user that this one lacks.
                if has_existed || check_name(name).is_ok() && !register.overrides_file(&state) {
                    self.record_user(
                        register,
                        self.logins().users(),
                        name,
                        UserPart::ALL.into_iter(),
                    );
                }
            }
            self.forget_deleted_users(register);
            count
        });
        self.check_joined().map(|()| outcome)
    }

    /// Replaces the users by those of the reloaded file. What clients have changed gets the file's state
    /// on all nodes. If the file has replaced a `former` one by itself, that concerns only the users that
    /// differ between the two.
    pub fn load_users(&self, mut users: Users, former: Option<&Users>) -> Option<ChangeTicket> {
        // Cores wait for the locks, so the old users are freed outside them.
        let (_old, ticket) = self.record_changes(|register| {
            let changed = USER_PARTS.into_iter().flat_map(|kind| register.of_kind(kind));
            let changed = changed.filter(|(_, entry)| !entry.change.is_from_file);
            for name in BTreeSet::from_iter(changed.map(|(it, _)| it.name.clone())) {
                let parts_in = |users: &Users| UserPart::ALL.map(|part| users.part(&name, part));
                if former.is_some_and(|former| parts_in(former) == parts_in(&users)) {
                    let _ = override_user(&mut users, &name, register, None);
                    continue;
                }
                for part in UserPart::ALL {
                    let value = users.part(&name, part);
                    if register.overrides_file(&subject(&name, part)) {
                        register.record(
                            subject(&name, part),
                            Change { is_from_file: true, ..self.change_to(value) },
                        );
                    }
                }
            }
            self.logins().replace(users)
        });
        self.announce_user_news();
        ticket
    }

    /// Records the `parts` of a user that a client has set.
    fn record_user(
        &self,
        register: &mut Register,
        users: &Users,
        name: &[u8],
        parts: impl Iterator<Item = UserPart>,
    ) {
        for part in parts.filter(|_| self.shares_user(name) && self.check_joined().is_ok()) {
            let change = self.change_to(users.part(name, part));
            // A node that has heard of no change must not overrule one.
            let stamp = if self.joining.is_done.load(SeqCst) { change.stamp } else { 0 };
            register.record(subject(name, part), Change { stamp, ..change });
        }
    }

    /// A node that returns to a cluster may have users that were disabled meanwhile. What it is asked
    /// before it knows must not spread.
    fn check_joined(&self) -> Result<(), String> {
        let Joining { is_done, is_new, .. } = &self.joining;
        if self.config.cluster.is_none() || is_done.load(SeqCst) || is_new.load(SeqCst) {
            return Ok(());
        }
        let but = "it has yet to rejoin its cluster, and no other node gets it: repeat it later";
        Err(format!("ERR this node has made the change, but {but}"))
    }

    /// Whether logins wait, because this node has just started and may not know of a disabled user yet.
    pub(crate) fn holds_logins(&self) -> bool {
        self.config.cluster.is_some()
            && !self.joining.is_done.load(SeqCst)
            && self.clock.uptime() < JOIN_TIME
    }

    /// Whether the writes that wait for this node to join may come from a user who has turned out to be disabled.
    pub(crate) fn has_outdated_logins(&self) -> bool {
        self.requires_login() && self.joining.has_changed_users.load(SeqCst)
    }

    /// A node without users stays open, and opens no other.
    fn shares_user(&self, name: &[u8]) -> bool {
        self.config.cluster.is_some() && (name != DEFAULT_USER || self.config.auth_file.is_some())
    }

    /// The former value of `subject`, if another node has just changed it. It is returned only once, so that
    /// a program can still send its command to every node.
    fn take_repeat(&self, register: &mut Register, subject: &Subject) -> Option<Vec<u8>> {
        let entry = register.get_mut(subject)?;
        let age = self.clock.now().since(Instant::from_millis(entry.change.stamp));
        entry.replaced.take().filter(|_| age < REPEAT_TIME)
    }

    /// Applies the new parts of a user that have arrived together.
    pub(super) fn adopt_user(
        &self,
        register: &mut Register,
        name: &[u8],
        new: &[Subject],
    ) -> Result<(), String> {
        if !self.shares_user(name) {
            return Ok(());
        }
        let mut logins = self.logins();
        for part in UserPart::ALL.into_iter().filter(|part| new.contains(&subject(name, *part))) {
            let former = logins.users().part(name, part);
            let entry = register.get_mut(&subject(name, part));
            if let Some(entry) = entry.filter(|it| it.change.value != former) {
                entry.replaced = Some(former);
            }
        }
        let outcome = logins.change(|users| override_user(users, name, register, Some(new)));
        outcome.map_err(|_| format!("user {} is malformed", name.escape_ascii()))?;
        // Only a node with a users file has the thread that verifies them.
        if self.config.auth_file.is_none() {
            logins.change(|users| users.drop_slow_hashes(name));
        }
        drop(logins);
        self.joining.has_changed_users.fetch_or(!self.joining.is_done.load(SeqCst), SeqCst);
        self.announce_user(name, "another node");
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

/// Gives a user the parts that clients have set, and those that are `new` from another node's file.
fn override_user(
    users: &mut Users,
    name: &[u8],
    register: &Register,
    new: Option<&[Subject]>,
) -> Result<(), CodecError> {
    let parts = UserPart::ALL.map(|part| {
        let subject = subject(name, part);
        let applies =
            register.overrides_file(&subject) || new.is_some_and(|it| it.contains(&subject));
        let entry = register.get(&subject).filter(|_| applies);
        entry.map_or_else(|| users.part(name, part), |it| it.change.value.clone())
    });
    users.assemble(name, parts.each_ref().map(Vec::as_slice))
}
