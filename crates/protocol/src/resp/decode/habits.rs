//! What clients choose for all of their requests: whether these are answered (CLIENT REPLY), whether they
//! count as uses of items (CLIENT NO-TOUCH), and whether one replica may answer its reads (READONLY). What it is
//! told of changes is chosen next door.
//!
//! Hardly anybody does, so that most requests only look whether there is anything to look at here.

use super::tracking::Tracked;
use super::{Facts, RespDecoder};
use crate::resp::options::{Refusal, is_on};
use crate::resp::{RespCommand, TransactionCommand};
use crate::{Context, Reply, ReplyForm, Step};
use ringlane_types::request::{Operation, Request};

/// What a client has chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Habits {
    answers: Answers,
    /// Its reads do not count as uses.
    leaves_no_trace: bool,
    /// Any one replica may answer its reads.
    is_relaxed: bool,
    /// It is told of changes.
    tracked: Tracked,
}

/// Which commands are answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Answers {
    #[default]
    All,
    /// All but the next one.
    NotNext,
    None,
}

impl RespDecoder {
    /// `CLIENT REPLY ON|OFF|SKIP`. Returns whether that is answered.
    pub(super) fn choose_answers(&mut self, word: &[u8]) -> Result<bool, Refusal> {
        let is_skip = word.eq_ignore_ascii_case(b"SKIP");
        let answers = match is_skip || is_on(word)? {
            _ if is_skip && self.habits().answers == Answers::None => Answers::None,
            _ if is_skip => Answers::NotNext,
            true => Answers::All,
            false => Answers::None,
        };
        self.set_habits(Habits { answers, ..self.habits() });
        Ok(answers == Answers::All)
    }

    /// `CLIENT NO-TOUCH ON|OFF`
    pub(super) fn choose_traces(&mut self, word: &[u8]) -> Result<(), Refusal> {
        self.set_habits(Habits { leaves_no_trace: is_on(word)?, ..self.habits() });
        Ok(())
    }

    /// `READONLY` or `READWRITE`
    pub(super) fn choose_consistency(&mut self, is_relaxed: bool) {
        self.set_habits(Habits { is_relaxed, ..self.habits() });
    }

    /// Of which changes the client hears.
    pub(super) fn tracked(&self) -> Tracked {
        self.habits().tracked
    }

    /// Notes of which changes it hears.
    pub(super) fn set_tracked(&mut self, tracked: Tracked) {
        self.set_habits(Habits { tracked, ..self.habits() });
    }

    fn habits(&self) -> Habits {
        self.about.as_ref().map_or(Habits::default(), |about| about.habits)
    }

    fn set_habits(&mut self, habits: Habits) {
        self.facts.set(Facts::HABITS, habits != Habits::default());
        self.about.get_or_insert_default().habits = habits;
    }

    /// Takes the next step of a client that has chosen something.
    #[cold]
    pub(super) fn next_by_habit<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        let mut step = self.next_usual(input, context);
        let Habits { answers, leaves_no_trace, is_relaxed, .. } = self.habits();
        if is_relaxed && let Some(Reply { form: ReplyForm::Resp(form), .. }) = of_read(&mut step) {
            *form = form.relaxed();
        }
        if leaves_no_trace
            && self.command != Some(RespCommand::Touch)
            && let Step::Request { request: Request { operation: Operation::Get(get), .. }, .. } =
                &mut step
        {
            get.no_use = true;
        }
        if matches!(step, Step::Incomplete) {
            return step;
        }
        self.mark_tracked(&mut step);
        if answers == Answers::All {
            return step;
        }
        let is_over = self.keys.is_none() && self.command != Some(RespCommand::ClientReply);
        if answers == Answers::NotNext && is_over {
            self.set_habits(Habits { answers: Answers::All, ..self.habits() });
        }
        step.unanswered()
    }
}

/// How a step is answered, if it only reads keys.
fn of_read<'s, 'b>(step: &'s mut Step<'b>) -> Option<&'s mut Reply<'b>> {
    match step {
        Step::Request { request, reply, .. } if !request.operation.may_change() => Some(reply),
        Step::Transaction { command: TransactionCommand::Program(call), reply, .. } => {
            (!call.writes()).then_some(reply)
        }
        _ => None,
    }
}
