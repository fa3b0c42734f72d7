//! Commands that move or pop elements across keys: LMOVE, RPOPLPUSH, SMOVE, LMPOP, ZMPOP, and
//! BLPOP and its variants where they cannot block.
//!
//! An element is added to the target before it is removed from the source, so nothing is lost if
//! the target has the wrong type or is out of memory.

use crate::options::{NO_KEYS, SYNTAX, at_least, choice, is, keys, word};
use crate::requester::{MALFORMED, Requester, Step, Stop, Words, Work};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::{DataItem, EncodedResp, popped};
use ringlane_types::program::{ProgramCall, ProgramKind};

/// LMOVE, RPOPLPUSH.
#[derive(Debug)]
pub(crate) struct ListMove {
    source: Vec<u8>,
    target: Vec<u8>,
    from_left: bool,
    to_left: bool,
    /// The element, encoded as a reply, which is also its encoding as an argument.
    element: Option<Vec<u8>>,
    is_added: bool,
}

impl ListMove {
    pub(crate) fn new(ProgramCall { kind, mut arguments }: ProgramCall<'_>) -> Step<Self> {
        let (source, target) = (word(&mut arguments)?.to_vec(), word(&mut arguments)?.to_vec());
        let mut is_left = || choice(&mut arguments, &[("LEFT", true), ("RIGHT", false)]);
        let (from_left, to_left) = match kind {
            ProgramKind::RPopLPush => (false, true),
            _ => (is_left()?, is_left()?),
        };
        Ok(Self { source, target, from_left, to_left, element: None, is_added: false })
    }
}

impl Work for ListMove {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let Some(element) = &mut self.element else {
            let index: &[u8] = if self.from_left { b"0" } else { b"-1" };
            let found = requester.call(&self.source, KeyCommand::LIndex, &[index])?.data()?;
            let Some(DataItem::Bytes(_)) = EncodedResp(&found).next() else {
                return Err(Stop::Reply(found));
            };
            self.element = Some(found);
            return Ok(());
        };
        requester.has_changed = true;
        if !self.is_added {
            let push = if self.to_left { KeyCommand::LPush } else { KeyCommand::RPush };
            requester
                .call_with(&self.target, push, |words| words.push_encoded(element))?
                .count()?;
            (self.is_added, requester.completes_change) = (true, true);
        }
        let pop = if self.from_left { KeyCommand::LPop } else { KeyCommand::RPop };
        requester.call(&self.source, pop, &[])?;
        Err(Stop::Reply(std::mem::take(element)))
    }
}

/// SMOVE.
#[derive(Debug)]
pub(crate) struct SetMove {
    source: Vec<u8>,
    target: Vec<u8>,
    member: Vec<u8>,
    due: SetMoveStep,
}

#[derive(Clone, Copy, Debug)]
enum SetMoveStep {
    Look,
    /// Nothing moves, but the type of the target matters if there is a source.
    CountSource,
    CountTarget,
    Add,
    Remove,
}

impl SetMove {
    pub(crate) fn new(ProgramCall { mut arguments, .. }: ProgramCall<'_>) -> Step<Self> {
        let mut next = || word(&mut arguments).map(<[u8]>::to_vec);
        Ok(Self { source: next()?, target: next()?, member: next()?, due: SetMoveStep::Look })
    }
}

impl Work for SetMove {
    fn step(&mut self, requester: &mut Requester) -> Step {
        use {KeyCommand::*, SetMoveStep::*};
        let Self { source, target, member, due } = self;
        *due = match due {
            Look => match requester.call(source, SIsMember, &[member])?.count()? {
                count if source == target => return Err(Stop::count(count)),
                0 => CountSource,
                _ => Add,
            },
            CountSource => match requester.call(source, SCard, &[])?.count()? {
                0 => return Err(Stop::count(0)),
                _ => CountTarget,
            },
            CountTarget => {
                return requester.call(target, SCard, &[])?.count().and(Err(Stop::count(0)));
            }
            Add => {
                requester.has_changed = true;
                requester.call(target, SAdd, &[member])?.count()?;
                Remove
            }
            Remove => return requester.call(source, SRem, &[member]).and(Err(Stop::count(1))),
        };
        Ok(())
    }
}

/// LMPOP, ZMPOP, BLPOP, BRPOP, BZPOPMIN, BZPOPMAX.
#[derive(Debug)]
pub(crate) struct FirstPop {
    /// The keys that have not been tried, in reverse order.
    keys: Vec<Vec<u8>>,
    pop: KeyCommand,
    /// `None` for the commands that have no COUNT, whose reply is flat.
    count: Option<usize>,
}

impl FirstPop {
    pub(crate) fn new(ProgramCall { kind, mut arguments }: ProgramCall<'_>) -> Step<Self> {
        let key_count = at_least(&mut arguments, 1, NO_KEYS)?;
        let mut keys = keys(&mut arguments, key_count).ok_or(SYNTAX)?;
        keys.reverse();
        let ends = match kind {
            ProgramKind::LMPop => [("LEFT", KeyCommand::LPop), ("RIGHT", KeyCommand::RPop)],
            _ => [("MIN", KeyCommand::ZPopMin), ("MAX", KeyCommand::ZPopMax)],
        };
        let pop = choice(&mut arguments, &ends)?;
        let count = match arguments.next() {
            None => 1,
            Some(option) if is(option, "COUNT") => {
                at_least(&mut arguments, 1, Stop::refused("ERR count should be greater than 0"))?
            }
            Some(_) => return Err(SYNTAX),
        };
        arguments.next().map_or(Ok(Self { keys, pop, count: Some(count) }), |_| Err(SYNTAX))
    }

    /// Pops one element. The arguments are the keys.
    pub(crate) fn single(pop: KeyCommand, call: ProgramCall<'_>) -> Self {
        let mut keys: Vec<_> = call.sources().map(<[u8]>::to_vec).collect();
        keys.reverse();
        Self { keys, pop, count: None }
    }
}

impl Work for FirstPop {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let key = self.keys.last().ok_or_else(|| Stop::reply(|reply| reply.null()))?;
        let count =
            |words: &mut Words<'_>| self.count.into_iter().for_each(|it| _ = words.number(it));
        let taken = requester.call_with(key, self.pop, count)?.data()?;
        match EncodedResp(&taken).next().ok_or(MALFORMED)? {
            DataItem::Null | DataItem::List(0) => {
                self.keys.pop();
                Ok(())
            }
            _ if self.count.is_none() => {
                Err(popped(key, EncodedResp(&taken)).map_or(MALFORMED, Stop::Reply))
            }
            _ => Err(Stop::reply(|reply| {
                reply.list(2);
                reply.bytes(key);
                reply.0.extend_from_slice(&taken);
            })),
        }
    }
}
