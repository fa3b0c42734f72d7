//! Executes the commands that a Lua script calls: decodes them as the script's user, issues one
//! request per key, and encodes the replies as for a client.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bumpalo::Bump;
use ringlane_types::key::Database;

use super::super::tour::Tour;
use super::{Need, ScriptCall, ScriptHost};
use crate::admission::check_admin;
use crate::micro_clock::with_micros;
use crate::quantum;
use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::resp::{ChannelCommand, RespCommand, RespDecoder, RespForm, RespQuery};
use ringlane_protocol::{
    AdminCommand, AdminReply, Context, ImmediateReply, ReplyContext, ReplyForm, Step, encode,
    encode_admin,
};
use ringlane_scripts::{ScriptRun, ScriptStep, Scripts};
use ringlane_types::call::Arguments;
use ringlane_types::channel::Publication;
use ringlane_types::command::{Access, Categories};
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::key::Key;
use ringlane_types::limit_errors::{NOT_IN_CLUSTER, UNDECLARED_KEY, is_limit_error};
use ringlane_types::program::{
    Ask, CoreView, EventOverride, LockScope, Program, ProgramContext, ProgramStep,
};
use ringlane_types::request::{ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// Prefix of a reply that carries published messages. The messages' length follows, then the
/// messages as commands.
const WITH_MESSAGES: u8 = b'>';
/// Prefix of a result that carries the script's commands for MONITOR. Their length follows, then
/// each command after the number of its database.
const WITH_CALLS: u8 = b'<';
/// Prefix of a result that carries the keys that the script has read for a tracking client. Their
/// length follows, then the keys as arguments.
const WITH_READS: u8 = b'?';
/// Maximum bytes of a script's commands that MONITOR shows.
const CALLS_BYTES_MAX: usize = 256 << 10;
/// The results of a script that has been rolled back because it has a further [`Need`].
const NEEDS_NODE: &[u8] = b"!";
const NEEDS_MESSAGES: &[u8] = b"!>";
/// Size of a reply that always fits.
const SHORT_BYTES: usize = 256;
/// Buffer capacity that is retained between scripts.
const KEPT_BYTES: usize = 64 << 10;
/// How often a script's limits are checked while the time is spent in its commands.
const WATCH_PERIOD: Duration = Duration::from_millis(10);
/// How long TIME stands still in a script. As in Redis, a script that waits for it ends after all.
const FROZEN_TIME_MAX: Duration = Duration::from_secs(5);
const TOO_LONG: &str = "OOM the answer of a command is longer than --script-memory allows";
const TOO_MANY_READS: &str =
    "OOM the keys that a script reads for client tracking exceed --script-memory";
const ABORTED: &str = "ERR the script was aborted";
const NOT_ALLOWED: &str = "ERR This command is not allowed from script";
const NO_DATABASE: &str = "NOPERM this user has no permissions for the database";

/// An interpreter, and the command that its script waits for.
pub(crate) struct Runner {
    run: ScriptRun,
    scope: LockScope,
    /// Whether the script must start again if it publishes.
    lacks_messages: bool,
    /// The database in which the script began.
    database: Database,
    decoder: RespDecoder,
    scratch: Bump,
    /// The command, and the offset up to which it is decoded. The reply is written to the buffer of
    /// `run`.
    command: Vec<u8>,
    position: usize,
    /// The form of the pending reply, and the time of its request.
    form: ReplyForm,
    now: Instant,
    /// See [`ProgramContext::present`].
    present: Instant,
    /// What TIME has replied to the script.
    micros: Option<u64>,
    /// When the script's limits are checked next.
    watch_at: Option<Instant>,
    /// Merges the responses of a multi-key command. If one response is an error, `failure` holds it
    /// and becomes the reply.
    parts: Pipeline,
    failure: Vec<u8>,
    /// The program of the current command, if it needs one. It runs until `is_nested_done`.
    nested: Option<Box<dyn Program>>,
    is_nested_done: bool,
    /// The messages that the script has published so far.
    messages: Vec<u8>,
    /// The same messages on a standalone node, where the script's transaction delivers them.
    publications: Vec<Publication>,
    /// Otherwise only the client's node publishes, from the result.
    keeps_publications: bool,
    /// The commands that the script has called while a client uses MONITOR.
    calls: Vec<u8>,
    /// The keys that the script has read, if its client caches them.
    reads: Option<Vec<u8>>,
    /// The first command denied to the script's user, for ACL LOG.
    denied: Vec<u8>,
    /// The reply to an admitted command has not been checked for a limit error yet.
    is_reply_unchecked: bool,
    /// The limit error of a command. It aborts the script even if the script catches it.
    limit_error: Vec<u8>,
    is_aborted: bool,
    /// Counts this interpreter among those of its core.
    _count: Arc<()>,
}

/// Splits a script's result into its PUBLISH commands, followed by the first denied command if any,
/// and its reply.
pub(crate) fn published_and_reply(data: EncodedResp<'_>) -> (&[u8], EncodedResp<'_>) {
    split_section(WITH_MESSAGES, data)
}

/// Splits a script's result into the commands for MONITOR and the rest.
pub(crate) fn calls_and_result(data: EncodedResp<'_>) -> (&[u8], EncodedResp<'_>) {
    split_section(WITH_CALLS, data)
}

/// Splits a script's result into the keys that its client must track, and the rest.
pub(crate) fn reads_and_result(data: EncodedResp<'_>) -> (Arguments<'_>, EncodedResp<'_>) {
    let (keys, result) = split_section(WITH_READS, data);
    (Arguments(keys), result)
}

fn split_section(prefix: u8, data: EncodedResp<'_>) -> (&[u8], EncodedResp<'_>) {
    let split = || {
        let (length, rest) = data.0.strip_prefix(&[prefix])?.split_first_chunk()?;
        rest.split_at_checked(u32::from_le_bytes(*length) as usize)
    };
    split().map_or((b"", data), |(section, rest)| (section, EncodedResp(rest)))
}

/// Puts a `section` before a script's `result`, unless the section is empty.
fn prepend_section(prefix: u8, section: &[u8], result: &mut Vec<u8>) {
    if !section.is_empty() {
        *result = [&[prefix][..], &(section.len() as u32).to_le_bytes(), section, result].concat();
    }
}

/// The need with which a script must run again, if its result says so.
pub(crate) fn further_need(result: &Response<'_>) -> Option<Need> {
    match result {
        Response::Data(EncodedResp(NEEDS_NODE)) => Some(Need::Node),
        Response::Data(EncodedResp(NEEDS_MESSAGES)) => Some(Need::Messages),
        _ => None,
    }
}

impl Runner {
    pub(super) fn new(scripts: Arc<Scripts>, count: Arc<()>) -> Self {
        Self {
            run: ScriptRun::new(scripts),
            scope: LockScope::Keys,
            lacks_messages: false,
            database: Database::FIRST,
            decoder: RespDecoder::default(),
            scratch: Bump::new(),
            command: Vec::new(),
            position: 0,
            form: ReplyForm::Resp(RespForm::new(RespCommand::Eval, false)),
            now: Instant::default(),
            present: Instant::default(),
            micros: None,
            watch_at: None,
            parts: Pipeline::default(),
            failure: Vec::new(),
            nested: None,
            is_nested_done: false,
            messages: Vec::new(),
            publications: Vec::new(),
            keeps_publications: false,
            calls: Vec::new(),
            reads: None,
            denied: Vec::new(),
            is_reply_unchecked: false,
            limit_error: Vec::new(),
            is_aborted: false,
            _count: count,
        }
    }

    /// Returns the cost, in requests, of starting a command with this many bytes of arguments.
    pub(crate) fn beginning_requests(command: RespCommand, bytes: usize) -> u32 {
        use RespCommand::*;
        match command {
            EvalSha | EvalShaRo | FCall | FCallRo => 2 + quantum::of_input(bytes),
            // Hashing the source is slow.
            Eval | EvalRo => 2 + quantum::of_words(bytes) / 8,
            // These may go through all libraries.
            _ => 256 + quantum::of_words(bytes) / 8,
        }
    }

    /// Starts a call. `foreign` holds the source and random seed of a script from another node.
    pub(super) fn begin(&mut self, call: ScriptCall<Arguments<'_>>, foreign: Option<(&[u8], u64)>) {
        self.decoder = RespDecoder::of_script(call.user, call.database);
        (self.is_reply_unchecked, self.limit_error, self.is_aborted) = Default::default();
        (self.micros, self.reads) = (None, call.is_tracked.then(Vec::new));
        (self.run.cores, self.scope, self.database) = (call.cores, call.scope, call.database);
        self.run.awaits_disk = true;
        self.lacks_messages = call.scope == LockScope::Cores && !call.may_publish;
        self.keeps_publications = call.scope > LockScope::Keys || call.may_publish;
        match foreign {
            Some(text) => self.run.begin_foreign(call.command, text, call.arguments, call.version3),
            None => self.run.begin(call.command, call.arguments, call.version3),
        }
    }

    /// Lets a change to the libraries end before it is on the disk.
    pub(super) fn skip_disk_wait(&mut self) {
        self.run.awaits_disk = false;
    }

    /// Whether the script has finished, so that only its reply remains to be taken.
    pub(crate) fn is_done(&self) -> bool {
        self.run.is_done()
    }

    /// As [`Program::only_moves`].
    pub(crate) fn only_moves(&self) -> bool {
        self.nested.as_ref().is_some_and(|nested| nested.only_moves())
    }

    /// Whether the finished script has met a limit, so that its writes must be rolled back.
    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// As [`Program::take_publications`].
    pub(crate) fn take_publications(&mut self) -> Vec<Publication> {
        let publications = mem::take(&mut self.publications);
        if self.is_aborted { Vec::new() } else { publications }
    }

    /// Frees the last script's resources. Returns false if it is unfinished, which prevents reuse.
    pub(super) fn end(&mut self) -> bool {
        self.run.shrink();
        if self.command.capacity() + self.scratch.allocated_bytes() > KEPT_BYTES {
            (self.command, self.scratch, self.position) = Default::default();
        }
        // A coordinator may abandon a finished script before taking these.
        (self.messages, self.calls, self.denied, self.watch_at) = Default::default();
        self.publications = Vec::new();
        self.run.is_done()
    }

    /// As [`Program::next`].
    pub(crate) fn next<'p>(
        &'p mut self,
        host: &'p ScriptHost,
        context: &ProgramContext,
    ) -> ProgramStep<'p> {
        (self.now, self.present) = (context.now, context.present);
        if self.present >= *self.watch_at.get_or_insert_with(|| context.present.after(WATCH_PERIOD))
            && !self.run.is_done()
        {
            self.watch_at = None;
            self.run.watch();
        }
        if mem::take(&mut self.is_nested_done) {
            self.nested = None;
        }
        if self.nested.is_some() {
            return self.next_nested(host, context);
        }
        if self.position == self.command.len() {
            if mem::take(&mut self.is_reply_unchecked) && is_limit_error(&self.run.buffer) {
                self.limit_error = self.run.buffer.clone();
            }
            let (step, work) = (self.run.resume(), self.run.take_work());
            // Most scripts end with the error. An interruption costs a new interpreter.
            if !self.limit_error.is_empty() && step != ScriptStep::Done {
                self.run.interrupt(ABORTED);
                if step != ScriptStep::Pause {
                    self.refuse(ABORTED);
                }
                return ProgramStep::Worked(u32::MAX);
            }
            match step {
                ScriptStep::Call => self.take_command(host),
                ScriptStep::Check => self.check(),
                ScriptStep::Pause => return ProgramStep::Worked(u32::MAX),
                ScriptStep::Done if work == 0 => {
                    return self.finish(
                        context.capacity_max.max(context.reply_bytes_max).max(SHORT_BYTES),
                    );
                }
                ScriptStep::Done => {}
            }
            if work > 0 || self.position == self.command.len() {
                return ProgramStep::Worked(work.saturating_add(2));
            }
        }
        self.decode(host)
    }

    fn refuse(&mut self, error: &str) {
        self.run.buffer.clear();
        DataWriter(&mut self.run.buffer).error(error);
        self.position = self.command.len();
    }

    fn take_command(&mut self, host: &ScriptHost) {
        mem::swap(&mut self.command, &mut self.run.buffer);
        self.run.buffer.clear();
        self.scratch.reset();
        self.position = 0;
        let command = self.decoder.admit_scripted(&self.command, self.run.wants_version3());
        if command == Ok(RespCommand::Time) && self.present.since(self.now) > FROZEN_TIME_MAX {
            (self.now, self.micros) = (self.present, None);
        }
        let admitted = command.and_then(|command| {
            let is_message = matches!(command, RespCommand::Publish | RespCommand::SPublish);
            if is_message && self.lacks_messages {
                self.limit_error = NEEDS_MESSAGES.to_vec();
                return Err(ABORTED);
            }
            let writes = command.spec().command.categories.contain(Categories::WRITE);
            if writes || is_message { self.run.begin_write(command) } else { Ok(()) }
        });
        let admitted = match self.reads.as_ref().map(Vec::len) {
            Some(bytes) if bytes > host.memory_bytes() => Err(TOO_MANY_READS),
            _ => admitted,
        };
        self.is_reply_unchecked = admitted.is_ok();
        // In a cluster, the script may run on another node than its client's.
        if host.is_monitored.load(Ordering::Relaxed)
            && admitted.is_ok()
            && self.scope > LockScope::Keys
            && self.calls.len() + self.command.len() < CALLS_BYTES_MAX
        {
            self.calls.push(self.decoder.database().number());
            self.calls.extend_from_slice(&self.command);
        }
        admitted.unwrap_or_else(|error| self.refuse(error));
    }

    fn check(&mut self) {
        match self.decoder.permits_scripted(&self.run.buffer) {
            Some(is_permitted) => {
                self.run.buffer.clear();
                DataWriter(&mut self.run.buffer).boolean(is_permitted);
            }
            None => self.refuse("ERR Invalid command passed to server.acl_check_cmd()"),
        }
    }

    /// Takes the next step of the command.
    fn decode<'p>(&'p mut self, host: &'p ScriptHost) -> ProgramStep<'p> {
        use AdminCommand::Resp;
        use RespQuery::{AwaitLog, AwaitReplicas};
        let (limits, hash_secret) = (&host.limits, &host.secret);
        let context = Context { limits, now: self.now, hash_secret, scratch: &self.scratch };
        let (rest, database) = (&self.command[self.position..], self.decoder.database());
        let step = self.decoder.next_collected(rest, &context);
        let out = &mut self.run.buffer;
        match step {
            Step::Request { consumed, request, reply_context, skip } => {
                self.position = self.command.len().min(self.position + consumed + skip as usize);
                self.form = reply_context.form;
                let Request { key, operation, .. } =
                    request.with_reply_limit(ReplyLimit::of(host.memory_bytes()));
                record_read(&mut self.reads, self.form, key);
                let (database, reported) = (Some(database), EventOverride::AsUsual);
                let ask = Ask { key, database, operation, reported, completes_change: false };
                return ProgramStep::Ask(ask);
            }
            Step::Reply { reply: ImmediateReply::Bytes(bytes), .. } => {
                let read = || *self.micros.get_or_insert_with(|| host.micro_clock.read(self.now));
                out.extend_from_slice(&with_micros(Some(&self.decoder), bytes, read));
            }
            Step::Reply { .. } => {}
            Step::Channel { .. } if self.messages.len() + rest.len() > host.memory_bytes() => {
                DataWriter(out).error("OOM the messages of a script exceed --script-memory");
            }
            Step::Channel {
                command: ChannelCommand::Publish { kind, channel, message },
                reply_context,
                ..
            } => {
                self.form = reply_context.form;
                // The message is sent when the script ends, to the subscribers that are counted now.
                self.messages.extend_from_slice(rest);
                let publication =
                    self.keeps_publications.then(|| Publication::new(kind, channel, message));
                match publication.as_ref().and_then(|it| receiver_tour(it, self.scope, host)) {
                    Some(tour) => self.nested = Some(Box::new(tour)),
                    None => DataWriter(out).integer(0),
                }
                self.publications.extend(publication);
            }
            Step::Admin { command: AdminCommand::Denied(denial), reply_context, .. } => {
                encode_admin(&reply_context, AdminReply::Forbidden(denial), out);
                if self.denied.is_empty() && rest.len() <= KEPT_BYTES {
                    self.denied = rest.to_vec();
                }
            }
            Step::Admin { command: Resp(AwaitReplicas { .. }), .. } => DataWriter(out).integer(0),
            Step::Admin { command: Resp(AwaitLog { .. }), .. } => out.extend(b"*2\r\n:0\r\n:0\r\n"),
            Step::Transaction { reply_context, .. } | Step::Admin { reply_context, .. } => {
                self.form = reply_context.form;
                let Poll::Ready(nested) = nested_of(
                    &step,
                    &self.decoder,
                    (self.scope, self.database),
                    (host, self.present),
                ) else {
                    return ProgramStep::Worked(u32::MAX);
                };
                match nested {
                    Ok(program) => self.nested = Some(program),
                    Err(reply) => {
                        encode(&reply_context, &Response::Data(EncodedResp(&reply)), self.now, out)
                    }
                }
            }
            _ => DataWriter(out).error(NOT_ALLOWED),
        }
        self.position = self.command.len();
        ProgramStep::Worked(2 + quantum::of_words(self.command.len()))
    }

    fn next_nested(&mut self, host: &ScriptHost, context: &ProgramContext) -> ProgramStep<'_> {
        let capacity = host.memory_bytes();
        let nested = self.nested.as_mut().expect("there is one");
        let response =
            match nested.next(&ProgramContext { capacity, capacity_max: capacity, ..*context }) {
                ProgramStep::Ask(ask) => {
                    record_read(&mut self.reads, self.form, ask.key);
                    return ProgramStep::Ask(Ask {
                        database: ask.database.or(Some(self.decoder.database())),
                        ..ask
                    });
                }
                ProgramStep::Worked(requests) => return ProgramStep::Worked(requests),
                ProgramStep::Visit(visit) => return ProgramStep::Visit(visit),
                ProgramStep::NeedsCapacity(_) => Response::OutOfMemory,
                ProgramStep::Done(response) => response,
            };
        encode(&ReplyContext::plain(self.form), &response, self.now, &mut self.run.buffer);
        self.is_nested_done = true;
        ProgramStep::Worked(1 + quantum::of_input(self.run.buffer.len()))
    }

    /// As [`Program::visit`].
    pub(crate) fn visit(&mut self, core: &mut dyn CoreView) -> u32 {
        self.nested.as_mut().expect("only a tour visits cores").visit(core)
    }

    /// As [`Program::replied`].
    pub(crate) fn replied(&mut self, host: &ScriptHost, response: &Response<'_>) {
        if let Some(nested) = &mut self.nested {
            return nested.replied(response);
        }
        let out = &mut self.run.buffer;
        match response {
            _ if matches!(response, Response::ReplyTooLarge { .. })
                || out.len() > host.memory_bytes() =>
            {
                self.failure.clear();
                DataWriter(&mut self.failure).error(TOO_LONG);
            }
            _ if self.form.is_part() => self.parts.push_part(self.form, response, out),
            _ => encode(&ReplyContext::plain(self.form), response, self.now, out),
        }
        // An error for one of several keys becomes the reply of the whole command.
        if let Response::Data(data) = response
            && data.is_error()
            && self.form.command().keys.are_many()
        {
            self.failure = data.0.to_vec();
        }
        if let Response::Backing(backing) = response {
            self.failure.clear();
            DataWriter(&mut self.failure).error(&backing.error.coded());
        }
        if self.position == self.command.len() && !self.failure.is_empty() {
            *out = mem::take(&mut self.failure);
        }
    }

    fn finish(&mut self, reply_bytes_max: usize) -> ProgramStep<'_> {
        self.is_aborted = self.run.is_aborted() || !self.limit_error.is_empty();
        if self.scope == LockScope::Cores && self.limit_error == UNDECLARED_KEY {
            return ProgramStep::Done(Response::Data(EncodedResp(NEEDS_NODE)));
        } else if self.limit_error == NEEDS_MESSAGES {
            return ProgramStep::Done(Response::Data(EncodedResp(NEEDS_MESSAGES)));
        }
        if !self.run.buffer.starts_with(self.limit_error.trim_ascii_end()) {
            self.run.buffer = mem::take(&mut self.limit_error);
        } else if self.run.buffer.len() > reply_bytes_max {
            self.refuse("OOM the script's reply is too long: nothing was performed");
            self.is_aborted = true;
        }
        if self.is_aborted {
            return ProgramStep::Done(Response::Data(EncodedResp(&self.run.buffer)));
        }
        self.messages.extend(mem::take(&mut self.denied));
        prepend_section(WITH_MESSAGES, &self.messages, &mut self.run.buffer);
        prepend_section(WITH_CALLS, &self.calls, &mut self.run.buffer);
        if let Some(reads) = self.reads.take() {
            prepend_section(WITH_READS, &reads, &mut self.run.buffer);
        }
        ProgramStep::Done(Response::Data(EncodedResp(&self.run.buffer)))
    }
}

/// Adds `key` to the `reads` of a tracking client's script, if the command of `form` only reads.
#[inline]
fn record_read(reads: &mut Option<Vec<u8>>, form: ReplyForm, key: &[u8]) {
    if let Some(reads) = reads
        && form.command().access_max == Access::Read
    {
        Arguments::push(reads, key);
    }
}

/// The tour that counts the receivers of a message, if any core may have some. A cluster counts none.
fn receiver_tour(message: &Publication, scope: LockScope, host: &ScriptHost) -> Option<Tour> {
    let channel = message.channel();
    let may_subscribe =
        |core: &u32| host.node.as_ref().is_none_or(|it| it.may_subscribe(*core, channel));
    let cores: Vec<_> = (0..host.pools.len() as u32).filter(may_subscribe).collect();
    (scope > LockScope::Keys && !cores.is_empty())
        .then(|| Tour::of_publish(message.kind, channel, cores))
}

/// The program of a script's command that is no request, or else the command's encoded reply.
fn nested_of(
    step: &Step<'_>,
    decoder: &RespDecoder,
    (scope, home): (LockScope, Database),
    (host, now): (&ScriptHost, Instant),
) -> Poll<Result<Box<dyn Program>, Vec<u8>>> {
    let error = |text: &str| Err(format!("-{text}\r\n").into_bytes());
    let database = decoder.database();
    if let Some(call) = step.nested_program() {
        let is_permitted = |target: Key<'_>| decoder.permits_database(target.database);
        return Poll::Ready(match call.target_in(database).is_none_or(is_permitted) {
            true => Ok(ringlane_programs::start(call, database)),
            false => error(NO_DATABASE),
        });
    }
    let Step::Admin { command, reply_context, .. } = step else {
        return Poll::Ready(error(NOT_ALLOWED));
    };
    if let Err(denial) =
        decoder.limited_rights().map_or(Ok(()), |it| check_admin(it, command, reply_context))
    {
        let name = denial.name();
        return Poll::Ready(error(&format!("NOPERM this user has no permissions for the {name}")));
    }
    if let Some(reply) = host.node.as_ref().and_then(|node| node.reply(command, now)) {
        return reply.map(Err);
    }
    // In a cluster, the core that runs a script of a pinned database has all of its keys.
    let is_pinned = scope == LockScope::Keys && host.limits.pinned.contains(home);
    let cores = if is_pinned { 1 } else { host.pools.len() as u32 };
    let scan_tag = host.node.as_ref().map_or(0, |node| node.scan_tag());
    let tour = Tour::of(command, cores, scan_tag, host.scripts.next_seed());
    Poll::Ready(match (tour, scope) {
        (None, _) => error(NOT_ALLOWED),
        (Some(tour), _) if is_pinned && tour.lists(home) => Ok(Box::new(tour)),
        (Some(_), LockScope::Keys) => error(NOT_IN_CLUSTER),
        (Some(tour), LockScope::Cores) if tour.uses_keys() => Err(UNDECLARED_KEY.to_vec()),
        (Some(tour), _) => Ok(Box::new(tour)),
    })
}
