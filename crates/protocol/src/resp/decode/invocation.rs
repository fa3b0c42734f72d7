//! A complete Redis command with its arguments, and helpers that build its reply or error.

use super::Words;
use crate::resp::options::{Refusal, SHOWN_BYTES_MAX, SYNTAX, shown};
use crate::resp::{RespCommand, RespForm, RespQuery, encode_data};
use crate::{AdminCommand, Context, ImmediateReply, ReplyContext, ReplyForm, Step};
use ringlane_types::call::Arguments;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::key::Database;
use ringlane_types::transaction::MIXED_VERSIONS;
use ringlane_types::{ValueType, dump, limit_errors};

pub(super) const KEY_LENGTH: Refusal = Refusal::Borrowed(limit_errors::KEY_LENGTH);

/// A whole command.
#[derive(Clone, Copy)]
pub(super) struct Invocation<'b, 'c> {
    pub(super) command: RespCommand,
    pub(super) words: Words,
    /// The words after the command name and any subcommand name.
    pub(super) arguments: Arguments<'b>,
    /// The length of the whole command in the input.
    pub(super) consumed: usize,
    pub(super) version3: bool,
    pub(super) database: Database,
    pub(super) context: &'c Context<'b>,
}

impl<'b> Invocation<'b, '_> {
    /// Takes the next argument; a syntax error if there is none.
    #[inline(always)]
    pub(super) fn argument(&mut self) -> Result<&'b [u8], Refusal> {
        self.arguments.next().ok_or(SYNTAX)
    }

    /// Refuses what an older node of the cluster could not execute or store.
    #[inline]
    pub(super) fn check_modules(&self) -> Result<(), Refusal> {
        match self.context.limits.refuses_modules() && self.needs_modules() {
            true => Err(MIXED_VERSIONS.into()),
            false => Ok(()),
        }
    }

    #[cold]
    fn needs_modules(&self) -> bool {
        use RespCommand::{ClusterScan, Restore, RestoreAsking, Rm, Scan};
        let mut arguments = self.arguments;
        let is_module = |name: &[u8]| {
            ValueType::ALL
                .iter()
                .any(|it| it.is_of_module() && name.eq_ignore_ascii_case(it.name().as_bytes()))
        };
        match self.command {
            Restore | RestoreAsking => arguments.nth(2).is_some_and(dump::is_of_module),
            Scan | ClusterScan | Rm => arguments.any(is_module),
            command => command.module().is_some(),
        }
    }

    /// The arguments of a command that returns a result for every argument, valid or not. Their
    /// number is limited so that the reply does not stall other clients.
    pub(super) fn few_arguments(&self) -> Result<Arguments<'b>, Refusal> {
        const FEW: usize = 1024;
        if { self.arguments }.nth(FEW).is_some() {
            return Err(format!("ERR more than {FEW} arguments at once").into());
        }
        Ok(self.arguments)
    }

    /// Encodes the arguments of a key command in the turn's scratch memory.
    pub(super) fn list(&self, words: &[&[u8]]) -> Arguments<'b> {
        // Upper bound of each word's length line and terminator.
        const AROUND_BYTES: usize = 16;
        let bytes = words.iter().map(|word| word.len() + AROUND_BYTES).sum();
        let list = self.context.scratch.alloc_slice_fill_copy(bytes, 0);
        let mut rest = &mut *list;
        words.iter().for_each(|word| Arguments::push(&mut rest, word));
        let used = bytes - rest.len();
        Arguments(&list[..used])
    }

    /// Like `list` for one number, but avoids variable-length copies for timestamps.
    #[inline]
    pub(super) fn list_of_number(&self, number: i64) -> Arguments<'b> {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(number).as_bytes();
        // Unix times in milliseconds have 13 digits until the year 2286.
        let Ok(time) = <[u8; 13]>::try_from(digits) else { return self.list(&[digits]) };
        let list = self.context.scratch.alloc(*b"$13\r\n0000000000000\r\n");
        list[5..18].copy_from_slice(&time);
        Arguments(list)
    }

    pub(super) fn reply_context(&self) -> ReplyContext<'b> {
        let form = RespForm::new(self.command, self.version3);
        ReplyContext { form: ReplyForm::Resp(form), key: &[], tail: &[] }
    }

    pub(super) fn admin(&self, command: AdminCommand<'b>) -> Step<'b> {
        Step::Admin { consumed: self.consumed, command, reply_context: self.reply_context() }
    }

    pub(super) fn ask(&self, query: RespQuery<'b>) -> Step<'b> {
        self.admin(AdminCommand::Resp(query))
    }

    pub(super) fn word(&self, word: &str) -> Step<'b> {
        let line = self.context.scratch.alloc_slice_fill_copy(word.len() + 3, b'+');
        line[1..=word.len()].copy_from_slice(word.as_bytes());
        line[word.len() + 1..].copy_from_slice(b"\r\n");
        Step::Reply { consumed: self.consumed, reply: ImmediateReply::Bytes(line), skip: 0 }
    }

    /// Returns the only argument as the reply. The argument is already encoded as RESP.
    pub(super) fn echo(&self) -> Step<'b> {
        let reply = ImmediateReply::Bytes(self.arguments.0);
        Step::Reply { consumed: self.consumed, reply, skip: 0 }
    }

    /// A reply of any type that depends only on the command.
    pub(super) fn data(&self, write: impl FnOnce(&mut DataWriter<'_>)) -> Step<'b> {
        let (mut data, mut out) = (Vec::new(), Vec::new());
        write(&mut DataWriter(&mut data));
        let form = RespForm::new(self.command, self.version3);
        encode_data(form, &EncodedResp(&data), &mut out);
        let reply = ImmediateReply::Bytes(self.context.scratch.alloc_slice_copy(&out));
        Step::Reply { consumed: self.consumed, reply, skip: 0 }
    }
}

/// An error, in the turn's scratch memory.
pub(super) fn error<'b>(refusal: &str, context: &Context<'b>) -> ImmediateReply<'b> {
    ImmediateReply::Bytes(error_line(refusal, context))
}

/// Encodes an error line in the turn's scratch memory.
pub(super) fn error_line<'b>(refusal: &str, context: &Context<'b>) -> &'b [u8] {
    // The message may quote client input.
    let line: Vec<u8> =
        refusal.bytes().map(|byte| if byte.is_ascii_control() { b' ' } else { byte }).collect();
    context.scratch.alloc_slice_copy(&[b"-", &line[..], b"\r\n"].concat())
}

pub(super) fn wrong_number(command: RespCommand) -> Refusal {
    let name = command.spec().command.name.to_lowercase();
    format!("ERR wrong number of arguments for '{name}' command").into()
}

pub(super) fn unknown_subcommand(command: RespCommand, subcommand: &[u8]) -> Refusal {
    let command = command.spec().command.name;
    format!("ERR unknown subcommand '{}'. Try {command} HELP.", shown(subcommand)).into()
}

pub(super) fn unknown(name: &[u8], arguments: Arguments<'_>) -> Refusal {
    let mut text = format!("ERR unknown command '{}', with args beginning with: ", shown(name));
    let mut left = SHOWN_BYTES_MAX;
    for argument in arguments {
        let word = format!("'{}' ", shown(&argument[..argument.len().min(left)]));
        text += &word;
        left = left.saturating_sub(word.len());
        if left == 0 {
            break;
        }
    }
    text.into()
}
