//! Decodes commands on the whole values of several keys: RENAME, RENAMENX, COPY, MOVE, BITOP and
//! LCS. Each runs as a [program](crate::resp::decode::program), which parses its other options.

use crate::resp::RespCommand;
use crate::resp::decode::Decoded;
use crate::resp::decode::invocation::Invocation;
use crate::resp::options::{Refusal, SYNTAX, integer};
use ringlane_types::key::Key;
use ringlane_types::program::{ProgramCall, ProgramKind};

impl RespCommand {
    /// The program of a command that needs the whole values of its keys.
    pub(in crate::resp::decode) fn whole_value_program(self) -> Option<ProgramKind> {
        Some(match self {
            Self::Rename => ProgramKind::Rename,
            Self::RenameNx => ProgramKind::RenameNx,
            Self::Copy => ProgramKind::Copy,
            Self::Move => ProgramKind::Move,
            Self::BitOp => ProgramKind::BitOp,
            Self::Lcs => ProgramKind::Lcs,
            _ => return None,
        })
    }
}

impl<'b> Invocation<'b, '_> {
    /// Validates the keys and databases of a whole-value command.
    pub(in crate::resp::decode) fn on_whole_values(&self, kind: ProgramKind) -> Decoded<'b> {
        let call = ProgramCall { kind, arguments: self.arguments };
        match kind {
            ProgramKind::Copy => self.check_copy_options()?,
            ProgramKind::Move => self.check_database({ self.arguments }.nth(1))?,
            _ => {}
        }
        let source = call.sources().next().map(|bytes| Key { database: self.database, bytes });
        if matches!(kind, ProgramKind::Copy | ProgramKind::Move)
            && call.target_in(self.database) == source
        {
            return Err("ERR source and destination objects are the same".into());
        }
        self.run(call)
    }

    /// `COPY key key [DB number] [REPLACE]`
    fn check_copy_options(&self) -> Result<(), Refusal> {
        let mut options = self.arguments.skip(2);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"DB") {
                self.check_database(options.next())?;
            } else if !option.eq_ignore_ascii_case(b"REPLACE") {
                return Err(SYNTAX);
            }
        }
        Ok(())
    }

    fn check_database(&self, number: Option<&[u8]>) -> Result<(), Refusal> {
        let number = u64::try_from(integer(number.ok_or(SYNTAX)?)?).ok();
        let database = number.and_then(|number| self.context.limits.database(number));
        database.map(drop).ok_or(Refusal::Borrowed("ERR DB index is out of range"))
    }
}
