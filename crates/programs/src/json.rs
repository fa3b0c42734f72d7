//! JSON.MGET and JSON.MSET.

use crate::requester::{Reply, Requester, Step, Stop, Work};
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::DataWriter;
use ringlane_types::limit_errors::{CONFLICTING_PATHS, reports_limit};
use ringlane_types::program::ProgramCall;

const NO_PATH: Stop = Stop::refused("ERR Path does not exist");

/// JSON.MGET.
#[derive(Debug)]
pub(crate) struct MultiGet {
    /// The keys that are still to be read. The next one is last.
    keys: Vec<Vec<u8>>,
    path: Vec<u8>,
    reply: Vec<u8>,
}

impl MultiGet {
    pub(crate) fn new(call: ProgramCall<'_>) -> Self {
        let mut keys = Vec::from_iter(call.keys().map(<[u8]>::to_vec));
        keys.reverse();
        let mut reply = Vec::new();
        DataWriter(&mut reply).list(keys.len());
        Self { keys, path: call.arguments.last().unwrap_or_default().into(), reply }
    }
}

impl Work for MultiGet {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let Some(key) = self.keys.last() else {
            return Err(Stop::Reply(std::mem::take(&mut self.reply)));
        };
        match requester.call(key, KeyCommand::JsonGetOrNull, &[&self.path])? {
            Reply::WrongType => DataWriter(&mut self.reply).null(),
            reply => self.reply.extend(reply.data()?),
        }
        self.keys.pop();
        requester.hold_reply(self.reply.len(), 0)
    }
}

/// JSON.MSET. It tries every value on the documents as they are before it stores any.
#[derive(Debug)]
pub(crate) struct MultiSet {
    /// Each key, path and value.
    arguments: Vec<u8>,
    /// The bytes of the arguments that have been tried, or else stored.
    done: usize,
    is_storing: bool,
}

impl MultiSet {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        if !call.arguments.count().is_multiple_of(3) {
            return Err(Stop::refused("ERR wrong number of arguments for 'json.mset' command"));
        }
        Ok(Self { arguments: call.arguments.0.into(), done: 0, is_storing: false })
    }
}

impl Work for MultiSet {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let mut rest = Arguments(&self.arguments[self.done..]);
        let [Some(key), Some(path), Some(value)] = [(); 3].map(|()| rest.next()) else {
            self.done = 0;
            let was_storing = std::mem::replace(&mut self.is_storing, true);
            return if was_storing { Err(Stop::reply(|reply| reply.word("OK"))) } else { Ok(()) };
        };
        let function = if self.is_storing { KeyCommand::JsonSet } else { KeyCommand::JsonTrySet };
        requester.has_changed |= self.is_storing;
        let reply = requester.call(key, function, &[path, value]).and_then(Reply::data);
        match reply.and_then(|it| if it.starts_with(b"+") { Ok(()) } else { Err(NO_PATH) }) {
            // Only the error of a limit rolls back what has been stored.
            Err(stop) if self.is_storing && is_mistake(&stop) => {
                return Err(Stop::refused(CONFLICTING_PATHS));
            }
            outcome => outcome?,
        }
        self.done = self.arguments.len() - rest.0.len();
        Ok(())
    }
}

/// Whether a step has stopped for a mistake of the client.
fn is_mistake(stop: &Stop) -> bool {
    match stop {
        Stop::Failed(bytes) => codec::decode_response(bytes).is_ok_and(|it| !reports_limit(&it)),
        other => matches!(other, Stop::Refused(_)),
    }
}
