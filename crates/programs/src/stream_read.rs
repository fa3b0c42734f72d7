//! XREAD: reads the entries after a given id from each of several streams.
//!
//! As [`XAwait`](ringlane_types::program::ProgramKind::XAwait), the command is one attempt of a
//! client that is blocked in XREAD BLOCK. An attempt that finds nothing replies with a string: the
//! arguments for the next attempt, with each `$` resolved to an id.

use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::limit_errors;
use ringlane_types::program::{
    Ask, EventOverride, Program, ProgramContext, ProgramStep, StreamReading,
};
use ringlane_types::request::{Operation, ReplyLimit, Response};
use ringlane_types::stream_id::{INVALID_STREAM_ID, StreamId};

/// Maximum entries per stream for a blocking read without COUNT.
const AWAITED_MAX: u64 = 1000;

const TOO_LONG: &str = limit_errors::LONG_STREAM_REPLY;

/// The state of an XREAD command.
#[derive(Debug, Default)]
pub(crate) struct StreamRead {
    /// Each key with the id after which it is read; `None` for `$`, its last id.
    streams: Vec<(Vec<u8>, Option<StreamId>)>,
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
        let StreamReading { count, streams, key_count, group: None, skips_acks: false, .. } =
            StreamReading::of(arguments)?
        else {
            return Err("ERR GROUP and NOACK are options of XREADGROUP");
        };
        self.count = count.unwrap_or(if self.waits { AWAITED_MAX } else { i64::MAX as u64 });
        for (key, id) in streams.zip(streams.skip(key_count)) {
            let id = (id != b"$").then(|| StreamId::parse(id, 0).ok_or(INVALID_STREAM_ID));
            self.streams.push((key.to_vec(), id.transpose()?));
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
            self.streams
                .iter()
                .flat_map(|(_, id)| id)
                .for_each(|id| push(id.to_string().as_bytes()));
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
        let (key, behind) = &self.streams[self.due];
        self.request.clear();
        let function = match behind.and_then(StreamId::next) {
            Some(first) => {
                for word in [&first.to_string(), "+", "COUNT", &self.count.to_string()] {
                    Arguments::push(&mut self.request, word.as_bytes());
                }
                KeyCommand::XRange
            }
            None => KeyCommand::XLastId,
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
        let (key, behind) = &mut self.streams[self.due];
        self.due += 1;
        match { data }.next() {
            Some(DataItem::Bytes(last)) => *behind = behind.or(StreamId::parse(last, 0)),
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
