//! Commands on sets.

use crate::memory::Memory;
use crate::run::{Outcome, Run, answer_text};

impl<M: Memory> Run<'_, '_, M> {
    /// SADD.
    pub(crate) fn add_members(&mut self) -> Outcome {
        self.check_arguments()?;
        let (mut added, seed) = (0, self.context.seed);
        while let Some(member) = self.arguments.next() {
            if self.collection.elements.find(member, seed, self.memory).is_some() {
                continue;
            }
            self.prepare(&[member])?;
            self.collection.elements.insert_hashed(&self.element, seed, self.memory)?;
            self.has_changed = true;
            added += 1;
        }
        self.answer.integer(added);
        Ok(())
    }

    /// SMISMEMBER.
    pub(crate) fn have_members(&mut self) -> Outcome {
        self.answer.list(self.arguments.count());
        while self.arguments.clone().next().is_some() {
            self.has_member()?;
        }
        Ok(())
    }

    /// SMEMBERS.
    pub(crate) fn members(&mut self) -> Outcome {
        self.answer.set(self.collection.count());
        let answer = &mut self.answer;
        self.collection.elements.visit(0, self.memory, |element| {
            answer_text(answer, element);
            self.context.fits(answer)
        });
        Ok(())
    }

    /// SPOP.
    pub(crate) fn pop_members(&mut self) -> Outcome {
        let members = self.collection.count();
        let chosen: &[usize] = match self.wanted()? {
            Some(count) => {
                let many = self.different(members, count)?;
                self.answer.set(many.len());
                &{ many }
            }
            None if members == 0 => {
                self.answer.null();
                &[]
            }
            None => &[self.random(members)],
        };
        self.show_each(chosen, false);
        if self.may_remove_answered() {
            for index in chosen.iter().rev() {
                self.collection.elements.remove_range(*index, 1, self.memory);
                self.has_changed = true;
            }
        }
        Ok(())
    }
}
