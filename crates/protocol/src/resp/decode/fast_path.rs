//! Fast paths for decoding the most common Redis commands.
//!
//! `GET`, `SET` and the keys of `MGET` are recognised by their first bytes. Other single-key
//! commands with a short name and few arguments are looked up in a separate table, and skip the
//! dispatch on the kind of command. Unusual, incomplete or invalid input falls back to the general
//! path before any state changes. The fast paths therefore reject nothing, and only have to agree
//! with the general path.

use super::arrival::{Arrival, Words};
use super::invocation::error;
use super::{Facts, Mode, RespDecoder, is_key, request, stored, with_reply};
use crate::resp::{RESP_COMMANDS, RespCommand, RespForm};
use crate::{Context, Step, TakeRequest};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::request::{Get, Operation};

/// How the fast path builds a command's operation.
#[derive(Clone, Copy)]
enum Way {
    /// By passing the arguments unchanged to this key command.
    Function(KeyCommand),
    /// [`RespCommand::on_each_key`], if the command has only one key.
    EachKey,
    /// [`on_key`](super::Invocation::on_key).
    Key,
    /// [`on_string`](super::Invocation::on_string).
    String,
    /// Not at all: the command is only queued on the fast path.
    Queued,
}

impl Way {
    const fn of(command: RespCommand) -> Option<Self> {
        use RespCommand::*;
        let spec = &RESP_COMMANDS[command as usize];
        let keys = spec.command.keys;
        match (command, spec.function) {
            (Exists | Touch | Del | Unlink, _) => Some(Self::EachKey),
            (Type | Expire | PExpire | ExpireAt | Ttl | PTtl, _) => Some(Self::Key),
            (Set | SetNx | SetEx | PSetEx | GetEx | Append | Incr | Decr | DecrBy, _) => {
                Some(Self::String)
            }
            (Publish, _) => Some(Self::Queued),
            // DUMP is followed by a pause step, which only the general path adds.
            (Dump, _) => None,
            // A cluster may have to refuse these.
            _ if command.module().is_some() => None,
            (_, Some(function)) if keys.first == 1 && keys.last == 1 && !keys.are_movable() => {
                Some(Self::Function(function))
            }
            _ => None,
        }
    }
}

/// A command that has a fast path.
#[derive(Clone, Copy)]
struct Row {
    /// The name's bytes, little-endian.
    name: u64,
    command: RespCommand,
    way: Way,
}

const NAME_BYTES_MAX: usize = size_of::<u64>();
/// Four slots per row, so that most lookups need one probe.
const SLOTS: usize = 512;

const fn slot_of(name: u64) -> usize {
    (name.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

/// A hash table of the rows by name, with linear probing.
static ROWS: [Option<Row>; SLOTS] = {
    let mut rows = [None; SLOTS];
    let mut number = 0;
    while number < RespCommand::ALL.len() {
        let command = RespCommand::ALL[number];
        let letters = RESP_COMMANDS[number].command.name.as_bytes();
        if let Some(way) = Way::of(command)
            && letters.len() <= NAME_BYTES_MAX
        {
            let mut name = 0;
            let mut at = 0;
            while at < letters.len() {
                assert!(letters[at].is_ascii_uppercase(), "others have no second case");
                name |= (letters[at] as u64) << (8 * at);
                at += 1;
            }
            let mut slot = slot_of(name);
            while rows[slot].is_some() {
                slot = (slot + 1) % SLOTS;
            }
            rows[slot] = Some(Row { name, command, way });
        }
        number += 1;
    }
    rows
};

/// Looks up the command named by the first `length` of `bytes`, ignoring case.
#[inline(always)]
fn row_named(bytes: &[u8; NAME_BYTES_MAX], length: usize) -> Option<Row> {
    const CAPITALS: u64 = u64::from_le_bytes([0xdf; NAME_BYTES_MAX]);
    let name = u64::from_le_bytes(*bytes) & (CAPITALS >> (8 * (NAME_BYTES_MAX - length)));
    // The mask would make trailing spaces and zero bytes look like padding.
    if name >> (8 * (length - 1)) == 0 {
        return None;
    }
    let mut slot = slot_of(name);
    loop {
        match ROWS[slot]? {
            row if row.name == name => return Some(row),
            _ => slot = (slot + 1) % SLOTS,
        }
    }
}

/// A complete command that has a fast path.
struct Recognised<'b> {
    row: Row,
    words: usize,
    key: &'b [u8],
    /// What follows the key.
    arguments: Arguments<'b>,
    consumed: usize,
}

#[inline(always)]
fn recognise(input: &[u8]) -> Option<Recognised<'_>> {
    let [
        b'*',
        words @ b'2'..=b'9',
        b'\r',
        b'\n',
        b'$',
        length @ b'1'..=b'8',
        b'\r',
        b'\n',
        rest @ ..,
    ] = input
    else {
        return None;
    };
    let words = usize::from(words - b'0');
    let length = usize::from(length - b'0');
    let row = row_named(rest.first_chunk()?, length)?;
    let mut unread = Arguments(rest.get(length + 2..)?);
    let key = unread.next()?;
    let behind_key = unread.0;
    for _ in 2..words {
        unread.next()?;
    }
    let arguments = Arguments(&behind_key[..behind_key.len() - unread.0.len()]);
    let consumed = input.len() - unread.0.len();
    (is_key(key) && row.command.spec().accepts(words)).then_some(Recognised {
        row,
        words,
        key,
        arguments,
        consumed,
    })
}

impl RespDecoder {
    /// Whether commands execute as they arrive, with no special handling.
    #[inline(always)]
    fn is_usual(&self) -> bool {
        self.mode <= Mode::Pushes
            && !self.facts.has(Facts::CLIENT_FLAGS | Facts::PAUSES | Facts::WORDS_BEHIND)
    }

    /// See [`Decoder::next_plain`](crate::Decoder::next_plain).
    #[inline(always)]
    pub(crate) fn next_plain<'b, T>(
        &mut self,
        input: &'b [u8],
        context: &Context<'b>,
        take: impl TakeRequest<'b, T>,
    ) -> Option<T> {
        if !self.is_usual() {
            return None;
        }
        let (key, form, consumed) = if self.keys.is_some() {
            self.further_read(input)?
        } else {
            let (head, rest) = input.split_first_chunk::<13>()?;
            let name = u32::from_le_bytes([head[8], head[9], head[10], 0]) & 0xdf_dfdf;
            let is =
                |beginning, other| head.starts_with(beginning) && name == u32::from_le_bytes(other);
            let is_get = is(b"*2\r\n$3\r\n", *b"GET\0");
            if !is_get && !is(b"*3\r\n$3\r\n", *b"SET\0") {
                return None;
            }
            let mut words = Arguments(rest);
            let key = words.next().filter(|key| is_key(key))?;
            if !is_get {
                let value = words.next()?;
                if !context.limits.value_fits(value.len()) {
                    return None;
                }
                let operation = Operation::Store(stored(value));
                let form = self.begin(RespCommand::Set);
                let (request, reply_context) = with_reply(key, operation, form, context);
                return Some(take(input.len() - words.0.len(), request, reply_context));
            }
            (key, self.begin(RespCommand::Get), input.len() - words.0.len())
        };
        let (request, reply_context) =
            with_reply(key, Operation::Get(Get::default()), form, context);
        Some(take(consumed, request, reply_context))
    }

    /// Returns the next step when [`RespDecoder::next_plain`] has returned `None`.
    #[inline(never)]
    pub(crate) fn next_other<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if self.is_usual()
            && self.keys.is_none()
            && self.limited_rights().is_none()
            && let Some(Recognised {
                row: Row { command, way, .. },
                words,
                key,
                arguments,
                consumed,
            }) = recognise(input)
            && consumed <= context.limits.value_bytes_max()
        {
            let counted = Words { count: words, unfit: 0 };
            let mut call = self.invocation(command, counted, arguments, consumed, context);
            let operation = match way {
                Way::Function(function) => {
                    let operation = Operation::Call(Call::new(function, arguments));
                    return request(
                        key,
                        operation,
                        self.begin(command).of_call(arguments),
                        consumed,
                        context,
                    );
                }
                Way::EachKey if words == 2 => {
                    return request(
                        key,
                        command.on_each_key(),
                        self.begin(command),
                        consumed,
                        context,
                    );
                }
                Way::EachKey | Way::Queued => return self.next_slow(input, context),
                Way::Key => call.on_key(),
                Way::String => call.on_string(),
            };
            if let Ok(operation) = operation {
                return request(key, operation, self.begin(command), consumed, context);
            }
        }
        if let Some(step) = self.next_bracket(input, context) {
            return step;
        }
        if self.mode == Mode::Collecting
            && let Some(step) = self.next_to_collect(input, context)
        {
            return step;
        }
        self.next_slow(input, context)
    }

    /// Decodes MULTI or EXEC.
    #[inline(always)]
    fn next_bracket<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Option<Step<'b>> {
        let word = input.strip_prefix(b"*1\r\n$")?;
        let is = |bytes: &[u8]| word.starts_with(bytes);
        let (command, consumed) = match self.mode {
            Mode::Any | Mode::Pushes if is(b"5\r\nMULTI\r\n") || is(b"5\r\nmulti\r\n") => {
                (RespCommand::Multi, 15)
            }
            Mode::Collecting if is(b"4\r\nEXEC\r\n") || is(b"4\r\nexec\r\n") => {
                (RespCommand::Exec, 14)
            }
            _ => return None,
        };
        if !self.is_unrestricted() || self.keys.is_some() || !self.port_has(command) {
            return None;
        }
        self.save_for_undo();
        self.begin(command);
        let words = Words { count: 1, unfit: 0 };
        let call = self.invocation(command, words, Arguments::default(), consumed, context);
        Some(self.transaction(&call).unwrap_or_else(|refusal| Step::Reply {
            consumed,
            reply: error(&refusal, context),
            skip: 0,
        }))
    }

    /// Whether neither the client's rights nor an earlier command affect the next one.
    #[inline(always)]
    fn is_unrestricted(&self) -> bool {
        self.limited_rights().is_none()
            && !self.facts.has(Facts::CLIENT_FLAGS | Facts::PAUSES | Facts::WORDS_BEHIND)
    }

    /// Queues a usual command between MULTI and EXEC.
    #[inline(never)]
    fn next_to_collect<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Option<Step<'b>> {
        if !self.is_unrestricted() {
            return None;
        }
        let Recognised { row, words, consumed, .. } = recognise(input)?;
        if consumed > context.limits.value_bytes_max() {
            return None;
        }
        self.save_for_undo();
        self.begin(row.command);
        let all = Arguments(&input[b"*2\r\n".len()..consumed]);
        Some(self.collect(row.command, words, all, consumed, context).unwrap_or_else(|refusal| {
            Step::Reply { consumed, reply: error(&refusal, context), skip: 0 }
        }))
    }

    /// Records that a command has been accepted, and returns the form of its reply.
    #[inline(always)]
    pub(super) fn begin(&mut self, command: RespCommand) -> RespForm {
        self.arrival = Arrival::default();
        self.command = Some(command);
        RespForm::new(command, self.is_version3())
    }
}

#[cfg(test)]
mod tests {
    use bumpalo::Bump;
    use ringlane_seeded::prelude::*;

    use super::*;
    use crate::Limits;
    use crate::pieces::NOW;
    use ringlane_types::hash::HashSecret;

    fn command(name: &[u8], words: &[&[u8]]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", words.len() + 1).into_bytes();
        [name].iter().chain(words).for_each(|word| Arguments::push(&mut bytes, word));
        bytes
    }

    /// Decodes all of `input` with and without the short ways.
    fn assert_both_ways_agree(mut input: &[u8]) {
        let (scratch, secret) = (Bump::new(), HashSecret::of_seed(1));
        let limits = Limits { item_bytes_max: 128, ..Limits::default() };
        let context =
            Context { limits: &limits, now: NOW, hash_secret: &secret, scratch: &scratch };
        let (mut short, mut general) = (RespDecoder::default(), RespDecoder::default());
        loop {
            let (step, wanted) = (short.next(input, &context), general.next_slow(input, &context));
            assert_eq!(
                format!("{step:?} {short:?}"),
                format!("{wanted:?} {general:?}"),
                "{}",
                input.escape_ascii()
            );
            let consumed = match step {
                Step::Request { consumed, skip: 0, .. } => consumed,
                Step::Reply { consumed, .. } if short.mode == Mode::Collecting => consumed,
                _ => return,
            };
            input = &input[consumed..];
        }
    }

    #[test]
    fn every_command_means_the_same_on_either_way() {
        let long = [b'v'; 300];
        let lists: [&[&[u8]]; 12] = [
            &[b""],
            &[b"k"],
            &[b"k", b"7"],
            &[b"k", b"-9223372036854775808"],
            &[b"k", &long],
            &[b"k", b""],
            &[b"k", b"7", b"NX"],
            &[b"k", b"7", b"8"],
            &[b"k", b"v", b"EX", b"7"],
            &[b"k", b"1", b"2", b"3", b"4"],
            &[b"k", b"1", b"2", b"3", b"km", b"STORE", b"other"],
            &[b"k", b"1", b"2", b"3", b"4", b"5", b"6", b"7", b"8"],
        ];
        for (spec, words) in RESP_COMMANDS.iter().flat_map(|spec| lists.map(|words| (spec, words)))
        {
            for name in [spec.command.name.to_string(), spec.command.name.to_lowercase()] {
                assert_both_ways_agree(&command(name.as_bytes(), words).repeat(2));
            }
        }
    }

    #[test]
    fn every_command_is_queued_in_the_same_way_on_either_way() {
        for spec in RESP_COMMANDS.iter() {
            for words in 1..5 {
                let queued = command(spec.command.name.as_bytes(), &vec![&b"1"[..]; words]);
                assert_both_ways_agree(&[command(b"MULTI", &[]), queued].concat());
            }
        }
    }

    #[test]
    fn multi_and_exec_mean_the_same_on_either_way() {
        let names: [&[u8]; 6] = [b"MULTI", b"multi", b"exec", b"eXec", b"EXECS", b"PING"];
        for (first, second) in names.iter().flat_map(|first| names.map(|second| (first, second))) {
            let input = [first, second, b"EXEC"].map(|name| command(name, &[])).concat();
            (1..=input.len()).for_each(|end| assert_both_ways_agree(&input[..end]));
        }
    }

    #[test]
    fn the_usual_commands_have_a_short_way() {
        for name in ["DEL", "exists", "IncrBy", "EXPIRE", "HGET", "ZADD", "SMEMBERS"] {
            let input =
                [2, 3, 4].map(|words| command(name.as_bytes(), &vec![&b"1"[..]; words - 1]));
            assert!(input.iter().any(|input| recognise(input).is_some()), "{name}");
        }
    }

    #[test]
    fn a_name_with_blanks_or_zeros_behind_it_is_none() {
        for name in [&b"TTL "[..], b"TTL\0", b"TTL \0 \0 ", b"\0", b" "] {
            assert!(recognise(&command(name, &[b"key"])).is_none(), "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn a_command_that_is_cut_or_spoiled_means_the_same_on_either_way(
            name in prop::sample::select(&["GET", "SET", "MGET", "DEL", "INCR", "EXPIRE", "HSET"][..]),
            words in prop::collection::vec("[0-9k]{0,12}", 1..5),
            spoiled in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
            cut in any::<prop::sample::Index>(),
        ) {
            let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            let mut input = command(name.as_bytes(), &words).repeat(2);
            if let Some((at, byte)) = spoiled {
                *at.get_mut(&mut input) = byte;
            }
            assert_both_ways_agree(&input[..=cut.index(input.len())]);
        }
    }
}
