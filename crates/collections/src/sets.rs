//! Set commands (SADD, SMEMBERS, SPOP).

use crate::command_context::{CommandContext, Outcome, SYNTAX};
use crate::layout::{Layout, text};
use crate::long_reply::Shown;
use crate::memory::{Memory, NoMemory};
use crate::progress::Removal;
use crate::sequence::Growth;
use ringlane_types::ValueType;
use ringlane_types::call::integer;

impl<M: Memory> CommandContext<'_, '_, M> {
    /// Adds a member that the set lacks.
    fn add_member(&mut self, member: &[u8]) -> Outcome {
        let (set, thresholds) = (&mut self.collection.elements, &self.context.thresholds);
        let count = set.count() + 1;
        if count <= thresholds.intset_entries as usize
            && integer(member).is_some_and(|number| set.insert_integer(number))
        {
            return Ok(());
        }
        if matches!(set.layout(), Layout::Integer(_)) {
            return Ok(self.leave_integers(member)?);
        }
        if set.is_packed() && !thresholds.allow(ValueType::Set, count, member.len()) {
            set.spread(self.memory)?;
        }
        self.prepare(&[member])?;
        let (set, seed) = (&mut self.collection.elements, self.context.seed);
        let limits = self.context.thresholds.order_limits(ValueType::Set);
        let growth = Growth { count, limits, bytes: self.element.len() };
        set.prepare_growth(growth, seed, self.memory)?;
        Ok(set.insert_hashed(&self.element, seed, self.memory)?)
    }

    /// Converts an integer set to strings and adds `member`. Changes nothing on failure.
    fn leave_integers(&mut self, member: &[u8]) -> Result<(), NoMemory> {
        let (mut all, mut longest) = (Vec::new(), member.len());
        self.collection.elements.visit(0, self.memory, |element| {
            all.extend_from_slice(element);
            longest = longest.max(text(element).len());
            true
        });
        crate::layout::push_string(&mut all, member);
        let mut set = self.collection.elements.successor(Layout::Member);
        if !self.context.thresholds.allow(ValueType::Set, self.collection.count() + 1, longest) {
            set.spread(self.memory)?;
        }
        (Layout::Member.elements(&all))
            .try_for_each(|element| set.insert_hashed(element, self.context.seed, self.memory))
            .inspect_err(|_| set.clear(self.memory))?;
        self.collection.elements = set;
        Ok(())
    }

    /// SADD.
    pub(crate) fn add_members(&mut self) -> Outcome {
        self.check_arguments()?;
        let added = self.for_arguments(|run| {
            let (member, seed) = (run.argument()?, run.context.seed);
            if run.collection.elements.find(member, seed, run.memory).is_some() {
                return Ok(false);
            }
            run.add_member(member)?;
            run.has_changed = true;
            Ok(true)
        })?;
        self.reply.integer(added);
        Ok(())
    }

    /// SMEMBERS.
    pub(crate) fn members(&mut self) -> Outcome {
        self.reply.set(self.collection.count());
        self.list_elements(0..self.collection.count(), false, Shown::Text)
    }

    /// SPOP.
    pub(crate) fn pop_members(&mut self) -> Outcome {
        let Some(count) = self.wanted()? else {
            if let Some(index) = self.reply_any().filter(|_| self.may_remove_replied()) {
                self.collection.elements.remove_range(index, 1, self.memory);
                self.has_changed = true;
            }
            return Ok(());
        };
        if self.arguments.next().is_some() {
            return Err(SYNTAX);
        }
        self.draw_different(count)?;
        self.reply.set(self.progress.indexes.len());
        self.for_found(|run, index| run.reply_at(index, false))?;
        if self.may_remove_replied() { self.remove(Removal::Found) } else { Ok(()) }
    }
}
