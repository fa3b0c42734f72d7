//! Decodes request frames of the compact binary protocol into `Step`s.
//!
//! A frame is validated by its header alone, so a malformed frame gets its error before the rest
//! arrives, and the rest is dropped. MGET and MSET yield one request per entry; between two entries
//! the decoder stores only the remaining length of the frame.

use super::hello_request::wanted_features;
use super::opcode::{HEADER_BYTES, REQUEST_FIELD_BYTES, request_flags, response_flags};
use super::work::WorkQuery;
use super::{Agreement, CompactForm, Entry, Kind, Opcode, OpcodeSpec, features};
use crate::{AdminCommand, Context, ImmediateReply, Step};
use ringlane_types::call::{Arguments, Call};
use ringlane_types::key::{Database, Databases, KEY_BYTES_MAX};
use ringlane_types::request::{Body, Delete, Get, Operation};
use ringlane_types::wire::{CodecError, Reader};

mod entries;
mod error;
mod operation;
mod reports;

use entries::{Entries, inner_key, read_mget_entry, read_mset_entry};
pub use error::FrameError;
pub(super) use error::error_frame;
pub(super) use operation::reply_context;
use operation::{Fields, operation, store};

/// Maximum bytes of a faulty frame that are dropped to keep the connection, unless they are the
/// value of a store. A frame that claims more counts as lost synchronization.
const FAULTY_BYTES_MAX: u64 = 1 << 20;

/// State of one connection's decoder.
#[derive(Debug, Default)]
pub struct CompactDecoder {
    state: State,
    /// The database chosen by SELECT.
    database: Database,
    /// The agreement of requests without a consistency field.
    usual: Agreement,
    wants_topology: bool,
    tracking: Tracking,
}

/// Whether the connection has asked for invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Tracking {
    #[default]
    Off,
    /// The last step was [`AdminCommand::BeginTracking`].
    Beginning,
    On,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// A frame starts here.
    #[default]
    Frame,
    /// An entry of this frame starts here.
    Entries(Entries),
    /// The reply to a fatal error has been issued.
    Closing,
}

/// A request, parsed up to the end of its key.
struct Head<'b> {
    /// Start of the value in the input.
    value_at: usize,
    value_bytes: u32,
    key: &'b [u8],
    fields: Fields,
}

impl CompactDecoder {
    /// The decoder of a client that has asked for these features in its login.
    pub(crate) fn with_features(wanted: u32) -> Self {
        let mut decoder = Self::default();
        decoder.choose_features(wanted);
        decoder
    }

    fn choose_features(&mut self, wanted: u32) {
        self.usual = Agreement::usual(wanted);
        self.wants_topology = wanted & features::TOPOLOGY_PUSH != 0;
    }

    /// Whether the client has asked for the TOPOLOGY push.
    pub fn wants_topology(&self) -> bool {
        self.wants_topology
    }

    /// Undoes the last step, so that it is decoded again.
    pub(crate) fn undo_step(&mut self) {
        if self.tracking == Tracking::Beginning {
            self.tracking = Tracking::Off;
        }
        match &mut self.state {
            // The first entry is decoded together with the frame's header.
            State::Entries(Entries { index: 0, .. }) => self.state = State::Frame,
            State::Entries(entries) => entries.streamed_bytes = 0,
            State::Frame | State::Closing => {}
        }
    }

    pub(crate) fn is_between_commands(&self) -> bool {
        match self.state {
            State::Frame => self.tracking != Tracking::Beginning,
            State::Entries(entries) => entries.bytes_left == u64::from(entries.streamed_bytes),
            State::Closing => false,
        }
    }

    pub(crate) fn forget_entries(&mut self) {
        self.state = State::Frame;
    }

    pub(crate) fn is_tracking(&self) -> bool {
        self.tracking == Tracking::On
    }

    /// Appends what a node needs to continue the connection. That node begins tracking by itself.
    pub(crate) fn write_state(&self, out: &mut Vec<u8>) {
        out.extend([self.database.number(), self.usual.has_outcomes().into()]);
    }

    pub(crate) fn resume(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        self.database = Database::new(reader.u8()?).ok_or(CodecError::Unknown)?;
        self.choose_features(if reader.u8()? != 0 { features::OUTCOMES } else { 0 });
        Ok(())
    }

    /// The step that precedes a TRACKED_GET, if that is the connection's first.
    #[cold]
    fn begin_tracking<'b>(&mut self, form: CompactForm) -> Option<Step<'b>> {
        let is_first = self.tracking == Tracking::Off;
        self.tracking = if is_first { Tracking::Beginning } else { Tracking::On };
        let silent = CompactForm { opcode: Opcode::Noop, flags: request_flags::QUIET, ..form };
        is_first.then(|| Step::Admin {
            consumed: 0,
            command: AdminCommand::BeginTracking,
            reply_context: reply_context(silent),
        })
    }

    /// The database of the connection's requests.
    #[inline]
    pub(crate) fn database(&self) -> Database {
        self.database
    }

    /// Takes the next step from `input`.
    #[inline]
    pub fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if matches!(self.state, State::Frame)
            && let Some(step) = plain_get(input, self.usual, context)
        {
            return step;
        }
        self.next_slow(input, context)
    }

    /// The slow path: anything except a complete GET without fields.
    #[inline(never)]
    fn next_slow<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        match &mut self.state {
            State::Frame => self.frame(input, context),
            State::Entries(entries) => {
                if let Some(step) = inner_key(entries, input, context) {
                    return step;
                }
                let entries = *entries;
                if entries.streamed_bytes > 0 {
                    return self.after_long_value(entries, input, context);
                }
                self.entry(entries, 0, input, context)
            }
            State::Closing => Step::Close,
        }
    }

    /// Leaves the entry whose long value has been consumed, and takes the next step.
    #[cold]
    #[inline(never)]
    fn after_long_value<'b>(
        &mut self,
        entries: Entries,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        self.state =
            entries.after(entries.streamed_bytes.into()).map_or(State::Frame, State::Entries);
        self.next_slow(input, context)
    }

    fn frame<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        let Some(header) = input.first_chunk::<HEADER_BYTES>() else { return Step::Incomplete };
        let [code, flags, k0, k1, v0, v1, v2, v3, o0, o1, o2, o3] = *header;
        let key_bytes = u16::from_le_bytes([k0, k1]);
        let value_bytes = u32::from_le_bytes([v0, v1, v2, v3]);
        let opaque = u32::from_le_bytes([o0, o1, o2, o3]);
        let spec = match validate(code, flags, key_bytes, value_bytes) {
            Ok(spec) => spec,
            Err(error) => return self.refuse(error, header, context),
        };
        let fields_bytes = REQUEST_FIELD_BYTES[(flags & request_flags::FIELDS) as usize] as usize;
        let key_at = HEADER_BYTES + fields_bytes;
        let value_at = key_at + key_bytes as usize;
        let Some(key) = input.get(key_at..value_at) else { return Step::Incomplete };
        let fields = Fields::read(flags, &input[HEADER_BYTES..key_at]);
        let Some(agreement) = self.usual.with(fields.consistency, spec.kind, context.limits) else {
            return self.refuse(FrameError::Consistency, header, context);
        };
        let form = CompactForm {
            opcode: spec.opcode,
            opaque,
            index: 0,
            flags,
            agreement,
            entry: Entry::Only,
        };
        let head = Head { value_at, value_bytes, key, fields };
        match spec.kind {
            Kind::Store => store_step(form, head, input, context),
            Kind::Read | Kind::Write => self.key_command(form, &head, input, context),
            Kind::Call(function) => {
                let operation = Operation::Call(Call::new(function, Arguments::default()));
                Step::request(value_at, context.request(key, operation), reply_context(form))
            }
            Kind::ReadMany | Kind::StoreMany | Kind::WriteMany => {
                let entries = Entries {
                    opcode: spec.opcode,
                    flags,
                    agreement,
                    opaque,
                    bytes_left: value_bytes.into(),
                    index: 0,
                    streamed_bytes: 0,
                };
                self.entry(entries, value_at, input, context)
            }
            Kind::Node | Kind::Report => self.node_command(form, &head, input, context),
        }
    }

    /// Decodes a command on one key other than a store.
    #[inline(always)]
    fn key_command<'b>(
        &mut self,
        form: CompactForm,
        head: &Head<'b>,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        let consumed = head.value_at + head.value_bytes as usize;
        let Some(value) = input.get(head.value_at..consumed) else { return Step::Incomplete };
        if form.opcode == Opcode::TrackedGet
            && let Some(step) = self.begin_tracking(form)
        {
            return step;
        }
        match operation(form.opcode, &head.fields, value, context) {
            Ok(operation) => {
                Step::request(consumed, context.request(head.key, operation), reply_context(form))
            }
            Err(error) => self.refuse(error, input.first_chunk().expect("read before"), context),
        }
    }

    /// Decodes a command for the node, or a sidecar's report.
    #[cold]
    fn node_command<'b>(
        &mut self,
        form: CompactForm,
        head: &Head<'b>,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        if form.opcode.spec().kind == Kind::Report {
            let key = (head.key, head.fields);
            let value = (head.value_at, head.value_bytes);
            return reports::report_step(form, key, value, input, context).unwrap_or_else(
                |error| self.refuse(error, input.first_chunk().expect("read before"), context),
            );
        }
        let consumed = head.value_at + head.value_bytes as usize;
        let Some(value) = input.get(head.value_at..consumed) else { return Step::Incomplete };
        if form.opcode == Opcode::Hello
            && let Some(wanted) = wanted_features(value)
        {
            self.choose_features(wanted);
        }
        if form.opcode == Opcode::Select {
            match context.limits.database(value[0].into()) {
                Some(database) => self.database = database,
                None => {
                    let header = input.first_chunk().expect("read before");
                    return self.refuse(FrameError::Database, header, context);
                }
            }
        }
        admin_step(form, self.database, consumed, head.key, &head.fields, value, context)
    }

    /// Decodes the entry that starts at `at`. Only a whole entry advances the decoder, so an
    /// incomplete first one is decoded again from the header.
    fn entry<'b>(
        &mut self,
        entries: Entries,
        at: usize,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        let index = entries.index;
        let (head, fault) = match entries.opcode.spec().kind {
            Kind::StoreMany => read_mset_entry(&entries, &input[at..]),
            _ => read_mget_entry(&entries, &input[at..]),
        };
        let Some(mut head) = head else {
            if !fault || input.is_empty() {
                return Step::Incomplete;
            }
            self.state = State::Frame;
            let consumed = at.max(1);
            let skip = entries.bytes_left - (consumed - at) as u64;
            let bytes = error_frame(
                FrameError::Entry,
                [entries.opcode as u8, response_flags::INDEX],
                entries.opaque,
                Some(index),
                context,
            );
            return Step::Reply { consumed, reply: ImmediateReply::Bytes(bytes), skip };
        };
        let entry_bytes = head.value_at as u64 + u64::from(head.value_bytes);
        head.value_at += at;
        let last = entries.bytes_left == entry_bytes;
        let form = entries.form(if last { Entry::Last } else { Entry::Inner });
        let operation = match entries.opcode {
            Opcode::Mget => Some(Operation::Get(Get::default())),
            Opcode::Mdelete => Some(Operation::Delete(Delete::default())),
            _ => None,
        };
        let step = match operation {
            Some(operation) => {
                let request = context.request(head.key, operation);
                Step::request(head.value_at, request, reply_context(form))
            }
            None => store_step(form, head, input, context),
        };
        match step {
            Step::Incomplete => {}
            Step::StoreHeader { .. } => {
                self.state =
                    State::Entries(Entries { streamed_bytes: entry_bytes as u32, ..entries });
            }
            _ => self.state = entries.after(entry_bytes).map_or(State::Frame, State::Entries),
        }
        step
    }

    /// Replies to a malformed frame with an error, then drops the frame or closes the connection.
    #[cold]
    fn refuse<'b>(
        &mut self,
        error: FrameError,
        header: &[u8; HEADER_BYTES],
        context: &Context<'b>,
    ) -> Step<'b> {
        let fields = (header[1] & request_flags::FIELDS) as usize;
        let value_bytes = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
        let length = u64::from(REQUEST_FIELD_BYTES[fields])
            + u64::from(u16::from_le_bytes([header[2], header[3]]))
            + u64::from(value_bytes);
        let is_store = OpcodeSpec::of_code(header[0])
            .is_some_and(|spec| matches!(spec.kind, Kind::Store | Kind::StoreMany));
        let error = match error {
            FrameError::NoFrame => error,
            _ if length > FAULTY_BYTES_MAX && !is_store => FrameError::TooLong,
            _ => error,
        };
        let opaque = u32::from_le_bytes([header[8], header[9], header[10], header[11]]);
        let bytes = error_frame(error, [header[0], 0], opaque, None, context);
        let reply = ImmediateReply::Bytes(bytes);
        if matches!(error, FrameError::NoFrame | FrameError::TooLong) {
            self.state = State::Closing;
            // Leaves the rest of the header, so that the caller calls again and gets the close.
            return Step::Reply { consumed: 1, reply, skip: 0 };
        }
        Step::Reply { consumed: HEADER_BYTES, reply, skip: length }
    }
}

/// Fast path for a complete GET without fields, by far the most common request. `None` falls back
/// to the slow path: the frame may be incomplete, invalid or another command.
#[inline]
fn plain_get<'b>(input: &'b [u8], agreement: Agreement, context: &Context<'b>) -> Option<Step<'b>> {
    const ALLOWED: u8 = request_flags::DETAILS | request_flags::ANY_ORDER | request_flags::QUIET;
    let &[code, flags, k0, k1, v0, v1, v2, v3, o0, o1, o2, o3] = input.first_chunk()?;
    let key_bytes = u16::from_le_bytes([k0, k1]) as usize;
    if code != Opcode::Get as u8
        || flags & !ALLOWED != 0
        || key_bytes.wrapping_sub(1) >= KEY_BYTES_MAX
        || [v0, v1, v2, v3] != [0; 4]
    {
        return None;
    }
    let key = input.get(HEADER_BYTES..HEADER_BYTES + key_bytes)?;
    let form = CompactForm {
        opcode: Opcode::Get,
        opaque: u32::from_le_bytes([o0, o1, o2, o3]),
        index: 0,
        flags,
        agreement,
        entry: Entry::Only,
    };
    let request = context.request(key, Operation::Get(Get::default()));
    Some(Step::request(HEADER_BYTES + key_bytes, request, reply_context(form)))
}

/// Validates a header against the rules of its opcode.
#[inline]
fn validate(
    code: u8,
    flags: u8,
    key_bytes: u16,
    value_bytes: u32,
) -> Result<&'static OpcodeSpec, FrameError> {
    let Some(spec) = OpcodeSpec::of_code(code) else {
        let is_frame = code >= 0x82;
        return Err(if is_frame { FrameError::UnknownOpcode } else { FrameError::NoFrame });
    };
    if flags & !spec.flags_allowed != 0 {
        return Err(FrameError::FlagNotAllowed);
    }
    if flags & spec.flags_needed != spec.flags_needed {
        return Err(FrameError::FieldMissing);
    }
    if key_bytes < spec.key_bytes_min || key_bytes > spec.key_bytes_max {
        return Err(FrameError::KeyLength);
    }
    if value_bytes < spec.value_bytes_min || value_bytes > spec.value_bytes_max {
        return Err(FrameError::ValueLength);
    }
    Ok(spec)
}

/// A store whose key has arrived: refused, waiting for its value, streamed or whole.
fn store_step<'b>(
    form: CompactForm,
    head: Head<'b>,
    input: &'b [u8],
    context: &Context<'b>,
) -> Step<'b> {
    let Head { value_at, value_bytes, key, fields } = head;
    let limits = context.limits;
    let arrived = input.get(value_at..).and_then(|rest| rest.get(..value_bytes as usize));
    let (body, skip) = match arrived {
        _ if !limits.item_fits(key.len(), fields.client_flags, value_bytes.into()) => {
            (Body::Refused(value_bytes.into()), value_bytes.into())
        }
        Some(value) => (Body::Bytes(value), 0),
        None if value_bytes >= limits.body_bytes_streamed => {
            let operation = store(form.opcode, &fields, Body::Bytes(&[]), context);
            return Step::StoreHeader {
                consumed: value_at,
                request: context.request(key, operation),
                reply_context: reply_context(form),
                value_bytes,
                trailer_bytes: 0,
            };
        }
        None => return Step::Incomplete,
    };
    let taken = if let Body::Bytes(value) = body { value.len() } else { 0 };
    Step::Request {
        consumed: value_at + taken,
        request: context.request(key, store(form.opcode, &fields, body, context)),
        reply_context: reply_context(form),
        skip,
    }
}

fn admin_step<'b>(
    form: CompactForm,
    database: Database,
    consumed: usize,
    key: &'b [u8],
    fields: &Fields,
    value: &'b [u8],
    context: &Context<'b>,
) -> Step<'b> {
    let command = match form.opcode {
        Opcode::Hello => AdminCommand::Hello,
        Opcode::Core => AdminCommand::MoveToCore(u16::from_le_bytes([value[0], value[1]])),
        Opcode::Flush => {
            let delay = std::time::Duration::from_millis(fields.ttl_millis.unwrap_or(0));
            let databases = Databases::only(database);
            AdminCommand::FlushAll { databases, at: context.now.after(delay) }
        }
        Opcode::Stats => AdminCommand::Stats { argument: key },
        Opcode::WorkFollow => AdminCommand::Follow(value),
        Opcode::WorkAudit => AdminCommand::Audit(value),
        Opcode::WorkTake => {
            AdminCommand::TakeWork(WorkQuery::from_bytes(*value.first_chunk().expect("validated")))
        }
        _ => {
            let mut frame = [0; HEADER_BYTES];
            frame[0] = form.opcode as u8;
            frame[8..].copy_from_slice(&form.opaque.to_le_bytes());
            let reply = ImmediateReply::Bytes(context.scratch.alloc(frame));
            return Step::Reply { consumed, reply, skip: 0 };
        }
    };
    Step::Admin { consumed, command, reply_context: reply_context(form) }
}
