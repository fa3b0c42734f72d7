//! Runs a command about all keys or all subscribers inside a transaction or script, as a *tour*: a
//! program that visits one core after another.

use ringlane_types::program::StandaloneCore;
use std::collections::BTreeSet;

use crate::quantum;
use ringlane_protocol::AdminCommand;
use ringlane_protocol::resp::{ChannelQuery, RespQuery};
use ringlane_types::ValueType;
use ringlane_types::call::Arguments;
use ringlane_types::channel::ChannelKind;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::glob::Pattern;
use ringlane_types::key::{Database, Databases};
use ringlane_types::limit_errors::LONG_REPLY;
use ringlane_types::program::{
    CoreView, Program, ProgramContext, ProgramStep, Visit, VisitPurpose,
};
use ringlane_types::request::Response;
use ringlane_types::scan_cursor::KeyCursor;

/// Records that one visit examines.
const VISIT_RECORDS: usize = 32;
/// The first capacity for the keys that a tour finds, which is enough for the usual SCAN.
const FIRST_BYTES: usize = 768;

/// What a tour does at each core.
#[derive(Debug)]
enum Task {
    Count(Database),
    /// KEYS, or SCAN with the number of records that it may still examine.
    Keys(Database, Option<ValueType>, Option<usize>),
    /// RANDOMKEY, with a random number until the first visit.
    AnyKey(Database, Option<u32>),
    Flush(Databases),
    Swap([Database; 2]),
    Receivers(ChannelKind, Vec<u8>),
    Subscribers(ChannelKind, Vec<u8>, Vec<usize>),
    Channels(ChannelKind, BTreeSet<Vec<u8>>),
}

/// A command on its way through the cores.
#[derive(Debug)]
pub(super) struct Tour {
    task: Task,
    pattern: Option<Vec<u8>>,
    /// The cores that are still to be visited, the next one last.
    cores: Vec<u32>,
    /// The position at the next core.
    position: u64,
    /// The node in the cursor of a SCAN.
    node: u32,
    count: usize,
    /// The keys that were found, and finally the reply.
    bytes: Vec<u8>,
    /// Bytes of found keys that have exceeded the capacity. The tour then only measures its reply.
    dropped_bytes: usize,
}

impl Tour {
    fn new(
        task: Task,
        pattern: Option<&[u8]>,
        cores: impl DoubleEndedIterator<Item = u32>,
    ) -> Self {
        let pattern = pattern.map(<[u8]>::to_vec);
        let cores = cores.rev().collect();
        Self {
            task,
            pattern,
            cores,
            position: 0,
            node: 0,
            count: 0,
            bytes: Vec::with_capacity(FIRST_BYTES),
            dropped_bytes: 0,
        }
    }

    /// The tour of a command on a node with this many `cores`, if the command is one.
    pub(super) fn of(
        command: &AdminCommand<'_>,
        cores: u32,
        scan_tag: u16,
        random: u64,
    ) -> Option<Self> {
        let query = match *command {
            AdminCommand::FlushAll { databases, .. } => {
                return Some(Self::new(Task::Flush(databases), None, 0..cores));
            }
            AdminCommand::Resp(query) => query,
            _ => return None,
        };
        let (task, pattern) = match query {
            RespQuery::Scan(database, scan) => {
                let KeyCursor { node, core, position } =
                    KeyCursor::of(scan.cursor).resumed(scan_tag);
                let task = Task::Keys(database, scan.value_type, Some(scan.count as usize));
                return Some(Self { node, position, ..Self::new(task, scan.pattern, core..cores) });
            }
            RespQuery::RandomKey(database) => {
                // The first core is visited again for the keys before the random position.
                let first = (random >> 32) as u32 % cores;
                let route = (first..=first + cores).map(|core| core % cores);
                return Some(Self::new(Task::AnyKey(database, Some(random as u32)), None, route));
            }
            RespQuery::ItemCount(database) => (Task::Count(database), None),
            RespQuery::Keys(database, pattern) => (Task::Keys(database, None, None), Some(pattern)),
            RespQuery::SwapDatabases(databases) => (Task::Swap(databases), None),
            RespQuery::Channels(ChannelQuery::Names(kind, pattern)) => {
                (Task::Channels(kind, BTreeSet::new()), pattern)
            }
            RespQuery::Channels(ChannelQuery::PatternCount) => {
                (Task::Channels(ChannelKind::Pattern, BTreeSet::new()), None)
            }
            RespQuery::Channels(ChannelQuery::Subscribers(kind, names)) => {
                (Task::Subscribers(kind, names.0.to_vec(), vec![0; names.count()]), None)
            }
            _ => return None,
        };
        Some(Self::new(task, pattern, 0..cores))
    }

    /// The tour that counts the receivers of a message on `cores`.
    pub(super) fn of_publish(kind: ChannelKind, channel: &[u8], cores: Vec<u32>) -> Self {
        Self::new(Task::Receivers(kind, channel.to_vec()), None, cores.into_iter())
    }

    /// Whether the tour lists the keys of `database`, whatever their type.
    pub(super) fn lists(&self, database: Database) -> bool {
        matches!(self.task, Task::Keys(listed, None, _) if listed == database)
    }

    /// Whether the tour needs the lock on all keys of the node.
    pub(super) fn uses_keys(&self) -> bool {
        !matches!(self.task, Task::Receivers(..) | Task::Subscribers(..) | Task::Channels(..))
    }

    fn has_enough(&self) -> bool {
        match self.task {
            Task::Keys(.., left) => left == Some(0),
            Task::AnyKey(..) => self.count > 0,
            _ => false,
        }
    }

    fn write_reply(&mut self) {
        let found_bytes = self.bytes.len();
        let mut reply = DataWriter(&mut self.bytes);
        match &self.task {
            Task::Count(_) | Task::Receivers(..) => reply.integer(self.count as i64),
            Task::Keys(.., left) => {
                if left.is_some() {
                    let cursor =
                        |&core| KeyCursor { node: self.node, core, position: self.position };
                    let next = self.cores.last().map_or(0, |core| cursor(core).number());
                    reply.list(2);
                    reply.bytes(next.to_string().as_bytes());
                }
                reply.list(self.count);
            }
            Task::AnyKey(..) if self.count == 0 => reply.null(),
            Task::AnyKey(..) => {}
            Task::Flush(_) | Task::Swap(_) => reply.word("OK"),
            Task::Subscribers(_, names, counts) => {
                reply.list(2 * counts.len());
                for (name, count) in Arguments(names).zip(counts) {
                    reply.bytes(name);
                    reply.integer(*count as i64);
                }
            }
            Task::Channels(ChannelKind::Pattern, names) => reply.integer(names.len() as i64),
            Task::Channels(_, names) => {
                reply.list(names.len());
                names.iter().for_each(|name| reply.bytes(name));
            }
        }
        // The head of the reply precedes what was found.
        self.bytes.rotate_left(found_bytes);
    }
}

impl Program for Tour {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        let found_bytes = self.dropped_bytes + self.bytes.len();
        if found_bytes > context.capacity {
            self.dropped_bytes = found_bytes;
            self.bytes = Vec::new();
        }
        match self.cores.last() {
            _ if found_bytes > context.capacity_max => {
                self.bytes.clear();
                DataWriter(&mut self.bytes).error(LONG_REPLY);
            }
            Some(&core) if !self.has_enough() => {
                let purpose = match self.task {
                    Task::Flush(_) => VisitPurpose::Flush,
                    Task::Swap(_) => VisitPurpose::Swap,
                    _ => VisitPurpose::Read,
                };
                return ProgramStep::Visit(Visit { core, purpose });
            }
            // Only KEYS outside a transaction starts with less than the maximum.
            _ if self.dropped_bytes > 0 => {
                self.count = 0;
                self.dropped_bytes = 0;
                self.cores = (0..context.core_count).rev().collect();
                // Keys may be added before the next attempt.
                let bytes = found_bytes + found_bytes / 8;
                return ProgramStep::NeedsCapacity(bytes.min(context.capacity_max));
            }
            _ => self.write_reply(),
        }
        ProgramStep::Done(Response::Data(EncodedResp(&self.bytes)))
    }

    fn replied(&mut self, _: &Response<'_>) {
        unreachable!("a tour issues no requests");
    }

    fn visit(&mut self, core: &mut dyn CoreView) -> u32 {
        let Self { task, position, count, bytes, .. } = self;
        // The pattern was validated when it was parsed.
        let pattern = self.pattern.as_deref().and_then(Pattern::new);
        let matches = |name: &[u8]| pattern.as_ref().is_none_or(|pattern| pattern.matches(name));
        let mut next = None;
        let mut key_bytes = 0;
        match task {
            Task::Count(database) => *count += standalone(core).key_count(*database) as usize,
            Task::Keys(database, wanted, left) => {
                // Programs expect one SCAN to return all keys of a small database.
                let held = core.standalone().map(|core| core.key_count(*database) as usize);
                let mut left = left.as_mut().filter(|left| held.is_none_or(|held| held > **left));
                let records = left.as_ref().map_or(VISIT_RECORDS, |left| VISIT_RECORDS.min(**left));
                next = core.scan_keys(*database, *position, records, &mut |key, value_type| {
                    key_bytes += key.len();
                    if wanted.is_none_or(|wanted| wanted == value_type) && matches(key) {
                        DataWriter(bytes).bytes(key);
                        *count += 1;
                    }
                });
                left.iter_mut().filter(|_| next.is_some()).for_each(|left| **left -= records);
            }
            Task::AnyKey(database, random) => {
                let from =
                    random.take().map_or(*position, |share| standalone(core).scan_position(share));
                next = core.scan_keys(*database, from, VISIT_RECORDS, &mut |key, _| {
                    if std::mem::replace(count, 1) == 0 {
                        DataWriter(bytes).bytes(key);
                    }
                });
            }
            Task::Flush(databases) => standalone(core).flush(*databases),
            Task::Swap(databases) => standalone(core).swap(*databases),
            Task::Receivers(kind, channel) => *count += standalone(core).receivers(*kind, channel),
            Task::Subscribers(kind, names, counts) => {
                let named = Arguments(names).zip(counts);
                named.for_each(|(name, count)| *count += standalone(core).subscribers(*kind, name));
            }
            Task::Channels(kind, names) => {
                let add = &mut |name: &[u8]| names.extend(matches(name).then(|| name.to_vec()));
                next = standalone(core)
                    .scan_channels(*kind, *position as usize, add)
                    .map(|at| at as u64);
            }
        }
        *position = next.unwrap_or(0);
        if next.is_some() {
            return VISIT_RECORDS as u32 / 2 + quantum::of_input(key_bytes);
        }
        self.cores.pop();
        4 + quantum::of_input(key_bytes)
    }
}

fn standalone(core: &mut dyn CoreView) -> &mut dyn StandaloneCore {
    core.standalone().expect("in a cluster a tour only lists keys")
}
