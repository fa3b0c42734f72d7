//! The commands that store and remove values of any kind: JSON.SET, MERGE, DEL and CLEAR.

use super::{Call, OUT_OF_BOUNDS, Outcome, SYNTAX, distinct, is};
use crate::canonical::Canonical;
use crate::document::{Document, Kind, Node};
use crate::editor::{Changes, Editor};
use crate::path::{Path, Segment, Selector, is_singular};
use crate::text::Entries;
use crate::{Refusal, Rows};

const NOT_AT_ROOT: Refusal = "ERR new objects must be created at the root";

/// Where JSON.SET or JSON.MERGE stores its value.
enum Target<'d> {
    Existing(Node<'d>),
    /// An object, and the name of the member that it lacks.
    New(Node<'d>, &'d [u8]),
}

impl<R: Rows + ?Sized> Call<'_, R> {
    /// JSON.SET.
    pub(super) fn set(&mut self) -> Outcome {
        let path = self.path()?;
        let value = self.value()?;
        let must_exist = self.condition()?;
        let is_allowed = |exists: bool| must_exist.is_none_or(|it| it == exists);
        if path.segments.is_empty() {
            let count = self.document.map_or(0, |it| it.rows.count());
            let changes = is_allowed(count > 0).then(|| Changes::of_root(count, &value.text));
            return self.stored(changes.unwrap_or_default());
        }
        let document = self.document.ok_or(NOT_AT_ROOT)?;
        let mut editor = Editor::new(document, self.limits.added_bytes_max);
        for target in targets(document, &path)? {
            match target {
                Target::Existing(node) if is_allowed(true) => editor.replace(&node, &value)?,
                Target::New(object, name) if is_allowed(false) => {
                    editor.add(&object, name, &value)?
                }
                _ => {}
            }
        }
        self.stored(editor.finish().0)
    }

    /// Parses the options of JSON.SET. Returns true for XX, and false for NX.
    fn condition(&mut self) -> Result<Option<bool>, Refusal> {
        let mut must_exist = None;
        while let Some(word) = self.arguments.next() {
            if must_exist.is_none() && (is(word, "NX") || is(word, "XX")) {
                must_exist = Some(is(word, "XX"));
                continue;
            }
            // FPHA allows rounding arrays of floats. They are kept exactly.
            let precision = self.argument()?;
            if !is(word, "FPHA")
                || !["BF16", "FP16", "FP32", "FP64"].iter().any(|it| is(precision, it))
            {
                return Err(SYNTAX);
            }
        }
        Ok(must_exist)
    }

    fn stored(&mut self, changes: Changes) -> Outcome {
        if changes.is_empty() {
            self.reply.null()
        } else {
            self.reply.word("OK")
        }
        Ok(changes)
    }

    /// JSON.MERGE, as in RFC 7396.
    pub(super) fn merge(&mut self) -> Outcome {
        let path = self.path()?;
        let patch = self.value()?;
        self.end()?;
        let Some(document) = self.document else {
            path.segments.is_empty().then_some(()).ok_or(NOT_AT_ROOT)?;
            return self.stored(Changes::of_root(0, &without_nulls(&patch.text, patch.depth).text));
        };
        let targets = targets(document, &path)?;
        if targets.is_empty() {
            self.reply.null()
        } else {
            self.reply.word("OK")
        }
        let mut editor = Editor::new(document, self.limits.added_bytes_max);
        document.allow_for(patch.text.len());
        for target in targets {
            match target {
                Target::Existing(node) => {
                    merge(document, &node, &patch.text, patch.depth, &mut editor)?
                }
                Target::New(object, name) => {
                    editor.add(&object, name, &without_nulls(&patch.text, patch.depth))?;
                }
            }
        }
        Ok(editor.finish().0)
    }

    /// JSON.DEL and JSON.FORGET.
    pub(super) fn delete(&mut self) -> Outcome {
        let path = self.last_path()?;
        let (changes, count) = match self.document {
            None => (Changes::default(), 0),
            Some(document) if path.segments.is_empty() => {
                (Changes::of_removal(document.rows.count()), 1)
            }
            Some(document) => {
                let mut editor = Editor::new(document, 0);
                distinct(document, &path.segments)?.iter().try_for_each(|it| editor.remove(it))?;
                editor.finish()
            }
        };
        self.reply.integer(count as i64);
        Ok(changes)
    }

    /// JSON.CLEAR: empties arrays and objects, and sets numbers to 0.
    pub(super) fn clear(&mut self) -> Outcome {
        let path = self.last_path()?;
        let document = self.existing()?;
        let mut editor = Editor::new(document, usize::MAX);
        for node in distinct(document, &path.segments)? {
            let text = match node.kind() {
                Kind::Array if document.count(&node)? > 0 => "[]",
                Kind::Object if document.count(&node)? > 0 => "{}",
                _ if node.number().is_some_and(|it| it.to_float() != 0.0) => "0",
                _ => continue,
            };
            editor.replace_text(&node, text.into())?;
        }
        let (changes, count) = editor.finish();
        self.reply.integer(count as i64);
        Ok(changes)
    }
}

/// The matches of a path. If it ends with a name, also the objects that would match if they had such a member.
fn targets<'d, R: Rows + ?Sized>(
    document: &'d Document<'d, R>,
    path: &'d Path,
) -> Result<Vec<Target<'d>>, Refusal> {
    let mut targets = Vec::new();
    if let [parents @ .., Segment::Child(Selector::Name(name))] = &path.segments[..] {
        for object in distinct(document, parents)?.iter().filter(|it| it.kind() == Kind::Object) {
            let member = document.member(object, name)?;
            targets.push(member.map_or(Target::New(*object, name), Target::Existing));
        }
        return Ok(targets);
    }
    targets.extend(distinct(document, &path.segments)?.into_iter().map(Target::Existing));
    if targets.is_empty() && is_singular(&path.segments) { Err(OUT_OF_BOUNDS) } else { Ok(targets) }
}

/// Merges a `patch` that is at most `depth` deep into a value.
fn merge<'d, R: Rows + ?Sized>(
    document: &Document<'d, R>,
    node: &Node<'d>,
    patch: &[u8],
    depth: usize,
    editor: &mut Editor<'_, 'd, R>,
) -> Result<(), Refusal> {
    document.spend_on(patch.len())?;
    if node.kind() != Kind::Object || !patch.starts_with(b"{") {
        return editor.replace(node, &without_nulls(patch, depth));
    }
    for entry in Entries::of(patch) {
        match (document.member(node, entry.name)?, entry.value) {
            (None, b"null") => {}
            (None, value) => editor.add(node, entry.name, &without_nulls(value, depth - 1))?,
            (Some(member), b"null") => editor.remove(&member)?,
            (Some(member), value) => merge(document, &member, value, depth - 1, editor)?,
        }
    }
    Ok(())
}

/// The result of merging a `patch` that is at most `depth` deep into nothing.
fn without_nulls(patch: &[u8], depth: usize) -> Canonical {
    fn write(patch: &[u8], text: &mut Vec<u8>) {
        if !patch.starts_with(b"{") {
            return text.extend_from_slice(patch);
        }
        text.push(b'{');
        for (number, entry) in Entries::of(patch).filter(|it| it.value != b"null").enumerate() {
            text.extend((number > 0).then_some(b','));
            text.extend_from_slice(entry.name);
            text.push(b':');
            write(entry.value, text);
        }
        text.push(b'}');
    }
    let mut text = Vec::with_capacity(patch.len());
    write(patch, &mut text);
    Canonical { text, depth }
}
