//! Engine support for WAIT: records the keys that a connection writes, and counts the replicas that
//! hold them.

use crate::cluster::{AckCountRequester, PeerOutbox};
use crate::{Batch, Engine, Session};
use ringlane_cluster::coordinator::AckCount;
use ringlane_protocol::Decoder;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::ProgramCall;
use ringlane_types::time::Instant;

impl Engine {
    /// Has the connection remember that it writes these keys, if it can ask for their replicas later.
    #[inline]
    pub fn record_written<'k>(
        &self,
        session: &mut Session,
        keys: impl IntoIterator<Item = Key<'k>>,
    ) {
        if let Decoder::Resp(decoder) = &mut session.decoder
            && self.coordinator().is_some_and(|coordinator| !coordinator.keeps_one_copy())
        {
            keys.into_iter().for_each(|key| decoder.written_keys().record(key));
        }
    }

    /// The same for the keys that a program may change.
    pub fn record_changed_by(
        &self,
        session: &mut Session,
        call: ProgramCall<'_>,
        database: Database,
    ) {
        if self.coordinator().is_some() {
            self.record_written(session, call.changed_keys(database));
        }
    }

    /// The same for the writes among some requests.
    #[inline]
    pub(crate) fn record_writes(&self, session: &mut Session, batch: &Batch<'_>) {
        let writes = batch.iter().filter(|asked| asked.request.operation.may_change());
        self.record_written(session, writes.map(|asked| asked.request.full_key()));
    }

    /// Starts an ack count for a key of this core. [`Engine::take_ack_counts`] returns the result.
    pub fn begin_ack_count(
        &mut self,
        (requester, key, ack_count): (AckCountRequester, Key<'_>, AckCount),
        now: Instant,
        links: &mut impl PeerOutbox,
    ) {
        self.coordinate(now, links, |coordinator, turn| {
            coordinator.take_ack_count(requester.client(), key, ack_count, turn);
        });
    }
}
