//! Admission: decides whether a command may execute now, on its connection's own core.
//!
//! A command is refused on a follower of the replicated log that finds no leader, on a leader that
//! reaches too few replicas, while the node loads its data (LOADING), while a script has held its keys
//! for too long (BUSY), while `maxmemory` is below the minimum that a node needs and the command
//! may add data (OOM), and when its user lacks a permission (NOPERM). With a realistic memory limit
//! the shard refuses a write instead, when an allocation fails. A node without users and in none of
//! these states skips admission.

use crate::{Batch, BoundedOutput, Engine, Outbox, ParsedRequest, Session, WORK_WEIGHT, quantum};
use placement::{Place, changes_listening, is_report, place_of};
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::resp::{
    DISCARDED_BECAUSE, OUT_OF_MEMORY, PortRole, RespCommand, RespDecoder, TransactionCommand,
};
use ringlane_protocol::{
    AdminReply, Decoder, ImmediateReply, ReplyContext, ReplyForm, Step, encode_admin,
};
use ringlane_types::DatabaseMap;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::{Consistency, Operation, Response};
use ringlane_types::time::Instant;
use ringlane_types::users::Denial;

mod acl;
pub(crate) mod login;
pub(crate) mod placement;
mod quorums;

pub(crate) use acl::check_admin;
pub use acl::{Denials, Denied};
use quorums::Need;
pub use quorums::{Quorums, ReplicaDemand};

const LOADING: &[u8] = b"-LOADING Redis is loading the dataset in memory\r\n";
const MIXED_CHANNELS: &[u8] = b"-ERR Sentinel's channels need a connection of their own\r\n";
pub(crate) const BUSY: &[u8] =
    b"-BUSY a script is running: wait, or use SCRIPT KILL or FUNCTION KILL\r\n";

/// The response of a follower that finds no leader.
pub(crate) const NO_LEADER: Response<'static> = Refusal::NO_LEADER.response();

/// How a core treats requests for items while the node loads its data. Logins, statistics,
/// settings and pub/sub work in every state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoadingState {
    /// Requests execute normally.
    #[default]
    Full,
    /// The shards [hide](ringlane_shard::Shard::hide_loaded) the items loaded so far. Only commands
    /// that list keys are refused.
    Misses,
    /// All requests for items are refused.
    Refusals,
}

/// Whether a core executes commands on keys and channels, or [forwards](crate::tunnel) them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Leadership {
    /// It executes them, as every core does without the replicated log.
    #[default]
    Leading,
    /// It finishes those that have begun, and holds the others back.
    Finishing,
    /// It forwards them, or refuses them if it finds no leader.
    Following,
}

/// Why a command does not execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    Loading,
    NoQuorum { needed: u8, reached: u8 },
    MixedChannels,
    Busy,
    OutOfMemory,
    Forbidden(Denial),
}

impl Refusal {
    const NO_LEADER: Self = Self::NoQuorum { needed: 1, reached: 0 };

    const fn response(self) -> Response<'static> {
        match self {
            Self::Loading => Response::Loading,
            Self::NoQuorum { needed, reached } => {
                Response::QuorumNotReached { needed, reached, is_unapplied: true }
            }
            Self::MixedChannels => Response::Data(EncodedResp(MIXED_CHANNELS)),
            Self::Busy => Response::Data(EncodedResp(BUSY)),
            Self::OutOfMemory => Response::OutOfMemory,
            Self::Forbidden(_) => Response::Forbidden,
        }
    }
}

/// The states of a core in which commands are refused.
#[derive(Default)]
pub(crate) struct Admission {
    loading: LoadingState,
    leadership: Leadership,
    /// The keys follow another node's log. A leader that steps down still owns them for a while.
    pub(crate) is_replica: bool,
    /// Reads accept a stale value unless they name another consistency.
    allows_stale_reads: bool,
    /// The requests that were refused for lack of a leader or a quorum.
    quorum_failures: u64,
    /// Set on a node of the replicated log.
    quorums: Option<Quorums>,
    /// Those of this turn, one for each batch at most.
    replica_demands: Vec<ReplicaDemand>,
    is_oom: bool,
    checks_rights: bool,
    /// One bit for each core that a busy script holds.
    busy_cores: u64,
    /// The end of CLIENT PAUSE WRITE.
    writes_paused_until: Option<Instant>,
    denials: Denials,
}

impl Admission {
    #[inline]
    pub(crate) fn loading(&self) -> LoadingState {
        self.loading
    }

    #[inline]
    pub(crate) fn is_follower(&self) -> bool {
        self.leadership != Leadership::Leading
    }

    pub(crate) fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Whether commands can ask for a number of replicas.
    pub(crate) fn has_quorums(&self) -> bool {
        self.quorums.is_some()
    }

    /// Whether any command can be refused.
    pub(crate) fn is_active(&self) -> bool {
        self.checks_rights
            || self.is_follower()
            || self.writes_paused_until.is_some()
            || self.quorums.is_some_and(Quorums::are_short)
            || self.is_oom
            || self.busy_cores != 0
            || self.loading != LoadingState::Full
    }

    /// Whether any script has been running for too long.
    pub(crate) fn has_busy_script(&self) -> bool {
        self.busy_cores != 0
    }

    /// While writes are paused, returns whether the next command has to wait. The commands of other
    /// protocols than Redis' all wait.
    #[inline]
    pub(crate) fn is_paused_write(&self, session: &Session, input: &[u8]) -> Option<bool> {
        self.writes_paused_until?;
        Some(match session.redis_decoder() {
            Some(decoder) => decoder.is_paused_as_write(input),
            None => !input.starts_with(b"*") || RespDecoder::default().is_paused_as_write(input),
        })
    }

    fn consistency_of(&self, session: &Session, form: ReplyForm) -> Consistency {
        match form.consistency(session.pipeline.consistency) {
            Consistency::Configured if self.allows_stale_reads => Consistency::Stale,
            other => other,
        }
    }

    /// Whether the step reads keys, and its client prefers the value of one replica to an error.
    pub(crate) fn accepts_replica(&self, session: &Session, step: &Step<'_>) -> bool {
        let form = match step {
            Step::Request { request, reply_context, .. } if request.operation.is_read() => {
                reply_context.form
            }
            Step::Transaction {
                command: TransactionCommand::MultiKey(..) | TransactionCommand::Program(_),
                reply_context,
                ..
            } if !reply_context.form.may_write() => reply_context.form,
            _ => return false,
        };
        // No invalidation would follow the read.
        !session.decoder.is_listening()
            && matches!(self.consistency_of(session, form), Consistency::One | Consistency::Stale)
    }

    /// The refusal of a follower, which names the missing members if those are the cause.
    fn no_leader(&self) -> Refusal {
        match self.quorums.map(|it| (it.replication.read_quorum(), it.reachable)) {
            Some((needed, reached)) if reached < needed => Refusal::NoQuorum { needed, reached },
            _ => Refusal::NO_LEADER,
        }
    }

    fn is_busy(&self, core: u32) -> bool {
        self.busy_cores >> (core % u64::BITS) & 1 == 1
    }

    fn check_quorum(&self, needed: impl FnOnce(Quorums) -> Need) -> Option<Refusal> {
        let quorums = self.quorums?;
        let need = needed(quorums);
        quorums.shortfall(need).map(|reached| Refusal::NoQuorum { needed: need.replicas, reached })
    }

    /// Checks a single-key request.
    fn check_request(
        &self,
        session: &Session,
        databases: &DatabaseMap,
        ParsedRequest { request, reply_context, owner }: &mut ParsedRequest<'_>,
    ) -> Option<Refusal> {
        let (is_redis, may_grow) = match reply_context.form {
            ReplyForm::Resp(form) => (true, self.is_oom && form.command.may_grow()),
            _ => (false, self.is_oom && request.operation.may_grow()),
        };
        if self.loading == LoadingState::Refusals {
            return Some(Refusal::Loading);
        }
        if self.leadership == Leadership::Following {
            if session.bypasses_tunnel() && request.operation.is_read() {
                let consistency = self.consistency_of(session, reply_context.form);
                if let Operation::Get(get) = &mut request.operation {
                    get.is_unconfirmed = consistency == Consistency::Stale;
                }
            } else if self.is_replica || !is_report(request) {
                return Some(self.no_leader());
            }
        } else if let Some(refusal) =
            self.check_quorum(|it| it.needed_by_request(session, request, reply_context.form))
        {
            return Some(refusal);
        }
        // Other protocols have no BUSY error, and a multi-key command is never half refused.
        if is_redis && self.is_busy(*owner) && !reply_context.form.command().keys.are_many() {
            return Some(Refusal::Busy);
        }
        if may_grow {
            return Some(Refusal::OutOfMemory);
        }
        let rights = session.limited_rights()?;
        acl::check_request(rights, databases, request, reply_context).err().map(Refusal::Forbidden)
    }

    /// Checks a step that is not a single-key request.
    fn check_step(
        &self,
        session: &Session,
        core_count: u32,
        databases: &DatabaseMap,
        step: &mut Step<'_>,
    ) -> Option<Refusal> {
        let redis = session.redis_decoder();
        // A Sentinel port has no data, so it replies while the node loads or a script is busy.
        let has_data = session.port_role() != PortRole::Sentinel;
        if has_data && self.is_loading_for(step, redis) {
            return Some(Refusal::Loading);
        }
        if self.leadership == Leadership::Following
            && place_of(step, session) == Place::Leader
            && !(session.bypasses_tunnel() && self.accepts_replica(session, step))
        {
            let is_mixed = session.has_subscribed() && changes_listening(step);
            return Some(if is_mixed { Refusal::MixedChannels } else { self.no_leader() });
        }
        if let Some(refusal) = self.check_quorum(|it| it.needed_by_step(session, step)) {
            return Some(refusal);
        }
        if has_data && self.busy_cores != 0 {
            // A transaction's keys are not known yet, so it is refused only if all cores are busy.
            let holds_all = (0..core_count).all(|core| self.is_busy(core));
            if is_ping(step, redis) || runs_script(step) || holds_all && is_in_multi(step, redis) {
                return Some(Refusal::Busy);
            }
        }
        if self.is_oom && may_grow(step, redis) {
            return Some(Refusal::OutOfMemory);
        }
        let (rights, database) = (session.limited_rights()?, session.decoder.database());
        acl::check_step(rights, databases, step, database).err().map(Refusal::Forbidden)
    }

    fn is_loading_for(&self, step: &Step<'_>, redis: Option<&RespDecoder>) -> bool {
        match (self.loading, step) {
            (LoadingState::Full, _) => false,
            (_, Step::Admin { command, .. }) if command.lists_keys() => true,
            (LoadingState::Misses, _) => false,
            (_, Step::Admin { command, .. }) => command.changes_items(),
            (_, Step::StoreHeader { .. } | Step::Transaction { .. }) => true,
            // Start-up scripts wait for the end of loading with PING.
            _ => is_ping(step, redis),
        }
    }

    /// Checks the permissions for a command inside a transaction or script, and records a denial in
    /// that [`context`](Denied::context).
    pub(crate) fn authorize_nested(
        &mut self,
        session: &Session,
        databases: &DatabaseMap,
        step: &mut Step<'_>,
        reply_context: &ReplyContext<'_>,
        context: &'static str,
    ) -> Result<(), Denial> {
        let Some(rights) = session.limited_rights() else { return Ok(()) };
        acl::check_step(rights, databases, step, session.decoder.database())
            .inspect_err(|denial| self.record_nested(session, reply_context, *denial, context))
    }

    /// Records the denial of a command inside a transaction or script.
    pub(crate) fn record_nested(
        &mut self,
        session: &Session,
        reply_context: &ReplyContext<'_>,
        denial: Denial,
        context: &'static str,
    ) {
        if let Some(user) = &session.user {
            self.denials.record(user, reply_context, denial, context);
        }
    }

    fn record(&mut self, session: &Session, reply_context: &ReplyContext<'_>, refusal: Refusal) {
        self.quorum_failures += u64::from(matches!(refusal, Refusal::NoQuorum { .. }));
        if let (Refusal::Forbidden(denial), Some(user)) = (refusal, &session.user) {
            let is_queued =
                session.redis_decoder().and_then(RespDecoder::collected_count).is_some();
            let context = if is_queued { "multi" } else { "toplevel" };
            self.denials.record(user, reply_context, denial, context);
        }
    }
}

impl Engine {
    /// How this core treats requests for items while the node loads.
    pub fn service(&self) -> LoadingState {
        self.admission.loading
    }

    /// Sets the [loading state](Engine::service).
    pub fn set_service(&mut self, service: LoadingState) {
        self.admission.loading = service;
        self.record_adjustments();
    }

    /// Starts or stops [forwarding](crate::tunnel) all commands on keys and channels.
    pub fn set_leadership(&mut self, leadership: Leadership) {
        self.admission.leadership = leadership;
        self.record_adjustments();
    }

    /// Sets the quorums of the replicated log, by which a leader admits commands.
    pub fn set_quorums(&mut self, quorums: Quorums) {
        self.admission.quorums = Some(quorums);
        self.record_adjustments();
    }

    /// Makes reads accept a stale value on a follower, unless they name another consistency.
    pub fn allow_stale_reads(&mut self, allows: bool) {
        self.admission.allows_stale_reads = allows;
    }

    /// The number of requests that the replicated log has refused for lack of a leader or a quorum.
    pub fn quorum_failures(&self) -> u64 {
        self.admission.quorum_failures
    }

    /// Takes the demands of the commands so far. The caller must do so before it sends their replies.
    pub fn take_replica_demands(&mut self) -> impl Iterator<Item = ReplicaDemand> {
        self.admission.replica_demands.drain(..)
    }

    /// Whether commands on keys and channels are forwarded.
    pub fn is_follower(&self) -> bool {
        self.admission.is_follower()
    }

    /// Starts or stops refusing commands that may allocate memory.
    pub fn set_oom(&mut self, is_oom: bool) {
        self.admission.is_oom = is_oom;
        self.record_adjustments();
    }

    /// Holds back the commands that may write until a time, or with `None` no longer.
    pub fn pause_writes(&mut self, until: Option<Instant>) {
        self.admission.writes_paused_until =
            until.map(|it| it.max(self.admission.writes_paused_until.unwrap_or(it)));
        self.record_adjustments();
    }

    /// Whether the commands that may write are held back.
    pub fn pauses_writes(&self) -> bool {
        self.admission.writes_paused_until.is_some()
    }

    /// Ends a pause of writes that is over. If so, the caller must feed the held connections again.
    pub fn end_write_pause(&mut self, now: Instant) -> bool {
        let is_over = self.admission.writes_paused_until.is_some_and(|until| until <= now);
        if is_over {
            self.pause_writes(None);
        }
        is_over
    }

    /// Checks the permissions of users from now on.
    pub fn check_rights(&mut self) {
        self.admission.checks_rights = true;
        self.record_adjustments();
    }

    /// Returns the permission denials, for the caller to drain.
    #[inline]
    pub fn denials_mut(&mut self) -> &mut Denials {
        &mut self.admission.denials
    }

    /// Checks whether a script has become busy or has ended. Call this in each turn.
    #[inline]
    pub fn poll_busy_scripts(&mut self) {
        if let Some(host) = &self.scripts
            && host.busy_cores() != self.admission.busy_cores
        {
            self.admission.busy_cores = host.busy_cores();
            self.record_adjustments();
        }
    }

    /// Adjusts a parsed batch and the step `beyond` it, and replies to the commands that may not
    /// execute. If any is refused, the rest of the batch executes here, so that each error keeps
    /// its position among the replies. So does a batch with a backed key.
    #[cold]
    #[inline(never)]
    pub(crate) fn admit<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        self.adjust(session, batch, beyond, now);
        if self.admission.busy_cores != 0 {
            // The connection's own script may have ended in this very turn.
            self.poll_busy_scripts();
        }
        if session.user.is_some() {
            let is_command = !matches!(beyond, None | Some(Step::Incomplete)) && session.waits == 0;
            self.traffic.of_users += batch.len() as u64 + u64::from(is_command);
        }
        if let Some(quorums) = self.admission.quorums
            && self.admission.leadership != Leadership::Following
            // Redis' clients use WAIT instead.
            && session.redis_decoder().is_none()
            && let Some(replicas) = quorums.demand_of(session, batch, beyond.as_ref())
        {
            let connection = outbox.requester(0).connection;
            self.admission.replica_demands.push(ReplicaDemand { connection, replicas });
        }
        let has_backed =
            self.backing.is_some() && batch.iter().any(|it| self.is_backed(&it.request));
        if !has_backed && !self.admission.is_active() && session.limited_rights().is_none() {
            return;
        }
        let (databases, cores) = (*self.router.databases(), self.router.config().core_count);
        let last = beyond
            .as_mut()
            .and_then(|it| self.admission.check_step(session, cores, &databases, it));
        let is_admitted =
            |it: &mut _| self.admission.check_request(session, &databases, it).is_none();
        if !has_backed && last.is_none() && batch.iter_mut().all(is_admitted) {
            return;
        }
        let (count, work) = (batch.len() as u32, self.storage.shard.work());
        for mut asked in batch.drain(..) {
            match self.admission.check_request(session, &databases, &mut asked) {
                Some(refusal) => {
                    let named = ReplyContext { key: asked.request.key, ..asked.reply_context };
                    self.refuse(session, &named, refusal, now, out);
                }
                None if self.is_backed(&asked.request) => {
                    self.issue_backed(asked, session, now, outbox)
                }
                None => self.execute_admitted(asked, session, now, out, outbox),
            }
        }
        session.spend(count + WORK_WEIGHT * self.storage.shard.work().wrapping_sub(work));
        if let Some(refusal) = last {
            *beyond = beyond.take().map(|step| self.refuse_step(session, step, refusal, now, out));
        }
    }

    /// Applies pinned and swapped databases and the default TTL, and records tracked reads.
    fn adjust<'b>(
        &mut self,
        session: &Session,
        batch: &mut Batch<'b>,
        beyond: &mut Option<Step<'b>>,
        now: Instant,
    ) {
        self.router.pin_owners(batch);
        if session.is_tracking(&self.pubsub) {
            session.record_reads(&mut self.pubsub, batch);
        }
        let following = match beyond {
            Some(Step::StoreHeader { request, .. }) => Some(request),
            _ => None,
        };
        for request in batch.iter_mut().map(|asked| &mut asked.request).chain(following) {
            self.router.adjust(request, self.router.databases(), now);
        }
    }

    /// Replies to a refused request, which may be a part of a multi-key command.
    fn refuse(
        &mut self,
        session: &mut Session,
        reply_context: &ReplyContext<'_>,
        refusal: Refusal,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        self.admission.record(session, reply_context, refusal);
        self.commands.call(&reply_context.form);
        if let (Refusal::Forbidden(denial), ReplyForm::Resp(_)) = (refusal, reply_context.form)
            && !reply_context.form.is_among_keys()
        {
            // This reply names the missing permission.
            self.commands.end_with(&reply_context.form, &Response::Forbidden);
            return reply_to_admin(session, reply_context, AdminReply::Forbidden(denial), out);
        }
        let sequence = session.pipeline.reserve(reply_context);
        let completion = Completion::Response(&refusal.response());
        self.commands.end(session.pipeline.complete(sequence, completion, now, out));
    }

    /// Replies to a refused step. Returns the step that consumes its input instead.
    fn refuse_step<'b>(
        &mut self,
        session: &mut Session,
        step: Step<'b>,
        refusal: Refusal,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) -> Step<'b> {
        let (consumed, skip) = match (&step, refusal) {
            (&Step::Reply { consumed, .. }, _) if !is_in_multi(&step, session.redis_decoder()) => {
                let error = if refusal == Refusal::Busy { BUSY } else { LOADING };
                return Step::Reply { consumed, reply: ImmediateReply::Bytes(error), skip: 0 };
            }
            (&Step::Reply { consumed, .. }, _)
            | (
                &Step::Transaction { consumed, command: TransactionCommand::Execute, .. },
                Refusal::Busy | Refusal::OutOfMemory,
            ) => {
                self.discard_transaction(session, &step, refusal, out);
                (consumed, 0)
            }
            (
                &Step::StoreHeader { consumed, request, reply_context, value_bytes, trailer_bytes },
                _,
            ) => {
                let named = ReplyContext { key: request.key, ..reply_context };
                self.refuse(session, &named, refusal, now, out);
                (consumed, u64::from(value_bytes) + u64::from(trailer_bytes))
            }
            (&Step::Admin { consumed, reply_context, .. }, Refusal::Loading) => {
                reply_to_admin(session, &reply_context, AdminReply::Loading, out);
                (consumed, 0)
            }
            (
                &Step::Admin { consumed, reply_context, .. }
                | &Step::Channel { consumed, reply_context, .. }
                | &Step::Transaction { consumed, reply_context, .. },
                _,
            ) => {
                forget_transaction(session, &step);
                if let Refusal::Forbidden(denial) = refusal {
                    self.admission.record(session, &reply_context, refusal);
                    reply_to_admin(session, &reply_context, AdminReply::Forbidden(denial), out);
                } else {
                    self.refuse(session, &reply_context, refusal, now, out);
                }
                (consumed, 0)
            }
            _ => unreachable!("{step:?} is never refused"),
        };
        session.spend(quantum::of_input(consumed));
        Step::Reply { consumed, reply: ImmediateReply::Silence, skip }
    }

    /// Discards the transaction that `step` queues a command in or executes.
    fn discard_transaction(
        &mut self,
        session: &mut Session,
        step: &Step<'_>,
        refusal: Refusal,
        out: &mut impl BoundedOutput,
    ) {
        let Decoder::Resp(decoder) = &mut session.decoder else { return };
        let (prefix, has_reply) = match *step {
            Step::Transaction { reply_context, .. } => {
                decoder.take_collected();
                (DISCARDED_BECAUSE, reply_context.form.has_reply())
            }
            // The transaction was discarded before, but this is the reason that Redis names.
            Step::Reply { reply, .. } if RespDecoder::is_discarded_by(reply) => {
                (DISCARDED_BECAUSE, true)
            }
            _ => {
                decoder.record_refusal();
                ("", true)
            }
        };
        let error = if refusal == Refusal::Busy {
            BUSY[1..].trim_ascii_end()
        } else {
            OUT_OF_MEMORY.as_bytes()
        };
        let line = [b"-", prefix.as_bytes(), error, b"\r\n"].concat();
        self.commands.replied(&session.decoder, b"", &line);
        if has_reply {
            session.reply(out, |out| out.bytes(&line));
        }
    }
}

fn reply_to_admin(
    session: &mut Session,
    reply_context: &ReplyContext<'_>,
    reply: AdminReply,
    out: &mut impl BoundedOutput,
) {
    if reply_context.form.has_reply() {
        session.reply(out, |mut out| encode_admin(reply_context, reply, &mut out));
    }
}

/// Ends the transaction after a refused EXEC, and makes it fail after a refused WATCH.
fn forget_transaction(session: &mut Session, step: &Step<'_>) {
    if let (Step::Transaction { command, .. }, Decoder::Resp(decoder)) =
        (step, &mut session.decoder)
    {
        match command {
            TransactionCommand::Execute => drop(decoder.take_collected()),
            TransactionCommand::Watch(_) => decoder.record_unwatched(),
            _ => {}
        }
    }
}

fn is_ping(step: &Step<'_>, redis: Option<&RespDecoder>) -> bool {
    matches!(step, Step::Reply { reply: ImmediateReply::Bytes([b'+', ..]), .. })
        && redis.and_then(RespDecoder::last_command) == Some(RespCommand::Ping)
}

fn runs_script(step: &Step<'_>) -> bool {
    matches!(
        step,
        Step::Transaction { command: TransactionCommand::Script(command, _), reply_context, .. }
            if command.runs_script() && reply_context.form.has_reply()
    )
}

/// Whether the step queues a command after MULTI, or is the EXEC of a transaction.
fn is_in_multi(step: &Step<'_>, redis: Option<&RespDecoder>) -> bool {
    match (step, redis) {
        (&Step::Transaction { command, .. }, _) => command == TransactionCommand::Execute,
        (&Step::Reply { reply, .. }, Some(decoder)) => {
            decoder.collected_by(reply).is_some() || RespDecoder::is_discarded_by(reply)
        }
        _ => false,
    }
}

/// Whether the step executes or queues a command that may allocate memory.
fn may_grow(step: &Step<'_>, redis: Option<&RespDecoder>) -> bool {
    match *step {
        Step::StoreHeader { .. } => true,
        Step::Transaction { command: TransactionCommand::Execute, .. } => {
            redis.is_some_and(RespDecoder::collected_may_grow)
        }
        Step::Transaction { reply_context, .. } | Step::Admin { reply_context, .. } => {
            matches!(reply_context.form, ReplyForm::Resp(form) if form.command.may_grow())
        }
        Step::Reply { reply, .. } => {
            redis.and_then(|decoder| decoder.collected_by(reply)).is_some_and(RespCommand::may_grow)
        }
        _ => false,
    }
}
