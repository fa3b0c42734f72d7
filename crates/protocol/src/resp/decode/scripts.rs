//! Decodes the scripting commands (EVAL, SCRIPT and related commands), and the commands that
//! scripts issue.

use std::sync::Arc;

use super::arrival::word_count;
use super::invocation::Invocation;
use super::{Decoded, Facts, RespDecoder, acl, find};
use crate::Limits;
use crate::resp::flags;
use crate::resp::{RespCommand, TransactionCommand};
use ringlane_types::call::Arguments;
use ringlane_types::command::{Access, Categories};
use ringlane_types::key::{Database, Databases, KEY_BYTES_MAX};
use ringlane_types::program::key_count;
use ringlane_types::users::User;

impl RespCommand {
    /// Whether this is a scripting command, such as EVAL or SCRIPT LOAD.
    #[inline]
    pub(super) fn is_about_scripts(self) -> bool {
        self.spec().command.categories.contain(Categories::SCRIPTING)
    }

    /// Whether the command runs a script or function.
    pub fn runs_script(self) -> bool {
        self.is_about_scripts() && self.spec().command.access != Access::None
    }

    /// The keys that a script call declares, except the empty ones that clients pass as fillers.
    #[inline(always)]
    pub fn script_keys(self, arguments: Arguments<'_>) -> impl Iterator<Item = &[u8]> + Clone {
        let mut rest = arguments;
        rest.next();
        let count = if self.runs_script() { key_count(rest.next()) } else { 0 };
        rest.take(count).filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()))
    }

    /// Whether a script may call the command.
    fn is_for_scripts(self) -> bool {
        let is_on_keys = self.spec().command.access != Access::None;
        self.has(flags::IN_SCRIPT)
            || is_on_keys && !self.has(flags::NOT_QUEUED) && !self.is_about_scripts()
    }
}

impl<'b> Invocation<'b, '_> {
    pub(super) fn about_scripts(self) -> Decoded<'b> {
        if matches!(self.command, RespCommand::ScriptHelp | RespCommand::FunctionHelp) {
            return self.on_node();
        }
        Ok(self.transact(TransactionCommand::Script(self.command, self.arguments)))
    }
}

/// Parses a script's command array into the command, its word count and its words.
fn scripted(array: &[u8]) -> Option<(RespCommand, usize, Arguments<'_>)> {
    let (count, line) = word_count(array, Limits::WORDS_MOST).ok()??;
    let mut rest = Arguments(&array[line..]);
    let command = find(rest.next()?, &mut rest).ok()?;
    Some((command, count, Arguments(&array[line..])))
}

impl RespDecoder {
    /// The decoder for a script that begins in `database` and runs with the permissions of `user`,
    /// or without restrictions.
    pub fn of_script(user: Option<Arc<User>>, database: Database) -> Self {
        Self { database, ..user.map_or_else(Self::default, Self::of_user) }
    }

    /// Prepares for a command of a script, which [`RespDecoder::next_collected`] then decodes.
    ///
    /// # Errors
    /// If the command is unknown, has the wrong arity or is not allowed in scripts.
    pub fn admit_scripted(
        &mut self,
        array: &[u8],
        version3: bool,
    ) -> Result<RespCommand, &'static str> {
        // The previous command may have been too long to decode.
        (self.mode, self.arrival) = Default::default();
        self.facts.set(Facts::VERSION3, version3);
        match scripted(array).ok_or("ERR Unknown command called from script")? {
            (command, count, _) if !command.spec().accepts(count) => {
                Err("ERR Wrong number of args calling command from script")
            }
            (command, ..) if command.is_for_scripts() => Ok(command),
            _ => Err("ERR This command is not allowed from script"),
        }
    }

    /// Whether the user may use a database.
    pub fn permits_database(&self, database: Database) -> bool {
        self.limited_rights().is_none_or(|it| it.check_databases(Databases::only(database)).is_ok())
    }

    /// Whether the user may run a command. `None` if it is unknown or has the wrong arity.
    pub fn permits_scripted(&self, array: &[u8]) -> Option<bool> {
        let (command, count, words) = scripted(array).filter(|it| it.0.spec().accepts(it.1))?;
        let permits = |rights| acl::check(rights, command, (count, words), self.database).is_ok();
        Some(self.limited_rights().is_none_or(permits))
    }
}
