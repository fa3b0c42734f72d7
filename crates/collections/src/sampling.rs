//! Random sampling (SRANDMEMBER, HRANDFIELD, ZRANDMEMBER) and cursor scans (SSCAN, HSCAN, ZSCAN).

use std::collections::BTreeSet;

use crate::command_context::{
    CommandContext, NOT_AN_INTEGER, OUT_OF_RANGE, Outcome, SYNTAX, reply_text,
};
use crate::layout::{is_live, member, score, string, value};
use crate::memory::Memory;
use crate::scores::written;
use crate::sequence::{Reading, ScanStep};
use crate::{Collection, CollectionContext};
use ringlane_types::ValueType;
use ringlane_types::call::integer;
use ringlane_types::data::DataWriter;
use ringlane_types::glob::Pattern;
use ringlane_types::limit_errors;

/// Maximum elements per scan call, regardless of `COUNT`.
const SCANNED_MAX: usize = 2048;
/// The stored size of a score with a member of 64 bytes, the default limit of Redis' listpack.
const SHORT_RANKED_BYTES: usize = 73;
/// A cursor is a 32-bit position plus a signature of the seed, small enough to be exact in a double.
const POSITIONS: u64 = 1 << 32;
const CURSOR_SIGNATURES: u64 = 1 << 21;

impl<M: Memory> CommandContext<'_, '_, M> {
    /// SRANDMEMBER, HRANDFIELD, ZRANDMEMBER.
    pub(crate) fn sample(&mut self) -> Outcome {
        let members = self.collection.live_count(self.now, self.memory);
        let hides = members < self.collection.count();
        let Some(wanted) = self.arguments.next() else {
            if hides && members > 0 {
                if !self.is_resumed() {
                    self.progress.indexes = vec![self.random(members)];
                }
                return self.reply_live(false);
            } else if hides {
                self.reply.null();
                return Ok(());
            }
            self.reply_any();
            return Ok(());
        };
        let wanted = integer(wanted).ok_or(NOT_AN_INTEGER)?;
        let with_more = match (self.option().as_deref(), self.collection.value_type) {
            (None, _) => false,
            (Some(b"WITHVALUES"), ValueType::Hash)
            | (Some(b"WITHSCORES"), ValueType::SortedSet) => true,
            _ => return Err(SYNTAX),
        };
        if self.arguments.next().is_some() {
            return Err(SYNTAX);
        }
        if wanted == i64::MIN {
            return Err(OUT_OF_RANGE);
        }
        if wanted < -i64::MAX / 2 || with_more && wanted > i64::MAX / 2 {
            return Err("ERR value is out of range");
        }
        let count = wanted.unsigned_abs() as usize;
        if wanted >= 0 || members == 0 {
            self.draw_different(count)?;
        } else if !self.is_resumed() {
            self.context.check_count(count).and(self.expect(count))?;
            self.progress.indexes = (0..count).map(|_| self.random(members)).collect();
        }
        self.reply.list(self.progress.indexes.len());
        if hides {
            return self.reply_live(with_more);
        }
        self.for_found(|run, index| run.reply_at(index, with_more))
    }

    /// Replies with the sampled fields. Their indexes count only unexpired fields, so finding them
    /// takes a linear scan.
    fn reply_live(&mut self, with_more: bool) -> Outcome {
        let now = self.now;
        if !self.is_resumed() {
            self.progress.indexes.sort_unstable_by(|one, other| other.cmp(one));
        }
        let most = self.context.reply_bytes_max;
        let reading = reading_of(self.collection.value_type, with_more);
        self.for_range(0..self.collection.count(), false, reading, |_, element, reply, progress| {
            if is_live(element, now) {
                let live = progress.tally;
                while reply.0.len() <= most && progress.indexes.pop_if(|it| *it == live).is_some() {
                    visit(reply, ValueType::Hash, element, with_more);
                }
                progress.tally += 1;
            }
            !progress.indexes.is_empty()
        })
    }

    /// Replies with a random element, if there is one, and returns its index.
    pub(crate) fn reply_any(&mut self) -> Option<usize> {
        let index = (!self.is_empty()).then(|| self.random(self.collection.count()));
        match index {
            Some(index) => self.reply_at(index, false),
            None => self.reply.null(),
        }
        index
    }

    /// Samples `count` distinct elements, or all, in index order (Floyd's algorithm).
    pub(crate) fn draw_different(&mut self, count: usize) -> Outcome {
        let bound = self.collection.live_count(self.now, self.memory);
        let count = count.min(bound);
        self.context.check_count(count).and(self.expect(count))?;
        if self.is_resumed() {
            return Ok(());
        }
        let mut chosen = BTreeSet::new();
        for last in bound - count..bound {
            let drawn = self.random(last + 1);
            if !chosen.insert(drawn) {
                chosen.insert(last);
            }
        }
        self.progress.indexes = chosen.into_iter().collect();
        Ok(())
    }

    /// Replies with an element and, if `with_more` is set, its value or score.
    pub(crate) fn reply_at(&mut self, index: usize, with_more: bool) {
        let (reply, value_type) = (&mut self.reply, self.collection.value_type);
        self.collection.elements.visit_for(
            reading_of(value_type, with_more),
            index,
            self.memory,
            |element| {
                visit(reply, value_type, element, with_more);
                false
            },
        );
    }

    fn scan_options(&mut self) -> Result<ScanOptions, &'static str> {
        let value_type = self.collection.value_type;
        let with_more = value_type != ValueType::Set;
        let mut options = ScanOptions { pattern: None, count: 10, with_more };
        while let Some(option) = self.option() {
            match &option[..] {
                b"COUNT" if self.arguments.0.is_empty() => return Err(SYNTAX),
                b"MATCH" => {
                    let pattern = Pattern::new(self.argument()?);
                    options.pattern = Some(pattern.ok_or(limit_errors::COMPLEX_PATTERN)?);
                }
                b"COUNT" => {
                    options.count =
                        usize::try_from(self.integer()?).ok().filter(|n| *n > 0).ok_or(SYNTAX)?;
                }
                b"NOVALUES" if value_type == ValueType::Hash => options.with_more = false,
                b"NOSCORES" if value_type == ValueType::SortedSet => options.with_more = false,
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// HSCAN, SSCAN, ZSCAN.
    pub(crate) fn scan(&mut self) -> Outcome {
        let cursor = std::str::from_utf8(self.argument()?).ok().and_then(|text| text.parse().ok());
        let cursor: u64 = cursor.ok_or("ERR invalid cursor")?;
        // The cursor of a process that hashes differently means nothing here, so the scan begins again.
        let signature = match self.context.scan_tag {
            0 => crate::sequence::hash(b"", self.context.seed) % CURSOR_SIGNATURES * POSITIONS,
            tag => u64::from(tag) * POSITIONS,
        };
        let cursor = cursor.checked_sub(signature).and_then(|it| it.try_into().ok()).unwrap_or(0);
        let value_type = self.collection.value_type;
        let ScanOptions { pattern, count, with_more } = self.scan_options()?;
        let (mut found, mut shown) = (Vec::new(), 0);
        let mut reply = DataWriter(&mut found);
        let mut visit = |name: &[u8], more: &mut dyn FnMut(&mut DataWriter<'_>)| {
            if pattern.as_ref().is_none_or(|pattern| pattern.matches(name)) {
                reply.bytes(name);
                shown += 1;
                if with_more {
                    more(&mut reply);
                    shown += 1;
                }
            }
        };
        let Self { collection, memory, context, now, .. } = self;
        // Short elements grow when encoded in a reply, and the last block may be large.
        let bytes_max = context.reply_bytes_max / 16;
        let step = ScanStep { count: count.min(SCANNED_MAX), bytes_max, seed: context.seed };
        let is_ranking = value_type == ValueType::SortedSet;
        let next = if is_ranking && is_scanned_whole(collection, context, bytes_max) {
            collection.elements.visit(0, *memory, |element| {
                visit(member(element), &mut |reply| {
                    reply.bytes(written(score(element)).as_bytes())
                });
                true
            });
            0
        } else if is_ranking && collection.has_abbreviations() {
            collection.scan_abbreviated(cursor, step, *memory, |name, score| {
                visit(name, &mut |reply| reply.bytes(written(score).as_bytes()));
            })
        } else {
            let elements = if is_ranking { &collection.scores } else { &collection.elements };
            elements.scan(reading_of(value_type, with_more), cursor, step, *memory, |element| {
                if value_type == ValueType::Hash && !is_live(element, *now) {
                    return;
                }
                let (start, end) = string(element);
                visit(&element[start..end], &mut |reply| {
                    if is_ranking {
                        reply.bytes(written(score(&element[end..])).as_bytes());
                    } else {
                        reply.bytes(value(element));
                    }
                });
            })
        };
        let next = if next == 0 { 0 } else { u64::from(next) + signature };
        self.reply.list(2);
        self.reply.bytes(itoa::Buffer::new().format(next).as_bytes());
        self.reply.list(shown);
        self.reply.0.extend_from_slice(&found);
        Ok(())
    }
}

/// What follows the cursor of HSCAN, SSCAN or ZSCAN.
struct ScanOptions {
    pattern: Option<Pattern>,
    count: usize,
    /// Whether values or scores are shown.
    with_more: bool,
}

/// Whether ZSCAN returns all of a sorted set, in the order of its scores, as for Redis' listpack.
fn is_scanned_whole(set: &Collection, context: &CollectionContext, bytes_max: usize) -> bool {
    let ranked = &set.elements;
    !set.has_name_index()
        || ranked.count() <= context.thresholds.zset_entries as usize
            && ranked.bytes() <= bytes_max.min(ranked.count() * SHORT_RANKED_BYTES)
}

/// What is read of an element that is shown with or without its value.
fn reading_of(value_type: ValueType, with_more: bool) -> Reading {
    if value_type == ValueType::Hash && !with_more { Reading::Heads } else { Reading::Whole }
}

fn visit(reply: &mut DataWriter<'_>, value_type: ValueType, element: &[u8], with_more: bool) {
    if with_more {
        reply.list(2);
    }
    if value_type == ValueType::SortedSet {
        reply.bytes(member(element));
        if with_more {
            reply.double(&written(score(element)));
        }
    } else {
        reply_text(reply, element);
        if with_more {
            reply.bytes(value(element));
        }
    }
}
