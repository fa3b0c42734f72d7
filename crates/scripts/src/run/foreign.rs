//! Runs scripts and functions on behalf of another node, which sends the source with each call.

use std::sync::Arc;

use ringlane_protocol::resp::RespCommand;
use ringlane_types::call::Arguments;

use super::{Callee, NO_FUNCTION, ScriptRun, ScriptStage, checked};
use crate::code::{self, Code};
use crate::exchange::Task;
use crate::managing::{NO_SCRIPT, named_digest};
use crate::node::Scripts;
use crate::registry::Library;

/// Maximum libraries of other nodes that an interpreter caches.
const FOREIGN_MAX: usize = 16;

impl Scripts {
    /// Resolves a script call's `first` argument (source, digest or function name). Returns the
    /// source, and the name that [`ScriptRun::begin_foreign`] takes in place of that argument.
    ///
    /// # Errors
    /// The error for the client, if the script or function is unknown or invalid.
    pub fn export(
        &self,
        command: RespCommand,
        first: &[u8],
    ) -> Result<(Arc<[u8]>, Vec<u8>), String> {
        use RespCommand::*;
        if matches!(command, FCall | FCallRo) {
            let registry = self.registry();
            let (library, _) = registry.function(first).ok_or(NO_FUNCTION)?;
            return Ok((Arc::clone(&library.code.text), first.to_vec()));
        }
        let is_text = matches!(command, Eval | EvalRo);
        let digest = if is_text {
            code::digest(checked(first)?)
        } else {
            named_digest(first).ok_or(NO_SCRIPT)?
        };
        let mut registry = self.registry();
        if is_text && registry.script(&digest).is_none() {
            registry.add_script(&Code::script(self.next_number(), first, digest)?, false);
        }
        let text = Arc::clone(&registry.script(&digest).ok_or(NO_SCRIPT)?.text);
        Ok((text, digest.to_vec()))
    }
}

impl ScriptRun {
    /// Like [`ScriptRun::begin`], for a result of [`Scripts::export`]. `seed` seeds `math.random`.
    pub fn begin_foreign(
        &mut self,
        command: RespCommand,
        (text, seed): (&[u8], u64),
        arguments: Arguments<'_>,
        version3: bool,
    ) {
        self.reset(command, version3);
        self.seed = Some(seed);
        self.begin_call(arguments, Some(text)).unwrap_or_else(|error| self.fail(&error));
    }

    /// Runs a function of the library with this text, which may have to register its functions first.
    pub(super) fn call_foreign(
        &mut self,
        text: &[u8],
        name: &[u8],
        (keys, words): (usize, &[u8]),
    ) -> Result<(), String> {
        let Some(library) = self.foreign.iter().find(|library| *library.code.text == *text) else {
            let code = Arc::new(Code::library(self.node.next_number(), checked(text)?)?);
            let stage = ScriptStage::Borrowing {
                code: Arc::clone(&code),
                name: name.to_vec(),
                keys,
                words: words.to_vec(),
            };
            return self.start(code, Task::Load, stage);
        };
        let mut functions = library.functions.iter();
        let number = functions
            .position(|it| it.name.as_bytes().eq_ignore_ascii_case(name))
            .ok_or(NO_FUNCTION)?;
        let (code, flags) = (Arc::new(library.code.clone()), library.functions[number].flags);
        self.buffer.clear();
        self.buffer.extend_from_slice(words);
        self.run(Callee { code, function: Some(number), flags }, keys)
    }

    pub(super) fn keep_foreign(&mut self, library: Library) {
        self.foreign.truncate(FOREIGN_MAX - 1);
        self.foreign.insert(0, library);
    }
}
