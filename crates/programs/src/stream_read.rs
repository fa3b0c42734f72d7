//! XREAD: reads the entries after a given id from each of several streams.
//!
//! As [`XAwait`](ringlane_types::program::ProgramKind::XAwait), the command is one attempt of a
//! client that is blocked in XREAD BLOCK. An attempt that finds nothing replies with a string: the
//! arguments for the next attempt, with each `$` resolved to an id.

use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::program::{
    Ask, EventOverride, Program, ProgramContext, ProgramStep, StreamReading,
};
use ringlane_types::request::{Operation, ReplyLimit, Response};
use ringlane_types::values::stream_id::{INVALID_STREAM_ID, StreamId};
use ringlane_types::{codec, limit_errors};

/// The count to which a blocking read falls back if its reply is too long.
const AWAITED_MAX: u64 = 1000;

const ONLY_IN_GROUP: &str = "ERR The > ID can be specified only when calling XREADGROUP using the \
    GROUP <group> <consumer> option.";
const TOO_LONG: &str = limit_errors::LONG_STREAM_REPLY;

/// Where the read of a stream begins.
#[derive(Clone, Copy, Debug)]
enum Start {
    After(StreamId),
    /// `$`.
    AfterLast,
    /// `+`.
    AtLast,
}

/// The state of an XREAD command.
#[derive(Debug, Default)]
pub(crate) struct StreamRead {
    streams: Vec<(Vec<u8>, Start)>,
    count: u64,
    waits: bool,
    /// The index of the next stream, and the arguments of the request for it.
    due: usize,
    request: Vec<u8>,
    /// The number of streams that had entries, and their keys with their entries.
    found: usize,
    reply: Vec<u8>,
    /// The encoded error that has ended the command.
    failure: Vec<u8>,
}

impl StreamRead {
    pub(crate) fn new(arguments: Arguments<'_>, waits: bool) -> Self {
        let mut this = Self { waits, ..Self::default() };
        if let Err(error) = this.read(arguments) {
            this.refuse(error);
        }
        this
    }

    fn read(&mut self, arguments: Arguments<'_>) -> Result<(), &'static str> {
        let StreamReading { count, streams, key_count, group, skips_acks, .. } =
            StreamReading::of(arguments)?;
        if group.is_some() {
            return Err(
                "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
            );
        } else if skips_acks {
            return Err(
                "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
            );
        }
        self.count = count.unwrap_or(i64::MAX as u64);
        for (key, id) in streams.zip(streams.skip(key_count)) {
            let start = match id {
                b"$" => Start::AfterLast,
                b"+" => Start::AtLast,
                b">" => return Err(ONLY_IN_GROUP),
                id => Start::After(StreamId::parse(id, 0).ok_or(INVALID_STREAM_ID)?),
            };
            self.streams.push((key.to_vec(), start));
        }
        Ok(())
    }

    fn refuse(&mut self, error: &str) {
        let mut reply = Vec::new();
        DataWriter(&mut reply).error(error);
        codec::append_response(&Response::Data(EncodedResp(&reply)), &mut self.failure);
    }

    /// Builds the complete reply from the entries found.
    fn finish(&mut self) {
        let entries = std::mem::take(&mut self.reply);
        let mut reply = DataWriter(&mut self.reply);
        if self.found > 0 {
            reply.map(self.found);
            self.reply.extend_from_slice(&entries);
        } else if self.waits {
            let mut next = Vec::new();
            let mut push = |word: &[u8]| Arguments::push(&mut next, word);
            ["COUNT", &self.count.to_string(), "STREAMS"]
                .map(str::as_bytes)
                .into_iter()
                .for_each(&mut push);
            self.streams.iter().for_each(|(key, _)| push(key));
            for (_, start) in &self.streams {
                if let Start::After(id) = start {
                    push(id.to_string().as_bytes());
                }
            }
            reply.bytes(&next);
        } else {
            reply.null();
        }
    }
}

impl Program for StreamRead {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        if self.failure.is_empty() && self.reply.len() > context.capacity {
            if self.reply.len() <= context.capacity_max {
                return ProgramStep::NeedsCapacity(
                    (2 * self.reply.len()).min(context.capacity_max),
                );
            }
            self.refuse(TOO_LONG);
        }
        if !self.failure.is_empty() {
            return ProgramStep::Done(codec::decode_response(&self.failure).expect("its own"));
        }
        if self.due == self.streams.len() {
            self.finish();
            return ProgramStep::Done(Response::Data(EncodedResp(&self.reply)));
        }
        let (key, start) = &self.streams[self.due];
        self.request.clear();
        let mut push = |words: [&str; 4]| {
            words.iter().for_each(|word| Arguments::push(&mut self.request, word.as_bytes()));
        };
        let function = match *start {
            Start::After(id) if id < StreamId::MAX => {
                push([&format!("({id}"), "+", "COUNT", &self.count.to_string()]);
                KeyCommand::XRange
            }
            Start::AtLast => {
                push(["+", "-", "COUNT", "1"]);
                KeyCommand::XRevRange
            }
            _ => KeyCommand::XLastId,
        };
        let call =
            Call { function, arguments: Arguments(&self.request), reply_limit: ReplyLimit::FULL };
        let operation = Operation::Call(call);
        ProgramStep::Ask(Ask {
            key,
            database: None,
            operation,
            reported: EventOverride::AsUsual,
            completes_change: false,
        })
    }

    fn replied(&mut self, response: &Response<'_>) {
        let data = if let Response::Data(data) = response { *data } else { EncodedResp(b"") };
        // The reply is too long, so fetch fewer entries. A blocking client resumes from the last
        // entry it gets, and must not be stuck forever.
        if self.waits && data.is_error() && self.count > 1 {
            self.count = (self.count / 8).clamp(1, AWAITED_MAX);
            return;
        }
        let (key, start) = &mut self.streams[self.due];
        if let (Start::AtLast, Some(DataItem::List(0))) = (*start, { data }.next()) {
            *start = Start::AfterLast;
            return;
        }
        self.due += 1;
        match { data }.next() {
            Some(DataItem::Bytes(last)) => {
                if let Start::AfterLast = start {
                    *start = Start::After(StreamId::parse(last, 0).unwrap_or_default());
                }
            }
            Some(DataItem::List(0)) => {}
            Some(DataItem::List(_)) => {
                self.found += 1;
                DataWriter(&mut self.reply).bytes(key);
                self.reply.extend_from_slice(data.0);
            }
            _ => _ = codec::append_response(response, &mut self.failure),
        }
    }
}
