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
    /// Maximum bytes that a command may scan.
    fn budget_bytes(&self) -> usize {
        8 * self.reply_bytes_max.max(1 << 20)
    }

    /// Fails if `count` elements or blocks are too many to remove without slices.
    pub(crate) fn check_removed(&self, count: usize) -> Outcome {
        if self.is_bounded { self.check_count(count) } else { Ok(()) }
    }

    /// Fails if `count` elements are too many for one command.
    pub(crate) fn check_count(&self, count: usize) -> Outcome {
        if count > self.budget_bytes() / SINGLED_BYTES { Err(MANY_ELEMENTS) } else { Ok(()) }
    }

    /// Fails if a command without slices has scanned too many bytes.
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

    /// Rejects an oversized argument up front, so that the command does not fail halfway.
    pub(crate) fn check_arguments(&self) -> Outcome {
        if self.is_resumed() {
            return Ok(());
        }
        // Fast path: all arguments together are usually within the limit.
        self.check(self.arguments.0)
            .or_else(|_| { self.arguments }.try_for_each(|it| self.check(it)))
    }
}
