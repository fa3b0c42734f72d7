//! The subcommands of SCRIPT and FUNCTION that need no interpreter.

use std::sync::atomic::Ordering::Relaxed;

use ringlane_protocol::resp::{RespCommand, dumped, restored};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::glob::Pattern;

use crate::code::Digest;
use crate::node::{Fate, Scripts};
use crate::registry::{Library, Policy};

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
/// The flags that distinguish a dump of libraries from a dump of a value.
const DUMP_FLAGS: u32 = u32::from_be_bytes(*b"libs");

/// Parses a digest from a client, ignoring case.
pub(crate) fn named_digest(word: &[u8]) -> Option<Digest> {
    Digest::try_from(word).ok().map(|digest| digest.map(|digit| digit.to_ascii_lowercase()))
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn too_many(name: &str) -> String {
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try FUNCTION HELP.")
}

/// Truncates and escapes a client's word for quoting in an error.
pub(crate) fn shown(word: &[u8]) -> impl std::fmt::Display {
    word[..word.len().min(128)].escape_ascii()
}

/// Parses the arguments of FUNCTION RESTORE into the libraries' sources and the restore policy.
pub(crate) fn read_dump(mut arguments: Arguments<'_>) -> Result<(Arguments<'_>, Policy), String> {
    let payload = arguments.next().unwrap_or_default();
    let policy =
        match (arguments.next().unwrap_or(b"APPEND"), arguments.next()) {
            (_, Some(_)) => return Err(too_many("restore")),
            (word, _) if is(word, "APPEND") => Policy::Append,
            (word, _) if is(word, "REPLACE") => Policy::Replace,
            (word, _) if is(word, "FLUSH") => Policy::Flush,
            _ => return Err(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
                    .into(),
            ),
        };
    match restored(payload) {
        Some((texts, DUMP_FLAGS)) => Ok((Arguments(texts), policy)),
        _ => Err("ERR payload version or checksum are wrong".into()),
    }
}

impl Scripts {
    /// Returns the payload of FUNCTION DUMP.
    pub fn dump(&self) -> Vec<u8> {
        let mut texts = Vec::new();
        self.registry()
            .libraries
            .values()
            .for_each(|it| Arguments::push(&mut texts, &it.code.text));
        dumped(&texts, DUMP_FLAGS)
    }

    /// Executes a SCRIPT or FUNCTION subcommand that needs no interpreter. The error is meant for
    /// the client.
    pub(crate) fn manage(
        &self,
        command: RespCommand,
        arguments: Arguments<'_>,
        reply: &mut DataWriter<'_>,
    ) -> Result<(), String> {
        use RespCommand::*;
        let first = { arguments }.next().unwrap_or_default();
        match command {
            ScriptExists => {
                let registry = self.registry();
                reply.list(arguments.count());
                for digest in arguments.map(named_digest) {
                    reply.integer(digest.is_some_and(|it| registry.script(&it).is_some()).into());
                }
            }
            ScriptShow => {
                let registry = self.registry();
                reply.bytes(
                    &named_digest(first).and_then(|it| registry.script(&it)).ok_or(NO_SCRIPT)?.text,
                );
            }
            ScriptFlush | FunctionFlush => {
                match arguments.count() {
                    0 => {}
                    1 if is(first, "SYNC") || is(first, "ASYNC") => {}
                    2.. if command == FunctionFlush => return Err(too_many("flush")),
                    _ => return Err("ERR FLUSH only supports SYNC|ASYNC option".into()),
                }
                self.revise(|it| {
                    if command == ScriptFlush { it.flush_scripts() } else { it.flush_libraries() }
                });
                reply.word("OK");
            }
            ScriptKill | FunctionKill => {
                self.kill(command == FunctionKill)?;
                reply.word("OK");
            }
            FunctionDelete
                if self.revise(|it| it.delete_library(first))
                    || self.sharing.adopt(first, None) =>
            {
                reply.word("OK")
            }
            FunctionDelete => return Err("ERR Library not found".into()),
            FunctionDump => reply.bytes(&self.dump()),
            FunctionList => self.list(arguments, reply)?,
            FunctionStats => self.report(reply),
            other => unreachable!("{other:?} needs an interpreter"),
        }
        Ok(())
    }

    /// Kills the busy scripts, or functions, that have not written yet. If none is busy, the command
    /// concerns the one that has run longest.
    fn kill(&self, functions: bool) -> Result<(), &'static str> {
        let long = self.long_scripts();
        let busy: Vec<_> = long.iter().filter(|script| script.is_busy.load(Relaxed)).collect();
        let meant = if busy.is_empty() { long.iter().take(1).collect() } else { busy };
        let meant = meant.into_iter().filter(|script| script.function.is_some() == functions);
        let fates: Vec<Fate> =
            meant.map(|script| *script.fate.get_or_init(|| Fate::Killed)).collect();
        Err(match (long.is_empty(), fates.is_empty()) {
            _ if fates.contains(&Fate::Killed) => return Ok(()),
            (true, _) => "NOTBUSY No scripts in execution right now.",
            (_, true) if functions => "BUSY what runs is a script: use SCRIPT KILL",
            (_, true) => "BUSY what runs is a function: use FUNCTION KILL",
            _ => {
                "UNKILLABLE the script has written: it runs to its end, or until --script-time-limit"
            }
        })
    }

    fn list(&self, mut arguments: Arguments<'_>, reply: &mut DataWriter<'_>) -> Result<(), String> {
        let (mut with_code, mut pattern) = (false, None);
        while let Some(word) = arguments.next() {
            if is(word, "WITHCODE") && !with_code {
                with_code = true;
            } else if is(word, "LIBRARYNAME") && pattern.is_none() {
                let given = arguments.next().ok_or("ERR library name argument was not given")?;
                let short = Some(given).filter(|given| given.len() <= 1024);
                pattern = Some(short.and_then(Pattern::new).ok_or("ERR the pattern is too long")?);
            } else {
                return Err(format!("ERR Unknown argument {}", shown(word)));
            }
        }
        let mut libraries: Vec<_> = self.registry().libraries.values().cloned().collect();
        libraries
            .retain(|library| pattern.as_ref().is_none_or(|it| it.matches(library.code.name())));
        reply.list(libraries.len());
        libraries.iter().for_each(|library| describe(library, with_code, reply));
        Ok(())
    }

    fn report(&self, reply: &mut DataWriter<'_>) {
        reply.map(2);
        reply.bytes(b"running_script");
        match self.long_scripts().iter().find_map(|it| Some((it.began, it.function.as_ref()?))) {
            None => reply.null(),
            Some((began, words)) => {
                reply.map(3);
                [b"name", &words[1][..], b"command"].into_iter().for_each(|word| reply.bytes(word));
                reply.list(words.len());
                words.iter().for_each(|word| reply.bytes(word));
                reply.bytes(b"duration_ms");
                reply.integer((self.settings.clock)().saturating_sub(began).as_millis() as i64);
            }
        }
        let counts = self.counts();
        reply.bytes(b"engines");
        reply.map(1);
        reply.bytes(b"LUA");
        reply.map(2);
        for (name, count) in
            [("libraries_count", counts.libraries), ("functions_count", counts.functions)]
        {
            reply.bytes(name.as_bytes());
            reply.integer(count as i64);
        }
    }
}

fn describe(library: &Library, with_code: bool, reply: &mut DataWriter<'_>) {
    reply.map(3 + usize::from(with_code));
    for word in [b"library_name", library.code.name(), b"engine", b"LUA", b"functions"] {
        reply.bytes(word);
    }
    reply.list(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        [b"name", function.name.as_bytes(), b"description"]
            .into_iter()
            .for_each(|it| reply.bytes(it));
        match &function.description {
            Some(text) => reply.bytes(text),
            None => reply.null(),
        }
        reply.bytes(b"flags");
        reply.set(function.flags.names().count());
        function.flags.names().for_each(|name| reply.word(name));
    }
    if with_code {
        reply.bytes(b"library_code");
        reply.bytes(&library.code.text);
    }
}
