//! Decodes request packets of the classic memcached binary protocol into `Step`s.

use super::{Command, HEADER_BYTES, MemcachedBinaryForm, REQUEST_MAGIC, Status, opcode};
use crate::{AdminCommand, Context, ImmediateReply, ReplyContext, ReplyForm, Step};
use ringlane_types::key::{Databases, MEMCACHED_KEY_BYTES_MAX};
use ringlane_types::request::{
    Arithmetic, Body, Delete, Get, Operation, Purpose, Store, StoreMode,
};
use ringlane_types::time::{Deadline, Instant};

/// The exptime that prevents an increment or decrement from creating a missing item.
const DO_NOT_CREATE: u32 = 0xffff_ffff;

/// The reply to VERSION, with the same text as in the text protocol.
const VERSION: &[u8] = crate::VERSION.as_bytes();

/// An error in a packet. (A byte other than the magic at the start of a packet closes the
/// connection without a reply.)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemcachedBinaryError {
    /// Key and extras are longer than the body that contains them. The reply is that for an unknown
    /// command, and then the connection is closed.
    Lengths,
    /// Extras, key or value of a length that the command does not allow, or a key of more than
    /// [`MEMCACHED_KEY_BYTES_MAX`] bytes. The reply is "Invalid arguments", and then the connection
    /// is closed.
    Arguments,
    /// An unsupported command. Its body is dropped and the connection stays open.
    Command,
}

/// State of one connection's decoder.
#[derive(Debug, Default)]
pub struct MemcachedBinaryDecoder {
    /// The final reply has been sent.
    closing: bool,
}

/// A request packet that has arrived up to its key.
#[derive(Clone, Copy)]
struct Packet<'b> {
    form: MemcachedBinaryForm,
    extras: &'b [u8],
    key: &'b [u8],
    /// Start of the value in the input.
    value_at: usize,
    value_bytes: u32,
    cas: Option<u64>,
}

impl MemcachedBinaryDecoder {
    pub(crate) fn is_between_commands(&self) -> bool {
        !self.closing
    }

    /// Takes the next step from `input`.
    #[inline]
    pub fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if self.closing {
            return Step::Close;
        }
        if input.first().is_some_and(|&magic| magic != REQUEST_MAGIC) {
            return Step::Close;
        }
        let Some(header) = input.first_chunk::<HEADER_BYTES>() else { return Step::Incomplete };
        let form = MemcachedBinaryForm {
            opcode: header[1],
            opaque: [header[12], header[13], header[14], header[15]],
        };
        let key_bytes = u16::from_be_bytes([header[2], header[3]]) as usize;
        let extras_bytes = header[4] as usize;
        let body_bytes = u32::from_be_bytes([header[8], header[9], header[10], header[11]]);
        let cas = u64::from_be_bytes(*header.last_chunk().expect("a header is that long"));
        let Some(value_bytes) = body_bytes.checked_sub((key_bytes + extras_bytes) as u32) else {
            return self.refuse(MemcachedBinaryError::Lengths, header, form, context);
        };
        if let Err(error) = validate(form, extras_bytes, key_bytes, value_bytes) {
            return self.refuse(error, header, form, context);
        }
        let key_at = HEADER_BYTES + extras_bytes;
        let value_at = key_at + key_bytes;
        let Some(key) = input.get(key_at..value_at) else { return Step::Incomplete };
        let packet = Packet {
            form,
            extras: &input[HEADER_BYTES..key_at],
            key,
            value_at,
            value_bytes,
            cas: (cas != 0).then_some(cas),
        };
        match form.command().expect("validated before") {
            Command::Get => packet.request(Operation::Get(Get::default()), context),
            command @ (Command::Set
            | Command::Add
            | Command::Replace
            | Command::Append
            | Command::Prepend) => packet.store(command, input, context),
            command @ (Command::Touch | Command::Gat) => {
                let touch = Some(packet.deadline(0, context));
                let omits_value = command == Command::Touch;
                let get = Get { purpose: Purpose::Touch, touch, omits_value, ..Get::default() };
                packet.request(Operation::Get(get), context)
            }
            Command::Delete => {
                let delete = Delete { compare: packet.cas, ..Delete::default() };
                packet.request(Operation::Delete(delete), context)
            }
            command @ (Command::Incr | Command::Decr) => packet.request(
                Operation::Arithmetic(packet.arithmetic(command == Command::Decr, context)),
                context,
            ),
            Command::Stats => packet.node(AdminCommand::Stats { argument: key }),
            Command::Verbosity => packet.node(AdminCommand::Verbosity(packet.extra_u32(0))),
            Command::FlushAll => packet.flush_all(context),
            Command::Noop => packet.reply(Status::Success, b"", context),
            Command::Version => packet.reply(Status::Success, VERSION, context),
            Command::Quit if form.opcode == opcode::QUITQ => Step::Close,
            Command::Quit => self.close_after(packet.reply(Status::Success, b"", context)),
            _ => unreachable!("no opcode stands for it"),
        }
    }

    /// Replies to a malformed packet. Every error except an unknown command also closes the
    /// connection.
    #[cold]
    fn refuse<'b>(
        &mut self,
        error: MemcachedBinaryError,
        header: &[u8; HEADER_BYTES],
        form: MemcachedBinaryForm,
        context: &Context<'b>,
    ) -> Step<'b> {
        let body_bytes = u32::from_be_bytes([header[8], header[9], header[10], header[11]]);
        let reply = |status| ImmediateReply::Bytes(error_packet(form, status, context));
        let consumed = HEADER_BYTES;
        match error {
            MemcachedBinaryError::Command => {
                let reply = reply(Status::UnknownCommand);
                Step::Reply { consumed, reply, skip: body_bytes.into() }
            }
            MemcachedBinaryError::Lengths => {
                let reply = reply(Status::UnknownCommand);
                self.close_after(Step::Reply { consumed, reply, skip: 0 })
            }
            MemcachedBinaryError::Arguments => {
                let reply = reply(Status::InvalidArguments);
                self.close_after(Step::Reply { consumed, reply, skip: 0 })
            }
        }
    }

    /// Makes a reply the final one. One byte of its packet stays in the input, so that the caller
    /// calls again and gets the close step.
    fn close_after<'b>(&mut self, step: Step<'b>) -> Step<'b> {
        self.closing = true;
        match step {
            Step::Reply { consumed, reply, .. } => {
                Step::Reply { consumed: consumed - 1, reply, skip: 0 }
            }
            other => other,
        }
    }
}

/// Validates a packet's lengths against its command.
#[inline]
fn validate(
    form: MemcachedBinaryForm,
    extras_bytes: usize,
    key_bytes: usize,
    value_bytes: u32,
) -> Result<(), MemcachedBinaryError> {
    if key_bytes > MEMCACHED_KEY_BYTES_MAX {
        return Err(MemcachedBinaryError::Arguments);
    }
    let has_key = key_bytes > 0;
    let has_value = value_bytes > 0;
    let good = match form.command().ok_or(MemcachedBinaryError::Command)? {
        Command::Get | Command::Delete => extras_bytes == 0 && has_key && !has_value,
        Command::Set | Command::Add | Command::Replace => extras_bytes == 8 && has_key,
        Command::Append | Command::Prepend => extras_bytes == 0 && has_key,
        Command::Incr | Command::Decr => extras_bytes == 20 && has_key && !has_value,
        Command::Touch | Command::Gat => extras_bytes == 4 && has_key && !has_value,
        Command::FlushAll => matches!(extras_bytes, 0 | 4) && !has_key && !has_value,
        Command::Verbosity => extras_bytes == 4 && !has_key && !has_value,
        Command::Noop | Command::Version | Command::Quit => {
            extras_bytes == 0 && !has_key && !has_value
        }
        Command::Stats => extras_bytes == 0 && !has_value,
        _ => unreachable!("no opcode stands for it"),
    };
    if good { Ok(()) } else { Err(MemcachedBinaryError::Arguments) }
}

impl<'b> Packet<'b> {
    /// The number at `at` in the extras, whose length was validated.
    fn extra_u32(&self, at: usize) -> u32 {
        u32::from_be_bytes(*self.extras[at..].first_chunk().expect("the extras were validated"))
    }

    /// The number at `at` in the extras, whose length was validated.
    fn extra_u64(&self, at: usize) -> u64 {
        u64::from_be_bytes(*self.extras[at..].first_chunk().expect("the extras were validated"))
    }

    /// The exptime at `at` in the extras. Unsigned here, so that none is negative.
    fn deadline(&self, at: usize, context: &Context<'_>) -> Deadline {
        Deadline::from_exptime(self.extra_u32(at).into(), context.now)
    }

    fn reply_context(&self) -> ReplyContext<'b> {
        // Omits a key that is not echoed, so it is not stored while another core executes.
        let key = if self.form.repeats_key() { self.key } else { &[] };
        ReplyContext { form: ReplyForm::MemcachedBinary(self.form), key, tail: &[] }
    }

    /// A request without a value.
    fn request(&self, operation: Operation<'b>, context: &Context<'b>) -> Step<'b> {
        Step::request(self.value_at, context.request(self.key, operation), self.reply_context())
    }

    fn flush_all(&self, context: &Context<'b>) -> Step<'b> {
        // An exptime of 0, like none, means now.
        let exptime = if self.extras.is_empty() { 0 } else { self.extra_u32(0) };
        let deadline = Deadline::from_exptime(exptime.into(), context.now);
        let at = if deadline.is_never() {
            context.now
        } else {
            Instant::from_millis(deadline.as_millis())
        };
        self.node(AdminCommand::FlushAll { databases: Databases::FIRST, at })
    }

    fn node(&self, command: AdminCommand<'b>) -> Step<'b> {
        Step::Admin { consumed: self.value_at, command, reply_context: self.reply_context() }
    }

    fn reply(&self, status: Status, body: &[u8], context: &Context<'b>) -> Step<'b> {
        let reply = ImmediateReply::Bytes(packet_bytes(self.form, status, body, context));
        Step::Reply { consumed: self.value_at, reply, skip: 0 }
    }

    fn arithmetic(&self, decrement: bool, context: &Context<'b>) -> Arithmetic {
        let creates = self.extra_u32(16) != DO_NOT_CREATE;
        Arithmetic {
            compare: self.cas,
            create: creates.then(|| (self.extra_u64(8), self.deadline(16, context))),
            ..Arithmetic::by(self.extra_u64(0), decrement)
        }
    }

    /// A store: refused, waiting for its value, streamed or whole.
    fn store(&self, command: Command, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        let Self { value_at, value_bytes, key, .. } = *self;
        let (mode, has_extras) = match command {
            Command::Append => (StoreMode::Append, false),
            Command::Prepend => (StoreMode::Prepend, false),
            // A CAS token turns every one of these into the same compare-and-swap.
            Command::Add if self.cas.is_none() => (StoreMode::Add, true),
            Command::Replace if self.cas.is_none() => (StoreMode::Replace, true),
            _ => (StoreMode::Set, true),
        };
        let (flags, deadline) = if has_extras {
            (self.extra_u32(0), self.deadline(4, context))
        } else {
            (0, Deadline::NEVER)
        };
        let store = |value| {
            Operation::Store(Store {
                mode,
                value,
                flags,
                deadline,
                compare: self.cas,
                refusal_removes: command == Command::Set,
                ..Store::set(b"")
            })
        };
        if !context.limits.item_fits(key.len(), flags, value_bytes.into()) {
            return Step::Request {
                consumed: value_at,
                request: context.request(self.key, store(Body::Refused(value_bytes.into()))),
                reply_context: self.reply_context(),
                skip: value_bytes.into(),
            };
        }
        if let Some(value) = input[value_at..].get(..value_bytes as usize) {
            let request = context.request(self.key, store(Body::Bytes(value)));
            return Step::request(value_at + value.len(), request, self.reply_context());
        }
        if value_bytes >= context.limits.body_bytes_streamed {
            return Step::StoreHeader {
                consumed: value_at,
                request: context.request(self.key, store(Body::Bytes(&[]))),
                reply_context: self.reply_context(),
                value_bytes,
                trailer_bytes: 0,
            };
        }
        Step::Incomplete
    }
}

pub(super) fn error_packet<'b>(
    form: MemcachedBinaryForm,
    status: Status,
    context: &Context<'b>,
) -> &'b [u8] {
    packet_bytes(form, status, status.text().as_bytes(), context)
}

/// A response of a header and `body`, in the turn's scratch memory.
pub(super) fn packet_bytes<'b>(
    form: MemcachedBinaryForm,
    status: Status,
    body: &[u8],
    context: &Context<'b>,
) -> &'b [u8] {
    let header = form.header(status, 0, 0, body.len(), 0);
    let packet = context.scratch.alloc_slice_fill_copy(HEADER_BYTES + body.len(), 0);
    packet[..HEADER_BYTES].copy_from_slice(&header);
    packet[HEADER_BYTES..].copy_from_slice(body);
    packet
}
