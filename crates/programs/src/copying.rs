//! Stores a value of any type and size under a key: another key's value (RENAME, RENAMENX, COPY,
//! MOVE), or a dump (RESTORE, unless one request can store it).
//!
//! A long value that moves within a shard only gets another key, if the shard agrees. Otherwise
//! a string or a small collection is read and stored in one request each. A large collection is
//! stored in pieces: of its blocks on a standalone node, and of its elements in a cluster, after the
//! target's old value has been deleted. A dump is validated first, so
//! a dump that cannot be stored removes nothing. A dump of Redis is decoded before that, in
//! slices.

use crate::options::is;
use ringlane_collections::{adding_function, longest_dumped};
use ringlane_rdb::{PayloadReader, RdbFault};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand, integer};
use ringlane_types::codec;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::dump::{self, Dumped};
use ringlane_types::key::{Database, Key, KeyBuf, hash_tag};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::limit_errors;
use ringlane_types::program::{
    Ask, EventOverride, Program, ProgramCall, ProgramContext, ProgramKind, ProgramStep,
};
use ringlane_types::request::{Delete, Get, Operation, ReplyLimit, Response, Store};
use ringlane_types::time::Deadline;

/// Maximum strings of a dump that one request adds, and the size at which a piece ends sooner.
const PIECE_STRINGS: usize = 256;
const PIECE_BYTES: usize = 16 << 10;

/// Copies of a string that exist at a time: in the response, in the program and in the store.
const STRING_COPIES: usize = 3;
/// The length above which a string is not copied if it can be renamed in place.
const COPIED_STRING_BYTES_MAX: usize = 8 << 10;
/// The cost of decoding one slice of a dump of Redis, in requests.
const DECODING_COST: u32 = 64;
/// The factor by which the capacity grows when such a dump does not fit.
const DECODING_GROWTH: usize = 4;

const OK: &[u8] = b"+OK\r\n";
const BAD_DUMP: &[u8] = b"-ERR Bad data format\r\n";
const NO_DUMP: &[u8] = b"-ERR DUMP payload version or checksum are wrong\r\n";
const LONG_DUMP: &[u8] = b"-ERR the value of the dump is too long: raise --query-buffer\r\n";
const LONG_ELEMENT: &[u8] = limit_errors::LONG_DUMP_ELEMENT;

/// The next request of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyStage {
    /// The source's value, if it is a string.
    ReadString,
    /// The string has this length, for which the program needs more capacity.
    Grow(usize),
    /// The steps of a renaming in place. The last one has the number that the one before returns.
    PrepareRename {
        is_string: bool,
    },
    RenameFrom,
    RenameTo(i64),
    /// The source's value if it is a small collection, or its first blocks.
    CopyOut,
    /// Its further blocks.
    ReadBlocks,
    AddBlocks,
    /// The deadline of a large collection.
    Source,
    Type,
    /// Whether the target exists.
    Target,
    /// Stores a string or a small collection.
    StoreWhole,
    /// The next slice of a dump of Redis.
    Decode,
    /// The next piece of a dump, whose longest string so far has this many bytes.
    Check(usize),
    /// Whether the longest string of the dump fits in a collection.
    Measure(usize),
    Clear,
    Read,
    Add,
    /// Whether all pieces are still there.
    Count,
    Deadline,
    RemoveSource,
    /// Sets the deadline again, so that the target's event follows that of the source.
    Announce,
    /// Applies RESTORE's `IDLETIME` or `FREQ`.
    Usage,
    Abandon,
    Done,
}

impl CopyStage {
    /// Whether its request goes to the source's key.
    fn is_at_source(self) -> bool {
        matches!(
            self,
            Self::Source
                | Self::Type
                | Self::ReadString
                | Self::CopyOut
                | Self::Read
                | Self::ReadBlocks
                | Self::PrepareRename { .. }
                | Self::RenameFrom
                | Self::RemoveSource
        )
    }
}

/// How the value is stored.
#[derive(Clone, Copy, Debug)]
enum Form {
    /// A string with these flags.
    String(u32),
    /// The results of [`KeyCommand::CopyOut`].
    Packed,
    Pieces,
    /// The source's item itself.
    InPlace,
}

/// Stores a value under a key.
#[derive(Debug)]
pub(crate) struct Copying {
    stage: CopyStage,
    /// `None` for a dump.
    source: Option<KeyBuf>,
    target: (Vec<u8>, Option<Database>),
    moves: bool,
    /// Whether a long value may be renamed in place, as far as is known.
    may_stay: bool,
    /// Whether there is a [`CopyStage::Announce`].
    announces: bool,
    replaces: bool,
    event: KeyEvent,
    form: Form,
    value_type: ValueType,
    deadline: Deadline,
    /// The TTL that RESTORE names, in milliseconds.
    ttl: Option<u64>,
    /// RESTORE's `IDLETIME` or `FREQ` and its number, as arguments; empty without such an option.
    usage: Vec<u8>,
    /// Whether a stored string gets a TTL that the source did not have.
    has_default_ttl: bool,
    /// The whole value, or the elements of a piece, of which `added_bytes` have been added.
    strings: Vec<u8>,
    added_bytes: usize,
    /// Reads `strings` while they are a dump of Redis.
    decoder: Option<Box<PayloadReader>>,
    /// The index of the source's next piece; `None` after the last.
    next: Option<usize>,
    /// Elements that the target should have.
    count: usize,
    arguments: Vec<u8>,
    /// The response of the command, encoded by the codec.
    reply: Vec<u8>,
}

impl Copying {
    /// Starts RENAME, RENAMENX, COPY or MOVE for a client that has selected `database`.
    pub(crate) fn new(call: ProgramCall<'_>, database: Database) -> Self {
        let source = Key { database, bytes: call.sources().next().unwrap_or_default() };
        let target = call.target_in(database).unwrap_or(source);
        let (event, replaces) = match call.kind {
            ProgramKind::Copy => {
                (KeyEvent::CopyTo, call.arguments.skip(2).any(|word| is(word, "REPLACE")))
            }
            ProgramKind::Move => (KeyEvent::MoveTo, false),
            kind => (KeyEvent::RenameTo, kind == ProgramKind::Rename),
        };
        let target = (target.bytes.to_vec(), Some(target.database));
        let source = Some(source.into());
        let moves = call.kind.takes();
        let copying = Self::to(target.0, target.1, CopyStage::ReadString, event);
        Self { source, moves, may_stay: moves, replaces, next: Some(0), ..copying }
    }

    /// `KEY MILLISECONDS PAYLOAD [OPTION...]`, whose options have been checked.
    pub(crate) fn restoring(mut arguments: Arguments<'_>) -> Self {
        let key = arguments.next().unwrap_or_default().to_vec();
        let mut copying = Self::to(key, None, CopyStage::Target, KeyEvent::Restore);
        let millis =
            arguments.next().and_then(integer).filter(|it| *it > 0).map(i64::cast_unsigned);
        // Any other payload is decoded as one of Redis. Its errors are reported unless the key
        // already exists.
        let payload = arguments.next().unwrap_or_default();
        let (strings, value_type) = match dump::read(payload) {
            Some((strings @ [_, ..], Dumped::Collection(value_type))) => {
                (strings.into(), value_type)
            }
            Some((value, Dumped::String(flags))) => {
                copying.form = Form::String(flags);
                (value.into(), ValueType::String)
            }
            _ => (payload.into(), ValueType::String),
        };
        copying.strings = strings;
        copying.value_type = value_type;
        copying.usage = dump::usage_option(arguments).map_or(Vec::new(), |option| option.0.into());
        copying.replaces = { arguments }.any(|word| is(word, "REPLACE"));
        match arguments.any(|word| is(word, "ABSTTL")) {
            true => copying.deadline = millis.map_or(Deadline::NEVER, Deadline::from_millis),
            false => copying.ttl = millis,
        }
        copying
    }

    fn to(key: Vec<u8>, database: Option<Database>, stage: CopyStage, event: KeyEvent) -> Self {
        Self {
            stage,
            source: None,
            target: (key, database),
            moves: false,
            may_stay: false,
            announces: false,
            replaces: false,
            event,
            form: Form::Pieces,
            value_type: ValueType::String,
            deadline: Deadline::NEVER,
            ttl: None,
            usage: Vec::new(),
            has_default_ttl: false,
            strings: Vec::new(),
            added_bytes: 0,
            decoder: None,
            next: None,
            count: 0,
            arguments: Vec::new(),
            reply: Vec::new(),
        }
    }

    fn respond(&mut self, response: &Response<'_>, stage: CopyStage) -> CopyStage {
        self.reply.resize(codec::encoded_response_bytes(response), 0);
        codec::encode_response(response, &mut self.reply);
        stage
    }

    fn end(&mut self, reply: &[u8]) -> CopyStage {
        self.respond(&Response::Data(EncodedResp(reply)), CopyStage::Done)
    }

    fn no_source(&mut self) -> CopyStage {
        self.end(if self.event == KeyEvent::RenameTo { b"-ERR no such key\r\n" } else { b":0\r\n" })
    }

    /// Returns the stage that follows the reading of the source.
    fn after_source(&mut self) -> CopyStage {
        let is_target =
            |it: &KeyBuf| (&it.bytes, Some(it.database)) == (&self.target.0, self.target.1);
        match self.replaces {
            false => CopyStage::Target,
            // A key that is renamed to itself does not change: it may be watched.
            true if self.source.as_ref().is_some_and(is_target) => self.end(OK),
            // A target that cannot be used must be found out before the source is removed.
            true if matches!(self.form, Form::InPlace) => CopyStage::Target,
            true => self.first_write(),
        }
    }

    fn first_write(&self) -> CopyStage {
        match self.form {
            Form::Pieces => CopyStage::Clear,
            Form::InPlace if self.announces => CopyStage::Clear,
            Form::InPlace => CopyStage::RenameFrom,
            Form::String(_) | Form::Packed => CopyStage::StoreWhole,
        }
    }

    /// Whether the source and the target are in one shard that can rename a value in place.
    fn is_within_shard(&self, context: &ProgramContext) -> bool {
        let (Some(source), (bytes, Some(database))) = (&self.source, &self.target) else {
            return false;
        };
        // A follower can get a flush of the source's database early, from the log of another group.
        context.is_in_group && source.database == *database
            || context.share_shard(source.get(), Key { database: *database, bytes })
    }

    /// Whether they are in one shard on every node, however many cores it has.
    fn has_one_tag(&self, context: &ProgramContext) -> bool {
        let (Some(source), Some(database), Some(pinned)) =
            (&self.source, self.target.1, context.pinned)
        else {
            return context.is_in_group;
        };
        let target = Key { database, bytes: &self.target.0 };
        hash_tag(source.get().placed_as(pinned)) == hash_tag(target.placed_as(pinned))
    }

    /// Gives up renaming the value in place, and returns the stage that copies it.
    fn copy_instead(&mut self) -> CopyStage {
        self.may_stay = false;
        self.form = Form::Pieces;
        match self.stage {
            CopyStage::PrepareRename { is_string: false } => CopyStage::CopyOut,
            _ => CopyStage::ReadString,
        }
    }

    /// Encodes the number that the next request takes, if it takes one.
    fn write_argument(&mut self) {
        self.arguments.clear();
        let number = match self.stage {
            CopyStage::Read | CopyStage::CopyOut | CopyStage::ReadBlocks => {
                self.next.map(|index| index as i64)
            }
            CopyStage::Count => Some(u32::MAX.into()),
            CopyStage::Deadline | CopyStage::Announce => {
                Some(self.deadline.as_millis().min(i64::MAX as u64) as i64)
            }
            CopyStage::PrepareRename { .. } | CopyStage::RenameFrom => {
                Some(self.target.0.len() as i64)
            }
            CopyStage::RenameTo(number) => Some(number),
            _ => None,
        };
        if let Some(number) = number {
            Arguments::push(&mut self.arguments, itoa::Buffer::new().format(number).as_bytes());
        }
    }

    /// The keyspace event of the next request.
    fn reported(&self) -> EventOverride {
        match self.stage {
            CopyStage::Add if self.count > 0 => EventOverride::Not,
            CopyStage::Add | CopyStage::StoreWhole if self.announces => {
                EventOverride::Only(KeyEvent::New)
            }
            CopyStage::Add | CopyStage::StoreWhole | CopyStage::RemoveSource => {
                EventOverride::As(self.event)
            }
            CopyStage::Clear if matches!(self.form, Form::InPlace) => {
                EventOverride::Only(KeyEvent::New)
            }
            CopyStage::RenameFrom => EventOverride::As(self.event),
            CopyStage::RenameTo(_) if !self.announces => EventOverride::As(self.event),
            CopyStage::Announce | CopyStage::RenameTo(_) => EventOverride::Only(self.event),
            CopyStage::Abandon => EventOverride::AsUsual,
            _ => EventOverride::Not,
        }
    }

    /// The request that stores a string or a small collection.
    fn store_whole(&self) -> Operation<'_> {
        let Form::String(flags) = self.form else {
            return Operation::Call(Call::new(KeyCommand::CopyIn, Arguments(&self.strings)));
        };
        let store = Store { refusal_removes: false, ..Store::set(&self.strings) };
        Operation::Store(Store { flags, deadline: self.deadline, ..store })
    }

    /// The stage after the whole value has been stored.
    fn after_last_write(&mut self) -> CopyStage {
        self.strings = Vec::new();
        let is_persistent = matches!(self.form, Form::String(_))
            && self.deadline.is_never()
            && self.source.is_some();
        if is_persistent && self.has_default_ttl { CopyStage::Deadline } else { self.stored() }
    }

    /// Sets the reply once the target is complete, and returns the next stage.
    fn stored(&mut self) -> CopyStage {
        let says_ok = self.source.is_none() || self.moves && self.replaces;
        let done = self.end(if says_ok { OK } else { b":1\r\n" });
        match self.moves {
            true if matches!(self.form, Form::InPlace) => done,
            true => CopyStage::RemoveSource,
            false if self.usage.is_empty() => done,
            false => CopyStage::Usage,
        }
    }

    /// The next strings to add, and their number. Elements, and fields with a TTL, stay whole.
    fn piece(&self) -> (&[u8], usize) {
        let all = &self.strings[self.added_bytes..];
        let mut rest = Arguments(all);
        let mut count = 0;
        let mut name = None;
        loop {
            let bytes = all.len() - rest.0.len();
            let Some(string) = rest.next() else { return (all, count) };
            let is_repeated = self.value_type == ValueType::Hash && name == Some(string);
            let is_full = count >= PIECE_STRINGS || bytes >= PIECE_BYTES;
            if count % 2 == 0 && is_full && !is_repeated {
                return (&all[..bytes], count);
            }
            name = if count % 2 == 0 { (!is_repeated).then_some(string) } else { name };
            count += 1;
        }
    }

    /// Decodes the next slice of a dump of Redis, whose value must fit into the capacity.
    fn decode(&mut self, context: &ProgramContext) -> ProgramStep<'static> {
        let decoded = match &mut self.decoder {
            Some(decoder) => decoder.read_slice(&self.strings),
            None => PayloadReader::new(&self.strings, context.capacity).map(|decoder| {
                self.decoder = Some(Box::new(decoder));
                None
            }),
        };
        self.stage = match decoded {
            Ok(None) => return ProgramStep::Worked(DECODING_COST),
            Ok(Some(value)) => {
                self.strings = value.content;
                self.value_type = value.value_type;
                if self.value_type == ValueType::String {
                    self.form = Form::String(0);
                    CopyStage::StoreWhole
                } else {
                    CopyStage::Check(0)
                }
            }
            Err(RdbFault::TooLong) if context.capacity < context.capacity_max => {
                self.stage = CopyStage::Target;
                self.decoder = None;
                let bytes = DECODING_GROWTH * context.capacity.max(self.strings.len());
                return ProgramStep::NeedsCapacity(bytes.min(context.capacity_max));
            }
            Err(RdbFault::TooLong) => self.end(LONG_DUMP),
            Err(RdbFault::Checksum) => self.end(NO_DUMP),
            Err(RdbFault::Unsupported(why)) => self.end(format!("-ERR {why}\r\n").as_bytes()),
            Err(_) => self.end(BAD_DUMP),
        };
        self.decoder = None;
        ProgramStep::Worked(1)
    }

    /// Checks the next piece of a dump. Returns the cost, in requests.
    fn check(&mut self, longest: usize) -> u32 {
        let (piece, strings) = self.piece();
        let found = longest_dumped(self.value_type, Arguments(piece));
        self.added_bytes = (self.added_bytes + piece.len()) % self.strings.len();
        self.stage = match found {
            None => self.end(BAD_DUMP),
            Some(bytes) if self.added_bytes == 0 => CopyStage::Measure(longest.max(bytes)),
            Some(bytes) => CopyStage::Check(longest.max(bytes)),
        };
        1 + strings as u32 / 4
    }

    /// Takes a reply of [`KeyCommand::CopyOut`]: blocks, and where the next ones begin.
    fn take_blocks(&mut self, copy: &[u8], mut data: EncodedResp<'_>) {
        self.strings.clear();
        Arguments::push(&mut self.strings, copy);
        self.next = match data.nth(1) {
            Some(DataItem::Integer(next)) => Some(next as usize),
            _ => None,
        };
    }

    /// Takes a piece of the source, and the index of the next one. `None` if the source has gone.
    fn take_piece(&mut self, mut data: EncodedResp<'_>) -> Option<CopyStage> {
        let all = data.0;
        let mut strings = Arguments(all);
        strings.by_ref().for_each(drop);
        data.0 = strings.0;
        let (DataItem::Integer(next), DataItem::Integer(count)) = (data.next()?, data.next()?)
        else {
            return None;
        };
        self.strings = all[..all.len() - strings.0.len()].to_vec();
        self.added_bytes = 0;
        self.next = (next < count).then_some(next as usize);
        Some(CopyStage::Add)
    }

    fn added(&mut self, added: i64) -> CopyStage {
        let (piece, strings) = self.piece();
        self.added_bytes += piece.len();
        self.count += if self.value_type.is_listed() { strings } else { added as usize };
        match self.next {
            _ if self.added_bytes < self.strings.len() => CopyStage::Add,
            Some(_) => CopyStage::Read,
            None => CopyStage::Count,
        }
    }

    /// Returns the stage that follows the reply of a key command.
    fn after_data(&mut self, mut data: EncodedResp<'_>) -> CopyStage {
        let evicted = |this: &mut Self| this.respond(&Response::OutOfMemory, CopyStage::Abandon);
        match (self.stage, { data }.next()) {
            (CopyStage::PrepareRename { .. }, Some(DataItem::Integer(_))) => {
                self.form = Form::InPlace;
                self.after_source()
            }
            (CopyStage::RenameFrom, Some(DataItem::Integer(number))) => CopyStage::RenameTo(number),
            (CopyStage::PrepareRename { .. } | CopyStage::RenameFrom, _) => self.copy_instead(),
            (CopyStage::CopyOut, Some(DataItem::Bytes(copy))) => {
                self.take_blocks(copy, data);
                self.form = Form::Packed;
                // The copy has the deadline, but the program needs it too.
                if self.announces { CopyStage::Source } else { self.after_source() }
            }
            (CopyStage::ReadBlocks, Some(DataItem::Bytes(copy))) => {
                self.take_blocks(copy, data);
                Arguments::push(&mut self.strings, b"MORE");
                CopyStage::AddBlocks
            }
            (CopyStage::ReadBlocks, _) => evicted(self),
            (CopyStage::CopyOut, Some(DataItem::Integer(_))) => CopyStage::Source,
            (CopyStage::CopyOut, _) => self.no_source(),
            (CopyStage::Type, Some(DataItem::Word(name))) => {
                let found = ValueType::ALL.into_iter().find(|it| it.name().as_bytes() == name);
                self.value_type = found.unwrap_or_default();
                self.after_source()
            }
            (CopyStage::Measure(longest), Some(DataItem::Integer(most)))
                if longest as i64 <= most =>
            {
                CopyStage::Clear
            }
            (CopyStage::Measure(_), _) => self.end(LONG_ELEMENT),
            (CopyStage::Read, _) => self.take_piece(data).unwrap_or_else(|| evicted(self)),
            (CopyStage::Add, Some(DataItem::Integer(added))) => self.added(added),
            (CopyStage::Add, Some(DataItem::Error([b'O', ..]))) => evicted(self),
            (CopyStage::Count, _) if data.nth(1) == Some(DataItem::Integer(self.count as i64)) => {
                // A key that is restored without a TTL keeps the default TTL.
                if self.deadline.is_never() && self.source.is_none() {
                    self.stored()
                } else {
                    CopyStage::Deadline
                }
            }
            (CopyStage::Count, _) => evicted(self),
            (CopyStage::Deadline, Some(DataItem::Integer(_))) => self.stored(),
            _ => self.respond(&Response::Data(EncodedResp(BAD_DUMP)), CopyStage::Abandon),
        }
    }
}

impl Program for Copying {
    fn only_moves(&self) -> bool {
        self.moves
    }

    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        if let Some(millis) = self.ttl.take() {
            self.deadline = Deadline::from_ttl_millis(millis, context.now);
        }
        if matches!(self.stage, CopyStage::PrepareRename { .. }) && !self.is_within_shard(context) {
            self.stage = self.copy_instead();
        }
        let stage = self.stage;
        let deadline = self.deadline;
        self.has_default_ttl = context.default_ttl.is_some();
        if stage == CopyStage::ReadString {
            self.announces = self.moves && context.orders_events;
            self.may_stay &= context.pinned.is_some() || context.is_in_group;
        }
        self.write_argument();
        if matches!(stage, CopyStage::PrepareRename { .. }) && !self.has_one_tag(context) {
            Arguments::push(&mut self.arguments, b"apart");
        }
        let call = |function, arguments| Operation::Call(Call::new(function, Arguments(arguments)));
        let operation = match stage {
            CopyStage::Source | CopyStage::Target => Operation::Get(Get::INSPECT),
            CopyStage::Decode => return self.decode(context),
            CopyStage::Check(longest) => return ProgramStep::Worked(self.check(longest)),
            CopyStage::Measure(_) => call(KeyCommand::ElementBytesMax, b""),
            CopyStage::Type => call(KeyCommand::Object, b"$4\r\nTYPE\r\n"),
            CopyStage::Usage => call(KeyCommand::Object, &self.usage),
            CopyStage::ReadString => {
                let reply_limit = match context.capacity < context.capacity_max {
                    _ if self.may_stay => ReplyLimit::of(
                        COPIED_STRING_BYTES_MAX.min(context.capacity / STRING_COPIES),
                    ),
                    true => ReplyLimit::of(context.capacity / STRING_COPIES),
                    false => ReplyLimit::FULL,
                };
                Operation::Get(Get { omits_value: false, reply_limit, ..Get::INSPECT })
            }
            CopyStage::Grow(bytes) => {
                self.stage = CopyStage::ReadString;
                return ProgramStep::NeedsCapacity(context.capacity_max.min(STRING_COPIES * bytes));
            }
            CopyStage::PrepareRename { .. } => call(KeyCommand::PrepareRename, &self.arguments),
            CopyStage::RenameFrom => call(KeyCommand::RenameFrom, &self.arguments),
            CopyStage::RenameTo(_) => call(KeyCommand::RenameTo, &self.arguments),
            CopyStage::CopyOut | CopyStage::ReadBlocks => {
                call(KeyCommand::CopyOut, &self.arguments)
            }
            CopyStage::StoreWhole | CopyStage::AddBlocks => self.store_whole(),
            CopyStage::Clear | CopyStage::RemoveSource | CopyStage::Abandon => {
                Operation::Delete(Delete::default())
            }
            CopyStage::Read | CopyStage::Count => call(KeyCommand::Dump, &self.arguments),
            CopyStage::Add => call(adding_function(self.value_type), self.piece().0),
            CopyStage::Deadline | CopyStage::Announce if deadline.is_never() => {
                call(KeyCommand::Persist, b"")
            }
            CopyStage::Deadline | CopyStage::Announce => call(KeyCommand::Expire, &self.arguments),
            CopyStage::Done => {
                return ProgramStep::Done(
                    codec::decode_response(&self.reply).expect("it was encoded"),
                );
            }
        };
        let reported = self.reported();
        let (key, database) =
            match self.source.as_ref().filter(|_| stage.is_at_source()).map(KeyBuf::get) {
                Some(Key { database, bytes }) => (bytes, Some(database)),
                None => (&self.target.0[..], self.target.1),
            };
        ProgramStep::Ask(Ask { key, database, operation, reported, completes_change: false })
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.stage = match (self.stage, *response) {
            (CopyStage::Source, Response::Hit(hit)) => {
                self.deadline = hit.deadline;
                CopyStage::Type
            }
            (CopyStage::Source | CopyStage::ReadString, Response::Miss) => self.no_source(),
            (CopyStage::Target, Response::Hit(_)) if !self.replaces => {
                self.end(match self.source {
                    Some(_) => b":0\r\n",
                    None => b"-BUSYKEY Target key name already exists.\r\n",
                })
            }
            (CopyStage::Target, Response::Hit(_) | Response::Miss) => match self.form {
                _ if self.source.is_some() => self.first_write(),
                Form::Pieces if self.value_type == ValueType::String => CopyStage::Decode,
                Form::Pieces => CopyStage::Check(0),
                _ => CopyStage::StoreWhole,
            },
            (CopyStage::ReadString, Response::Hit(hit)) => {
                self.strings = hit.value.to_vec();
                self.deadline = hit.deadline;
                self.form = Form::String(hit.flags);
                self.after_source()
            }
            (CopyStage::ReadString, Response::WrongType | Response::ReplyTooLarge { .. })
                if self.may_stay =>
            {
                CopyStage::PrepareRename { is_string: !matches!(response, Response::WrongType) }
            }
            (CopyStage::RenameTo(_), Response::Stored { .. }) => self.stored(),
            (CopyStage::ReadString, Response::WrongType) => CopyStage::CopyOut,
            (CopyStage::ReadString, Response::ReplyTooLarge { value_bytes, .. }) => {
                CopyStage::Grow(value_bytes as usize)
            }
            (CopyStage::StoreWhole | CopyStage::AddBlocks, Response::Stored { .. })
                if matches!(self.form, Form::Packed) && self.next.is_some() =>
            {
                CopyStage::ReadBlocks
            }
            (CopyStage::StoreWhole | CopyStage::AddBlocks, Response::Stored { .. }) => {
                self.after_last_write()
            }
            (CopyStage::Clear, Response::Deleted | Response::NotFound) => match self.form {
                Form::InPlace => CopyStage::RenameFrom,
                _ if self.source.is_some() => CopyStage::Read,
                _ => CopyStage::Add,
            },
            (CopyStage::RemoveSource, Response::Deleted) if self.announces => CopyStage::Announce,
            (CopyStage::RemoveSource, Response::Deleted | Response::NotFound)
            | (CopyStage::Announce | CopyStage::Usage | CopyStage::Abandon, _) => CopyStage::Done,
            (
                CopyStage::PrepareRename { .. }
                | CopyStage::RenameFrom
                | CopyStage::CopyOut
                | CopyStage::Type
                | CopyStage::Measure(_)
                | CopyStage::Read
                | CopyStage::ReadBlocks
                | CopyStage::Add
                | CopyStage::Count
                | CopyStage::Deadline,
                Response::Data(data),
            ) => self.after_data(data),
            (CopyStage::ReadBlocks | CopyStage::AddBlocks, failure)
            | (
                CopyStage::Read | CopyStage::Add | CopyStage::Count | CopyStage::Deadline,
                failure,
            ) => self.respond(&failure, CopyStage::Abandon),
            (_, failure) => self.respond(&failure, CopyStage::Done),
        };
    }
}
