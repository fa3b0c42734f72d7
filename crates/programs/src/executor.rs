//! Runs a [`Program`], the state machine of a multi-key command or script, by executing its
//! single-key requests on a [`Keyspace`].
//!
//! The executor turns each step of a program into a request, applies the default TTL, and passes
//! the response back. The keyspace decides where and when a request executes: on this core, after a
//! move to another core, over several event-loop iterations, or at a key's replicas. When the
//! keyspace stops a request, the executor keeps that request and offers it again on the next run.

use crate::commands::{CommandQueue, Commands};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, KEY_BYTES_MAX, Key};
use ringlane_types::limit_errors::INVALID_KEY;
use ringlane_types::program::{Ask, EventOverride, Program, ProgramContext, ProgramStep};
use ringlane_types::program::{CoreView, Visit};
use ringlane_types::request::{Request, Response};

/// Buffer capacity that is retained between requests.
const KEPT_BYTES: usize = 8 << 10;
/// The first capacity for responses, which most fit.
const FIRST_BYTES: usize = 256;
const ENCODED: &str = "the executor or its keyspace has encoded it";

/// The keys on which a program runs.
pub trait Keyspace {
    /// The reason why a run stops before the program has finished.
    type Stop;

    /// The time and memory of the program.
    fn context(&self) -> ProgramContext;

    /// The hash of a key that the program names.
    fn hash(&self, key: Key<'_>) -> KeyHash;

    /// Permits the program's next step, which must run on core `home` if that is given.
    ///
    /// # Errors
    /// The budget is spent, or the program must move to another core.
    fn admit_step(&mut self, home: Option<u32>) -> Result<(), Self::Stop>;

    /// Charges the budget with the cost of this many requests.
    fn spend(&mut self, requests: u32);

    /// Executes a request and appends the encoded response to `response`.
    ///
    /// # Errors
    /// The request has no response yet, and is offered again.
    fn execute(
        &mut self,
        request: &ProgramRequest<'_>,
        response: &mut Vec<u8>,
    ) -> Result<(), Self::Stop>;

    /// Calls `look` with a core, and charges the cost that it returns.
    ///
    /// # Errors
    /// The core cannot be seen yet, and the visit is offered again.
    fn visit(
        &mut self,
        _visit: Visit,
        _look: &mut dyn FnMut(&mut dyn CoreView) -> u32,
    ) -> Result<(), Self::Stop> {
        unreachable!("no program of this keyspace visits cores")
    }
}

/// A single-key request of a program.
#[derive(Clone, Copy, Debug)]
pub struct ProgramRequest<'r> {
    /// The request.
    pub request: Request<'r>,
    /// The keyspace event for its changes.
    pub event: EventOverride,
    /// Whether a read counts as a hit or miss, as the commands of a script do.
    pub counts_reads: bool,
    /// Whether a write counts as one change with the previous write.
    pub completes_change: bool,
    /// Whether its command frees as much as the request adds: see [`Program::only_moves`].
    pub only_moves: bool,
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// The program has its [reply](Executor::reply).
    Replied,
    /// The reply reports a limit, so the program's writes must be rolled back.
    Aborted,
    /// The program has changed nothing, and restarts once it has this much capacity.
    NeedsCapacity(usize),
}

/// The state of one program between its runs.
#[derive(Debug, Default)]
pub struct Executor {
    database: Database,
    /// The event of the encoded `request` and whether it completes a change, until its response.
    pending: Option<(EventOverride, bool)>,
    request: Vec<u8>,
    /// A visit that the keyspace has stopped.
    visit: Option<Visit>,
    /// The latest encoded response, and finally the program's reply.
    response: Vec<u8>,
}

impl Executor {
    /// Creates an executor for a program that starts in `database`.
    pub fn new(database: Database) -> Self {
        Self { database, ..Self::default() }
    }

    /// Runs `program` until it finishes or `keyspace` stops it.
    ///
    /// # Errors
    /// The keyspace's reason for stopping. The next run continues from there.
    pub fn run<K: Keyspace>(
        &mut self,
        program: &mut (impl Program + ?Sized),
        keyspace: &mut K,
    ) -> Result<Finish, K::Stop> {
        let counts_reads = program.counts_reads();
        if self.response.capacity() == 0 {
            self.response = Vec::with_capacity(FIRST_BYTES);
        }
        if let Some((event, completes_change)) = self.pending {
            let request = codec::decode_request(&self.request).expect(ENCODED);
            let only_moves = program.only_moves();
            let request =
                ProgramRequest { request, event, counts_reads, completes_change, only_moves };
            self.response.clear();
            keyspace.execute(&request, &mut self.response)?;
            self.pending = None;
            self.pass_response(program);
        }
        loop {
            if let Some(visit) = self.visit {
                keyspace.visit(visit, &mut |core| program.visit(core))?;
                self.visit = None;
            }
            keyspace.admit_step(program.home())?;
            let context = keyspace.context();
            self.response.clear();
            let only_moves = program.only_moves();
            match program.next(&context) {
                ProgramStep::Worked(requests) => keyspace.spend(requests.max(1)),
                ProgramStep::Visit(visit) => self.visit = Some(visit),
                ProgramStep::NeedsCapacity(bytes) => return Ok(Finish::NeedsCapacity(bytes)),
                ProgramStep::Done(reply) => {
                    codec::append_response(&reply, &mut self.response);
                    let is_aborted = program.is_aborted(&self.reply());
                    return Ok(if is_aborted { Finish::Aborted } else { Finish::Replied });
                }
                ProgramStep::Ask(Ask { key, .. }) if key.len() > KEY_BYTES_MAX => {
                    keyspace.spend(1);
                    program.replied(&Response::Data(EncodedResp(INVALID_KEY)));
                }
                ProgramStep::Ask(Ask {
                    key,
                    database,
                    mut operation,
                    reported,
                    completes_change,
                }) => {
                    let event = reported;
                    operation.apply_default_ttl(context.default_ttl, context.now);
                    let database = database.unwrap_or(self.database);
                    let hash = keyspace.hash(Key { database, bytes: key });
                    let request = Request { key, hash, operation };
                    let asked = ProgramRequest {
                        request,
                        event,
                        counts_reads,
                        completes_change,
                        only_moves,
                    };
                    if let Err(stop) = keyspace.execute(&asked, &mut self.response) {
                        self.request.resize(codec::encoded_request_bytes(&request), 0);
                        codec::encode_request(&request, &mut self.request);
                        self.pending = Some((event, completes_change));
                        return Err(stop);
                    }
                    self.pass_response(program);
                }
            }
        }
    }

    /// Runs the requests of `queue` until the queue ends, a request meets a limit, or `keyspace`
    /// stops them. The queue receives the responses, so only an abort has a [reply](Self::reply).
    ///
    /// # Errors
    /// The keyspace's reason for stopping. The next run continues from there.
    pub fn run_queue<K: Keyspace>(
        &mut self,
        queue: &mut impl CommandQueue,
        keyspace: &mut K,
    ) -> Result<Finish, K::Stop> {
        let mut commands = Commands { queue, failure: None };
        let outcome = self.run(&mut commands, keyspace);
        match commands.failure {
            Some(reason) => {
                self.response = reason;
                Ok(Finish::Aborted)
            }
            // The budget may have ended with the last request.
            None if outcome.is_err() && commands.queue.front().is_none() => Ok(Finish::Replied),
            None => outcome,
        }
    }

    /// Gives `program` the response to the stopped request, which has executed elsewhere.
    ///
    /// # Panics
    /// If no request was stopped.
    pub fn complete(&mut self, program: &mut (impl Program + ?Sized), response: &Response<'_>) {
        assert!(self.pending.take().is_some(), "a response needs a pending request");
        program.replied(response);
    }

    /// The reply of a finished program.
    pub fn reply(&self) -> Response<'_> {
        codec::decode_response(&self.response).expect(ENCODED)
    }

    /// Prepares the executor for another program, and keeps small buffers.
    pub fn reset(&mut self, database: Database) {
        (self.database, self.pending, self.visit) = (database, None, None);
        self.release_long_buffers();
    }

    fn pass_response(&mut self, program: &mut (impl Program + ?Sized)) {
        program.replied(&self.reply());
        self.release_long_buffers();
    }

    fn release_long_buffers(&mut self) {
        for buffer in [&mut self.request, &mut self.response] {
            if buffer.capacity() > KEPT_BYTES {
                *buffer = Vec::new();
            }
        }
    }
}
