//! Draws the commands that are measured, and fits their keys and positions to a size.

use std::fmt;

use ringlane_protocol::resp::RespCommand;
use ringlane_types::command::{Access, Categories, Keyword};

use super::{Dimension, FACTOR};
use crate::commands::{Command, KeyType, Vocabulary, Words, pick};
use crate::explore::Random;

/// A small collection is just too long to be packed, so that both sizes have the same encoding.
pub const ELEMENTS: usize = 20;
pub const ELEMENT_BYTES: usize = 128;

/// Where in the value the members, scores, ids and offsets of a command lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Anchor {
    /// The arguments are the same at both sizes.
    Start,
    /// They have the same distance from the end.
    End,
    /// They lie just beyond the end, so that a write makes the value grow.
    Beyond,
}

/// What a key holds before a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Content {
    pub key_type: KeyType,
    /// The multiple of the small size.
    pub scale: usize,
    /// The same for the other consumers and groups of a stream.
    pub consumer_scale: usize,
    /// The same for the length of a further element; 0 if there is none.
    pub element_scale: usize,
}

/// A key of a probe.
pub struct Key {
    pub name: String,
    /// `None` if the key must not exist.
    pub content: Option<Content>,
}

/// A command, and what becomes larger around it.
#[derive(Clone)]
pub struct Probe {
    pub command: Command,
    pub dimension: Dimension,
    pub key_type: KeyType,
    anchor: Anchor,
    /// For each word, whether it names a place in the value.
    is_place: Vec<bool>,
}

/// The vocabulary of a size. One hash tag lets a cluster run every command.
pub fn vocabulary(scale: usize) -> Vocabulary {
    let (elements, element_bytes) = (ELEMENTS * scale, ELEMENT_BYTES);
    Vocabulary { elements, element_bytes, stray_keys: 0.0, ..Vocabulary::small("{t}") }
}

impl Content {
    /// A key's name, which has the same length at both sizes.
    pub fn name(self, role: &str) -> String {
        let Self { key_type, scale, consumer_scale, element_scale } = self;
        format!("{{t}}{key_type:?}:{scale:03}:{consumer_scale:03}:{element_scale:03}:{role}")
    }
}

impl Probe {
    /// The probes of a row, in every dimension that applies to it.
    pub fn draw_all(row: RespCommand, random: &mut Random) -> Vec<Self> {
        use KeyType::{Hash, List, Set, SortedSet, Stream};
        let mut draw = |dimension, anchor| {
            let collection = pick(&[List, Set, Hash, SortedSet, Stream], random);
            let any_type = if anchor == Anchor::End { KeyType::String } else { collection };
            // An option can prevent the effect, so one probe takes the shortest of several draws.
            let draws = (0..if anchor == Anchor::End { 4 } else { 1 })
                .map(|_| (random.clone(), vocabulary(1).command(row, random)));
            let (mut same, command) = draws.min_by_key(|it| it.1.words.len()).expect("a draw");
            // The words that differ between the sizes are those that depend on the size.
            let large = vocabulary(FACTOR).command(row, &mut same);
            let is_place = command.words.iter().zip(&large.words).map(|(a, b)| a != b).collect();
            let key_type = KeyType::of(row).unwrap_or(any_type);
            Self { command, dimension, key_type, anchor, is_place }
        };
        let mut probes = vec![draw(Dimension::Node, Anchor::Start)];
        if row.spec().command.arguments.contains("KEY") || probes[0].has_subscribers() {
            let anchors = [Anchor::Start, Anchor::End, Anchor::Beyond];
            probes.extend(anchors.map(|anchor| draw(Dimension::Value, anchor)));
            probes.extend([Anchor::Start, Anchor::End].map(|it| draw(Dimension::Neighbours, it)));
        }
        let like_first = |dimension| Self { dimension, ..probes[0].clone() };
        let others = [Dimension::LongElement, Dimension::OtherDatabases].map(like_first);
        probes.extend(others);
        let mut distinct = Vec::new();
        for probe in probes.into_iter().filter(Self::applies) {
            if !distinct.iter().any(|other| probe.repeats(other)) {
                distinct.push(probe);
            }
        }
        distinct
    }

    fn applies(&self) -> bool {
        match self.dimension {
            Dimension::Value => !self.command.keys.is_empty() && self.key_type != KeyType::Number,
            Dimension::Neighbours => {
                (0..self.command.keys.len()).any(|index| self.is_neighbour(index))
                    || self.has_consumers()
                    || self.has_subscribers()
            }
            Dimension::LongElement => {
                use KeyType::{Hash, List, Set, SortedSet};
                !self.command.keys.is_empty()
                    && matches!(self.key_type, List | Set | Hash | SortedSet)
            }
            Dimension::Node => true,
            Dimension::OtherDatabases => {
                self.command.keys.is_empty()
                    && self.has_category(Categories::KEYSPACE)
                    && !self.spoils_node()
            }
        }
    }

    fn repeats(&self, other: &Self) -> bool {
        let sent = |it: &Self| it.words(&it.keys(1), 1 << 10, 1);
        self.dimension == other.dimension && sent(self) == sent(other)
    }

    pub fn has_word(&self, word: &str) -> bool {
        self.command.words.iter().any(|it| it == word.as_bytes())
    }

    pub fn has_category(&self, category: Categories) -> bool {
        self.command.row.spec().command.categories.contain(category)
    }

    pub fn has_subscribers(&self) -> bool {
        self.has_category(Categories::PUBSUB)
    }

    fn has_consumers(&self) -> bool {
        self.has_category(Categories::STREAM) && !self.command.keys.is_empty()
    }

    pub fn may_write(&self) -> bool {
        self.command.row.spec().command.access_max > Access::Read
    }

    /// Whether later probes need a new node.
    pub fn spoils_node(&self) -> bool {
        ["FLUSHALL", "FLUSHDB", "SWAPDB", "SHUTDOWN", "MONITOR", "CLIENT|KILL", "CONFIG|SET"]
            .contains(&self.command.name())
    }

    /// Which of its keys receives the result.
    fn destination(&self) -> Option<usize> {
        let (name, keys) = (self.command.name(), self.command.row.spec().command.keys);
        if self.command.keys.len() < 2 || !self.may_write() {
            None
        } else if name.ends_with("STORE") || ["BITOP", "PFMERGE"].contains(&name) {
            Some(0)
        } else {
            (keys.last == 2 || keys.keyword == Some(Keyword::Store)).then_some(1)
        }
    }

    /// Whether the size of a key should not matter. An intersection depends on its smallest operand.
    fn is_neighbour(&self, index: usize) -> bool {
        let second_operand = 1 + usize::from(self.destination().is_some());
        self.destination() == Some(index)
            || self.command.name().contains("INTER") && index == second_operand
    }

    /// Its keys when its dimension has `scale` times the small size.
    pub fn keys(&self, scale: usize) -> Vec<Key> {
        let scale_if = |grows: bool| if grows { scale } else { 1 };
        let neighbours_grow = self.dimension == Dimension::Neighbours;
        let key = |index: usize| {
            let is_destination = self.destination() == Some(index);
            if is_destination && !neighbours_grow {
                return Key { name: "{t}destination".into(), content: None };
            }
            let grows =
                self.dimension == Dimension::Value || neighbours_grow && self.is_neighbour(index);
            let content = Content {
                key_type: self.key_type,
                scale: scale_if(grows),
                consumer_scale: scale_if(neighbours_grow && self.has_consumers()),
                element_scale: if self.dimension == Dimension::LongElement { scale } else { 0 },
            };
            let role = if is_destination { "d" } else { ["a", "b"][index % 2] };
            Key { name: content.name(role), content: Some(content) }
        };
        (0..self.command.keys.len()).map(key).collect()
    }

    /// The command on `keys`. A string has `string_bytes` now.
    pub fn words(&self, keys: &[Key], string_bytes: usize, scale: usize) -> Words {
        let elements = ELEMENTS * if self.dimension == Dimension::Value { scale } else { 1 };
        let mut keys = self.command.keys.iter().zip(keys).peekable();
        let words = self.command.words.iter().zip(&self.is_place).map(|(word, is_place)| {
            if let Some((_, key)) = keys.next_if(|(drawn, _)| drawn.as_bytes() == word.as_slice()) {
                key.name.clone().into_bytes()
            } else if !is_place {
                word.clone()
            } else if self.key_type == KeyType::String && word[0].is_ascii_digit() {
                self.offset(string_bytes).map_or(word.clone(), |it| it.to_string().into())
            } else {
                self.element(str::from_utf8(word).expect("a place is text"), elements).into()
            }
        });
        words.collect()
    }

    /// An offset into a string. `None` if the drawn one will do.
    fn offset(&self, string_bytes: usize) -> Option<usize> {
        let unit = if self.has_category(Categories::BITMAP) { 8 } else { 1 };
        match self.anchor {
            Anchor::Start => None,
            Anchor::End => Some(string_bytes.saturating_sub(ELEMENT_BYTES) * unit),
            Anchor::Beyond => Some(string_bytes * unit),
        }
    }

    /// Moves the number in a member, field, score or id to the anchor.
    fn element(&self, word: &str, elements: usize) -> String {
        let (prefix, rest) = word.split_at(word.find(char::is_numeric).expect("it has a number"));
        let (digits, suffix) = rest.split_at(rest.find(['x', '-', ']']).unwrap_or(rest.len()));
        let number: usize = digits.parse().expect("they are digits");
        let is_new_id = number > ELEMENTS;
        let shift = match self.anchor {
            Anchor::Start if !is_new_id => 0,
            Anchor::Start | Anchor::End => elements - ELEMENTS,
            Anchor::Beyond => elements,
        };
        format!("{prefix}{:0width$}{suffix}", number + shift, width = digits.len())
    }
}

impl fmt::Debug for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.keys(FACTOR);
        let words = self.words(&keys, ELEMENTS * ELEMENT_BYTES * FACTOR, FACTOR);
        let command = Command { words, ..self.command.clone() };
        write!(f, "{:?}, {:?}: {command:?}", self.dimension, self.anchor)
    }
}
