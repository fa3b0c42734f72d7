//! Enforces ACL permissions on the connection's own core, so that a denied request never reaches
//! another core or node.
//!
//! A node without users skips these checks. A fully permitted batch takes the normal path. A batch
//! with a denied request is executed here, one request at a time, so that the error keeps its
//! position among the replies.

use std::sync::Arc;

use crate::{Batch, BoundedOutput, Engine, Outbox, Session, WORK_WEIGHT};
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::resp::TransactionCommand;
use ringlane_protocol::{
    AdminCommand, AdminReply, ImmediateReply, ReplyContext, Step, encode_admin,
};
use ringlane_types::command::{Access, Categories};
use ringlane_types::key::{Database, Databases};
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::users::{Denial, KeyUse, Rights, User};

mod oom;

/// Different refusals that are kept until the caller takes them; further ones are only counted.
const KEPT_MAX: usize = 32;

/// Requests that were refused.
#[derive(Debug, Default)]
pub struct Denials {
    /// How many.
    pub count: u64,
    /// The first different ones, and how often each was made.
    pub kept: Vec<(Denied, u64)>,
}

/// A denied request: the user, the command and the missing permission.
#[derive(Debug, PartialEq, Eq)]
pub struct Denied {
    /// The user.
    pub user: Arc<User>,
    /// The name of the command.
    pub command: &'static str,
    /// The right that was missing.
    pub denial: Denial,
}

impl Denials {
    fn record(&mut self, user: &Arc<User>, reply_context: &ReplyContext<'_>, denial: Denial) {
        let denied =
            Denied { user: user.clone(), command: reply_context.form.command().name, denial };
        self.count += 1;
        match self.kept.iter().position(|(kept, _)| *kept == denied) {
            Some(at) => self.kept[at].1 += 1,
            None if self.kept.len() < KEPT_MAX => self.kept.push((denied, 1)),
            None => {}
        }
    }
}

impl Engine {
    /// Has the rights of users checked from now on.
    pub fn check_rights(&mut self) {
        self.checks_rights = true;
        self.record_adjustments();
    }

    /// Rejects the requests that may not execute, and leaves the rest in `batch` and `beyond`. Both
    /// must already be adjusted.
    #[cold]
    #[inline(never)]
    pub(crate) fn authorize<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        if self.service != crate::LoadingState::Full {
            self.refuse_while_loading(session, (batch, beyond), now, out, outbox);
        } else if self.transactions.busy_cores != 0 {
            self.refuse_while_busy(session, (batch, beyond), now, out);
        }
        if self.is_oom {
            self.refuse_while_oom(session, (batch, beyond), now, out, outbox);
        }
        self.authorize_rights(session, (batch, beyond), now, out, outbox);
    }

    /// Leaves in them only what the user may do.
    #[inline]
    pub(crate) fn authorize_rights<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        // Also of one that has logged out by the step behind this batch.
        let Some(user) = &session.user else { return };
        let is_command = !matches!(beyond, None | Some(Step::Incomplete));
        self.traffic.of_users += batch.len() as u64 + u64::from(is_command);
        let Some(rights) = user.limited_rights() else { return };
        let last = beyond
            .as_mut()
            .and_then(|step| self.check_step(rights, step, session.decoder.database()).err());
        if last.is_none()
            && batch
                .iter_mut()
                .all(|it| self.check(rights, &mut it.request, &it.reply_context).is_ok())
        {
            return;
        }
        let (user, count, work) = (user.clone(), batch.len() as u32, self.shard.work());
        for mut asked in batch.drain(..) {
            if let Err(denial) = self.check(user.rights(), &mut asked.request, &asked.reply_context)
            {
                self.denials.record(&user, &asked.reply_context, denial);
                self.refuse_request(session, (&asked.reply_context, Response::Forbidden), now, out);
            } else if self.has_locks() || self.cluster_part.is_none() {
                self.execute_among_locks(&mut Batch::from_iter([asked]), session, now, out, outbox);
            } else {
                self.execute_clustered(&mut Batch::from_iter([asked]), session, now, out, outbox);
            }
        }
        session.spend(count + WORK_WEIGHT * self.shard.work().wrapping_sub(work));
        let Some(denial) = last else { return };
        let (consumed, reply_context, skip) = match beyond.take() {
            Some(Step::StoreHeader {
                consumed, reply_context, value_bytes, trailer_bytes, ..
            }) => {
                self.refuse_request(session, (&reply_context, Response::Forbidden), now, out);
                (consumed, reply_context, u64::from(value_bytes) + u64::from(trailer_bytes))
            }
            Some(
                Step::Admin { consumed, reply_context, .. }
                | Step::Transaction { consumed, reply_context, .. },
            ) => {
                if reply_context.form.has_reply() {
                    self.reply(&mut session.pipeline, out, |mut out| {
                        encode_admin(&reply_context, AdminReply::Forbidden(denial), &mut out);
                    });
                }
                (consumed, reply_context, 0)
            }
            _ => unreachable!("no other step is refused"),
        };
        self.denials.record(&user, &reply_context, denial);
        session.spend(crate::quantum::of_input(consumed));
        *beyond = Some(Step::Reply { consumed, reply: ImmediateReply::Silence, skip });
    }

    /// Replies with `refusal` to a single-key request, which may be part of a multi-key command.
    pub(crate) fn refuse_request(
        &mut self,
        session: &mut Session,
        (reply_context, refusal): (&ReplyContext<'_>, Response<'_>),
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        self.commands.call(&reply_context.form);
        let sequence = session.pipeline.reserve(reply_context);
        let failure = session.pipeline.complete(sequence, Completion::Response(&refusal), now, out);
        self.commands.end(failure);
    }

    fn check(
        &self,
        rights: &Rights,
        request: &mut Request<'_>,
        reply_context: &ReplyContext<'_>,
    ) -> Result<(), Denial> {
        let spec = reply_context.form.command();
        // What reads or writes by its options, as `mg` does, counts as what it does this time.
        let categories = match request.operation.access() {
            _ if !spec.categories.contain(Categories::READ) => spec.categories,
            Access::Read => spec.categories.without(Categories::WRITE),
            _ => spec.categories.without(Categories::READ).and(Categories::WRITE),
        };
        rights.check_command(spec.name, categories)?;
        rights.check_databases(Databases::only(self.databases().shown(request.hash.database())))?;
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

    /// Refuses a step within a transaction that the user of a connection may not take.
    pub(crate) fn authorize_step(
        &mut self,
        session: &Session,
        (step, reply_context): (&mut Step<'_>, &ReplyContext<'_>),
    ) -> Result<(), Denial> {
        let Some(user) = &session.user else { return Ok(()) };
        let Some(rights) = user.limited_rights() else { return Ok(()) };
        self.check_step(rights, step, session.decoder.database())
            .inspect_err(|denial| self.denials.record(user, reply_context, *denial))
    }

    fn check_step(
        &self,
        rights: &Rights,
        step: &mut Step<'_>,
        database: Database,
    ) -> Result<(), Denial> {
        match step {
            Step::Request { request, reply_context, .. }
            | Step::StoreHeader { request, reply_context, .. } => {
                self.check(rights, request, reply_context)
            }
            Step::Admin { command, reply_context, .. } => {
                check_admin(rights, command, reply_context)
            }
            Step::Transaction { command: TransactionCommand::Program(call), .. } => {
                check_target(rights, *call, database)
            }
            // Only Redis' protocol has these, and its decoder has checked them.
            Step::Transaction { .. } | Step::Channel { .. } => Ok(()),
            Step::Incomplete | Step::Reply { .. } | Step::Close => Ok(()),
        }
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

fn check_admin(
    rights: &Rights,
    command: &AdminCommand<'_>,
    reply_context: &ReplyContext<'_>,
) -> Result<(), Denial> {
    let all_keys =
        |databases, wanted| rights.check_databases(databases).and(rights.check_all_keys(wanted));
    let about_keys = match *command {
        AdminCommand::Denied(denial) => return Err(denial),
        AdminCommand::Resp(_) | AdminCommand::Hello | AdminCommand::LogIn { .. } => return Ok(()),
        AdminCommand::FlushAll { databases, .. } => all_keys(databases, KeyUse::Write),
        AdminCommand::Watch { .. } => all_keys(Databases::ALL, KeyUse::Read),
        AdminCommand::Dump { .. } | AdminCommand::CacheDump { .. } => {
            all_keys(Databases::FIRST, KeyUse::Read)
        }
        // Of a small cache they name every key.
        AdminCommand::Stats { argument } if names_keys(argument) => {
            all_keys(Databases::ALL, KeyUse::Read)
        }
        _ => Ok(()),
    };
    let spec = reply_context.form.command();
    rights.check_command(spec.name, spec.categories).and(about_keys)
}
