//! The commands that search and change arrays.

use super::{Call, OUT_OF_BOUNDS, Outcome, SYNTAX};
use crate::document::{Kind, Node};
use crate::{Refusal, Rows, canonical};

/// Resolves an index that counts from the end if it is negative.
fn from_start(index: i64, count: usize) -> i64 {
    if index < 0 { index + count as i64 } else { index }
}

/// Like [`from_start`], and limited to `max`.
fn clamped(index: i64, count: usize, max: usize) -> usize {
    from_start(index, count).clamp(0, max as i64) as usize
}

impl<R: Rows + ?Sized> Call<'_, R> {
    /// JSON.ARRINSERT if the command `has_index`, and otherwise JSON.ARRAPPEND.
    pub(super) fn insert_elements(&mut self, has_index: bool) -> Outcome {
        let path = self.path()?;
        let index = has_index.then(|| self.integer()).transpose()?;
        let values = self.arguments.map(canonical::parse).collect::<Result<Vec<_>, _>>()?;
        values.first().ok_or(SYNTAX)?;
        let document = self.existing()?;
        self.edit_each(&path, Kind::Array, |array, editor, reply| {
            let count = document.count(array)?;
            let index = index.map_or(count as i64, |it| from_start(it, count));
            let index = usize::try_from(index).ok().filter(|it| *it <= count);
            reply.integer((count + values.len()) as i64);
            editor.insert(array, index.ok_or(OUT_OF_BOUNDS)?, &values)
        })
    }

    /// JSON.ARRPOP.
    pub(super) fn pop(&mut self) -> Outcome {
        let path = self.optional_path()?;
        let index = self.optional_integer()?.unwrap_or(-1);
        self.end()?;
        let document = self.existing()?;
        let bytes_max = self.limits.reply_bytes_max;
        self.edit_each(&path, Kind::Array, |array, editor, reply| {
            let count = document.count(array)?;
            let index = clamped(index, count, count.saturating_sub(1));
            let Some(element) = document.element(array, index as i64)? else {
                reply.null();
                return Ok(());
            };
            let mut text = Vec::new();
            document.write(&element, bytes_max, &mut text)?;
            reply.bytes(&text);
            editor.remove(&element)
        })
    }

    /// JSON.ARRTRIM.
    pub(super) fn trim(&mut self) -> Outcome {
        let path = self.path()?;
        let first = self.integer()?;
        let last = self.integer()?;
        self.end()?;
        let document = self.existing()?;
        self.edit_each(&path, Kind::Array, |array, editor, reply| {
            let count = document.count(array)?;
            let start = clamped(first, count, count);
            let end = (clamped(last, count, count) + 1).clamp(start, count);
            reply.integer((end - start) as i64);
            [0..start, end..count].into_iter().try_for_each(|range| {
                document.visit_elements(array, range, |it| editor.remove(&it).map(|()| true))
            })
        })
    }

    /// JSON.ARRINDEX. An integer does not equal a float here, as in RedisJSON.
    pub(super) fn find_element(&mut self) -> Result<(), Refusal> {
        let path = self.path()?;
        let sought = self.value()?;
        let start = self.optional_integer()?.unwrap_or(0);
        let end = self.optional_integer()?.filter(|it| *it != 0).unwrap_or(i64::MAX);
        self.end()?;
        let document = self.existing()?;
        let sought = Node::of_text(&sought.text);
        self.read_each(&path, Some(Kind::Array), |array, reply| {
            let count = document.count(array)?;
            let range = clamped(start, count, count)..clamped(end, count, count);
            let mut indexes = range.clone();
            let mut found = None;
            document.visit_elements(array, range, |element| {
                let is_equal = document.are_equal(&element, &sought, |one, other| one == other)?;
                found = indexes.next().filter(|_| is_equal);
                Ok(!is_equal)
            })?;
            reply.integer(found.map_or(-1, |it| it as i64));
            Ok(())
        })
    }
}
