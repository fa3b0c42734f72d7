//! Stores a collection of any size under a key, piece by piece, from another key (COPY, RENAME,
//! MOVE) or from a dump (RESTORE).
//!
//! The target's old value is deleted before the first piece is stored. If memory runs out after
//! that, the target is removed and the source stays. A dump is validated first, so a dump that
//! cannot be stored removes nothing.

use crate::options::is;
use ringlane_collections::{adding_function, longest_dumped};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand, integer};
use ringlane_types::codec;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::dump::{self, Dumped};
use ringlane_types::key::{Database, Key, KeyBuf};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::limit_errors;
use ringlane_types::program::{Ask, EventOverride, Program, ProgramContext, ProgramStep};
use ringlane_types::request::{Body, Delete, Get, Operation, Response, Store};
use ringlane_types::time::Deadline;

/// Strings of a dump that are added by one request, and the bytes from which on they are fewer.
const PIECE_STRINGS: usize = 256;
const PIECE_BYTES: usize = 16 << 10;

const OK: &[u8] = b"+OK\r\n";
const BAD_DUMP: &[u8] = b"-ERR Bad data format\r\n";
const NO_DUMP: &[u8] = b"-ERR DUMP payload version or checksum are wrong\r\n";
const LONG_ELEMENT: &[u8] = limit_errors::LONG_DUMP_ELEMENT;

/// What is asked for next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Source,
    Type,
    Target,
    /// The source has become a string since the command was found to need pieces.
    ReadString,
    StoreString(u32),
    /// The next piece of a dump, whose longest string so far has this many bytes.
    Check(usize),
    /// Whether the longest of all fits.
    Measure(usize),
    Clear,
    Read,
    Add,
    /// Whether all pieces are still there.
    Count,
    Deadline,
    RemoveSource,
    Abandon,
    Done,
}

/// Stores a collection under a key.
#[derive(Debug)]
pub struct Copying {
    stage: Stage,
    /// `None` for a dump.
    source: Option<KeyBuf>,
    target: (Vec<u8>, Option<Database>),
    moves: bool,
    replaces: bool,
    event: KeyEvent,
    value_type: ValueType,
    deadline: Deadline,
    /// The TTL that RESTORE names, in milliseconds.
    ttl: Option<u64>,
    /// Strings to be added, of which this many bytes have been.
    strings: Vec<u8>,
    added_bytes: usize,
    /// The index of the source's next piece, unless it has none.
    next: Option<usize>,
    /// Elements that the target should have.
    count: usize,
    arguments: Vec<u8>,
    /// The response of the command, as the codec writes it.
    reply: Vec<u8>,
}

impl Copying {
    /// Copies from one key to another. `event` is the keyspace event, and also selects the reply.
    pub fn new(
        (source, target): (Key<'_>, Key<'_>),
        (moves, replaces): (bool, bool),
        event: KeyEvent,
    ) -> Self {
        let target = (target.bytes.to_vec(), Some(target.database));
        let source = Some(source.into());
        Self { source, moves, replaces, next: Some(0), ..Self::to(target, Stage::Source, event) }
    }

    /// `KEY MILLISECONDS PAYLOAD [OPTION...]`, whose options have been checked.
    pub(crate) fn restoring(mut arguments: Arguments<'_>) -> Self {
        let key = arguments.next().unwrap_or_default().to_vec();
        let mut copying = Self::to((key, None), Stage::Target, KeyEvent::Restore);
        let millis =
            arguments.next().and_then(integer).filter(|it| *it > 0).map(i64::cast_unsigned);
        // A dump without strings gets no collection type. That error is reported unless the key
        // already exists.
        if let Some((strings @ [_, ..], Dumped::Collection(value_type))) =
            arguments.next().and_then(dump::read)
        {
            (copying.strings, copying.value_type) = (strings.to_vec(), value_type);
        }
        copying.replaces = { arguments }.any(|word| is(word, "REPLACE"));
        match arguments.any(|word| is(word, "ABSTTL")) {
            true => copying.deadline = millis.map_or(Deadline::NEVER, Deadline::from_millis),
            false => copying.ttl = millis,
        }
        copying
    }

    fn to(target: (Vec<u8>, Option<Database>), stage: Stage, event: KeyEvent) -> Self {
        Self {
            stage,
            source: None,
            target,
            moves: false,
            replaces: false,
            event,
            value_type: ValueType::String,
            deadline: Deadline::NEVER,
            ttl: None,
            strings: Vec::new(),
            added_bytes: 0,
            next: None,
            count: 0,
            arguments: Vec::new(),
            reply: Vec::new(),
        }
    }

    fn respond(&mut self, response: &Response<'_>, stage: Stage) -> Stage {
        self.reply.resize(codec::encoded_response_bytes(response), 0);
        codec::encode_response(response, &mut self.reply);
        stage
    }

    fn end(&mut self, reply: &[u8]) -> Stage {
        self.respond(&Response::Data(EncodedResp(reply)), Stage::Done)
    }

    /// The target is whole.
    fn stored(&mut self) -> Stage {
        let says_ok = self.source.is_none() || self.moves && self.replaces;
        let done = self.end(if says_ok { OK } else { b":1\r\n" });
        if self.moves { Stage::RemoveSource } else { done }
    }

    /// The next strings to be added: whole elements, and a field with its deadline. Also their number.
    fn piece(&self) -> (&[u8], usize) {
        let all = &self.strings[self.added_bytes..];
        let (mut rest, mut count, mut name) = (Arguments(all), 0, None);
        loop {
            let bytes = all.len() - rest.0.len();
            let Some(string) = rest.next() else { return (all, count) };
            let is_repeated = self.value_type == ValueType::Hash && name == Some(string);
            let is_full = count >= PIECE_STRINGS || bytes >= PIECE_BYTES;
            if count % 2 == 0 && is_full && !is_repeated {
                return (&all[..bytes], count);
            }
            name = if count % 2 == 0 { Some(string).filter(|_| !is_repeated) } else { name };
            count += 1;
        }
    }

    /// Checks the next piece of a dump. Returns for how many requests that counts.
    fn check(&mut self, longest: usize) -> u32 {
        let (piece, strings) = self.piece();
        let found = longest_dumped(self.value_type, Arguments(piece));
        self.added_bytes = (self.added_bytes + piece.len()) % self.strings.len();
        self.stage = match found {
            None => self.end(BAD_DUMP),
            Some(bytes) if self.added_bytes == 0 => Stage::Measure(longest.max(bytes)),
            Some(bytes) => Stage::Check(longest.max(bytes)),
        };
        1 + strings as u32 / 4
    }

    /// Takes a piece of the source, and the index of the next one. `None` if the source has gone.
    fn take_piece(&mut self, mut data: EncodedResp<'_>) -> Option<Stage> {
        let all = data.0;
        let mut strings = Arguments(all);
        strings.by_ref().for_each(drop);
        data.0 = strings.0;
        let (DataItem::Integer(next), DataItem::Integer(count)) = (data.next()?, data.next()?)
        else {
            return None;
        };
        (self.strings, self.added_bytes) = (all[..all.len() - strings.0.len()].to_vec(), 0);
        self.next = (next < count).then_some(next as usize);
        Some(Stage::Add)
    }

    fn added(&mut self, added: i64) -> Stage {
        let (piece, strings) = self.piece();
        self.added_bytes += piece.len();
        let is_row = matches!(self.value_type, ValueType::List | ValueType::Stream);
        self.count += if is_row { strings } else { added as usize };
        match self.next {
            _ if self.added_bytes < self.strings.len() => Stage::Add,
            Some(_) => Stage::Read,
            None => Stage::Count,
        }
    }

    /// Returns the stage that follows the reply of a key command.
    fn after_data(&mut self, mut data: EncodedResp<'_>) -> Stage {
        let evicted = |this: &mut Self| this.respond(&Response::OutOfMemory, Stage::Abandon);
        match (self.stage, { data }.next()) {
            (Stage::Type, Some(DataItem::Word(name))) => {
                let found = ValueType::ALL.into_iter().find(|it| it.name().as_bytes() == name);
                self.value_type = found.unwrap_or_default();
                Stage::Target
            }
            (Stage::Measure(longest), Some(DataItem::Integer(most))) if longest as i64 <= most => {
                Stage::Clear
            }
            (Stage::Measure(_), _) => self.end(LONG_ELEMENT),
            (Stage::Read, _) => self.take_piece(data).unwrap_or_else(|| evicted(self)),
            (Stage::Add, Some(DataItem::Integer(added))) => self.added(added),
            (Stage::Add, Some(DataItem::Error([b'O', ..]))) => evicted(self),
            (Stage::Count, _) if data.nth(1) == Some(DataItem::Integer(self.count as i64)) => {
                // One that is restored without a TTL keeps the default.
                if self.deadline.is_never() && self.source.is_none() {
                    self.stored()
                } else {
                    Stage::Deadline
                }
            }
            (Stage::Count, _) => evicted(self),
            (Stage::Deadline, Some(DataItem::Integer(_))) => self.stored(),
            _ => self.respond(&Response::Data(EncodedResp(BAD_DUMP)), Stage::Abandon),
        }
    }
}

impl Program for Copying {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        if let Some(millis) = self.ttl.take() {
            self.deadline = Deadline::from_ttl_millis(millis, context.now);
        }
        let (stage, deadline) = (self.stage, self.deadline);
        self.arguments.clear();
        let number = match stage {
            Stage::Read => self.next.map(|index| index as u64),
            Stage::Count => Some(u32::MAX.into()),
            Stage::Deadline => Some(deadline.as_millis().min(i64::MAX as u64)),
            _ => None,
        };
        let word = number.map_or("TYPE".into(), |number| number.to_string());
        Arguments::push(&mut self.arguments, word.as_bytes());
        let call = |function, arguments| Operation::Call(Call::new(function, Arguments(arguments)));
        let operation = match stage {
            Stage::Source | Stage::Target => Operation::Get(Get::INSPECT),
            Stage::Check(longest) => return ProgramStep::Worked(self.check(longest)),
            Stage::Measure(_) => call(KeyCommand::ElementBytesMax, b""),
            Stage::Type => call(KeyCommand::Object, &self.arguments),
            Stage::ReadString => Operation::Get(Get::default()),
            Stage::StoreString(flags) => {
                let value = Body::Bytes(&self.strings);
                Operation::Store(Store {
                    value,
                    flags,
                    deadline,
                    refusal_removes: false,
                    ..Store::set(b"")
                })
            }
            Stage::Clear | Stage::RemoveSource | Stage::Abandon => {
                Operation::Delete(Delete::default())
            }
            Stage::Read | Stage::Count => call(KeyCommand::Dump, &self.arguments),
            Stage::Add => call(adding_function(self.value_type), self.piece().0),
            Stage::Deadline if deadline.is_never() => call(KeyCommand::Persist, b""),
            Stage::Deadline => call(KeyCommand::Expire, &self.arguments),
            Stage::Done => {
                return ProgramStep::Done(
                    codec::decode_response(&self.reply).expect("it was encoded"),
                );
            }
        };
        let reported = match stage {
            Stage::Add if self.count == 0 => EventOverride::As(self.event),
            Stage::StoreString(_) | Stage::RemoveSource => EventOverride::As(self.event),
            Stage::Abandon => EventOverride::AsUsual,
            _ => EventOverride::Not,
        };
        let is_source = matches!(
            stage,
            Stage::Source | Stage::Type | Stage::ReadString | Stage::Read | Stage::RemoveSource
        );
        let (key, database) = match self.source.as_ref().filter(|_| is_source).map(KeyBuf::get) {
            Some(Key { database, bytes }) => (bytes, Some(database)),
            None => (&self.target.0[..], self.target.1),
        };
        ProgramStep::Ask(Ask { key, database, operation, reported })
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.stage = match (self.stage, *response) {
            (Stage::Source, Response::Hit(hit)) => {
                self.deadline = hit.deadline;
                Stage::Type
            }
            (Stage::Source | Stage::ReadString, Response::Miss) => {
                let is_rename = self.event == KeyEvent::RenameTo;
                self.end(if is_rename { b"-ERR no such key\r\n" } else { b":0\r\n" })
            }
            (Stage::Target, Response::Hit(_)) if !self.replaces => self.end(match self.source {
                Some(_) => b":0\r\n",
                None => b"-BUSYKEY Target key name already exists.\r\n",
            }),
            (Stage::Target, Response::Hit(_) | Response::Miss) => match self.value_type {
                ValueType::String if self.source.is_none() => self.end(NO_DUMP),
                _ if self.source.is_none() => Stage::Check(0),
                ValueType::String => Stage::ReadString,
                _ => Stage::Clear,
            },
            (Stage::ReadString, Response::Hit(hit)) => {
                self.strings = hit.value.to_vec();
                Stage::StoreString(hit.flags)
            }
            (Stage::StoreString(_), Response::Stored { .. }) => self.stored(),
            (Stage::Clear, Response::Deleted | Response::NotFound) => {
                if self.source.is_some() {
                    Stage::Read
                } else {
                    Stage::Add
                }
            }
            (Stage::RemoveSource, Response::Deleted | Response::NotFound) | (Stage::Abandon, _) => {
                Stage::Done
            }
            (
                Stage::Type
                | Stage::Measure(_)
                | Stage::Read
                | Stage::Add
                | Stage::Count
                | Stage::Deadline,
                Response::Data(data),
            ) => self.after_data(data),
            (Stage::Read | Stage::Add | Stage::Count | Stage::Deadline, failure) => {
                self.respond(&failure, Stage::Abandon)
            }
            (_, failure) => self.respond(&failure, Stage::Done),
        };
    }
}
