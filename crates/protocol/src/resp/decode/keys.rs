//! Decodes commands on a key of any type (TYPE, TTL, EXPIRE, OBJECT, RESTORE and others), and
//! stream commands such as XADD.

use arrayvec::ArrayVec;

use super::invocation::{Invocation, wrong_number};
use super::stored;
use crate::resp::RespCommand;
use crate::resp::options::{Refusal, SYNTAX, Unit, expire_conditions, integer};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::dump::restored;
use ringlane_types::program::References;
use ringlane_types::request::{Get as Read, Operation, Store, StoreMode};
use ringlane_types::time::{Deadline, Instant};

impl<'b> Invocation<'b, '_> {
    /// Returns the operation of a single-key command. The arguments begin after the key.
    #[inline]
    pub(super) fn on_key(&mut self) -> Result<Operation<'b>, Refusal> {
        use RespCommand::*;
        match self.command {
            Type => Ok(self.describe(b"TYPE")),
            Ttl | PTtl | ExpireTime | PExpireTime => Ok(Operation::Get(Read::INSPECT)),
            // MEMORY USAGE also accepts SAMPLES, which is ignored.
            MemoryUsage if self.arguments.count() > 2 => Err(wrong_number(self.command)),
            MemoryUsage | ObjectIdleTime => Ok(Operation::Get(Read::INSPECT)),
            ObjectEncoding => Ok(self.describe(b"ENCODING")),
            ObjectFreq => Ok(self.describe(b"FREQ")),
            ObjectRefCount => Ok(self.describe(b"REFCOUNT")),
            Restore | RestoreAsking => self.restore(),
            Expire => self.expire(Unit::EX),
            PExpire => self.expire(Unit::PX),
            ExpireAt => self.expire(Unit::EXAT),
            PExpireAt => self.expire(Unit::PXAT),
            _ => unreachable!("{:?} is not for any key", self.command),
        }
    }

    /// Calls the `Object` key command, whose argument is a subcommand name such as `ENCODING`.
    fn describe(&self, what: &[u8]) -> Operation<'b> {
        Operation::Call(Call::new(KeyCommand::Object, self.list(&[what])))
    }

    /// Builds XADD, XTRIM or a consumer group command. All but XTRIM get the time as their first
    /// argument, for replay elsewhere.
    pub(super) fn on_stream(&mut self) -> Result<Operation<'b>, Refusal> {
        // KEEPREF is the default, and the key commands of logs and older nodes lack the word.
        if matches!(self.command, RespCommand::XAdd | RespCommand::XTrim)
            && let Some((_, parts)) = References::split(self.arguments)
        {
            self.arguments = Arguments(self.joined(parts));
        }
        if self.command == RespCommand::XGroupCreate && { self.arguments }.nth(1) == Some(b"-") {
            return Err(ringlane_types::values::stream_id::INVALID_STREAM_ID.into());
        }
        let function = match self.command {
            RespCommand::XTrim => {
                return Ok(Operation::Call(Call::new(KeyCommand::XTrim, self.arguments)));
            }
            RespCommand::XAdd => KeyCommand::XAdd,
            RespCommand::XAck => KeyCommand::XAck,
            RespCommand::XClaim => KeyCommand::XClaim,
            RespCommand::XPending => KeyCommand::XPending,
            RespCommand::XGroupCreate => KeyCommand::XGroupCreate,
            RespCommand::XGroupSetId => KeyCommand::XGroupSetId,
            RespCommand::XGroupDestroy => KeyCommand::XGroupDestroy,
            RespCommand::XGroupCreateConsumer => KeyCommand::XGroupCreateConsumer,
            RespCommand::XGroupDelConsumer => KeyCommand::XGroupDelConsumer,
            RespCommand::XInfoStream => KeyCommand::XInfoStream,
            RespCommand::XInfoGroups => KeyCommand::XInfoGroups,
            RespCommand::XInfoConsumers => KeyCommand::XInfoConsumers,
            other => unreachable!("{other:?} needs no time"),
        };
        let mut digits = itoa::Buffer::new();
        let time = self.list(&[digits.format(self.context.now.as_millis()).as_bytes()]).0;
        Ok(Operation::Call(Call::new(function, Arguments(self.joined([time, self.arguments.0])))))
    }

    /// Concatenates two slices in the turn's scratch memory.
    fn joined(&self, [first, second]: [&[u8]; 2]) -> &'b [u8] {
        let all = self.context.scratch.alloc_slice_fill_copy(first.len() + second.len(), 0);
        let (head, rest) = all.split_at_mut(first.len());
        head.copy_from_slice(first);
        rest.copy_from_slice(second);
        all
    }

    /// `EXPIRE key time [NX|XX|GT|LT]` and its variants
    fn expire(&mut self, unit: Unit) -> Result<Operation<'b>, Refusal> {
        let time = self.argument()?;
        let conditions = (!self.arguments.0.is_empty())
            .then(|| expire_conditions(self.arguments))
            .transpose()?;
        let millis = unit.resolve(integer(time)?, self.context.now).ok_or_else(|| {
            let name = self.command.spec().command.name;
            format!("ERR invalid expire time in '{}' command", name.to_lowercase())
        })?;
        let Some(conditions) = conditions else {
            return Ok(Operation::Call(Call::new(KeyCommand::Expire, self.list_of_number(millis))));
        };
        let (mut digits, mut words) = (itoa::Buffer::new(), ArrayVec::<_, 5>::new());
        words.push(digits.format(millis).as_bytes());
        words.extend(conditions.iter().map(|condition| condition.as_bytes()));
        Ok(Operation::Call(Call::new(KeyCommand::Expire, self.list(&words))))
    }

    /// `RESTORE key millis payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ number]`
    fn restore(&mut self) -> Result<Operation<'b>, Refusal> {
        let (payload, mode, deadline) = restore_terms(self.arguments, self.context.now)?;
        let (value, flags) =
            restored(payload).ok_or("ERR DUMP payload version or checksum are wrong")?;
        let value = self.body(value);
        Ok(Operation::Store(Store { value, mode, flags, deadline, ..stored(b"") }))
    }
}

/// Parses RESTORE's arguments after the key into the payload, store mode and expiry time.
pub(super) fn restore_terms(
    mut arguments: Arguments<'_>,
    now: Instant,
) -> Result<(&[u8], StoreMode, Deadline), Refusal> {
    let (millis, payload) = (arguments.next().ok_or(SYNTAX)?, arguments.next().ok_or(SYNTAX)?);
    let (mut mode, mut unit) = (StoreMode::Add, Unit::PX);
    let mut has_use = false;
    while let Some(option) = arguments.next() {
        match &option.to_ascii_uppercase()[..] {
            b"REPLACE" => mode = StoreMode::Set,
            b"ABSTTL" => unit = Unit::PXAT,
            b"IDLETIME" if !has_use => {
                has_use = true;
                if integer(arguments.next().ok_or(SYNTAX)?)? < 0 {
                    return Err("ERR Invalid IDLETIME value, must be >= 0".into());
                }
            }
            b"FREQ" if !has_use => {
                has_use = true;
                if !(0..=255).contains(&integer(arguments.next().ok_or(SYNTAX)?)?) {
                    return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
                }
            }
            _ => return Err(SYNTAX),
        }
    }
    let millis = integer(millis)?;
    let at = unit.resolve(millis, now).filter(|_| millis >= 0);
    let at = at.ok_or("ERR Invalid TTL value, must be >= 0")?;
    let deadline = if millis == 0 { Deadline::NEVER } else { Deadline::from_millis(at as u64) };
    Ok((payload, mode, deadline))
}
