//! Limits on the work of a collection command that cannot pause and resume, or whose reply is built
//! in one piece.
//!
//! All limits are derived from the maximum item size, on which the memory accounting of connections
//! is based. A command that would exceed a limit is rejected before it changes anything.

use crate::CollectionContext;
use crate::command_context::{CommandContext, Outcome, Refusal};
use crate::memory::Memory;
use crate::progress::SINGLED_BYTES;
use ringlane_types::limit_errors;

pub(crate) const LONG_REPLY: Refusal = limit_errors::LONG_REPLY;
const MANY_ELEMENTS: Refusal = limit_errors::MANY_ELEMENTS;

impl CollectionContext {
    /// Bytes that a command may go through.
    fn budget_bytes(&self) -> usize {
        8 * self.reply_bytes_max.max(1 << 20)
    }

    /// Refuses to remove this many elements, or blocks, without slices.
    pub(crate) fn check_removed(&self, count: usize) -> Outcome {
        if self.is_bounded { self.check_count(count) } else { Ok(()) }
    }

    /// Refuses to draw this many elements.
    pub(crate) fn check_count(&self, count: usize) -> Outcome {
        if count > self.budget_bytes() / SINGLED_BYTES { Err(MANY_ELEMENTS) } else { Ok(()) }
    }

    /// Refuses to search on after this many bytes.
    pub(crate) fn check_searched(&self, bytes: usize) -> Outcome {
        if self.is_bounded && bytes > self.budget_bytes() { Err(MANY_ELEMENTS) } else { Ok(()) }
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    /// Whether the reply is still within the maximum reply size.
    pub(crate) fn reply_fits(&self) -> bool {
        self.context.fits(&self.reply)
    }

    /// Whether the elements in the reply may be removed: only if the client can take the reply now.
    pub(crate) fn may_remove_replied(&self) -> bool {
        self.reply_fits() && self.reply.0.len() <= self.reply_limit
    }

    /// Refuses a command that would store some elements and then find one too long.
    pub(crate) fn check_arguments(&self) -> Outcome {
        if self.is_resumed() {
            return Ok(());
        }
        // Together they are usually short enough.
        self.check(self.arguments.0)
            .or_else(|_| { self.arguments }.try_for_each(|it| self.check(it)))
    }
}
