//! PFMERGE, and PFCOUNT of several keys.

use crate::asker::{Asker, Reply, Step, Stop, Work};
use ringlane_functions::HyperLogLog;
use ringlane_types::call::Function;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{ProgramCall, Told};
use ringlane_types::request::Allowance;

/// What going through all registers counts, in requests.
const REGISTERS_WORK: usize = 256;

/// The union of HyperLogLogs.
#[derive(Debug)]
pub(crate) struct Merge {
    /// Those that are still to be read, the target among them.
    keys: Vec<Vec<u8>>,
    target: Option<Vec<u8>>,
    union: HyperLogLog,
}

impl Merge {
    pub(crate) fn new(call: ProgramCall<'_>) -> Self {
        let keys = call.keys().map(<[u8]>::to_vec).collect();
        Self { keys, target: call.target().map(<[u8]>::to_vec), union: HyperLogLog::default() }
    }
}

impl Work for Merge {
    fn step(&mut self, asker: &mut Asker) -> Step {
        if let Some(key) = self.keys.last() {
            match asker.get(key)? {
                Reply::Missing => {}
                reply => {
                    self.union.merge(&reply.data()?).map_err(Stop::refused)?;
                    asker.work += REGISTERS_WORK;
                }
            }
            self.keys.pop();
            return Ok(());
        }
        let Some(target) = &self.target else {
            return Err(Stop::answer(|answer| answer.integer(self.union.count())));
        };
        asker.has_changed = true;
        let (set, told) = ((Function::Set, Allowance::FULL), Told::As(KeyEvent::PfAdd));
        let reply = asker.call_within(target, set, told, |words| {
            words.push(self.union.to_bytes()).push("KEEPTTL");
        });
        Err(Stop::Answer(reply?.data()?))
    }
}
