//! Commands on sets.

use crate::memory::Memory;
use crate::progress::Removal;
use crate::run::{Outcome, Run, answer_text};

impl<M: Memory> Run<'_, '_, M> {
    /// SADD.
    pub(crate) fn add_members(&mut self) -> Outcome {
        self.check_arguments()?;
        let added = self.for_arguments(|run| {
            let (member, seed) = (run.argument()?, run.context.seed);
            if run.collection.elements.find(member, seed, run.memory).is_some() {
                return Ok(false);
            }
            run.prepare(&[member])?;
            run.collection.elements.insert_hashed(&run.element, seed, run.memory)?;
            run.has_changed = true;
            Ok(true)
        })?;
        self.answer.integer(added);
        Ok(())
    }

    /// SMEMBERS.
    pub(crate) fn members(&mut self) -> Outcome {
        self.answer.set(self.collection.count());
        self.show_range(0..self.collection.count(), false, answer_text)
    }

    /// SPOP.
    pub(crate) fn pop_members(&mut self) -> Outcome {
        let Some(count) = self.wanted()? else {
            if let Some(index) = self.show_any().filter(|_| self.may_remove_answered()) {
                self.collection.elements.remove_range(index, 1, self.memory);
                self.has_changed = true;
            }
            return Ok(());
        };
        self.draw_different(count)?;
        self.answer.set(self.progress.indexes.len());
        self.for_found(|run, index| run.show_at(index, false))?;
        if self.may_remove_answered() { self.remove(Removal::Found) } else { Ok(()) }
    }
}
