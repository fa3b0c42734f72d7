//! Validates the encoding of a small (packed) collection received from another node.

use ringlane_types::{PackedForm, ValueType};

use crate::layout::{
    COUNT_BYTES, DEADLINE_BYTES, Layout, SCORE_BYTES, compare, is_timed, listed_before, member,
    score, string, text,
};
use crate::sequence::fixed_width::Even;
use crate::sequence::{are_integers, narrow_scores};
use crate::{Collection, layout_of};

/// Maximum size of a string's length prefix, or of a list element's length suffix.
const LENGTH_BYTES_MAX: usize = 5;

impl Collection {
    /// Whether `packed` consists of whole elements of this type, as many as its header says and at
    /// least one. If a secondary index may be built, names must be unique and scores in order.
    pub fn is_sound(value_type: ValueType, packed: &[u8]) -> bool {
        if value_type == ValueType::String || packed.len() <= COUNT_BYTES {
            return false;
        }
        let (layout, mut rest, mut count) = (layout_of(value_type), &packed[COUNT_BYTES..], 0);
        let Some((form, reported)) = PackedForm::of(packed) else { return false };
        match form {
            PackedForm::Even if layout == Layout::Ranked => {
                let mut plain = Vec::new();
                return narrow_scores::expand(packed, &mut plain).is_some()
                    && Self::is_sound(value_type, &plain);
            }
            PackedForm::Even => {
                return Even::of(packed).is_some_and(|it| it.is_sound(layout, packed));
            }
            PackedForm::Integers(width) => {
                return value_type == ValueType::Set && are_integers(rest, width.into(), reported);
            }
            PackedForm::Timed if layout != Layout::Field => return false,
            _ if packed.len() > layout.packed_bytes_max(false) => return false,
            _ => {}
        }
        let (mut names, mut last) = (Vec::new(), None);
        while let Some(bytes) = checked_element(layout, rest) {
            if layout == Layout::Ranked {
                let ranked = (score(rest), member(rest));
                if ranked.0.is_nan() || last.is_some_and(|last| compare(last, ranked).is_ge()) {
                    return false;
                }
                last = Some(ranked);
                names.push(ranked.1);
            } else if form == PackedForm::Timed {
                names.push(text(rest));
            }
            // A value with a deadline must be long enough to hold it, and requires the timed form.
            let value = (layout == Layout::Field).then(|| &rest[string(rest).1..]);
            if value.is_some_and(|it| {
                is_timed(it) && (text(it).len() < DEADLINE_BYTES || form != PackedForm::Timed)
            }) {
                return false;
            }
            (rest, count) = (&rest[bytes..], count + 1);
        }
        names.sort_unstable();
        rest.is_empty() && count == reported && names.is_sorted_by(|one, next| one < next)
    }
}

/// Length of the element with which `bytes` begin, if all of it is there.
fn checked_element(layout: Layout, bytes: &[u8]) -> Option<usize> {
    match layout {
        Layout::Member => string_end(bytes, 0),
        Layout::Field => string_end(bytes, string_end(bytes, 0)?),
        Layout::Ranked => string_end(bytes, SCORE_BYTES),
        Layout::Scored | Layout::Integer(_) => None,
        Layout::Listed => {
            let string_bytes = string_end(bytes, 0)?;
            let end = layout.element_bytes(bytes);
            let is_repeated = match *bytes.get(string_bytes..end)? {
                [length] => usize::from(length) == string_bytes,
                [a, b, c, d, 0xfe] => u32::from_le_bytes([a, b, c, d]) as usize == string_bytes,
                _ => false,
            };
            debug_assert!(!is_repeated || listed_before(bytes, end) == 0);
            is_repeated.then_some(end)
        }
    }
}

/// Returns the end of the string that begins at `start`, if the string is complete.
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let rest = bytes.get(start..).filter(|rest| !rest.is_empty())?;
    let mut length = [0; LENGTH_BYTES_MAX];
    length.iter_mut().zip(rest).for_each(|(to, byte)| *to = *byte);
    Some(start + string(&length).1).filter(|end| *end <= bytes.len())
}
