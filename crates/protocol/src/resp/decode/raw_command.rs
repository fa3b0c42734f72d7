//! Parses a command a second time into its raw arguments, for MONITOR.
//!
//! The decoder does not keep the arguments, since that would slow down every client.

use std::borrow::Cow;

use super::arrival::word_count;
use super::line::LineWords;
use super::{RespDecoder, find};
use crate::Limits;
use crate::resp::RespCommand;
use crate::resp::introspection::keys_among;
use ringlane_types::call::{Arguments, bulk_length};
use ringlane_types::command::Categories;

/// Maximum words of a command that are reported, and searched for keys.
const WORDS_MAX: usize = 128;

/// A command as its client has sent it.
#[derive(Debug)]
pub struct RawCommand<'b> {
    /// The command.
    pub command: RespCommand,
    /// The command's words, possibly followed by later input.
    list: Cow<'b, [u8]>,
    count: usize,
}

/// A word of a command, or a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RawCommandWord<'b> {
    /// The word itself.
    Plain(&'b [u8]),
    /// A word that may be a password.
    Secret,
    /// A value of this many bytes that has not wholly arrived.
    Arriving(usize),
    /// This many further words.
    More(usize),
}

impl<'b> RawCommand<'b> {
    /// Parses the command at the start of `input`. `None` if it is unknown, since a mistyped AUTH
    /// contains a password, or administrative, which Redis hides for the same reason.
    pub fn read(input: &'b [u8]) -> Option<Self> {
        let (list, count) = match input.first()? {
            b'*' => {
                let (count, first) = word_count(input, Limits::WORDS_MOST).ok()??;
                (Cow::Borrowed(&input[first..]), count)
            }
            _ => {
                let mut line = LineWords(&input[..memchr::memchr(b'\n', input)?]);
                let (mut list, mut count) = (Vec::new(), 0);
                while let Some(word) = line.next().ok()? {
                    Arguments::push(&mut list, &word);
                    count += 1;
                }
                (Cow::Owned(list), count)
            }
        };
        let mut words = Arguments(&list);
        let command = find(words.next().filter(|_| count > 0)?, &mut words).ok()?;
        let is_hidden = command.spec().command.categories.contain(Categories::ADMIN);
        (!is_hidden).then_some(Self { command, list, count })
    }

    /// Returns the input after the first command, or after the remaining words of a command.
    pub fn behind(input: &[u8]) -> &[u8] {
        let (count, first) = match input.first() {
            Some(b'*') => {
                word_count(input, Limits::WORDS_MOST).ok().flatten().unwrap_or((0, input.len()))
            }
            Some(b'$') => (usize::MAX, 0),
            _ => (0, memchr::memchr(b'\n', input).map_or(input.len(), |end| end + 1)),
        };
        let mut words = Arguments(&input[first..]);
        words.by_ref().take(count).for_each(drop);
        words.0
    }

    /// The command's keys, up to `WORDS_MAX`.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        keys_among(self.command, Arguments(&self.list), self.count).take(WORDS_MAX)
    }

    /// Passes each word to `visit`, in order.
    pub fn visit(&self, mut visit: impl FnMut(RawCommandWord<'_>)) {
        let mut words = Arguments(&self.list);
        for number in 0..self.count.min(WORDS_MAX) {
            let Some(word) = words.next() else {
                let bytes = bulk_length(words.0).map_or(0, |(bytes, _)| bytes);
                return visit(RawCommandWord::Arriving(bytes));
            };
            let is_secret = match self.command {
                RespCommand::Auth => number > 0,
                RespCommand::Hello => number > 1 || number == 1 && !matches!(word, b"2" | b"3"),
                _ => false,
            };
            visit(if is_secret { RawCommandWord::Secret } else { RawCommandWord::Plain(word) });
        }
        if self.count > WORDS_MAX {
            visit(RawCommandWord::More(self.count - WORDS_MAX));
        }
    }
}

impl RespDecoder {
    /// Records that the client has sent MONITOR, which lasts until RESET.
    pub fn begin_monitor(&mut self) {
        self.about.get_or_insert_default().is_monitor = true;
    }

    /// Whether the client has sent MONITOR.
    pub fn is_monitor(&self) -> bool {
        self.about.as_ref().is_some_and(|about| about.is_monitor)
    }
}
