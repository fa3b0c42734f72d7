//! The ACL commands, and the counting and logging of denied requests.

use std::fmt::Display;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use log::Level;

use super::command_plan::CommandPlan;
use crate::audit::{AuditEvent, AuditLog};
use crate::clients::Clients;
use crate::context::CoreContext;
use crate::node::SharedNode;
use ringlane_engine::Denied;
use ringlane_protocol::is_command;
use ringlane_protocol::resp::AclQuery;
use ringlane_types::data::DataWriter;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::DEFAULT_USER;

/// Longest list of users in bytes; a longer one is refused.
const LIST_BYTES_MAX: usize = 64 << 10;
const NO_USERS: &str = "ERR this node has no users: start it with --auth-file";

/// Plans a subcommand of ACL.
pub(super) fn plan_acl(cx: &mut CoreContext<'_>, query: AclQuery<'_>, index: u32) -> CommandPlan {
    let mut reply = Vec::new();
    if let Err(error) = reply_to_acl(cx, query, index, &mut DataWriter(&mut reply)) {
        reply.clear();
        DataWriter(&mut reply).error(&error);
    }
    CommandPlan::Data(reply)
}

fn reply_to_acl(
    cx: &mut CoreContext<'_>,
    query: AclQuery<'_>,
    index: u32,
    reply: &mut DataWriter<'_>,
) -> Result<(), String> {
    audit_denials(cx);
    let logins = || cx.node.logins().ok_or(NO_USERS);
    match query {
        AclQuery::WhoAmI => {
            let user = cx.clients.at(index).session.user();
            reply.bytes(user.map_or(DEFAULT_USER, |user| &user.name));
        }
        AclQuery::Names => list(logins()?.users().names(), reply)?,
        AclQuery::Rules => list(logins()?.users().descriptions(), reply)?,
        AclQuery::Set(name, rules) => {
            logins()?.change(|users| users.set(name, rules, is_command))?;
            record_user_changed(cx.node, name);
            reply.word("OK");
        }
        AclQuery::Delete(names) => {
            let removed: Vec<&[u8]> =
                logins()?.change(|users| names.filter(|name| users.remove(name)).collect());
            removed.iter().for_each(|name| record_user_changed(cx.node, name));
            reply.integer(removed.len() as i64);
        }
        AclQuery::Log(entries) => cx.node.audit().write(entries, cx.now, reply),
        AclQuery::ResetLog => {
            *cx.node.audit() = AuditLog::default();
            reply.word("OK");
        }
    }
    Ok(())
}

fn record_user_changed(node: &SharedNode, name: &[u8]) {
    let shown = name.escape_ascii();
    let line = format_args!(
        "a client changed user {shown}; the change lasts until --auth-file is reloaded"
    );
    node.log_fields(Level::Warn, (LogKind::Users, name), &[("user", &shown)], line);
    node.announce_user_news();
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
    for (Denied { user, command, denial }, count) in cx.engine.denials_mut().kept.drain(..) {
        let (name, reason) = (user.name.escape_ascii(), denial.name());
        let line = format_args!("refused {command} of user {name}: no permission for the {reason}");
        let fields: [(_, &dyn Display); 3] =
            [("user", &name), ("command", &command), ("reason", &reason)];
        cx.node.log_fields(Level::Warn, (LogKind::Denial, &user.name), &fields, line);
        let event = AuditEvent { reason, command, user: user.name.clone() };
        cx.node.audit().record(event, count, cx.now);
    }
}

/// Adds the refusals of the admin port, which has no counters of its own, to those of this core.
pub(crate) fn count_admin_refusals(clients: &mut Clients, node: &SharedNode) {
    clients.counters.auth_errors += node.admin_auth_errors.swap(0, Relaxed);
    clients.counters.access_denials += node.admin_denials.swap(0, Relaxed);
}
