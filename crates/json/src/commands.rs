//! Dispatches the commands, and has what they share: arguments, matches and the two forms of replies.

mod arrays;
mod reading;
mod scalars;
mod storing;

use std::collections::BTreeSet;

use ringlane_types::call::{Arguments, KeyCommand, integer};
use ringlane_types::data::DataWriter;

use crate::canonical::{self, Canonical};
use crate::document::{Document, Kind, Node};
use crate::editor::{Changes, Editor};
use crate::path::{self, Path};
use crate::{Refusal, Rows};

const SYNTAX: Refusal = "ERR syntax error";
const NOT_AN_INTEGER: Refusal = "ERR value is not an integer or out of range";
const NO_KEY: Refusal = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: Refusal = "ERR Path does not exist";
const WRONG_KIND: Refusal = "WRONGTYPE wrong type of path value";
const OUT_OF_BOUNDS: Refusal = "ERR index out of bounds";

type Outcome = Result<Changes, Refusal>;

/// The limits of a command.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most text that it may add to its document.
    pub added_bytes_max: usize,
    /// Its longest reply.
    pub reply_bytes_max: usize,
}

/// Executes a command on the document with these `rows`. A missing key has none.
///
/// # Panics
/// If it is no command for documents.
pub fn run<R: Rows + ?Sized>(
    command: KeyCommand,
    arguments: Arguments<'_>,
    rows: &R,
    limits: Limits,
    reply: &mut Vec<u8>,
) -> Outcome {
    let document = Document::open(rows);
    let reply = DataWriter(reply);
    let mut call = Call { document: document.as_ref(), arguments, limits, reply };
    let outcome = execute(command, &mut call);
    document.iter().for_each(|it| rows.record_steps(it.steps()));
    outcome
}

fn execute<R: Rows + ?Sized>(command: KeyCommand, call: &mut Call<'_, R>) -> Outcome {
    use KeyCommand::*;
    let read = match command {
        JsonSet => return call.set(),
        JsonMerge => return call.merge(),
        JsonDel => return call.delete(),
        JsonClear => return call.clear(),
        JsonToggle => return call.toggle(),
        JsonNumIncrBy => return call.calculate(crate::number::Number::plus),
        JsonNumMultBy => return call.calculate(crate::number::Number::times),
        JsonStrAppend => return call.append_to_strings(),
        JsonArrAppend => return call.insert_elements(false),
        JsonArrInsert => return call.insert_elements(true),
        JsonArrPop => return call.pop(),
        JsonArrTrim => return call.trim(),
        JsonTrySet => call.set().map(drop),
        JsonGet => call.get(),
        JsonGetOrNull => call.get_or_null(),
        JsonType => call.types(),
        JsonStrLen => call.lengths(Kind::String),
        JsonArrLen => call.lengths(Kind::Array),
        JsonObjLen => call.lengths(Kind::Object),
        JsonObjKeys => call.names(),
        JsonArrIndex => call.find_element(),
        JsonResp => call.as_resp(),
        JsonMemory => call.memory(),
        other => unreachable!("{other:?} works on no document"),
    };
    read.map(|()| Changes::default())
}

/// An executing command.
struct Call<'c, R: ?Sized> {
    document: Option<&'c Document<'c, R>>,
    arguments: Arguments<'c>,
    limits: Limits,
    reply: DataWriter<'c>,
}

impl<'c, R: Rows + ?Sized> Call<'c, R> {
    fn argument(&mut self) -> Result<&'c [u8], Refusal> {
        self.arguments.next().ok_or(SYNTAX)
    }

    fn path(&mut self) -> Result<Path, Refusal> {
        path::parse(self.argument()?)
    }

    /// The next argument as a path, or else the root as a legacy path.
    fn optional_path(&mut self) -> Result<Path, Refusal> {
        path::parse(self.arguments.next().unwrap_or(b"."))
    }

    /// Like `optional_path`, for the last argument.
    fn last_path(&mut self) -> Result<Path, Refusal> {
        let path = self.optional_path()?;
        self.end().map(|()| path)
    }

    fn value(&mut self) -> Result<Canonical, Refusal> {
        canonical::parse(self.argument()?)
    }

    fn optional_integer(&mut self) -> Result<Option<i64>, Refusal> {
        self.arguments.next().map(|text| integer(text).ok_or(NOT_AN_INTEGER)).transpose()
    }

    fn integer(&mut self) -> Result<i64, Refusal> {
        self.optional_integer()?.ok_or(SYNTAX)
    }

    fn end(&self) -> Result<(), Refusal> {
        if self.arguments.0.is_empty() { Ok(()) } else { Err(SYNTAX) }
    }

    fn existing(&self) -> Result<&'c Document<'c, R>, Refusal> {
        self.document.ok_or(NO_KEY)
    }

    /// Replies with what `write` writes for each match of this `kind`, and null for any other. For a legacy path, only the
    /// first match counts.
    fn read_each<'d>(
        &mut self,
        path: &'d Path,
        kind: Option<Kind>,
        mut write: impl FnMut(&Node<'d>, &mut DataWriter<'_>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal>
    where
        'c: 'd,
    {
        let matches = self.existing()?.select(&path.segments)?;
        let fits = |node: &Node<'_>| kind.is_none_or(|it| it == node.kind());
        if path.is_legacy {
            let first = matches.first().ok_or(NO_PATH)?;
            return if fits(first) { write(first, &mut self.reply) } else { Err(WRONG_KIND) };
        }
        self.reply.list(matches.len());
        for node in &matches {
            if fits(node) {
                write(node, &mut self.reply)?
            } else {
                self.reply.null()
            }
            self.check_reply()?;
        }
        Ok(())
    }

    /// Has `edit` change each match of this `kind` and write its result. The result of any other is null. For a legacy path,
    /// the reply is the last result of that kind.
    fn edit_each<'d>(
        &mut self,
        path: &'d Path,
        kind: Kind,
        mut edit: impl FnMut(
            &Node<'d>,
            &mut Editor<'d, 'd, R>,
            &mut DataWriter<'_>,
        ) -> Result<(), Refusal>,
    ) -> Outcome
    where
        'c: 'd,
    {
        let document: &'d Document<'d, R> = self.existing()?;
        let matches = distinct(document, &path.segments)?;
        let mut editor = Editor::new(document, self.limits.added_bytes_max);
        let start = self.reply.0.len();
        if !path.is_legacy {
            self.reply.list(matches.len());
        }
        for node in &matches {
            if node.kind() == kind {
                if path.is_legacy {
                    self.reply.0.truncate(start);
                }
                edit(node, &mut editor, &mut self.reply)?;
                self.check_reply()?;
            } else if !path.is_legacy {
                self.reply.null();
            }
        }
        match matches.len() {
            _ if self.reply.0.len() > start => Ok(editor.finish().0),
            0 => Err(NO_PATH),
            _ => Err(WRONG_KIND),
        }
    }

    fn check_reply(&self) -> Result<(), Refusal> {
        let fits = self.reply.0.len() <= self.limits.reply_bytes_max;
        if fits { Ok(()) } else { Err(ringlane_types::limit_errors::LONG_REPLY) }
    }
}

/// The matches of a path, each once.
fn distinct<'d, R: Rows + ?Sized>(
    document: &'d Document<'d, R>,
    segments: &'d [path::Segment],
) -> Result<Vec<Node<'d>>, Refusal> {
    let mut matches = document.select(segments)?;
    let place = |node: &Node<'_>| (node.row.index, node.at);
    if !matches.is_sorted_by(|one, next| place(one) < place(next)) {
        let mut seen = BTreeSet::new();
        matches.retain(|node| seen.insert(place(node)));
    }
    Ok(matches)
}

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}
