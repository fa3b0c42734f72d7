//! Increments and decrements decimal values: memcached's `incr`, `decr` and `ma`.

use crate::Shard;
use crate::items::linking::{Content, Put};
use crate::keyspace::keyspace;
use ringlane_memory::item::{self, BINARY_KEY, FETCHED, Head, STALE, WON};
use ringlane_types::ValueType;
use ringlane_types::request::{Arithmetic, Number, Request, Response, Value};
use ringlane_types::time::{Deadline, Instant};

impl Shard {
    pub(crate) fn arithmetic(
        &mut self,
        request: &Request<'_>,
        arithmetic: &Arithmetic,
        now: Instant,
    ) -> Response<'_> {
        self.items.begin_change();
        if !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self)) {
            return Response::OutOfMemory;
        }
        let Ok((entry, head)) = self.find_settled(request, now) else {
            return match arithmetic.create {
                Some((value, deadline)) => self.create(request, arithmetic, value, deadline, now),
                None => self.miss_number(arithmetic),
            };
        };
        if self.items.type_of(&head) != ValueType::String {
            return Response::WrongType;
        }
        let Value::Whole(text) = self.items.value_of(&head) else { return Response::NonNumeric };
        if text.is_empty() {
            return Response::NonNumeric;
        }
        let text_bytes = text.len();
        let number = parse_number(text);
        if arithmetic.compare.is_some_and(|cas| cas != 0 && cas != head.version) {
            return Response::Exists;
        }
        let Some(number) = number else { return Response::NonNumeric };
        let number = self.computed(&head, number, arithmetic);
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(number).as_bytes();
        let deadline_before = self.items.deadline_of(&head);
        let version = self.versions.cas_or_next(arithmetic.cas);

        let mut at = head;
        if digits.len() == text_bytes && !self.items.is_pinned(head.item) {
            self.overwrite_number(&head, digits, version, now);
        } else {
            // A longer number needs a new item. A shorter one is not padded with blanks, as
            // memcached may do, because Redis clients could not parse it. An item being sent moves.
            let grows = digits.len() > text_bytes;
            let kept = if grows { BINARY_KEY } else { BINARY_KEY | FETCHED | STALE | WON };
            let put = Put {
                database: request.database(),
                flags: head.flags(self.items.memory()),
                deadline: deadline_before,
                marks: head.marks & kept,
                version,
                content: Content::Bytes(digits),
            };
            match self.put_over(request, Some((entry, head)), &put, false, now) {
                Some(grown) => at = grown,
                None => return Response::OutOfMemory,
            }
        }
        let gone = arithmetic.touch.filter(|touch| touch.is_past(now));
        let mut deadline = gone.unwrap_or(deadline_before);
        if let (Some(touch), None) = (arithmetic.touch, gone) {
            at = Head::read(self.items.memory(), at.item);
            at = self.allocator.set_deadline(request.hash, &at, touch, now, &mut keyspace!(self));
            deadline = self.items.deadline_of(&at);
        }
        at = Head::read(self.items.memory(), at.item);
        if gone.is_some() {
            self.send_to_limbo(request.hash, &at, now);
        }
        self.items.end_change();
        Response::Number(Number {
            value: number,
            key: at.key(self.items.memory()),
            cas: version,
            deadline,
            deadline_before,
            created: false,
            binary_key: at.has(BINARY_KEY),
        })
    }

    fn miss_number(&mut self, arithmetic: &Arithmetic) -> Response<'static> {
        match arithmetic.decrement {
            true => self.counters.decr_misses += 1,
            false => self.counters.incr_misses += 1,
        }
        Response::NotFound
    }

    /// Computes the new number and counts the hit.
    #[inline]
    fn computed(&mut self, head: &Head, number: u64, arithmetic: &Arithmetic) -> u64 {
        let class = self.items.slab().class_of(head.item);
        if arithmetic.decrement {
            self.counters.decr_hits += 1;
            self.items.class_mut(class).decr_hits += 1;
            number.saturating_sub(arithmetic.delta)
        } else {
            self.counters.incr_hits += 1;
            self.items.class_mut(class).incr_hits += 1;
            number.wrapping_add(arithmetic.delta)
        }
    }

    /// Overwrites a value of the same length with `digits`.
    #[inline]
    fn overwrite_number(&mut self, head: &Head, digits: &[u8], version: u64, now: Instant) {
        let start = head.value_offset(self.items.memory());
        let accessed = self.allocator.access_time_used(head, now, &self.items);
        let memory = self.items.memory_mut();
        memory[start..start + digits.len()].copy_from_slice(digits);
        item::set_version(memory, head.item, version);
        item::set_accessed(memory, head.item, accessed);
    }

    /// Stores the initial value under a missing key.
    fn create(
        &mut self,
        request: &Request<'_>,
        arithmetic: &Arithmetic,
        value: u64,
        deadline: Deadline,
        now: Instant,
    ) -> Response<'_> {
        let gone = deadline.is_past(now);
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(value).as_bytes();
        if !self.items.fits(request.key.len(), digits.len() as u64) {
            return Response::NotCreated;
        }
        let version = self.versions.first_cas(arithmetic.cas);
        let put = Put {
            database: request.database(),
            flags: 0,
            deadline: if gone { Deadline::NEVER } else { deadline },
            marks: if arithmetic.binary_key { BINARY_KEY } else { 0 },
            version,
            content: Content::Bytes(digits),
        };
        let Some(head) = self.put_over(request, None, &put, true, now) else {
            return Response::OutOfMemory;
        };
        let head = Head::read(self.items.memory(), head.item);
        let mut stored = self.items.deadline_of(&head);
        if gone {
            self.send_to_limbo(request.hash, &head, now);
            stored = deadline;
        }
        self.items.end_change();
        Response::Number(Number {
            value,
            key: head.key(self.items.memory()),
            cas: version,
            deadline: stored,
            deadline_before: Deadline::NEVER,
            created: true,
            binary_key: arithmetic.binary_key,
        })
    }
}

/// The leading number of `text` as parsed by C's `strtoull` and memcached: optional white space, an
/// optional `+`, digits, then white space or the end; within 64 bits.
fn parse_number(text: &[u8]) -> Option<u64> {
    const fn is_blank(byte: u8) -> bool {
        matches!(byte, b' ' | b'\t'..=b'\r')
    }
    let start = text.iter().position(|&byte| !is_blank(byte))?;
    let text = &text[start..];
    let text = text.strip_prefix(b"+").unwrap_or(text);
    let end = text.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(text.len());
    if end == 0 || text.get(end).is_some_and(|&byte| !is_blank(byte)) {
        return None;
    }
    text[..end]
        .iter()
        .try_fold(0u64, |number, &digit| number.checked_mul(10)?.checked_add((digit - b'0') as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_means_blanks_plus_digits_then_blank_or_end() {
        for (text, number) in [
            ("0", Some(0)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("  +12", Some(12)),
            ("7  ", Some(7)),
            ("7 x", Some(7)),
            ("00000000000000000000000012", Some(12)),
            ("-10", None),
            ("10x", None),
            ("", None),
            (" ", None),
            ("+", None),
            ("++1", None),
        ] {
            assert_eq!(parse_number(text.as_bytes()), number, "{text:?}");
        }
    }
}
