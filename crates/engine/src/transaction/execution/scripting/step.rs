//! Encodes a Lua script call as a step of a cluster transaction, which the coordinator of the
//! script's keys runs.
//!
//! The coordinator may be on another node, which knows neither the script nor the user, so the step
//! is self-contained:
//!
//! ```text
//! command  version  default TTL  rights  seed  text  digest or function  NUMKEYS  keys and arguments
//! ```
//!
//! The seed makes every run draw the same random numbers, so randomly named keys are the same as in
//! the trial run.

use std::sync::Arc;
use std::time::Duration;

use super::{LentRunner, ScriptCall, ScriptHost};
use crate::preprocess::limit_deadline;
use ringlane_protocol::resp::RespCommand;
use ringlane_types::call::{Arguments, integer};
use ringlane_types::key::Database;
use ringlane_types::program::{Program, ProgramContext, ProgramStep};
use ringlane_types::request::Response;
use ringlane_types::time::Deadline;
use ringlane_types::users::{Rights, User};

/// Stands for rights without limits, which no list of rules begins like.
const UNLIMITED: &str = "*";

impl ScriptHost {
    /// The arguments of the step for a call. The error is one for the client.
    pub(crate) fn step_of(
        &self,
        call: &ScriptCall<Arguments<'_>>,
        default_ttl: Option<Duration>,
    ) -> Result<Vec<u8>, String> {
        let mut rest = call.arguments;
        let (text, name) = self.scripts.export(call.command, rest.next().unwrap_or_default())?;
        let rights = call.user.as_ref().map_or(UNLIMITED.into(), |user| user.rights().to_string());
        let ttl = default_ttl.map_or(String::new(), |ttl| ttl.as_secs().to_string());
        let (command, version) =
            (call.command.spec().command.name, if call.version3 { "3" } else { "2" });
        let mut step = Vec::new();
        for word in [
            command.as_bytes(),
            version.as_bytes(),
            ttl.as_bytes(),
            rights.as_bytes(),
            &self.scripts.next_seed().to_le_bytes(),
            &text,
            &name,
        ] {
            Arguments::push(&mut step, word);
        }
        step.extend_from_slice(rest.0);
        Ok(step)
    }

    /// The program of a step, which may be anything, for the coordinator of `core`.
    pub(crate) fn program_of(
        self: &Arc<Self>,
        core: u32,
        mut step: Arguments<'_>,
        database: Database,
    ) -> Option<Box<dyn Program>> {
        let command = RespCommand::named(step.next()?).filter(|command| command.runs_script())?;
        let version3 = step.next()? == b"3";
        let default_ttl = integer(step.next()?).and_then(|seconds| u32::try_from(seconds).ok());
        let user = match str::from_utf8(step.next()?).ok()? {
            UNLIMITED => None,
            rules => {
                let mut rights = Rights::NONE;
                rules.split_whitespace().try_for_each(|rule| rights.apply(rule, |_| true)).ok()?;
                Some(User::new(b"", Arc::new(rights)))
            }
        };
        let seed = u64::from_le_bytes(step.next()?.try_into().ok()?);
        let text = step.next()?;
        let mut runner = self.take(core);
        runner.begin(
            ScriptCall { command, arguments: step, version3, database, user, cores: 0 },
            Some((text, seed)),
        );
        let default_ttl = default_ttl.map(|seconds| Duration::from_secs(seconds.into()));
        let lent = LentRunner { host: Arc::clone(self), core, runner: Some(runner) };
        Some(Box::new(StepProgram { lent, default_ttl }))
    }
}

#[derive(Debug)]
struct StepProgram {
    lent: LentRunner,
    default_ttl: Option<Duration>,
}

impl Program for StepProgram {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        let mut step = self.lent.next(context);
        if let (ProgramStep::Ask(ask), Some(ttl)) = (&mut step, self.default_ttl) {
            limit_deadline(&mut ask.operation, Deadline::at(context.now.after(ttl)));
        }
        step
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.lent.replied(response);
    }

    fn is_script(&self) -> bool {
        true
    }

    fn is_aborted(&self, _: &Response<'_>) -> bool {
        self.lent.is_aborted()
    }
}
