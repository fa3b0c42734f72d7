//! Replies to a sidecar's audit with the copies of rows that clients can read from this core.

use crate::Engine;
use ringlane_protocol::compact::audit::{AuditQuery, KEY_BYTES_MAX, RowCopy};
use ringlane_types::backing::BackingError;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

impl Engine {
    /// Executes the value of a WORK_AUDIT, and returns that of its reply.
    ///
    /// # Errors
    /// If it is malformed, or no keys are backed.
    pub fn audit(&mut self, value: &[u8], now: Instant) -> Result<Vec<u8>, BackingError> {
        if !self.has_backed_keys() {
            return Err(BackingError::NotBacked);
        }
        let query = AuditQuery::from_bytes(value).ok_or(BackingError::Declaration)?;
        let mut copies = Vec::new();
        if self.admission.is_replica {
            return Ok(copies);
        }
        let coordinator = self.storage.cluster.as_ref().map(|it| it.coordinator());
        let is_served =
            |key: &[u8]| coordinator.is_none_or(|it| it.serves_own_record(Key::from(key)));
        let shard = &mut self.storage.shard;
        match query {
            AuditQuery::Sample { prefix, count } => {
                shard.sample_copies(prefix, count.into(), now, |key, version, digest| {
                    let is_wanted = key.len() <= KEY_BYTES_MAX && is_served(key);
                    if is_wanted {
                        RowCopy { key, version, digest }.write(&mut copies);
                    }
                    is_wanted
                });
            }
            AuditQuery::Convict(copy) => {
                if is_served(copy.key) && shard.convict_copy(copy.key, copy.version, now) {
                    copy.write(&mut copies);
                }
            }
        }
        Ok(copies)
    }
}
