//! Checks requests against their user's ACL permissions, and records denials for ACL LOG.

use std::sync::Arc;

use ringlane_protocol::resp::TransactionCommand;
use ringlane_protocol::{AdminCommand, ReplyContext, Step};
use ringlane_types::DatabaseMap;
use ringlane_types::command::{Access, Categories};
use ringlane_types::key::{Database, Databases};
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{Operation, Request};
use ringlane_types::users::{Denial, KeyUse, Rights, User};

/// Maximum distinct denials kept until the caller takes them; further ones are only counted.
const KEPT_MAX: usize = 32;
/// Bytes of a refused key or channel that are kept.
const NAME_BYTES_MAX: usize = 256;

/// Requests that were refused.
#[derive(Debug, Default)]
pub struct Denials {
    /// The total number of denials.
    pub count: u64,
    /// The first distinct denials, each with its count.
    pub kept: Vec<(Denied, u64)>,
}

/// A denied request: the user, the command and the missing permission.
#[derive(Debug, PartialEq, Eq)]
pub struct Denied {
    /// The user.
    pub user: Arc<User>,
    /// The name of the command.
    pub command: &'static str,
    /// The missing permission.
    pub denial: Denial,
    /// Where the command was called, in the words of ACL LOG: `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The beginning of the refused key or channel; empty if there is no single one.
    pub name: Box<[u8]>,
}

impl Denials {
    pub(super) fn record(
        &mut self,
        user: &Arc<User>,
        reply_context: &ReplyContext<'_>,
        denial: Denial,
        context: &'static str,
    ) {
        let is_named = matches!(denial, Denial::Key | Denial::Channel);
        let name = reply_context.key.iter().take(if is_named { NAME_BYTES_MAX } else { 0 });
        let (command, name) = (reply_context.form.command().name, name.copied().collect());
        let denied = Denied { user: user.clone(), command, denial, context, name };
        self.count += 1;
        match self.kept.iter().position(|(kept, _)| *kept == denied) {
            Some(at) => self.kept[at].1 += 1,
            None if self.kept.len() < KEPT_MAX => self.kept.push((denied, 1)),
            None => {}
        }
    }
}

pub(super) fn check_request(
    rights: &Rights,
    databases: &DatabaseMap,
    request: &mut Request<'_>,
    reply_context: &ReplyContext<'_>,
) -> Result<(), Denial> {
    let spec = reply_context.form.command();
    // A command such as `mg` reads or writes depending on its options; check the actual access.
    let categories = match request.operation.access() {
        _ if !spec.categories.contain(Categories::READ) => spec.categories,
        Access::Read => spec.categories.without(Categories::WRITE),
        _ => spec.categories.without(Categories::READ).and(Categories::WRITE),
    };
    rights.check_command(spec.name, categories)?;
    rights.check_databases(Databases::only(databases.shown(request.hash.database())))?;
    if let Operation::Get(get) = &mut request.operation
        && get.lease
        && rights.check_key(request.key, KeyUse::Write).is_err()
    {
        // The client that wins a lease is expected to write the value, and other clients wait
        // for that write.
        get.lease = false;
    }
    rights.check_key(request.key, KeyUse::of(categories))
}

pub(super) fn check_step(
    rights: &Rights,
    databases: &DatabaseMap,
    step: &mut Step<'_>,
    database: Database,
) -> Result<(), Denial> {
    match step {
        Step::Request { request, reply_context, .. }
        | Step::StoreHeader { request, reply_context, .. } => {
            check_request(rights, databases, request, reply_context)
        }
        Step::Admin { command, reply_context, .. } => check_admin(rights, command, reply_context),
        Step::Transaction { command: TransactionCommand::Program(call), .. } => {
            check_target(rights, *call, database)
        }
        // These steps exist only in the Redis protocol, whose decoder has checked them.
        Step::Transaction { .. } | Step::Channel { .. } => Ok(()),
        Step::Incomplete | Step::Reply { .. } | Step::Close => Ok(()),
    }
}

/// Checks the database of a program's target, which COPY and MOVE may choose.
fn check_target(rights: &Rights, call: ProgramCall<'_>, database: Database) -> Result<(), Denial> {
    call.target_in(database)
        .map_or(Ok(()), |it| rights.check_databases(Databases::only(it.database)))
}

/// Whether `stats` with this argument reveals keys or key prefixes, regardless of key permissions.
fn names_keys(argument: &[u8]) -> bool {
    let mut words = argument.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
    match words.next() {
        Some(b"bigkeys" | b"prefixes") => true,
        Some(b"detail") => matches!(words.next(), Some(b"dump")),
        _ => false,
    }
}

pub(crate) fn check_admin(
    rights: &Rights,
    command: &AdminCommand<'_>,
    reply_context: &ReplyContext<'_>,
) -> Result<(), Denial> {
    let all_keys =
        |databases, wanted| rights.check_databases(databases).and(rights.check_all_keys(wanted));
    let about_keys = match *command {
        AdminCommand::Denied(denial) => return Err(denial),
        AdminCommand::Resp(_) | AdminCommand::Hello | AdminCommand::LogIn { .. } => return Ok(()),
        AdminCommand::MoveToCore(_) | AdminCommand::BeginTracking => return Ok(()),
        // The admin port's code checks the permission.
        AdminCommand::Page { .. } => return Ok(()),
        AdminCommand::FlushAll { databases, .. } => all_keys(databases, KeyUse::Write),
        AdminCommand::Follow(_) => all_keys(Databases::FIRST, KeyUse::Write),
        AdminCommand::Watch { .. } => all_keys(Databases::ALL, KeyUse::Read),
        AdminCommand::Dump { .. }
        | AdminCommand::CacheDump { .. }
        | AdminCommand::TakeWork(_)
        | AdminCommand::Audit(_) => all_keys(Databases::FIRST, KeyUse::Read),
        // In a small cache, these statistics reveal every key.
        AdminCommand::Stats { argument } if names_keys(argument) => {
            all_keys(Databases::ALL, KeyUse::Read)
        }
        _ => Ok(()),
    };
    let spec = reply_context.form.command();
    rights.check_command(spec.name, spec.categories).and(about_keys)
}
