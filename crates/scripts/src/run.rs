//! `ScriptRun`, the state machine that executes scripting commands one at a time, from arguments to
//! reply.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, mem};

use ringlane_protocol::resp::{OUT_OF_MEMORY, RespCommand};
use ringlane_types::call::{Arguments, integer};
use ringlane_types::data::{DataWriter, EncodedResp};

use crate::code::{self, Code, Flags};
use crate::exchange::{Event, Exchange, Job, Task};
use crate::interpreter::{MANY_INSTRUCTIONS, MUCH_MEMORY};
use crate::lua::{Fiber, Halt, Meter};
use crate::managing::{NO_SCRIPT, named_digest, read_dump, shown};
use crate::node::{Fate, LongScript, Scripts};
use crate::registry::{Library, Policy};
use crate::replies::write_line;

mod foreign;

const NO_FUNCTION: &str = "ERR Function not found";
const NOT_KEPT: &str = "MISCONF the libraries have changed, but could not be written to --snapshot-dir: see the node's log";
/// Longest script or library in bytes: its digest is computed in one go.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Maximum libraries that one command loads.
const LIBRARIES_MAX: usize = 1024;
/// How long a library may take to register its functions.
const LOAD_TIME_LIMIT: Duration = Duration::from_millis(500);
/// The number of requests that the work between two checkpoints counts as.
const CHECKPOINT_REQUESTS: u32 = 8;
/// Commands that a script calls between two clock checks.
const CALLS_PER_LOOK: u32 = 64;
/// Maximum entries and bytes of the local script and function cache. It is cleared when full.
const KNOWN_MAX: (usize, usize) = (1024, 4 << 20);
/// Capacity that the buffer retains between commands.
const BUFFER_BYTES_KEPT: usize = 64 << 10;

/// The action that a [`ScriptRun`] needs from its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptStep {
    /// The owner must replace the command in the buffer with its reply.
    Call,
    /// The owner must replace the command in the buffer with its ACL check: a boolean or an error.
    Check,
    /// The owner must resume the run in a later turn.
    Pause,
    /// The run has finished, and its reply is in the buffer.
    Done,
}

/// Something that can be run: a script, or a function.
#[derive(Clone, Debug)]
struct Callee {
    code: Arc<Code>,
    function: Option<usize>,
    flags: Flags,
}

/// The action to take when the interpreter finishes its job.
#[derive(Debug)]
enum ScriptStage {
    /// No job is in progress.
    Replied,
    /// Cache the script, and run it if keys and arguments are given.
    Compiling(Arc<Code>, Option<(usize, Vec<u8>)>),
    /// Append the library to `loaded`. After the last of `codes`, add all to the registry.
    Registering {
        codes: Vec<Arc<Code>>,
        loaded: Vec<Library>,
        policy: Policy,
    },
    /// Cache another node's library, and run one of its functions.
    Borrowing {
        code: Arc<Code>,
        name: Vec<u8>,
        keys: usize,
        words: Vec<u8>,
    },
    Running,
    /// The libraries have changed. Their writer learns of it after a pause, in which the core hands
    /// the earlier writes to keys to the write-ahead log.
    Changed {
        has_paused: bool,
    },
    /// The reply waits until a change is on the disk and on the other nodes, by these revisions.
    Keeping {
        disk: Option<u64>,
        cluster: u64,
    },
}

/// An interpreter, and the command that it works on.
pub struct ScriptRun {
    node: Arc<Scripts>,
    /// Arguments, commands and replies, in RESP.
    pub buffer: Vec<u8>,
    /// The cores whose keys the script holds: see [`Scripts::busy_cores`].
    pub cores: u64,
    fiber: Option<Fiber>,
    /// Scripts by digest and functions by name, as of this edition of the node's registry.
    known: [HashMap<Box<[u8]>, Callee, ahash::RandomState>; 2],
    known_bytes: usize,
    /// The interpreter's share of the node's `interpreter_bytes`.
    reported_bytes: usize,
    latest_digest: code::LatestDigest,
    /// Cached libraries of other nodes, newest first.
    foreign: Vec<Library>,
    edition: u64,
    command: RespCommand,
    version3: bool,
    stage: ScriptStage,
    /// The function's name and number of keys, for reporting the running function.
    heading: Vec<u8>,
    may_write: bool,
    /// The node is out of memory, so the script's first write must not be one that may grow.
    is_oom: bool,
    has_written: bool,
    is_aborted: bool,
    calls: u32,
    long: Option<Arc<LongScript>>,
    /// The run time of the long script, and when that was last measured.
    run_time: Duration,
    measured_at: Duration,
    /// No time limit applies.
    is_patient: bool,
    /// Whether a library change ends only when it is on the disk. Otherwise its caller waits for that.
    pub awaits_disk: bool,
    /// The error with which the script was interrupted.
    verdict: Option<&'static str>,
    /// The seed of `math.random`, if the command came with one.
    seed: Option<u64>,
}

impl ScriptRun {
    /// Creates an idle run. Its interpreter is created on first use.
    pub fn new(node: Arc<Scripts>) -> Self {
        Self {
            node,
            buffer: Vec::new(),
            cores: 0,
            fiber: None,
            known: Default::default(),
            known_bytes: 0,
            reported_bytes: 0,
            latest_digest: code::LatestDigest::default(),
            foreign: Vec::new(),
            edition: 0,
            command: RespCommand::Eval,
            version3: false,
            stage: ScriptStage::Replied,
            heading: Vec::new(),
            may_write: false,
            is_oom: false,
            has_written: false,
            is_aborted: false,
            calls: 0,
            long: None,
            run_time: Duration::ZERO,
            measured_at: Duration::ZERO,
            is_patient: false,
            awaits_disk: true,
            verdict: None,
            seed: None,
        }
    }

    /// Begins a command of the category `scripting`. `version3` is set if the client uses RESP3.
    ///
    /// # Panics
    /// If the previous command is not done.
    pub fn begin(&mut self, command: RespCommand, arguments: Arguments<'_>, version3: bool) {
        use RespCommand::*;
        self.reset(command, version3);
        let outcome = match command {
            Eval | EvalRo | EvalSha | EvalShaRo | FCall | FCallRo => {
                self.begin_call(arguments, None)
            }
            ScriptLoad => self.compile({ arguments }.next().unwrap_or_default(), None),
            FunctionLoad => self.load(arguments),
            FunctionRestore => {
                read_dump(arguments).and_then(|(texts, it)| self.register(texts, it))
            }
            FunctionDelete | FunctionFlush => self
                .node
                .manage(command, arguments, &mut DataWriter(&mut self.buffer))
                .map(|()| self.keep_libraries()),
            ScriptFlush => self
                .node
                .manage(command, arguments, &mut DataWriter(&mut self.buffer))
                .map(|()| self.await_change(None)),
            _ => self.node.manage(command, arguments, &mut DataWriter(&mut self.buffer)),
        };
        outcome.unwrap_or_else(|error| self.fail(&error));
    }

    /// Whether no command is in progress.
    pub fn is_done(&self) -> bool {
        matches!(self.stage, ScriptStage::Replied)
    }

    /// Whether the script was killed, or has exceeded its time, instructions or memory.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Releases the buffer capacity that a long reply needed.
    pub fn shrink(&mut self) {
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
    }

    /// Whether the script wants RESP3 replies.
    pub fn wants_version3(&self) -> bool {
        self.fiber.as_ref().is_some_and(|fiber| fiber.exchange().version3.get())
    }

    /// Records that the script is about to write with `command`. Fails if the write is not allowed.
    pub fn begin_write(&mut self, command: RespCommand) -> Result<(), &'static str> {
        if !self.may_write {
            return Err("ERR Write commands are not allowed from read-only scripts.");
        }
        // A script that has already written is not left half done.
        if self.is_oom && !self.has_written && command.may_grow() {
            return Err(OUT_OF_MEMORY);
        }
        if self
            .long
            .as_ref()
            .is_some_and(|it| *it.fate.get_or_init(|| Fate::HasWritten) == Fate::Killed)
        {
            self.watch();
        }
        self.has_written = true;
        self.verdict.map_or(Ok(()), Err)
    }

    /// Returns the computation since the last call, as an equivalent number of requests.
    pub fn take_work(&mut self) -> u32 {
        let checkpoints = self.fiber.as_ref().map_or(0, |fiber| fiber.meter().take_checkpoints());
        checkpoints.saturating_mul(CHECKPOINT_REQUESTS)
    }

    /// Runs until the script needs its owner or is done.
    pub fn resume(&mut self) -> ScriptStep {
        while !matches!(
            self.stage,
            ScriptStage::Replied | ScriptStage::Changed { .. } | ScriptStage::Keeping { .. }
        ) && let Some(fiber) = self.fiber.as_mut()
        {
            // A paused script may have taken the buffer out of its cell, so buffers are swapped.
            self.buffer = fiber.exchange().buffer.replace(mem::take(&mut self.buffer));
            let event = fiber.resume();
            self.buffer = fiber.exchange().buffer.replace(mem::take(&mut self.buffer));
            self.calls = self.calls.wrapping_add(1);
            if event == Event::Pause
                || event != Event::Done && self.calls.is_multiple_of(CALLS_PER_LOOK)
            {
                self.watch();
            }
            match event {
                Event::Call => return ScriptStep::Call,
                Event::Check => return ScriptStep::Check,
                Event::Pause => return ScriptStep::Pause,
                Event::Done => self.follow().unwrap_or_else(|error| self.fail(&error)),
            }
        }
        if let ScriptStage::Changed { has_paused } = &mut self.stage {
            if !mem::replace(has_paused, true) {
                return ScriptStep::Pause;
            }
            self.announce_libraries();
        }
        if let ScriptStage::Keeping { disk, cluster } = self.stage {
            self.watch();
            match (disk.map_or(Some(true), |it| self.node.keeping.outcome(it)), self.verdict.take())
            {
                (None, None) => return ScriptStep::Pause,
                (_, None) if !self.node.sharing.is_shared(cluster) => return ScriptStep::Pause,
                (Some(true), _) => self.stage = ScriptStage::Replied,
                _ => self.fail(NOT_KEPT),
            }
        }
        if let Some(long) = self.long.take() {
            self.node.record_ended(&long);
        }
        let bytes = self.fiber.as_ref().map_or(0, |fiber| fiber.meter().bytes());
        if bytes.abs_diff(self.reported_bytes) > bytes / 2 {
            self.report_memory(bytes);
        }
        ScriptStep::Done
    }

    fn report_memory(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(mem::replace(&mut self.reported_bytes, bytes));
        self.node.interpreter_bytes.fetch_add(change, Relaxed);
    }

    /// Interrupts a script that was killed or has timed out. Call it during slow commands too.
    pub fn watch(&mut self) {
        use RespCommand::*;
        let now = (self.node.settings.clock)();
        let is_function = matches!(self.command, FCall | FCallRo);
        let long = self.long.get_or_insert_with(|| {
            let name = self.command.spec().command.name.to_lowercase().into_bytes();
            let words = Arguments(&self.heading).map(<[u8]>::to_vec);
            let long = Arc::new(LongScript {
                began: now,
                thread: self.fiber.as_ref().map(Fiber::thread),
                function: is_function.then(|| [name].into_iter().chain(words).collect()),
                cores: self.cores,
                fate: if self.has_written { Fate::HasWritten.into() } else { OnceLock::new() },
                is_busy: false.into(),
            });
            self.node.long_scripts().push(Arc::clone(&long));
            self.run_time = Duration::ZERO;
            self.measured_at = now;
            long
        });
        let elapsed = now.saturating_sub(mem::replace(&mut self.measured_at, now));
        self.run_time += self.node.share_of(long, elapsed);
        let span = self.run_time;
        self.node.record_running(long, span);
        let verdict = match (long.fate.get(), &self.stage) {
            (Some(Fate::Killed), _) if is_function => {
                "ERR Script killed by user with FUNCTION KILL."
            }
            (Some(Fate::Killed), _) => "ERR Script killed by user with SCRIPT KILL.",
            _ if self.is_patient => return,
            (_, ScriptStage::Registering { .. }) if span > LOAD_TIME_LIMIT => {
                "ERR FUNCTION LOAD timeout"
            }
            _ if span > self.node.settings.time_limit => {
                "ERR the script has run for longer than --script-time-limit allows"
            }
            _ => return,
        };
        self.interrupt(verdict);
    }

    /// Makes the script end with this error, which it cannot catch. Resume it until it is done.
    pub fn interrupt(&mut self, error: &'static str) {
        self.verdict.get_or_insert(error);
        self.fiber.iter().for_each(|fiber| fiber.meter().halt(Halt::Interrupted));
    }

    fn reset(&mut self, command: RespCommand, version3: bool) {
        assert!(self.is_done(), "one command at a time");
        self.command = command;
        self.version3 = version3;
        self.has_written = false;
        self.calls = 0;
        self.seed = None;
        self.is_aborted = false;
        self.buffer.clear();
    }

    fn fail(&mut self, error: &str) {
        self.stage = ScriptStage::Replied;
        self.buffer.clear();
        write_line(&mut self.buffer, b'-', error.as_bytes());
    }

    /// Begins a call. With `foreign` source, the first argument is a name or digest, even for EVAL.
    fn begin_call(
        &mut self,
        mut arguments: Arguments<'_>,
        foreign: Option<&[u8]>,
    ) -> Result<(), String> {
        use RespCommand::*;
        let is_function = matches!(self.command, FCall | FCallRo);
        let all = arguments.0;
        let name = arguments.next().unwrap_or_default();
        let keys = match arguments.next().and_then(integer).map(usize::try_from) {
            None if is_function => Err("ERR Bad number of keys provided"),
            None => Err("ERR value is not an integer or out of range"),
            Some(Err(_)) => Err("ERR Number of keys can't be negative"),
            Some(Ok(keys)) if arguments.take(keys).count() < keys => {
                Err("ERR Number of keys can't be greater than number of args")
            }
            Some(Ok(keys)) => Ok(keys),
        }?;
        if is_function {
            self.heading.clear();
            self.heading.extend_from_slice(&all[..all.len() - arguments.0.len()]);
        }
        let (found, text) = match (self.command, foreign) {
            (FCall | FCallRo, Some(text)) => {
                return self.call_foreign(text, name, (keys, arguments.0));
            }
            (FCall | FCallRo, None) => (Some(self.find(true, name).ok_or(NO_FUNCTION)?), None),
            (Eval | EvalRo, None) => {
                let digest = self.latest_digest.of(checked(name)?);
                (self.find(false, &digest), Some(name))
            }
            _ => (named_digest(name).and_then(|digest| self.find(false, &digest)), foreign),
        };
        let Some(callee) = found else {
            return self.compile(text.ok_or(NO_SCRIPT)?, Some((keys, arguments.0.to_vec())));
        };
        self.buffer.extend_from_slice(arguments.0);
        self.run(callee, keys)
    }

    /// A script by its digest, or a function by its name.
    fn find(&mut self, is_function: bool, name: &[u8]) -> Option<Callee> {
        let edition = self.node.edition();
        let is_full = self.known[usize::from(is_function)].len() > KNOWN_MAX.0
            || self.known_bytes > KNOWN_MAX.1;
        if mem::replace(&mut self.edition, edition) != edition || is_full {
            self.known = Default::default();
            self.known_bytes = 0;
        }
        let known = &mut self.known[usize::from(is_function)];
        if name.len() > code::NAME_BYTES_MAX {
            return None;
        } else if let Some(callee) = known.get(name) {
            return Some(callee.clone());
        }
        let registry = self.node.registry();
        let (code, function, flags) = if is_function {
            let (library, number) = registry.function(name)?;
            (&library.code, Some(*number), library.functions[*number].flags)
        } else {
            let code = registry.script(name.try_into().ok()?)?;
            self.known_bytes += code.text.len();
            (code, None, code.flags())
        };
        // A private copy, so that cores do not share this reference count.
        let callee = Callee { code: Arc::new(code.clone()), function, flags };
        known.insert(name.into(), callee.clone());
        Some(callee)
    }

    /// Runs a script or function with the keys and arguments in the buffer.
    fn run(&mut self, Callee { code, function, flags }: Callee, keys: usize) -> Result<(), String> {
        use RespCommand::*;
        if self.command == FCallRo && !flags.forbid_writes() {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        self.may_write = !flags.forbid_writes() && matches!(self.command, Eval | EvalSha | FCall);
        self.is_oom = self.node.is_oom.load(Relaxed) && !flags.need_no_memory();
        // A script without a shebang line has no flags, so only its commands reveal whether it
        // needs memory.
        if self.is_oom && code.text.starts_with(b"#!") {
            return Err(OUT_OF_MEMORY.into());
        }
        self.start(
            code,
            Task::Run { function, keys, version3: self.version3 },
            ScriptStage::Running,
        )
    }

    fn compile(&mut self, text: &[u8], words: Option<(usize, Vec<u8>)>) -> Result<(), String> {
        let digest = code::digest(checked(text)?);
        let known = self.node.registry().script(&digest).cloned();
        let code = Arc::new(
            known.map_or_else(|| Code::script(self.node.next_number(), text, digest), Ok)?,
        );
        self.start(Arc::clone(&code), Task::Load, ScriptStage::Compiling(code, words))
    }

    /// `FUNCTION LOAD [REPLACE] text`
    fn load(&mut self, arguments: Arguments<'_>) -> Result<(), String> {
        let mut policy = Policy::Append;
        let mut rest = arguments;
        for _ in 1..arguments.count() {
            match rest.next().unwrap_or_default() {
                word if word.eq_ignore_ascii_case(b"REPLACE") => policy = Policy::Replace,
                word => return Err(format!("ERR Unknown option given: {}", shown(word))),
            }
        }
        self.register(rest, policy)
    }

    fn register(&mut self, texts: Arguments<'_>, policy: Policy) -> Result<(), String> {
        if { texts }.nth(LIBRARIES_MAX).is_some() {
            return Err(format!("OOM a node has at most {LIBRARIES_MAX} libraries"));
        }
        let library = |text| Code::library(self.node.next_number(), checked(text)?).map(Arc::new);
        let codes: Vec<_> = texts.map(library).collect::<Result<_, _>>()?;
        let is_repeated = policy == Policy::Append
            && !self.is_patient
            && codes.iter().all(|code| self.node.sharing.adopt(code.name(), Some(&code.text)));
        self.register_next(codes, Vec::new(), if is_repeated { Policy::Replace } else { policy })
    }

    fn register_next(
        &mut self,
        codes: Vec<Arc<Code>>,
        loaded: Vec<Library>,
        policy: Policy,
    ) -> Result<(), String> {
        if let Some(code) = codes.get(loaded.len()).cloned() {
            return self.start(
                code,
                Task::Load,
                ScriptStage::Registering { codes, loaded, policy },
            );
        }
        let is_load = self.command == RespCommand::FunctionLoad;
        // FUNCTION RESTORE's errors name a library without quotes.
        let reworded = |error: String| if is_load { error } else { error.replace('\'', "") };
        self.node.revise(|registry| registry.add_libraries(loaded, policy)).map_err(reworded)?;
        self.buffer.clear();
        let mut reply = DataWriter(&mut self.buffer);
        if is_load {
            reply.bytes(codes[0].name())
        } else {
            reply.word("OK")
        }
        self.keep_libraries();
        Ok(())
    }

    /// Delays the reply to a library change until the change is on the disk, if it must be.
    fn keep_libraries(&mut self) {
        if self.node.keeping.has_writer() && !self.is_patient {
            self.stage = ScriptStage::Changed { has_paused: false };
            self.has_written = true;
        } else {
            self.announce_libraries();
        }
    }

    fn announce_libraries(&mut self) {
        let disk = self.node.keeping.record_change();
        self.await_change(disk.filter(|_| self.awaits_disk));
    }

    /// Delays the reply to a client's change until the other nodes have the change, and the disk
    /// has the revision `disk`.
    fn await_change(&mut self, disk: Option<u64>) {
        if self.is_patient {
            return;
        }
        let cluster = self.node.sharing.record_change();
        if disk.is_some() || cluster > 0 {
            self.stage = ScriptStage::Keeping { disk, cluster };
            self.has_written = true;
        }
    }

    /// Gives the interpreter a job.
    fn start(&mut self, code: Arc<Code>, task: Task, stage: ScriptStage) -> Result<(), String> {
        if self.fiber.is_none() {
            let settings = &self.node.settings;
            let exchange = Exchange::new(self.node.next_seed());
            let meter = Meter::new(settings.memory_bytes, settings.clock, exchange);
            self.fiber = Fiber::new(meter, crate::interpreter::serve);
        }
        let fiber = self.fiber.as_ref().ok_or("OOM the system has no room for an interpreter")?;
        fiber.meter().begin(self.node.settings.instructions_max, self.calls == 0);
        if let Some(seed) = self.seed {
            fiber.exchange().seed.set(seed);
        }
        fiber.exchange().job.set(Some(Job { code, task }));
        self.stage = stage;
        Ok(())
    }

    /// Advances to the next stage after a job has finished.
    fn follow(&mut self) -> Result<(), String> {
        let stage = mem::replace(&mut self.stage, ScriptStage::Replied);
        self.is_aborted =
            self.verdict.is_some() || [MUCH_MEMORY, MANY_INSTRUCTIONS].contains(&&self.buffer[..]);
        if let Some(verdict) = self.verdict.take() {
            return Err(verdict.into());
        }
        match stage {
            ScriptStage::Replied
            | ScriptStage::Running
            | ScriptStage::Changed { .. }
            | ScriptStage::Keeping { .. } => Ok(()),
            _ if EncodedResp(&self.buffer).is_error() => Ok(()),
            ScriptStage::Compiling(code, words) => {
                let is_new = self.node.registry().add_script(&code, words.is_none());
                let Some((keys, words)) = words else {
                    self.buffer.clear();
                    DataWriter(&mut self.buffer).bytes(code.name());
                    if is_new {
                        self.await_change(None);
                    }
                    return Ok(());
                };
                self.buffer = words;
                self.run(Callee { flags: code.flags(), code, function: None }, keys)
            }
            ScriptStage::Registering { codes, mut loaded, policy } => {
                loaded.push(self.registered(&codes[loaded.len()])?);
                self.register_next(codes, loaded, policy)
            }
            ScriptStage::Borrowing { code, name, keys, words } => {
                self.keep_foreign(self.registered(&code)?);
                self.call_foreign(&code.text, &name, (keys, &words))
            }
        }
    }

    /// The library whose code has just been loaded.
    fn registered(&self, code: &Code) -> Result<Library, &'static str> {
        let functions: Vec<_> =
            self.fiber.iter().flat_map(|it| it.exchange().registered.take()).collect();
        if functions.is_empty() {
            return Err("ERR No functions registered");
        }
        Ok(Library { code: code.clone(), functions })
    }
}

impl Scripts {
    /// Adds the libraries of a [dump](Scripts::dump), without pausing. Each library was accepted
    /// before, so it does not matter how long they take together, or on a busy machine.
    ///
    /// # Errors
    /// The error that FUNCTION RESTORE would return.
    pub fn restore(self: &Arc<Self>, dump: &[u8]) -> Result<(), String> {
        self.execute_now(RespCommand::FunctionRestore, &[dump])
    }

    /// Like [`Scripts::restore`], in place of all present libraries.
    ///
    /// # Errors
    /// The error that FUNCTION RESTORE would return.
    pub fn replace(self: &Arc<Self>, dump: &[u8]) -> Result<(), String> {
        self.execute_now(RespCommand::FunctionRestore, &[dump, b"FLUSH"])
    }

    /// Like [`Scripts::replace`], but an empty `dump` has no libraries, and equal ones are kept.
    ///
    /// # Errors
    /// The error that FUNCTION RESTORE would return.
    pub fn adopt(self: &Arc<Self>, dump: &[u8]) -> Result<(), String> {
        match dump {
            [] => self.execute_now(RespCommand::FunctionFlush, &[]),
            _ if dump == self.dump() => Ok(()),
            _ => self.replace(dump),
        }
    }

    /// Executes a command that loads libraries, without pausing.
    pub(crate) fn execute_now(
        self: &Arc<Self>,
        command: RespCommand,
        words: &[&[u8]],
    ) -> Result<(), String> {
        let mut run = ScriptRun::new(Arc::clone(self));
        let mut arguments = Vec::new();
        run.is_patient = true;
        words.iter().for_each(|word| Arguments::push(&mut arguments, word));
        run.begin(command, Arguments(&arguments), false);
        while run.resume() != ScriptStep::Done {}
        match run.buffer.strip_prefix(b"-") {
            Some(error) => Err(String::from_utf8_lossy(error.trim_ascii_end()).into_owned()),
            None => Ok(()),
        }
    }
}

fn checked(text: &[u8]) -> Result<&[u8], &'static str> {
    Some(text)
        .filter(|text| text.len() <= TEXT_BYTES_MAX)
        .ok_or("ERR a script or library has at most 1 MiB")
}

impl Drop for ScriptRun {
    fn drop(&mut self) {
        self.report_memory(0);
        self.long.iter().for_each(|long| self.node.record_ended(long));
    }
}

impl fmt::Debug for ScriptRun {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ScriptRun").field("command", &self.command).finish_non_exhaustive()
    }
}
