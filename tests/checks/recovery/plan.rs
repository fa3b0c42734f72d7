//! Generates histories: writes from the command table, with snapshots and restarts between them.

use std::fmt;

use rand::RngExt;
use ringlane_protocol::resp::RespCommand;
use ringlane_types::command::{Categories, Keys};

use super::modes::{Ending, Mode, Snapshots};
use crate::commands::{Command, KeyType, Vocabulary, Words, pick, words};
use crate::explore::{Case, Random};

/// The number of key prefixes. A write names keys of one prefix.
const PREFIXES: usize = 8;
/// Generated commands use databases 0 and 1. This one holds the values that slow a snapshot down.
pub const BALLAST_DATABASE: usize = 2;
/// At 64 KiB each, these are more than three cores can queue for the snapshot writer.
const BALLAST_KEYS: usize = 80;

#[derive(Debug)]
pub struct Setup {
    pub mode: Mode,
    pub cores: usize,
    pub recovery_cores: usize,
    pub has_thread_per_core: bool,
    /// The writes of the last pipeline whose replies the client reads before the end.
    pub pipeline_replies: usize,
    /// The time from then to the signal.
    pub crash_delay_micros: u64,
}

#[derive(Clone, Debug)]
pub enum Step {
    /// A write whose reply is awaited.
    Write(Write),
    /// A part of the pipeline that is in flight at the crash. No two parts share a key.
    Pipelined(Write),
    BeginSnapshot,
    Pause,
    AwaitSnapshot,
    AwaitSync,
    /// A graceful stop and a start.
    Restart {
        cores: usize,
    },
    Backup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Plain,
    Multi,
    Script,
}

/// An atomic change: a command, a transaction or a script.
#[derive(Clone)]
pub struct Write {
    pub database: usize,
    pub place: Place,
    pub commands: Vec<Words>,
    /// The keys that the commands name.
    pub keys: Vec<String>,
}

impl fmt::Debug for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands = self.commands.iter().map(|it| it.join(&b' ').escape_ascii().to_string());
        let commands = Vec::from_iter(commands).join("; ");
        write!(f, "{:?} in database {}: {commands:.600}", self.place, self.database)
    }
}

/// The first word of a command.
pub fn name(command: &Words) -> String {
    String::from_utf8_lossy(&command[0]).into()
}

pub fn generate(mode: Mode, random: &mut Random) -> Case<Setup, Step> {
    // Three nodes with three cores each would take too long.
    let cores_max = if mode.nodes == 1 { 3 } else { 2 };
    let delay_max = pick(&[0, 1_000, 30_000], random);
    let mut setup = Setup {
        mode,
        cores: random.random_range(2..=cores_max),
        recovery_cores: random.random_range(1..=cores_max),
        has_thread_per_core: random.random(),
        pipeline_replies: random.random_range(0..PREFIXES),
        crash_delay_micros: random.random_range(0..=delay_max),
    };
    if mode.nodes > 1 && mode.has_warm_memory() {
        // A cluster node does not convert its memory to another number of cores.
        setup.recovery_cores = setup.cores;
    }
    let is_write = |row: &RespCommand| row.spec().command.categories.contain(Categories::WRITE);
    let has_keys = |row: &RespCommand| row.spec().command.keys != Keys::NONE;
    let rows = RespCommand::ALL.iter().copied().filter(is_write).filter(has_keys);
    // A rate limit stores its server's time, which differs from that of the reference.
    let rows = rows.filter(|row| *row != RespCommand::Throttle).collect();
    let mut planner = Planner { mode, random, rows, steps: Vec::new() };
    planner.history();
    planner.ending();
    Case { setup, steps: planner.steps }
}

struct Planner<'r> {
    mode: Mode,
    random: &'r mut Random,
    /// The commands that write to keys.
    rows: Vec<RespCommand>,
    steps: Vec<Step>,
}

impl Planner<'_> {
    fn history(&mut self) {
        self.fill();
        self.writes(20);
        if self.mode.nodes == 1 && self.random.random_bool(0.3) {
            self.steps.push(Step::Restart { cores: self.random.random_range(1..=3) });
            self.writes(10);
        }
        match self.mode.snapshots {
            Snapshots::Never => self.writes(100),
            Snapshots::WhileIdle => {
                self.writes(80);
                self.steps.extend([Step::BeginSnapshot, Step::AwaitSnapshot]);
            }
            Snapshots::UnderWrites => {
                self.ballast();
                self.steps.push(Step::BeginSnapshot);
                // The pauses spread the writes over the scan, however fast they are.
                for _ in 0..10 {
                    self.steps.push(Step::Pause);
                    self.writes(if self.mode.has_log() { 15 } else { 35 });
                }
                // With a log or a final snapshot, the end may as well interrupt this snapshot.
                if self.mode.relies_on_slow_snapshot() || self.random.random_bool(0.6) {
                    self.steps.push(Step::AwaitSnapshot);
                }
            }
        }
        if self.mode.can_await_sync() {
            self.steps.push(Step::AwaitSync);
        }
        self.writes(20);
    }

    fn ending(&mut self) {
        let saves_each_write = self.mode.has_log() || self.mode.has_warm_memory();
        match self.mode.ending {
            Ending::Stop => {}
            Ending::Restore => {
                self.steps.push(Step::Backup);
                self.writes(10);
            }
            // In a cluster, a write without a reply may take effect long after the restart.
            Ending::Crash if !self.mode.has_one_executor() => {}
            Ending::Crash if saves_each_write => {
                for prefix in 0..PREFIXES {
                    let write = self.predictable_write(prefix);
                    self.steps.push(Step::Pipelined(write));
                }
            }
            Ending::Crash => self.steps.push(Step::BeginSnapshot),
        }
    }

    /// Adds about `count` writes, of which at least one loads a library.
    fn writes(&mut self, count: usize) {
        let load_at = self.random.random_range(0..count);
        for at in 0..count {
            let prefix = self.random.random_range(0..PREFIXES);
            let write = match self.random.random_range(0..400) {
                _ if at == load_at => self.library_load(),
                0..8 => self.library_load(),
                8..14 => {
                    let library = self.random.random_range(0..4);
                    plain(0, words(&format!("FUNCTION DELETE library{library}")))
                }
                14 if self.may_change_databases() => {
                    self.change_databases();
                    continue;
                }
                15..40 => {
                    let database = self.random.random_range(0..2);
                    let key_type = pick(&KeyType::ALL, self.random);
                    self.refill(database, prefix, &[key_type])
                }
                _ => self.write(prefix),
            };
            self.steps.push(Step::Write(write));
        }
    }

    fn vocabulary(&self, prefix: usize) -> Vocabulary {
        // In a cluster, a transaction needs a hash tag. On one node, its keys span the cores.
        let is_cluster = !self.mode.has_one_executor();
        Vocabulary::small(&if is_cluster { format!("{{{prefix}}}") } else { format!("{prefix}:") })
    }

    fn write(&mut self, prefix: usize) -> Write {
        let place = pick(&[Place::Plain, Place::Plain, Place::Multi, Place::Script], self.random);
        let database = usize::from(self.random.random_bool(0.1));
        let mut write = Write { database, place, commands: Vec::new(), keys: Vec::new() };
        for _ in 0..if place == Place::Plain { 1 } else { self.random.random_range(2..=4) } {
            let command = self.command(prefix);
            write.commands.push(command.words);
            write.keys.extend(command.keys);
        }
        write
    }

    /// Only a command with several keys can be recovered in part, so those are preferred.
    fn command(&mut self, prefix: usize) -> Command {
        let (vocabulary, mut draws) = (self.vocabulary(prefix), pick(&[1, 10], self.random));
        loop {
            let command = vocabulary.command(pick(&self.rows, self.random), self.random);
            draws -= 1;
            if draws == 0 || command.keys.iter().any(|key| *key != command.keys[0]) {
                return command;
            }
        }
    }

    /// A write whose effect is known without its reply.
    fn predictable_write(&mut self, prefix: usize) -> Write {
        let mut writes = std::iter::repeat_with(|| self.write(prefix));
        let is_predictable = |write: &Write| write.commands.iter().all(|it| name(it) != "SPOP");
        writes.find(is_predictable).expect("the iterator does not end")
    }

    /// Loads a library whose code no other write loads.
    fn library_load(&mut self) -> Write {
        let (library, version) = (self.random.random_range(0..4), self.steps.len());
        let code = format!(
            "#!lua name=library{library}\n\
             redis.register_function('function{library}', function() return {version} end)"
        );
        plain(0, [words("FUNCTION LOAD REPLACE"), vec![code.into()]].concat())
    }

    /// A cluster refuses some of these commands. Without a log, a flush would leave a slow snapshot
    /// little to get wrong.
    fn may_change_databases(&self) -> bool {
        self.mode.has_one_executor() && !self.mode.relies_on_slow_snapshot()
    }

    /// Flushes or swaps databases, and gives later commands something to work on again.
    fn change_databases(&mut self) {
        let command = pick(&["FLUSHDB", "FLUSHDB ASYNC", "SWAPDB 0 1", "FLUSHALL"], self.random);
        let place = pick(&[Place::Plain, Place::Multi], self.random);
        self.steps.push(Step::Write(Write { place, ..plain(0, words(command)) }));
        self.fill();
    }

    fn fill(&mut self) {
        for prefix in 0..PREFIXES {
            let write = self.refill(0, prefix, &KeyType::ALL);
            self.steps.push(Step::Write(write));
        }
    }

    /// A transaction that resets both keys of each of `key_types`.
    fn refill(&self, database: usize, prefix: usize, key_types: &[KeyType]) -> Write {
        let (vocabulary, place) = (self.vocabulary(prefix), Place::Multi);
        let mut write = Write { database, place, commands: Vec::new(), keys: Vec::new() };
        for &key_type in key_types {
            for key in [0, 1].map(|number| vocabulary.key(key_type, number)) {
                write.commands.push(words(&format!("DEL {key}")));
                write.commands.extend(vocabulary.fill(key_type, &key));
                write.keys.push(key);
            }
        }
        write
    }

    fn ballast(&mut self) {
        let keys = Vec::from_iter((0..BALLAST_KEYS).map(|number| format!("ballast{number}")));
        for keys in keys.chunks(10) {
            self.steps.push(Step::Write(Write {
                database: BALLAST_DATABASE,
                place: Place::Multi,
                commands: keys
                    .iter()
                    .map(|key| words(&format!("SETRANGE {key} 65535 x")))
                    .collect(),
                keys: keys.into(),
            }));
        }
    }
}

/// A command without keys.
fn plain(database: usize, command: Words) -> Write {
    Write { database, place: Place::Plain, commands: vec![command], keys: Vec::new() }
}
