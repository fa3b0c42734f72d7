//! Client flags, which apply to all requests of a connection: CLIENT REPLY, CLIENT NO-TOUCH and
//! READONLY.
//!
//! The flags control whether requests get replies, whether they count as accesses to items, and
//! whether a single replica may serve reads. CLIENT TRACKING is in `tracking`.
//!
//! Few clients set any flag, so most requests only test one bit and skip this module.

use super::backup::SyncPurpose;
use super::tracking::Tracked;
use super::{Facts, RespDecoder};
use crate::resp::options::{Refusal, is_on};
use crate::resp::{RespCommand, TransactionCommand};
use crate::{Context, ReplyContext, ReplyForm, Step};
use ringlane_types::request::{Operation, Request};
use ringlane_types::wire::{CodecError, Reader};

/// The flags that a client has set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientFlags {
    replies: ReplyMode,
    /// NO-TOUCH: the client's reads do not count as accesses.
    leaves_no_trace: bool,
    /// Any single replica may serve the client's reads.
    is_relaxed: bool,
    /// The client's tracking state.
    tracked: Tracked,
    /// What REPLCONF has revealed.
    sync_purpose: SyncPurpose,
}

/// Which commands get a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplyMode {
    #[default]
    All,
    /// All but the next one.
    NotNext,
    None,
}

impl RespDecoder {
    /// `CLIENT REPLY ON|OFF|SKIP`. Returns whether this command gets a reply.
    pub(super) fn choose_replies(&mut self, word: &[u8]) -> Result<bool, Refusal> {
        let is_skip = word.eq_ignore_ascii_case(b"SKIP");
        let replies = match is_skip || is_on(word)? {
            _ if is_skip && self.client_flags().replies == ReplyMode::None => ReplyMode::None,
            _ if is_skip => ReplyMode::NotNext,
            true => ReplyMode::All,
            false => ReplyMode::None,
        };
        self.set_client_flags(ClientFlags { replies, ..self.client_flags() });
        Ok(replies == ReplyMode::All)
    }

    /// `CLIENT NO-TOUCH ON|OFF`
    pub(super) fn choose_traces(&mut self, word: &[u8]) -> Result<(), Refusal> {
        self.set_client_flags(ClientFlags { leaves_no_trace: is_on(word)?, ..self.client_flags() });
        Ok(())
    }

    /// `READONLY` or `READWRITE`
    pub(super) fn choose_consistency(&mut self, is_relaxed: bool) {
        self.set_client_flags(ClientFlags { is_relaxed, ..self.client_flags() });
    }

    /// Returns the client's tracking state.
    pub(super) fn tracked(&self) -> Tracked {
        self.client_flags().tracked
    }

    /// Sets the client's tracking state.
    pub(super) fn set_tracked(&mut self, tracked: Tracked) {
        self.set_client_flags(ClientFlags { tracked, ..self.client_flags() });
    }

    /// Returns what the client wants of SYNC.
    pub(super) fn sync_purpose(&self) -> SyncPurpose {
        self.client_flags().sync_purpose
    }

    /// Sets what the client wants of SYNC.
    pub(super) fn set_sync_purpose(&mut self, sync_purpose: SyncPurpose) {
        self.set_client_flags(ClientFlags { sync_purpose, ..self.client_flags() });
    }

    /// Whether the client has this flag of CLIENT LIST, as far as its commands have set it.
    pub fn has_flag(&self, flag: u8) -> bool {
        match flag {
            b'O' => self.is_monitor(),
            b'x' => self.collected_count().is_some(),
            b't' => self.is_tracking(),
            b'R' => self.is_redirect_broken(),
            b'B' => self.is_broadcast(),
            b'r' => self.client_flags().is_relaxed,
            b'e' => self.about.as_ref().is_some_and(|about| about.is_no_evict),
            b'T' => self.client_flags().leaves_no_trace,
            _ => false,
        }
    }

    /// Whether the client has sent `CLIENT CAPA REDIRECT`.
    pub fn can_redirect(&self) -> bool {
        self.about.as_ref().is_some_and(|about| about.can_redirect)
    }

    fn client_flags(&self) -> ClientFlags {
        self.about.as_ref().map_or(ClientFlags::default(), |about| about.client_flags)
    }

    fn set_client_flags(&mut self, client_flags: ClientFlags) {
        self.facts.set(Facts::CLIENT_FLAGS, client_flags != ClientFlags::default());
        self.about.get_or_insert_default().client_flags = client_flags;
    }

    pub(super) fn write_client_flags(&self, out: &mut Vec<u8>) {
        let ClientFlags { replies, leaves_no_trace, is_relaxed, tracked, sync_purpose } =
            self.client_flags();
        let reads = u8::from(is_relaxed) | (sync_purpose as u8) << 1;
        out.extend([replies as u8, leaves_no_trace.into(), reads]);
        tracked.write(out);
    }

    pub(super) fn read_client_flags(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        let modes = [ReplyMode::All, ReplyMode::NotNext, ReplyMode::None];
        let [replies, leaves_no_trace, reads] = reader.array()?;
        let flags = ClientFlags {
            replies: *modes.get(usize::from(replies)).ok_or(CodecError::Unknown)?,
            leaves_no_trace: leaves_no_trace != 0,
            is_relaxed: reads & 1 != 0,
            sync_purpose: *SyncPurpose::ALL
                .get(usize::from(reads >> 1))
                .ok_or(CodecError::Unknown)?,
            tracked: Tracked::read(reader)?,
        };
        if flags != self.client_flags() {
            self.set_client_flags(flags);
        }
        Ok(())
    }

    /// Whether the client has sent READONLY.
    pub(super) fn reads_one_replica(&self) -> bool {
        self.client_flags().is_relaxed
    }

    /// Takes the next step of a client that has set flags.
    #[cold]
    pub(super) fn next_with_flags<'b>(
        &mut self,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        let mut step = self.next_usual(input, context);
        let ClientFlags { replies, leaves_no_trace, is_relaxed, .. } = self.client_flags();
        if is_relaxed
            && let Some(ReplyContext { form: ReplyForm::Resp(form), .. }) = of_read(&mut step)
        {
            *form = form.relaxed();
        }
        if leaves_no_trace
            && self.command != Some(RespCommand::Touch)
            && let Step::Request { request: Request { operation: Operation::Get(get), .. }, .. } =
                &mut step
        {
            get.no_use = true;
        }
        if matches!(step, Step::Incomplete) {
            return step;
        }
        self.mark_tracked(&mut step);
        if replies == ReplyMode::All {
            return step;
        }
        let is_over = self.keys.is_none() && self.command != Some(RespCommand::ClientReply);
        if replies == ReplyMode::NotNext && is_over {
            self.set_client_flags(ClientFlags { replies: ReplyMode::All, ..self.client_flags() });
        }
        step.without_reply()
    }
}

/// The reply context of a step, if the step only reads keys.
fn of_read<'s, 'b>(step: &'s mut Step<'b>) -> Option<&'s mut ReplyContext<'b>> {
    match step {
        Step::Request { request, reply_context, .. } if !request.operation.may_change() => {
            Some(reply_context)
        }
        Step::Transaction { command: TransactionCommand::Program(call), reply_context, .. } => {
            (!call.writes()).then_some(reply_context)
        }
        Step::Transaction { command: TransactionCommand::MultiKey(..), reply_context, .. } => {
            (!reply_context.form.may_write()).then_some(reply_context)
        }
        _ => None,
    }
}
