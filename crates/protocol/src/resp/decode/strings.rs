//! Decodes string commands such as GET, SET, GETEX, APPEND and INCR.

use arrayvec::ArrayVec;

use super::invocation::Invocation;
use super::stored;
use crate::resp::RespCommand;
use crate::resp::options::{
    IncrExOptions, Refusal, SYNTAX, SetOptions, Unit, deadline, getex_deadline, integer,
};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::request::{Body, Get as Read, Operation, Store, StoreMode};
use ringlane_types::time::Deadline;

impl<'b> Invocation<'b, '_> {
    /// Returns the operation of a string command. The arguments begin after the key.
    #[inline]
    pub(super) fn on_string(&mut self) -> Result<Operation<'b>, Refusal> {
        use RespCommand::*;
        let now = self.context.now;
        let name = self.command.spec().command.name;
        let call = |function, arguments| Ok(Operation::Call(Call::new(function, arguments)));
        match self.command {
            Get => Ok(Operation::Get(Read::default())),
            GetEx => {
                let touch = getex_deadline(self.arguments, now)?;
                Ok(Operation::Get(Read { touch, ..Read::default() }))
            }
            Set => self.set(),
            SetNx => {
                let value = self.argument()?;
                self.store(value, StoreMode::Add, Deadline::NEVER)
            }
            SetEx | PSetEx => {
                let unit = if self.command == SetEx { Unit::EX } else { Unit::PX };
                let time = self.argument()?;
                let value = self.argument()?;
                self.store(value, StoreMode::Set, deadline(name, unit, time, now)?)
            }
            GetSet => {
                let value = self.argument()?;
                call(KeyCommand::Set, self.list(&[value, b"GET"]))
            }
            Append => {
                let value = self.argument()?;
                let vivify = Some(Deadline::NEVER);
                let append = Store { mode: StoreMode::Append, vivify, ..stored(value) };
                Ok(Operation::Store(append))
            }
            IncrEx => call(KeyCommand::IncrEx, self.increx_options()?),
            Incr => call(KeyCommand::IncrBy, Arguments(b"$1\r\n1\r\n")),
            Decr => call(KeyCommand::IncrBy, Arguments(b"$2\r\n-1\r\n")),
            DecrBy => {
                let amount = integer(self.argument()?)?.checked_neg();
                let amount = amount.ok_or("ERR decrement would overflow")?;
                call(KeyCommand::IncrBy, self.list_of_number(amount))
            }
            _ => unreachable!("{name} is not for strings"),
        }
    }

    /// `SET key value [options]`
    fn set(&mut self) -> Result<Operation<'b>, Refusal> {
        let all = self.arguments;
        let value = self.arguments.next().ok_or(SYNTAX)?;
        let options = SetOptions::read(self.arguments, self.context.now)?;
        let deadline = options.deadline.unwrap_or(Deadline::NEVER);
        if options.are_plain() {
            let mode = match (options.if_missing, options.if_present) {
                (true, _) => StoreMode::Add,
                (_, true) => StoreMode::Replace,
                _ => StoreMode::Set,
            };
            return self.store(value, mode, deadline);
        }
        if options.deadline.is_none() {
            // With no time to convert, the arguments pass through uncopied: the value may be long.
            return Ok(Operation::Call(Call::new(KeyCommand::Set, all)));
        }
        let (mut digits, mut words) = (itoa::Buffer::new(), ArrayVec::<_, 9>::new());
        let millis = digits.format(deadline.as_millis());
        words.push(value);
        for (given, word) in [
            (options.if_missing, &b"NX"[..]),
            (options.if_present, b"XX"),
            (options.returns_old, b"GET"),
            (options.keeps_deadline, b"KEEPTTL"),
        ] {
            if given {
                words.push(word);
            }
        }
        words.extend(options.comparison.into_iter().flatten());
        words.extend([b"PXAT", millis.as_bytes()]);
        Ok(Operation::Call(Call::new(KeyCommand::Set, self.list(&words))))
    }

    /// Normalizes the options of INCREX: upper-case names, and an absolute expiry time.
    fn increx_options(&mut self) -> Result<Arguments<'b>, Refusal> {
        let options = IncrExOptions::read(self.arguments, self.context.now)?;
        let mut digits = itoa::Buffer::new();
        let millis = digits.format(options.deadline.unwrap_or(Deadline::NEVER).as_millis());
        let mut words = options.words;
        if options.deadline.is_some() {
            words.extend([b"PXAT", millis.as_bytes()]);
        }
        Ok(self.list(&words))
    }

    fn store(
        &self,
        value: &'b [u8],
        mode: StoreMode,
        deadline: Deadline,
    ) -> Result<Operation<'b>, Refusal> {
        let value = self.body(value);
        Ok(Operation::Store(Store { value, mode, deadline, ..stored(b"") }))
    }

    /// The value to store, or only its length if it exceeds the size limit.
    pub(super) fn body(&self, value: &'b [u8]) -> Body<'b> {
        let fits = self.context.limits.value_fits(value.len());
        if fits { Body::Bytes(value) } else { Body::Refused(value.len() as u64) }
    }
}
