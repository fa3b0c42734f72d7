//! Decodes blocking commands such as BLPOP, BZPOPMIN, BLMOVE and BLMPOP, and encodes them again
//! for another node.

use super::invocation::{Invocation, KEY_LENGTH};
use super::{Decoded, Refusal, is_key};
use crate::ReplyForm;
use crate::resp::{PopQuery, ProgramQuery, RespCommand, RespForm, RespQuery};
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::program::{ProgramCall, ProgramKind, StreamReading};

const LONG_TIMEOUT: &str = "ERR timeout is out of range";

/// Splits off the last word.
fn split_last(all: Arguments<'_>) -> (Arguments<'_>, Option<&[u8]>) {
    let mut rest = all;
    all.skip(1).for_each(|_| _ = rest.next());
    (Arguments(&all.0[..all.0.len() - rest.0.len()]), rest.next())
}

fn millis_of(seconds: Option<&[u8]>) -> Result<u64, Refusal> {
    let read = |text: &str| match text.strip_prefix("0x") {
        Some(digits) => u128::from_str_radix(digits, 16).ok().map(|whole| whole as f64),
        None => text.parse().ok(),
    };
    let seconds = seconds.and_then(|text| read(std::str::from_utf8(text).ok()?));
    let seconds = seconds.filter(|it: &f64| !it.is_nan());
    let seconds = seconds.ok_or("ERR timeout is not a float or out of range")?;
    if seconds < 0.0 {
        return Err("ERR timeout is negative".into());
    }
    let millis = seconds * 1000.0;
    if !millis.is_finite() || millis > i64::MAX as f64 {
        return Err(LONG_TIMEOUT.into());
    }
    Ok(millis.ceil() as u64)
}

impl RespCommand {
    /// Returns the program that a blocking command retries, and its timeout argument.
    pub(super) fn awaited_program(
        self,
        mut arguments: Arguments<'_>,
    ) -> Option<(ProgramCall<'_>, Option<&[u8]>)> {
        let kind = match self {
            Self::BLMove => ProgramKind::LMove,
            Self::BRPopLPush => ProgramKind::RPopLPush,
            Self::BLMPop => ProgramKind::LMPop,
            Self::BZMPop => ProgramKind::ZMPop,
            _ => return None,
        };
        let (arguments, timeout) = match kind {
            ProgramKind::LMove | ProgramKind::RPopLPush => split_last(arguments),
            _ => {
                let timeout = arguments.next();
                (arguments, timeout)
            }
        };
        Some((ProgramCall { kind, arguments }, timeout))
    }
}

/// Encodes a blocking command that waits for another `millis`, where 0 is forever. `arguments` are
/// those of its query, or of its last attempt.
pub fn with_timeout(form: ReplyForm, arguments: Arguments<'_>, millis: u64) -> Vec<u8> {
    let ReplyForm::Resp(RespForm { command, .. }) = form else { unreachable!("only Redis blocks") };
    let (seconds, millis) = (format!("{}.{:03}", millis / 1000, millis % 1000), millis.to_string());
    let mut words = Vec::from_iter(arguments);
    match command {
        RespCommand::XRead | RespCommand::XReadGroup => {
            let reading = StreamReading::of(arguments).expect("the decoder has checked them");
            // It becomes the last option, which overrides an earlier one.
            let streams = words.len() - 2 * reading.key_count - 1;
            words.splice(streams..streams, [b"BLOCK", millis.as_bytes()]);
        }
        RespCommand::BLMPop | RespCommand::BZMPop => words.insert(0, seconds.as_bytes()),
        RespCommand::Wait => words.push(millis.as_bytes()),
        _ => words.push(seconds.as_bytes()),
    }
    words.insert(0, command.spec().command.name.as_bytes());
    let mut encoded = Vec::new();
    DataWriter(&mut encoded).strings(&words);
    encoded
}

impl<'b> Invocation<'b, '_> {
    /// Decodes BLPOP or another blocking command.
    pub(super) fn pop_or_wait(self) -> Decoded<'b> {
        let (all, database) = (self.arguments, self.database);
        let waiting = |call: ProgramCall<'b>, millis| match call.has_valid_keys() {
            true => Ok(self.ask(RespQuery::Await(ProgramQuery { call, database, millis }))),
            false => Err(KEY_LENGTH),
        };
        if let Some((call, timeout)) = self.command.awaited_program(all) {
            return waiting(call, millis_of(timeout)?);
        }
        let function = match self.command {
            RespCommand::BLPop => KeyCommand::LPop,
            RespCommand::BRPop => KeyCommand::RPop,
            RespCommand::BZPopMin => KeyCommand::ZPopMin,
            RespCommand::BZPopMax => KeyCommand::ZPopMax,
            _ => {
                let call = self.command.program(all).expect("it reads streams");
                let millis = StreamReading::of(all)?.millis;
                if millis.is_some_and(|it| it > i64::MAX as u64 - self.context.now.as_millis()) {
                    return Err(LONG_TIMEOUT.into());
                }
                return millis.map_or_else(|| self.run(call), |millis| waiting(call, millis));
            }
        };
        let (keys, timeout) = split_last(all);
        if !{ keys }.all(is_key) {
            return Err(KEY_LENGTH);
        }
        let millis = millis_of(timeout)?;
        Ok(self.ask(RespQuery::Pop(PopQuery { function, database, keys, millis })))
    }
}
