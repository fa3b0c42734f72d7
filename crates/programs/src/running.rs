//! The life cycle that all multi-key commands share: starts a command's state machine, restarts it
//! if a key vanishes or its memory runs out, and completes it.

use std::mem;

use crate::requester::{BATCH, Requester, Step, Stop, Work};
use ringlane_types::call::Arguments;
use ringlane_types::codec;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::program::{
    EventOverride, Program, ProgramCall, ProgramContext, ProgramKind, ProgramStep,
};
use ringlane_types::request::Response;

/// Factor by which a program grows its capacity when it has too little.
const GROWTH: usize = 16;
/// The work, in requests, at which it is reported to the executor.
const REPORTED_WORK: usize = 32;
/// Number of restarts before a program gives up on keys that keep vanishing.
const BEGINNINGS_MAX: u32 = 16;
const VANISHING: Stop = Stop::refused("TRYAGAIN keys have vanished whenever they were read");

/// Reads the arguments of a command.
type Begin = fn(ProgramCall<'_>) -> Step<Box<dyn Work>>;

/// A running command.
#[derive(Debug)]
pub(crate) struct Running {
    kind: ProgramKind,
    arguments: Vec<u8>,
    begin: Begin,
    beginnings: u32,
    work: Option<Box<dyn Work>>,
    requester: Option<Requester>,
    /// Why the command has stopped.
    end: Option<Stop>,
}

impl Running {
    pub(crate) fn new(call: ProgramCall<'_>, begin: Begin) -> Self {
        let (kind, arguments) = (call.kind, call.arguments.0.to_vec());
        Self { kind, arguments, begin, beginnings: 0, work: None, requester: None, end: None }
    }

    /// Runs one step of the command, or of the cleanup after it. Returns false once none is left.
    fn step(&mut self) -> Step<bool> {
        let requester = self.requester.as_mut().expect("it has been given a context");
        requester.work += 1;
        let outcome = match (&self.end, &mut self.work) {
            (None, Some(work)) => work.step(requester),
            (None, None) => {
                let call = ProgramCall { kind: self.kind, arguments: Arguments(&self.arguments) };
                requester.work += call.arguments.count() / 4;
                (self.begin)(call).map(|work| self.work = Some(work))
            }
            (Some(_), Some(work)) => {
                match work.shed() {
                    true => requester.work += BATCH / 4,
                    false => self.work = None,
                }
                Ok(())
            }
            (Some(_), None) => {
                let Some(key) = requester.unfinished.last().cloned() else { return Ok(false) };
                if let Err(Stop::Asked) = requester.delete(&key, EventOverride::Not) {
                    return Err(Stop::Asked);
                }
                requester.unfinished.pop();
                Ok(())
            }
        };
        match outcome {
            Err(Stop::Asked) => return Err(Stop::Asked),
            Err(Stop::NeedsCapacity) if !requester.may_grow() => {
                self.end = requester.hold(usize::MAX).err();
            }
            Err(Stop::StartOver) if self.beginnings == BEGINNINGS_MAX => self.end = Some(VANISHING),
            Err(stop) => self.end = Some(stop),
            Ok(()) => {}
        }
        Ok(true)
    }

    fn requester(&mut self) -> &mut Requester {
        self.requester.as_mut().expect("it has been given a context")
    }
}

impl Program for Running {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        self.requester.get_or_insert_with(|| Requester::new(*context)).context = *context;
        loop {
            if self.requester().work >= REPORTED_WORK {
                return ProgramStep::Worked(mem::take(&mut self.requester().work) as u32);
            }
            match self.step() {
                Err(_) => return ProgramStep::Ask(self.requester().request()),
                Ok(true) => continue,
                Ok(false) => {}
            }
            match self.end.take().expect("its work has stopped") {
                Stop::StartOver => self.beginnings += 1,
                Stop::NeedsCapacity => {
                    let capacity = context.capacity.max(1).saturating_mul(GROWTH);
                    return ProgramStep::NeedsCapacity(capacity.min(context.capacity_max));
                }
                Stop::Refused(error) => {
                    self.end = Some(Stop::reply(|reply: &mut DataWriter<'_>| reply.error(&error)));
                }
                end => {
                    return ProgramStep::Done(match self.end.insert(end) {
                        Stop::Reply(reply) => Response::Data(EncodedResp(reply)),
                        Stop::Failed(it) => codec::decode_response(it).expect("it was encoded"),
                        other => unreachable!("{other:?} is no end"),
                    });
                }
            }
        }
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.requester().take(response);
    }

    fn only_moves(&self) -> bool {
        self.kind == ProgramKind::SMove
    }
}
