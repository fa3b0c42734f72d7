//! PFMERGE, and PFCOUNT of several keys.

use crate::requester::{Reply, Requester, Step, Stop, Work};
use ringlane_functions::HyperLogLog;
use ringlane_types::call::KeyCommand;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{EventOverride, ProgramCall};
use ringlane_types::request::ReplyLimit;

/// The cost of a pass over all registers, in requests.
const REGISTERS_WORK: usize = 256;

/// The union of HyperLogLogs.
#[derive(Debug)]
pub(crate) struct Merge {
    /// The keys that are still to be read, including the target. The next one is last.
    keys: Vec<Vec<u8>>,
    target: Option<Vec<u8>>,
    union: HyperLogLog,
}

impl Merge {
    pub(crate) fn new(call: ProgramCall<'_>) -> Self {
        let mut keys: Vec<_> = call.keys().map(<[u8]>::to_vec).collect();
        keys.reverse();
        Self { keys, target: call.target().map(<[u8]>::to_vec), union: HyperLogLog::default() }
    }
}

impl Work for Merge {
    fn step(&mut self, requester: &mut Requester) -> Step {
        if let Some(key) = self.keys.last() {
            match requester.get(key)? {
                Reply::Missing => {}
                reply => {
                    self.union.merge(&reply.data()?).map_err(Stop::refused)?;
                    requester.work += REGISTERS_WORK;
                }
            }
            self.keys.pop();
            return Ok(());
        }
        let Some(target) = &self.target else {
            return Err(Stop::reply(|out| out.integer(self.union.count())));
        };
        requester.has_changed = true;
        let reported = EventOverride::As(KeyEvent::PfAdd);
        let reply =
            requester.call_within(target, KeyCommand::Set, ReplyLimit::FULL, reported, |words| {
                words.push(self.union.to_bytes()).push("KEEPTTL");
            });
        Err(Stop::Reply(reply?.data()?))
    }
}
