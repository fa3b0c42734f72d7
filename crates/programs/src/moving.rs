//! Commands that move or pop elements across keys: LMOVE, RPOPLPUSH, SMOVE, LMPOP, ZMPOP, and
//! BLPOP and its variants where they cannot block.
//!
//! An element is added to the target before it is removed from the source, so nothing is lost if
//! the target has the wrong type or is out of memory.
//!
//! The commands borrow their arguments, and so allocate nothing if they run [straight through](move_now).

use crate::options::{NO_KEYS, SYNTAX, at_least, choice, is, word};
use crate::requester::{MALFORMED, Reply, Requester, Step, Stop, Work};
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::{DataItem, DataWriter, EncodedResp, write_popped};
use ringlane_types::program::{ProgramCall, ProgramKind};

/// A request of a command that moves or pops elements.
#[derive(Clone, Copy, Debug)]
pub struct MoveRequest<'r> {
    /// One of the command's keys.
    pub key: &'r [u8],
    /// The command on that key.
    pub function: KeyCommand,
    /// Its arguments.
    pub arguments: Arguments<'r>,
    /// What it is to the whole command.
    pub role: MoveRole,
}

/// What a request is to its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveRole {
    /// Nothing has changed before the request, and nothing changes after it unless it is a read.
    Alone,
    /// Adds an element that the next request must remove.
    Adds,
    /// Removes that element.
    Removes,
    /// Like `Removes`, and both count as one change.
    CompletesChange,
}

/// Keys whose requests execute at once.
pub trait MoveKeys {
    /// Executes a request, and passes its reply to `read`. `None` if the request has failed or has not
    /// begun, which must not happen to a removal.
    fn call<T>(
        &mut self,
        request: MoveRequest<'_>,
        read: impl FnOnce(EncodedResp<'_>) -> T,
    ) -> Option<T>;

    /// Writes the first or last element of a list to `reply`, if that needs no request.
    fn peek(&mut self, _key: &[u8], _is_first: bool, _reply: &mut Vec<u8>) -> Option<()> {
        None
    }
}

/// Whether [`move_now`] can run commands of this kind.
pub fn is_move(kind: ProgramKind) -> bool {
    use ProgramKind::*;
    matches!(kind, LMove | RPopLPush | SMove | LMPop | ZMPop | BLPop | BRPop | BZPopMin | BZPopMax)
}

/// Runs a command to its end, and writes its reply into the empty `reply`. Returns false if the command
/// has changed nothing, and has to run as a [program](crate::start), which also reports all errors.
#[inline]
pub fn move_now(call: ProgramCall<'_>, keys: &mut impl MoveKeys, reply: &mut Vec<u8>) -> bool {
    let Ok(mut due) = Due::first(call) else { return false };
    let operands = Operands::of(due, call.arguments);
    loop {
        match due.step(&operands, keys, reply) {
            Some(Due::Done) => return true,
            Some(next) => due = next,
            None => return false,
        }
    }
}

/// The next request of a command.
#[derive(Clone, Copy, Debug)]
enum Due {
    /// LMOVE and RPOPLPUSH. The reply is the element, whose encoding is also that of an argument.
    ReadEnd {
        push: KeyCommand,
        pop: KeyCommand,
    },
    Push {
        push: KeyCommand,
        pop: KeyCommand,
    },
    Pop {
        pop: KeyCommand,
    },
    /// SMOVE.
    FindMember,
    /// Nothing moves, but the type of the target matters if there is a source.
    CountSource,
    CountTarget,
    AddMember,
    RemoveMember,
    /// The other commands.
    FirstPop(FirstPop),
    Done,
}

/// The arguments of a command that have been checked.
#[derive(Default)]
struct Operands<'a> {
    source: &'a [u8],
    target: &'a [u8],
    /// The member of SMOVE, or all arguments of a command that only pops.
    rest: Arguments<'a>,
}

impl<'a> Operands<'a> {
    #[inline]
    fn of(due: Due, mut arguments: Arguments<'a>) -> Self {
        if let Due::FirstPop(_) = due {
            return Self { rest: arguments, ..Self::default() };
        }
        let source = arguments.next().unwrap_or_default();
        let target = arguments.next().unwrap_or_default();
        Self { source, target, rest: arguments }
    }
}

/// Pops from the first key that has an element.
#[derive(Clone, Copy, Debug)]
struct FirstPop {
    pop: KeyCommand,
    /// The offsets of the untried keys in the arguments.
    start: usize,
    end: usize,
    /// The offset of the count, or the end of the arguments for a count of one. `None` for the
    /// commands that have no COUNT, whose reply is flat.
    count: Option<usize>,
}

impl Due {
    /// Checks the arguments.
    #[inline]
    fn first(ProgramCall { kind, mut arguments }: ProgramCall<'_>) -> Step<Self> {
        use KeyCommand::*;
        let end = arguments.0.len();
        let single = |pop| Self::FirstPop(FirstPop { pop, start: 0, end, count: None });
        Ok(match kind {
            ProgramKind::LMPop => {
                Self::FirstPop(FirstPop::counted(arguments, [("LEFT", LPop), ("RIGHT", RPop)])?)
            }
            ProgramKind::ZMPop => {
                Self::FirstPop(FirstPop::counted(arguments, [("MIN", ZPopMin), ("MAX", ZPopMax)])?)
            }
            ProgramKind::BLPop => single(LPop),
            ProgramKind::BRPop => single(RPop),
            ProgramKind::BZPopMin => single(ZPopMin),
            ProgramKind::BZPopMax => single(ZPopMax),
            _ => {
                word(&mut arguments)?;
                word(&mut arguments)?;
                match kind {
                    ProgramKind::SMove => word(&mut arguments).map(|_| Self::FindMember)?,
                    ProgramKind::RPopLPush => Self::ReadEnd { push: LPush, pop: RPop },
                    _ => {
                        let pop = choice(&mut arguments, &[("LEFT", LPop), ("RIGHT", RPop)])?;
                        let push = choice(&mut arguments, &[("LEFT", LPush), ("RIGHT", RPush)])?;
                        Self::ReadEnd { push, pop }
                    }
                }
            }
        })
    }

    /// Issues one request, and returns what is due next. If `keys` gives no reply, the step can be repeated.
    #[inline]
    fn step(
        self,
        &Operands { source, target, rest }: &Operands<'_>,
        keys: &mut impl MoveKeys,
        reply: &mut Vec<u8>,
    ) -> Option<Self> {
        use {KeyCommand::*, MoveRole::*};
        if let Self::FirstPop(first_pop) = self {
            return first_pop.step(rest, keys, reply);
        }
        let request =
            |key, function, arguments, role| MoveRequest { key, function, arguments, role };
        let none = Arguments::default();
        let member = rest;
        if let Self::ReadEnd { push, pop } = self
            && keys.peek(source, pop == LPop, reply).is_some()
        {
            return Some(Self::Push { push, pop });
        }
        let mut count_of = |request| keys.call(request, count)?;
        let count = match self {
            Self::ReadEnd { push, pop } => {
                let index = Arguments(if pop == LPop { b"$1\r\n0\r\n" } else { b"$2\r\n-1\r\n" });
                let read = |data: EncodedResp<'_>| reply.extend_from_slice(data.0);
                keys.call(request(source, LIndex, index, Alone), read)?;
                let is_found = Arguments(reply).next().is_some();
                return Some(if is_found { Self::Push { push, pop } } else { Self::Done });
            }
            Self::Push { push, pop } => {
                return keys
                    .call(request(target, push, Arguments(reply), Adds), |_| Self::Pop { pop });
            }
            Self::Pop { pop } => {
                return keys.call(request(source, pop, none, CompletesChange), |_| Self::Done);
            }
            Self::FindMember => match count_of(request(source, SIsMember, member, Alone))? {
                count if source == target => count,
                0 => return Some(Self::CountSource),
                _ => return Some(Self::AddMember),
            },
            Self::CountSource => match count_of(request(source, SCard, none, Alone))? {
                0 => 0,
                _ => return Some(Self::CountTarget),
            },
            Self::CountTarget => count_of(request(target, SCard, none, Alone)).map(|_| 0)?,
            Self::AddMember => {
                count_of(request(target, SAdd, member, Adds))?;
                return Some(Self::RemoveMember);
            }
            Self::RemoveMember => keys.call(request(source, SRem, member, Removes), |_| 1)?,
            Self::FirstPop(_) | Self::Done => unreachable!("{self:?} is no step of a move"),
        };
        DataWriter(reply).integer(count);
        Some(Self::Done)
    }
}

/// The count that a key command has replied.
fn count(mut data: EncodedResp<'_>) -> Option<i64> {
    match data.next()? {
        DataItem::Integer(count @ 0..) => Some(count),
        _ => None,
    }
}

impl FirstPop {
    /// LMPOP or ZMPOP, with the command for each of its `ends`.
    fn counted(mut arguments: Arguments<'_>, ends: [(&str, KeyCommand); 2]) -> Step<Self> {
        let all_bytes = arguments.0.len();
        let offset = |rest: Arguments<'_>| all_bytes - rest.0.len();
        let key_count = at_least(&mut arguments, 1, NO_KEYS)?;
        let start = offset(arguments);
        arguments.nth(key_count - 1).ok_or(SYNTAX)?;
        let end = offset(arguments);
        let pop = choice(&mut arguments, &ends)?;
        let option = arguments.next();
        let count = Some(offset(arguments));
        match option {
            None => {}
            Some(option) if is(option, "COUNT") => {
                at_least(&mut arguments, 1, Stop::refused("ERR count should be greater than 0"))?;
            }
            Some(_) => return Err(SYNTAX),
        }
        if arguments.0.is_empty() { Ok(Self { pop, start, end, count }) } else { Err(SYNTAX) }
    }

    #[inline]
    fn step(
        self,
        Arguments(all): Arguments<'_>,
        keys: &mut impl MoveKeys,
        reply: &mut Vec<u8>,
    ) -> Option<Due> {
        let mut untried = Arguments(&all[self.start..self.end]);
        let Some(key) = untried.next() else {
            DataWriter(reply).null();
            return Some(Due::Done);
        };
        let arguments = Arguments(match self.count {
            None => b"",
            Some(at) if at == all.len() => b"$1\r\n1\r\n",
            Some(at) => &all[at..],
        });
        let read = |taken: EncodedResp<'_>| {
            match { taken }.next()? {
                DataItem::Null | DataItem::List(0) => {
                    return Some(Due::FirstPop(Self { start: self.end - untried.0.len(), ..self }));
                }
                _ if self.count.is_none() => _ = write_popped(key, taken, reply),
                _ => {
                    DataWriter(reply).list(2);
                    DataWriter(reply).bytes(key);
                    reply.extend_from_slice(taken.0);
                }
            }
            Some(Due::Done)
        };
        keys.call(MoveRequest { key, function: self.pop, arguments, role: MoveRole::Alone }, read)?
    }
}

/// One of these commands as the work of a program.
#[derive(Debug)]
pub(crate) struct Move {
    arguments: Vec<u8>,
    due: Due,
    reply: Vec<u8>,
}

impl Move {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        Ok(Self { due: Due::first(call)?, arguments: call.arguments.0.to_vec(), reply: Vec::new() })
    }
}

impl Work for Move {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let mut keys = RequestedKeys { requester, stop: MALFORMED };
        let operands = Operands::of(self.due, Arguments(&self.arguments));
        let next = self.due.step(&operands, &mut keys, &mut self.reply);
        self.due = next.ok_or(keys.stop)?;
        match self.due {
            Due::Done => Err(Stop::Reply(std::mem::take(&mut self.reply))),
            _ => Ok(()),
        }
    }
}

/// The keys of a program.
struct RequestedKeys<'r> {
    requester: &'r mut Requester,
    /// Why a step has not advanced.
    stop: Stop,
}

impl MoveKeys for RequestedKeys<'_> {
    fn call<T>(
        &mut self,
        MoveRequest { key, function, arguments, role }: MoveRequest<'_>,
        read: impl FnOnce(EncodedResp<'_>) -> T,
    ) -> Option<T> {
        self.requester.has_changed |= role != MoveRole::Alone;
        self.requester.completes_change = role == MoveRole::CompletesChange;
        let reply = self.requester.call_with(key, function, |list| list.push_encoded(arguments.0));
        match reply.and_then(Reply::data) {
            Ok(data) => return Some(read(EncodedResp(&data))),
            Err(stop) => self.stop = stop,
        }
        None
    }
}
