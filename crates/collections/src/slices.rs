//! Runs commands on many elements in *slices* (bounded amounts of work), so that a long command can
//! pause while other clients are served.
//!
//! A command that uses up its slice is run again, on a collection that no other command has
//! touched. The command parses its options again, and its single loop resumes at the position in
//! [`SliceProgress`]. A command that removes elements first finds all of them and writes the reply;
//! after that, only the removal resumes.
//!
//! Rejected alternative: a state machine for each command, which would obscure what the command
//! does.

use std::ops::Range;

use crate::command_context::{CommandContext, Outcome, Refusal};
use crate::long_reply::{LongReply, Shown};
use crate::memory::Memory;
use crate::progress::{
    PASSED_BYTES, PAUSED, Pace, Removal, SINGLED_BYTES, SLICE_ELEMENTS, SliceProgress,
};
use crate::sequence::Reading;
use ringlane_types::ValueType;
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;

/// This many copied bytes cost one budget byte: copying is cheaper than searching.
const COPIED_BYTES: usize = 4;
/// Members of a sorted set that are removed together.
const RANKS_AT_ONCE: usize = 16;

/// A reply above this size is sent in parts, where that is possible.
const WHOLE_BYTES_MAX: usize = 256 << 10;
/// Approximate encoding overhead of one element in a reply.
const FRAME_BYTES: usize = 6;
/// Few names of fields are longer.
const NAME_BYTES: usize = 256;

impl<M: Memory> CommandContext<'_, '_, M> {
    /// Whether an earlier slice has checked the arguments and begun the reply.
    pub(crate) fn is_resumed(&self) -> bool {
        self.progress.is_paused()
    }

    /// Discards the reply bytes that a resumed command wrote again before reaching its loop.
    fn enter_loop(&mut self) {
        if let Some(bytes) = self.progress.paused_at {
            self.reply.0.truncate(bytes);
        }
    }

    /// Charges the slice for individually handled `elements` and `bytes`. True if it is used up.
    pub(crate) fn spend(&mut self, elements: usize, bytes: usize) -> bool {
        self.time_left =
            self.time_left.saturating_sub(elements * SINGLED_BYTES + bytes / COPIED_BYTES);
        self.time_left == 0 && self.context.pace == Pace::Sliced
    }

    /// At the pace `IfShort`, pauses if handling `elements` one by one would exceed a slice.
    pub(crate) fn expect(&self, elements: usize) -> Outcome {
        match self.context.pace {
            Pace::IfShort if elements > SLICE_ELEMENTS => Err(PAUSED),
            _ => Ok(()),
        }
    }

    /// Calls `take` until it has consumed all arguments. Returns how often it returned true.
    pub(crate) fn for_arguments(
        &mut self,
        mut take: impl FnMut(&mut Self) -> Result<bool, Refusal>,
    ) -> Result<i64, Refusal> {
        self.enter_loop();
        if self.is_resumed() {
            let all = self.arguments.0;
            self.arguments = Arguments(&all[all.len() - self.progress.position..]);
        }
        while !self.arguments.0.is_empty() && self.reply_fits() {
            let (asked, replied) = (self.arguments.0.len(), self.reply.0.len());
            self.progress.tally += usize::from(take(self)?);
            let left = self.arguments.0.len();
            let is_spent = self.spend(1, asked - left + self.reply.0.len() - replied);
            // A packed list needs a new item after each slice. Without memory for one, a push would stay half done.
            let may_pause =
                || self.collection.value_type() != ValueType::List || !self.collection.is_packed();
            if is_spent && left > 0 && may_pause() {
                self.progress.position = left;
                return Err(PAUSED);
            }
        }
        Ok(self.progress.tally as i64)
    }

    /// Runs `examine`, which changes nothing, and if it returns true, runs `change` on the same
    /// arguments with an empty reply. Each may pause.
    pub(crate) fn in_two_passes(
        &mut self,
        examine: impl FnOnce(&mut Self) -> Result<bool, Refusal>,
        change: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        if !self.progress.is_changing {
            let arguments = self.arguments;
            if !examine(self)? {
                return Ok(());
            }
            *self.progress = SliceProgress { is_changing: true, ..SliceProgress::default() };
            self.arguments = arguments;
            self.reply.0.clear();
        }
        change(self)
    }

    /// Calls `visit` for each of [`SliceProgress::indexes`].
    pub(crate) fn for_found(&mut self, mut visit: impl FnMut(&mut Self, usize)) -> Outcome {
        self.enter_loop();
        while let Some(&index) = self.progress.indexes.get(self.progress.position)
            && self.reply_fits()
        {
            let replied = self.reply.0.len();
            visit(self, index);
            self.progress.position += 1;
            if self.spend(1, self.reply.0.len() - replied) {
                return Err(PAUSED);
            }
        }
        Ok(())
    }

    /// Calls `look` with each element of a range and its index, while `look` returns true and the
    /// reply fits.
    pub(crate) fn for_range(
        &mut self,
        range: Range<usize>,
        is_reversed: bool,
        reading: Reading,
        mut look: impl FnMut(usize, &[u8], &mut DataWriter<'_>, &mut SliceProgress) -> bool,
    ) -> Outcome {
        self.enter_loop();
        if range.is_empty() {
            return Ok(());
        }
        let index = |done| if is_reversed { range.end - 1 - done } else { range.start + done };
        let Self { collection, memory, context, reply, progress, time_left, .. } = self;
        let (first, mut outcome) = (index(progress.position), Ok(()));
        let each = |element: &[u8]| {
            let goes_on = look(index(progress.position), element, reply, progress);
            progress.position += 1;
            if !goes_on || progress.position == range.len() || !context.fits(reply) {
                return false;
            }
            progress.searched += PASSED_BYTES + element.len();
            *time_left = time_left.saturating_sub(PASSED_BYTES + element.len() / COPIED_BYTES);
            outcome = context.check_searched(progress.searched).and(if *time_left == 0 {
                Err(PAUSED)
            } else {
                Ok(())
            });
            outcome.is_ok()
        };
        match is_reversed {
            true => collection.elements.visit_back(reading, first, &**memory, each),
            false => collection.elements.visit_for(reading, first, &**memory, each),
        }
        outcome
    }

    /// Replies with the elements of a range.
    pub(crate) fn reply_range(
        &mut self,
        range: Range<usize>,
        is_reversed: bool,
        visit: impl Fn(&mut DataWriter<'_>, &[u8]),
    ) -> Outcome {
        self.for_range(range, is_reversed, Reading::Whole, |_, element, reply, _| {
            visit(reply, element);
            true
        })
    }

    /// Replies with the elements of a range, after their count has been written. This must be the
    /// last step of a read.
    #[inline]
    pub(crate) fn list_elements(
        &mut self,
        range: Range<usize>,
        is_reversed: bool,
        shown: Shown,
    ) -> Outcome {
        let elements = &self.collection.elements;
        let (layout, may_be_long) = (elements.layout(), !elements.is_packed());
        let average = elements.bytes() / elements.count().max(1);
        let (reading, average) = match shown {
            Shown::Field { value: false, .. } => (Reading::Heads, average.min(NAME_BYTES)),
            _ => (Reading::Whole, average),
        };
        let is_long = may_be_long && range.len() * (average + FRAME_BYTES) > WHOLE_BYTES_MAX;
        if is_long && self.context.pace == Pace::IfShort {
            return Err(PAUSED);
        }
        if !is_long || !self.context.sends_parts {
            self.for_range(range.clone(), is_reversed, reading, |_, element, reply, _| {
                shown.write(reply, element);
                true
            })?;
            if self.reply_fits() || !may_be_long {
                return Ok(());
            }
        }
        if self.context.sends_parts {
            let line = self.reply.0.iter().position(|byte| *byte == b'\n');
            self.reply.0.truncate(line.expect("it begins with their number") + 1);
            self.progress.rest = Some(LongReply::new(range, is_reversed, shown, layout));
        }
        self.expect(usize::MAX)
    }

    /// Removes elements, as the last thing that a command does.
    pub(crate) fn remove(&mut self, mut removal: Removal) -> Outcome {
        self.expect(match &removal {
            Removal::Ranks(ranks) => ranks.len(),
            Removal::Found => self.progress.indexes.len(),
            Removal::Ends { .. } | Removal::Span(_) => 0,
        })?;
        loop {
            let (count, bytes) = (self.collection.count(), self.collection.bytes());
            let is_by_block = matches!(removal, Removal::Ends { .. } | Removal::Span(_));
            match &mut removal {
                Removal::Ranks(ranks) if ranks.start < ranks.end => {
                    let end = ranks.end;
                    ranks.end -= ranks.len().min(RANKS_AT_ONCE);
                    self.remove_ranks(ranks.end..end);
                }
                Removal::Span(span) if span.start < span.end => {
                    let list = &mut self.collection.elements;
                    let removed = list.count_in_block_from(span.start).min(span.len());
                    list.remove_range(span.start, removed, self.memory);
                    span.end -= removed;
                }
                Removal::Ranks(_) | Removal::Span(_) | Removal::Ends { front: 0, back: 0 } => {
                    return Ok(());
                }
                Removal::Ends { front, back } => {
                    let (list, is_back) = (&mut self.collection.elements, *back > 0);
                    let left = if is_back { back } else { front };
                    let removed = list.count_at_end(is_back).min(*left);
                    list.remove_range(
                        if is_back { count - removed } else { 0 },
                        removed,
                        self.memory,
                    );
                    *left -= removed;
                }
                Removal::Found => {
                    let Some(index) = self.progress.indexes.pop() else { return Ok(()) };
                    self.collection.elements.remove_range(index, 1, self.memory);
                }
            }
            self.has_changed = true;
            let freed = bytes.saturating_sub(self.collection.bytes());
            let (elements, freed) =
                if is_by_block { (1, 0) } else { (count - self.collection.count(), freed) };
            if self.spend(elements, freed) {
                self.progress.removal = Some(removal);
                return Err(PAUSED);
            }
        }
    }
}
