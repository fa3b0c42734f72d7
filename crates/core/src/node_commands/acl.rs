//! The ACL commands, and the counting and logging of denied requests.

use ringlane_protocol::resp::dry_run;
use ringlane_types::users::{User, Users};
use std::fmt::Display;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use log::Level;

use super::command_plan::CommandPlan;
use crate::clients::Clients;
use crate::connection::{Connection, Life, List};
use crate::context::CoreContext;
use crate::node::SharedNode;
use crate::node::audit::AuditEvent;
use crate::node::live_changes::ChangeTicket;
use ringlane_engine::Denied;
use ringlane_protocol::resp::{AclQuery, RespCommand};
use ringlane_protocol::{Decoder, is_command};
use ringlane_types::data::DataWriter;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::DEFAULT_USER;

pub(crate) mod users_file;

/// Longest list of users in bytes; a longer one is refused.
const LIST_BYTES_MAX: usize = 64 << 10;

/// Plans a subcommand of ACL.
pub(super) fn plan_acl(cx: &mut CoreContext<'_>, query: AclQuery<'_>, index: u32) -> CommandPlan {
    let mut reply = Vec::new();
    let ticket =
        reply_to_acl(cx, query, index, &mut DataWriter(&mut reply)).unwrap_or_else(|error| {
            reply.clear();
            DataWriter(&mut reply).error(&error);
            None
        });
    // The other connections get their changes in the next turn.
    let connection = cx.clients.at(index);
    if !update_user(connection, cx.node.logins().users()) {
        connection.life.advance(Life::Draining);
    }
    CommandPlan::after_change(ticket, reply)
}

/// Returns the ticket of a change that concerns other nodes.
fn reply_to_acl(
    cx: &mut CoreContext<'_>,
    query: AclQuery<'_>,
    index: u32,
    reply: &mut DataWriter<'_>,
) -> Result<Option<ChangeTicket>, String> {
    audit_denials(cx);
    match query {
        AclQuery::WhoAmI => {
            let user = cx.clients.at(index).session.user();
            reply.bytes(user.map_or(DEFAULT_USER, |user| &user.name));
        }
        AclQuery::Names => list(cx.node.logins().users().names(), reply)?,
        AclQuery::Rules => list(cx.node.logins().users().descriptions(), reply)?,
        AclQuery::Set(name, rules) => {
            reply.word("OK");
            return set_user(cx.node, name, rules);
        }
        AclQuery::Delete(names)
            if cx.node.config.auth_file.is_none() && { names }.any(|it| it == DEFAULT_USER) =>
        {
            return Err("ERR The 'default' user cannot be removed".into());
        }
        AclQuery::Get(name) => write_user(cx.node.logins().users(), name, reply),
        AclQuery::DryRun(name, words) => {
            let (logins, shown) = (cx.node.logins(), name[..name.len().min(255)].escape_ascii());
            let (user, _) =
                logins.users().describe(name).ok_or(format!("ERR User '{shown}' not found"))?;
            match dry_run(user.rights(), words)? {
                Some(why) => reply.bytes(format!("User {shown} {why}").as_bytes()),
                None => reply.word("OK"),
            }
        }
        AclQuery::Password(bits) => {
            let word = |_| format!("{:016x}", cx.node.host.random());
            let digits: String = (0..bits.div_ceil(64)).map(word).collect();
            reply.bytes(&digits.as_bytes()[..bits.div_ceil(4)]);
        }
        AclQuery::Delete(names) => {
            let (count, ticket) = cx.node.delete_users(names)?;
            reply.integer(count as i64);
            return Ok(ticket);
        }
        AclQuery::Log(entries) => cx.node.whole_acl_log().write(entries, cx.now, reply),
        AclQuery::ResetLog => {
            reply.word("OK");
            return Ok(cx.node.reset_acl_log());
        }
    }
    Ok(None)
}

fn write_user(users: &Users, name: &[u8], reply: &mut DataWriter<'_>) {
    let Some((user, flags)) = users.describe(name) else { return reply.null() };
    let rules = user.rights().to_string();
    reply.map(6);
    reply.bytes(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bytes(flag.as_bytes()));
    reply.bytes(b"passwords");
    let digests = users.password_digests(name);
    reply.list(digests.len());
    digests.iter().for_each(|digest| reply.bytes(digest.as_bytes()));
    for (field, signs) in [("commands", ['+', '-']), ("keys", ['~', '%']), ("channels", ['&'; 2])] {
        let rules: Vec<_> = rules.split(' ').filter(|rule| rule.starts_with(signs)).collect();
        reply.bytes(field.as_bytes());
        reply.bytes(rules.join(" ").as_bytes());
    }
    reply.bytes(b"selectors");
    reply.list(0);
}

fn set_user<'r>(
    node: &SharedNode,
    name: &[u8],
    rules: impl Iterator<Item = &'r [u8]> + Clone,
) -> Result<Option<ChangeTicket>, String> {
    if name == DEFAULT_USER && node.config.auth_file.is_none() {
        // Clients that have not logged in have no permissions to restrict.
        let mut trial = node.logins().users().clone();
        trial.set(name, rules.clone(), is_command)?;
        if trial.open_default().is_some_and(|user| user.limited_rights().is_some()) {
            return Err("ERR the default user needs a password before it can be restricted".into());
        }
        if trial.open_default().is_none() && node.config.cluster.is_some() {
            return Err("ERR other nodes would stay open: start all with --requirepass".into());
        }
    }
    node.set_user(name, rules)
}

/// `CONFIG SET requirepass`. The error is a reason without a code.
pub(super) fn set_default_password(
    node: &SharedNode,
    password: &[u8],
) -> Result<Option<ChangeTicket>, String> {
    let new = [b">", password].concat();
    let rules: [&[u8]; 2] = match password {
        b"" if node.config.auth_file.is_some() => {
            return Err("a node that was started with users keeps requiring a login".into());
        }
        b"" => [b"resetpass", b"nopass"],
        _ => [b"resetpass", &new],
    };
    set_user(node, DEFAULT_USER, rules.into_iter()).map_err(|why| why.replacen("ERR ", "", 1))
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

/// Counts and logs the requests that this turn has refused.
pub(crate) fn audit_denials(cx: &mut CoreContext<'_>) {
    cx.clients.counters.access_denials += mem::take(&mut cx.engine.denials_mut().count);
    for (denied, count) in cx.engine.denials_mut().kept.drain(..) {
        let Denied { user, command, denial, context, name: refused } = denied;
        let (name, reason) = (user.name.escape_ascii(), denial.name());
        let line = format_args!("refused {command} of user {name}: no permission for the {reason}");
        let fields: [(_, &dyn Display); 3] =
            [("user", &name), ("command", &command), ("reason", &reason)];
        cx.node.log_fields(Level::Warn, LogKind::Denial, &user.name, &fields, line);
        let object =
            if refused.is_empty() { command.to_lowercase().as_bytes().into() } else { refused };
        let event = AuditEvent {
            reason: reason.into(),
            context: context.into(),
            object,
            user: user.name.clone(),
        };
        cx.node.record_denial(event, count);
    }
}

/// Adds the refusals of the admin port, which has no counters of its own, to those of this core.
pub(crate) fn count_admin_refusals(clients: &mut Clients, node: &SharedNode) {
    clients.counters.auth_errors += node.admin_auth_errors.swap(0, Relaxed);
    clients.counters.access_denials += node.admin_denials.swap(0, Relaxed);
}

/// Gives a connection the current permissions of its user. False if it must be closed instead.
pub(crate) fn update_user(connection: &mut Connection, users: &Users) -> bool {
    // The user of a remote client belongs to another node.
    let Some(former) = connection.session.user().filter(|_| !connection.is_remote()) else {
        return true;
    };
    let Some(current) = users.named(&former.name) else { return false };
    let quotas = |user: &User| (user.rights().connections_max, user.rights().rate_max);
    let session = &connection.session;
    let is_blocked = connection.lists.contains(List::Blocked) || session.may_block_at_leader();
    let is_listening = session.is_listening() || is_blocked;
    let may_complete = || {
        let Decoder::Resp(decoder) = &connection.session.decoder else { return true };
        let may_run = |user: &User, command: RespCommand| {
            let command = &command.spec().command;
            user.rights().check_command(command.name, command.categories).is_ok()
        };
        match session.may_block_at_leader() {
            // Any command may have been forwarded behind the blocking one.
            true => {
                RespCommand::ALL.iter().all(|it| may_run(current, *it) || !may_run(former, *it))
            }
            false => decoder.last_command().is_none_or(|it| may_run(current, it)),
        }
    };
    **current == *former
        || quotas(current) == quotas(former)
            && (!is_listening || current.rights().keep_names_of(former.rights()))
            && (!is_blocked || may_complete())
            && !connection.lists.contains(List::Watching)
            && !connection.session.decoder.is_monitor()
            && connection.session.update_user(current)
}
