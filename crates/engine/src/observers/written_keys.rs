//! Records the keys that a connection writes, so that WAIT can count the replicas that hold them.

use crate::Session;
use ringlane_coordinator::Coordinator;
use ringlane_protocol::Decoder;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::ProgramCall;

impl Session {
    /// Records writes of these keys, if the cluster keeps several copies.
    #[inline]
    pub(crate) fn record_written<'k>(
        &mut self,
        coordinator: Option<&Coordinator>,
        keys: impl IntoIterator<Item = Key<'k>>,
    ) {
        if let Decoder::Resp(decoder) = &mut self.decoder
            && coordinator.is_some_and(|coordinator| !coordinator.keeps_one_copy())
        {
            keys.into_iter().for_each(|key| decoder.written_keys().record(key));
        }
    }

    /// Records the keys that a program may change.
    pub(crate) fn record_changed_by(
        &mut self,
        coordinator: Option<&Coordinator>,
        call: ProgramCall<'_>,
        database: Database,
    ) {
        if coordinator.is_some() {
            self.record_written(coordinator, call.changed_keys(database));
        }
    }
}
