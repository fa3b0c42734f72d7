//! Ends a program at a backed key that cannot be served at once, so that no program takes that
//! response for a missing key. The program's transaction is then rolled back.

use ringlane_types::backing::BackingError;
use ringlane_types::program::{Program, ProgramContext, ProgramStep};
use ringlane_types::request::Response;

/// A program that replies with the first [`BackingError`] that its requests get.
#[derive(Debug)]
struct Guarded<P> {
    program: P,
    error: Option<BackingError>,
}

/// Guards a program that visits no core.
pub(crate) fn guarded(program: impl Program + 'static) -> Box<dyn Program> {
    Box::new(Guarded { program, error: None })
}

impl<P: Program> Program for Guarded<P> {
    fn only_moves(&self) -> bool {
        self.program.only_moves()
    }

    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        match self.error {
            Some(error) => ProgramStep::Done(error.response()),
            None => self.program.next(context),
        }
    }

    fn replied(&mut self, response: &Response<'_>) {
        match response {
            Response::Backing(backing) => self.error = Some(backing.error),
            _ => self.program.replied(response),
        }
    }

    fn counts_reads(&self) -> bool {
        self.program.counts_reads()
    }

    fn is_aborted(&self, reply: &Response<'_>) -> bool {
        self.error.is_some() || self.program.is_aborted(reply)
    }
}
