//! Encodes a Lua script call as a step of a cluster transaction, which the coordinator of the
//! script's keys runs.
//!
//! The coordinator may be on another node, which knows neither the script nor the user, so the step
//! is self-contained:
//!
//! ```text
//! command | RESP version | default TTL | ACL rules | seed | source | digest or function
//! | NUMKEYS | keys and arguments
//! ```
//!
//! The coordinator may run a script more than once, first as a trial that discovers its keys. The
//! seed makes every run draw the same random numbers, so randomly named keys stay the same.

use std::sync::Arc;
use std::time::Duration;

use super::{ScriptCall, ScriptHost, ScriptProgram};
use ringlane_protocol::resp::RespCommand;
use ringlane_types::call::Arguments;
use ringlane_types::key::Database;
use ringlane_types::program::{LockScope, Program};
use ringlane_types::transaction::SCRIPT_HEAD_WORDS;
use ringlane_types::users::{Rights, User};

/// Encodes unlimited permissions. No list of ACL rules starts with this.
const UNLIMITED: &str = "*";

impl ScriptHost {
    /// Encodes a call as the arguments of a step. An error is the text of the client's reply.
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
        let head: [&[u8]; SCRIPT_HEAD_WORDS] = [
            command.as_bytes(),
            version.as_bytes(),
            ttl.as_bytes(),
            rights.as_bytes(),
            &self.scripts.next_seed().to_le_bytes(),
            &text,
            &name,
        ];
        head.into_iter().for_each(|word| Arguments::push(&mut step, word));
        step.extend_from_slice(rest.0);
        Ok(step)
    }

    /// Decodes a step into a program for the coordinator of `core`; `None` if it is malformed.
    pub(crate) fn program_of(
        self: &Arc<Self>,
        core: u32,
        mut step: Arguments<'_>,
        database: Database,
    ) -> Option<Box<dyn Program>> {
        let command = RespCommand::named(step.next()?).filter(|command| command.runs_script())?;
        let version3 = step.next()? == b"3";
        // Only coordinators of link version 17 use the default TTL of the client's node.
        step.next()?;
        let user = match str::from_utf8(step.next()?).ok()? {
            UNLIMITED => None,
            rules => Some(User::new(b"", Arc::new(Rights::of_rules(rules)?))),
        };
        let seed = u64::from_le_bytes(step.next()?.try_into().ok()?);
        let text = step.next()?;
        let mut runner = self.take(core);
        runner.begin(
            ScriptCall {
                command,
                arguments: step,
                version3,
                is_tracked: false,
                database,
                user,
                scope: LockScope::Keys,
                may_publish: true,
                cores: 0,
            },
            Some((text, seed)),
        );
        Some(Box::new(ScriptProgram::of(Arc::clone(self), core, runner)))
    }
}
