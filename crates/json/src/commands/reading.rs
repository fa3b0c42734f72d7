//! The commands that read values of any kind: JSON.GET, TYPE, RESP, OBJKEYS and the lengths.

use ringlane_types::data::DataWriter;
use ringlane_types::limit_errors::LONG_REPLY;

use super::{Call, NO_PATH, is};
use crate::document::{Document, Kind, Node};
use crate::number::Number;
use crate::path::{self, Path};
use crate::text::{Spacing, unquoted};
use crate::{Refusal, Rows, canonical};

impl<'c, R: Rows + ?Sized> Call<'c, R> {
    /// JSON.GET.
    pub(super) fn get(&mut self) -> Result<(), Refusal> {
        let mut spacing = Spacing::default();
        let mut paths = Vec::new();
        while let Some(word) = self.arguments.next() {
            match word {
                _ if is(word, "INDENT") => spacing.indent = self.argument()?,
                _ if is(word, "NEWLINE") => spacing.newline = self.argument()?,
                _ if is(word, "SPACE") => spacing.space = self.argument()?,
                _ if is(word, "NOESCAPE") => {}
                _ => paths.push((word, path::parse(word)?)),
            }
        }
        let Some(document) = self.document else { return self.null() };
        let bytes_max = self.limits.reply_bytes_max;
        let mut text = Vec::new();
        match &paths[..] {
            [] if spacing.is_none() && document.root.split().is_none() => {
                self.reply.bytes(document.root.value);
                return Ok(());
            }
            [] => document.write(&document.root, bytes_max, &mut text)?,
            [(_, path)] => self.write_matches(path, path.is_legacy, &mut text)?,
            _ => self.write_by_path(&paths, &mut text)?,
        }
        if !spacing.is_none() {
            text = spacing.apply(&text, bytes_max).ok_or(LONG_REPLY)?;
        }
        self.reply.bytes(&text);
        Ok(())
    }

    /// The part of JSON.MGET for one key.
    pub(super) fn get_or_null(&mut self) -> Result<(), Refusal> {
        let path = self.last_path()?;
        let mut text = Vec::new();
        match self.document.map(|_| self.write_matches(&path, path.is_legacy, &mut text)) {
            None | Some(Err(NO_PATH)) => self.null(),
            Some(written) => written.map(|()| self.reply.bytes(&text)),
        }
    }

    fn null(&mut self) -> Result<(), Refusal> {
        self.reply.null();
        Ok(())
    }

    /// Appends the first match of a path if it `is_legacy`, and otherwise an array of all.
    fn write_matches(
        &self,
        path: &Path,
        is_legacy: bool,
        text: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let document = self.existing()?;
        let matches = document.select(&path.segments)?;
        let bytes_max = self.limits.reply_bytes_max;
        if is_legacy {
            return document.write(matches.first().ok_or(NO_PATH)?, bytes_max, text);
        }
        text.reserve(matches.first().map_or(0, |it| it.value.len()) + 2);
        text.push(b'[');
        for (number, node) in matches.iter().enumerate() {
            text.extend((number > 0).then_some(b','));
            document.write(node, bytes_max, text)?;
        }
        text.push(b']');
        Ok(())
    }

    /// Appends an object with the result of each path.
    fn write_by_path(&self, paths: &[(&[u8], Path)], text: &mut Vec<u8>) -> Result<(), Refusal> {
        let is_legacy = paths.iter().all(|(_, path)| path.is_legacy);
        let mut seen = std::collections::BTreeSet::new();
        for (name, path) in paths.iter().filter(|(name, _)| seen.insert(name)) {
            text.push(if text.is_empty() { b'{' } else { b',' });
            text.extend(canonical::quoted(&String::from_utf8_lossy(name)));
            text.push(b':');
            self.existing()?.allow_for(name.len());
            self.write_matches(path, is_legacy, text)?;
        }
        text.push(b'}');
        Ok(())
    }

    /// Like `read_each`. With a legacy path, a missing key gets null, and so does a missing object.
    fn describe_each<'d>(
        &mut self,
        path: &'d Path,
        kind: Option<Kind>,
        write: impl FnMut(&Node<'d>, &mut DataWriter<'_>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal>
    where
        'c: 'd,
    {
        if path.is_legacy && self.document.is_none() {
            return self.null();
        }
        match self.read_each(path, kind, write) {
            Err(NO_PATH) if kind.is_none_or(|it| it == Kind::Object) => self.null(),
            outcome => outcome,
        }
    }

    /// JSON.TYPE.
    pub(super) fn types(&mut self) -> Result<(), Refusal> {
        let path = self.last_path()?;
        self.reply.list(1);
        if self.document.is_none() {
            return self.null();
        }
        self.describe_each(&path, None, |node, reply| {
            reply.bytes(match node.kind() {
                Kind::Null => b"null",
                Kind::Boolean => b"boolean",
                Kind::Number if matches!(node.number(), Some(Number::Integer(_))) => b"integer",
                Kind::Number => b"number",
                Kind::String => b"string",
                Kind::Array => b"array",
                Kind::Object => b"object",
            });
            Ok(())
        })
    }

    /// JSON.STRLEN, JSON.ARRLEN and JSON.OBJLEN.
    pub(super) fn lengths(&mut self, kind: Kind) -> Result<(), Refusal> {
        let path = self.last_path()?;
        let document = self.existing();
        self.describe_each(&path, Some(kind), |node, reply| {
            let length = match kind {
                Kind::String => {
                    document?.spend_on(node.value.len()).map(|()| unquoted(node.value).len())
                }
                _ => document?.count(node),
            };
            length.map(|it| reply.integer(it as i64))
        })
    }

    /// JSON.OBJKEYS.
    pub(super) fn names(&mut self) -> Result<(), Refusal> {
        let path = self.last_path()?;
        let document = self.existing();
        self.describe_each(&path, Some(Kind::Object), |object, reply| {
            let members = document?.entries(object)?;
            reply.list(members.len());
            members.iter().for_each(|member| reply.bytes(&unquoted(member.name)));
            Ok(())
        })
    }

    /// JSON.RESP.
    pub(super) fn as_resp(&mut self) -> Result<(), Refusal> {
        let path = self.last_path()?;
        let Some(document) = self.document else { return self.null() };
        let bytes_max = self.limits.reply_bytes_max;
        self.read_each(&path, None, |node, reply| write_resp(document, node, bytes_max, reply))
    }

    /// JSON.DEBUG MEMORY: the length of the text, which is about what a value takes.
    pub(super) fn memory(&mut self) -> Result<(), Refusal> {
        let path = self.last_path()?;
        let Some(document) = self.document else {
            if path.is_legacy {
                self.reply.integer(0)
            } else {
                self.reply.list(0)
            }
            return Ok(());
        };
        self.read_each(&path, None, |node, reply| {
            stored_bytes(document, node).map(|bytes| reply.integer(bytes as i64))
        })
    }
}

fn stored_bytes<'d, R: Rows + ?Sized>(
    document: &Document<'d, R>,
    node: &Node<'d>,
) -> Result<usize, Refusal> {
    let mut bytes = node.value.len();
    if node.split().is_some() {
        document.visit(node, |entry| {
            stored_bytes(document, &entry).map(|it| bytes += entry.row.value_at + it)
        })?;
    }
    Ok(bytes)
}

fn write_resp<'d, R: Rows + ?Sized>(
    document: &Document<'d, R>,
    node: &Node<'d>,
    bytes_max: usize,
    reply: &mut DataWriter<'_>,
) -> Result<(), Refusal> {
    if reply.0.len() > bytes_max {
        return Err(LONG_REPLY);
    }
    match node.kind() {
        Kind::Null => reply.null(),
        Kind::Boolean => reply.word(if node.value == b"true" { "true" } else { "false" }),
        Kind::Number => node.number().unwrap_or(Number::Integer(0)).reply(reply),
        Kind::String => reply.bytes(&unquoted(node.value)),
        kind @ (Kind::Array | Kind::Object) => {
            let is_object = kind == Kind::Object;
            let entries = document.entries(node)?;
            reply.list(1 + entries.len() * if is_object { 2 } else { 1 });
            reply.word(if is_object { "{" } else { "[" });
            for entry in entries {
                if is_object {
                    reply.bytes(&unquoted(entry.name));
                }
                write_resp(document, &entry, bytes_max, reply)?;
            }
        }
    }
    Ok(())
}
