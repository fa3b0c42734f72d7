//! Runs Lua scripts as [programs](ringlane_types::program): each command that a script calls
//! becomes single-key requests.
//!
//! Idle interpreters are pooled per core. A busy interpreter belongs to its program and travels
//! with it, but runs only on its pool's core, which does not leave its thread meanwhile. The
//! sibling module `scripts` decides where a script runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use crate::Engine;
use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::{AdminCommand, Limits};
use ringlane_scripts::{LibraryKeeping, Scripts};
use ringlane_types::call::Arguments;
use ringlane_types::channel::Publication;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::Database;
use ringlane_types::program::{CoreView, LockScope, Program, ProgramContext, ProgramStep};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use ringlane_types::users::User;

mod learned_needs;
mod runner;
mod step;

pub(crate) use learned_needs::Need;
pub(crate) use runner::{
    Runner, calls_and_result, further_need, published_and_reply, reads_and_result,
};

/// Interpreters that a core keeps when they are idle, and of which scripts may use at a time. A round
/// trip to another thread serves this many scripts.
const INTERPRETERS_MAX: usize = 8;

/// What all cores of a node need to run scripts.
pub struct ScriptHost {
    scripts: Arc<Scripts>,
    limits: Limits,
    secret: HashSecret,
    pools: Box<[Pool]>,
    node: Option<Box<dyn NodeFacts>>,
    micro_clock: Arc<crate::MicroClock>,
    pub(super) needs: learned_needs::LearnedNeeds,
    /// Whether a client uses MONITOR, so that scripts record their commands.
    is_monitored: AtomicBool,
}

/// What scripts can learn about their node, beyond its keys and subscribers.
pub trait NodeFacts: Send + Sync {
    /// The encoded reply to a command, or its refusal; `None` if the node leaves it to the script.
    fn reply(&self, command: &AdminCommand<'_>, now: Instant) -> Option<Poll<Vec<u8>>>;
    /// The [tag](ringlane_shard::Shard::scan_tag) of all shards.
    fn scan_tag(&self) -> u16;
    /// Whether `core` may have receivers for a message on `channel`.
    fn may_subscribe(&self, core: u32, channel: &[u8]) -> bool;
}

/// The interpreters of a core, in cache lines of their own.
#[derive(Default)]
#[repr(align(128))]
struct Pool {
    #[allow(clippy::vec_box, reason = "they are large, and taken out for every script")]
    idle: Mutex<Vec<Box<Runner>>>,
    /// Every interpreter of the core, idle or not, holds a clone.
    count: Arc<()>,
}

/// A scripting command, and the context of the client that issued it.
#[derive(Clone, Debug)]
pub(crate) struct ScriptCall<A> {
    pub(crate) command: RespCommand,
    pub(crate) arguments: A,
    pub(crate) version3: bool,
    /// Whether the client caches what it reads.
    pub(crate) is_tracked: bool,
    pub(crate) database: Database,
    /// The user, if its rights are limited.
    pub(crate) user: Option<Arc<User>>,
    /// What the script locks: the node, the cores of its declared keys, or in a cluster nothing.
    pub(crate) scope: LockScope,
    /// Whether those locks include that of the [messages](crate::message_order). In a cluster, whether the script is a step.
    pub(crate) may_publish: bool,
    /// The cores that the script locks, as a bit mask like [`Scripts::busy_cores`].
    pub(crate) cores: u64,
}

/// What a scripting command locks.
#[derive(Clone, Copy)]
pub(super) struct ScriptLocks {
    pub(super) scope: LockScope,
    /// See [`ScriptCall::may_publish`].
    pub(super) may_publish: bool,
    /// Whether a transaction of this script locks just the declared keys, and not their cores.
    pub(super) is_on_keys: bool,
}

impl ScriptLocks {
    pub(super) const NONE: Self =
        Self { scope: LockScope::Keys, may_publish: false, is_on_keys: false };
    pub(super) const NODE: Self =
        Self { scope: LockScope::Node, may_publish: true, is_on_keys: false };
}

impl ScriptHost {
    /// Creates the host for a node whose decoders use these limits and this secret.
    pub fn new(
        scripts: Arc<Scripts>,
        limits: Limits,
        secret: HashSecret,
        core_count: usize,
    ) -> Self {
        let pools = (0..core_count).map(|_| Pool::default()).collect();
        let (micro_clock, needs, is_monitored) = Default::default();
        Self { scripts, limits, secret, pools, node: None, micro_clock, needs, is_monitored }
    }

    /// Lets scripts call INFO and other commands about the node, and share its clock.
    pub fn with_node(self, node: Box<dyn NodeFacts>, micro_clock: Arc<crate::MicroClock>) -> Self {
        Self { node: Some(node), micro_clock, ..self }
    }

    /// The payload of FUNCTION DUMP.
    pub(crate) fn dump_libraries(&self) -> Vec<u8> {
        self.scripts.dump()
    }

    /// See [`Scripts::edition`].
    pub(crate) fn edition(&self) -> u64 {
        self.scripts.edition()
    }

    /// Which changes to the libraries are on the disk.
    pub(crate) fn keeping(&self) -> &LibraryKeeping {
        &self.scripts.keeping
    }

    pub(crate) fn set_monitored(&self, is_monitored: bool) {
        self.is_monitored.store(is_monitored, Ordering::Relaxed);
    }

    /// One bit for each core that a busy script holds.
    #[inline]
    pub(crate) fn busy_cores(&self) -> u64 {
        self.scripts.busy_cores()
    }

    /// Maximum bytes of a script's memory, and of the reply to one of its commands.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.scripts.settings().memory_bytes
    }

    /// Takes an interpreter from the pool of `core`, and starts `call` on it.
    pub(crate) fn begin(&self, core: u32, call: ScriptCall<Arguments<'_>>) -> Box<Runner> {
        let mut runner = self.take(core);
        runner.begin(call, None);
        runner
    }

    #[inline]
    #[allow(clippy::vec_box, reason = "see the field")]
    fn idle(&self, core: u32) -> MutexGuard<'_, Vec<Box<Runner>>> {
        self.pools[core as usize].idle.lock().expect("a panic ends the process")
    }

    /// The number of interpreters of `core` that are in use.
    fn lent(&self, core: u32) -> usize {
        let idle = self.idle(core);
        Arc::strong_count(&self.pools[core as usize].count) - 1 - idle.len()
    }

    /// Whether one more script may begin on `core`.
    pub(crate) fn has_interpreter(&self, core: u32) -> bool {
        self.lent(core) < INTERPRETERS_MAX
    }

    fn take(&self, core: u32) -> Box<Runner> {
        let (idle, count) = (self.idle(core).pop(), &self.pools[core as usize].count);
        idle.unwrap_or_else(|| Box::new(Runner::new(Arc::clone(&self.scripts), Arc::clone(count))))
    }

    /// Returns an interpreter to the pool of `core`, if it is reusable and the pool is not full.
    pub(crate) fn end(&self, core: u32, mut runner: Box<Runner>) {
        if runner.end() {
            let mut idle = self.idle(core);
            if idle.len() < INTERPRETERS_MAX {
                idle.push(runner);
            }
        }
    }
}

impl Engine {
    /// Whether a script has begun on this core and has not ended. It runs only on this thread.
    pub fn has_running_script(&self) -> bool {
        self.scripts.as_ref().is_some_and(|host| host.lent(self.router.core()) > 0)
    }

    /// Drops this core's idle interpreters, which run only on this thread.
    pub fn drop_interpreters(&self) {
        self.scripts.iter().for_each(|host| host.idle(self.router.core()).clear());
    }
}

/// A program's interpreter, once it has one. Returned to the pool of `core` on drop.
struct LentRunner {
    host: Arc<ScriptHost>,
    core: u32,
    runner: Option<Box<Runner>>,
}

impl LentRunner {
    fn is_aborted(&self) -> bool {
        self.runner.as_ref().is_some_and(|runner| runner.is_aborted())
    }

    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        self.runner.as_mut().expect("it has begun").next(&self.host, context)
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.runner.as_mut().expect("it has asked").replied(&self.host, response);
    }
}

impl Drop for LentRunner {
    fn drop(&mut self) {
        self.runner.take().into_iter().for_each(|runner| self.host.end(self.core, runner));
    }
}

impl std::fmt::Debug for LentRunner {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("LentRunner").field("core", &self.core).finish_non_exhaustive()
    }
}

/// A script that runs in its connection's turn, with a borrowed interpreter.
pub(crate) struct InlineScript<'s> {
    pub(crate) host: &'s ScriptHost,
    pub(crate) runner: &'s mut Runner,
}

impl std::fmt::Debug for InlineScript<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("InlineScript").finish_non_exhaustive()
    }
}

impl Program for InlineScript<'_> {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        self.runner.next(self.host, context)
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.runner.replied(self.host, response);
    }

    fn visit(&mut self, core: &mut dyn CoreView) -> u32 {
        self.runner.visit(core)
    }

    fn counts_reads(&self) -> bool {
        true
    }

    fn only_moves(&self) -> bool {
        self.runner.only_moves()
    }

    fn is_aborted(&self, _: &Response<'_>) -> bool {
        self.runner.is_aborted()
    }
}

/// A script that runs as a part of a transaction.
#[derive(Debug)]
pub(crate) struct ScriptProgram {
    /// The interpreter, which is taken only when the script starts.
    lent: LentRunner,
    call: Option<ScriptCall<Vec<u8>>>,
    /// Whether it changes the libraries within a transaction that [logs them](crate::transaction::libraries).
    pub(crate) is_logged_change: bool,
}

impl ScriptProgram {
    pub(crate) fn new(host: Arc<ScriptHost>, core: u32, call: ScriptCall<Arguments<'_>>) -> Self {
        let arguments = call.arguments.0.to_vec();
        let lent = LentRunner { host, core, runner: None };
        Self { lent, call: Some(call.with(arguments)), is_logged_change: false }
    }

    /// Wraps a script that has already started.
    pub(crate) fn of(host: Arc<ScriptHost>, core: u32, runner: Box<Runner>) -> Self {
        Self {
            lent: LentRunner { host, core, runner: Some(runner) },
            call: None,
            is_logged_change: false,
        }
    }
}

impl<A> ScriptCall<A> {
    fn with<B>(&self, arguments: B) -> ScriptCall<B> {
        let Self { command, version3, is_tracked, database, scope, may_publish, cores, .. } = *self;
        let user = self.user.clone();
        ScriptCall {
            command,
            arguments,
            version3,
            is_tracked,
            database,
            user,
            scope,
            may_publish,
            cores,
        }
    }
}

impl Program for ScriptProgram {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        if let Some(call) = self.call.take() {
            let LentRunner { host, core, runner } = &mut self.lent;
            let runner = runner.insert(host.begin(*core, call.with(Arguments(&call.arguments))));
            if self.is_logged_change {
                runner.skip_disk_wait();
                // The log learns of the transaction first, because other clients may log its change.
                return ProgramStep::Worked(u32::MAX);
            }
            return ProgramStep::Worked(Runner::beginning_requests(
                call.command,
                call.arguments.len(),
            ));
        }
        self.lent.next(context)
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.lent.replied(response);
    }

    fn visit(&mut self, core: &mut dyn CoreView) -> u32 {
        self.lent.runner.as_mut().expect("it has asked").visit(core)
    }

    fn counts_reads(&self) -> bool {
        true
    }

    fn only_moves(&self) -> bool {
        self.lent.runner.as_ref().is_some_and(|runner| runner.only_moves())
    }

    fn is_aborted(&self, _: &Response<'_>) -> bool {
        self.lent.is_aborted()
    }

    fn take_publications(&mut self) -> Vec<Publication> {
        self.lent.runner.as_mut().map(|runner| runner.take_publications()).unwrap_or_default()
    }

    fn home(&self) -> Option<u32> {
        Some(self.lent.core)
    }
}
