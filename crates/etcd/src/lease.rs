//! Keeps one lease alive, and replaces it when it has expired.

use std::time::Instant;

use crate::{Client, Error, LEASE_TTL, LeaseId, RENEW_PERIOD};

/// A lease of [`LEASE_TTL`] that its owner keeps alive by calling [`Lease::maintain`].
#[derive(Debug, Default)]
pub struct Lease {
    /// The id, and when the last successful grant or renewal was sent.
    held: Option<(LeaseId, Instant)>,
    /// Whether a renewal is due regardless of the time.
    is_in_doubt: bool,
}

impl Lease {
    /// Renews the lease if that is due, or creates one. A changed id means that the keys of the
    /// previous lease are gone.
    pub fn maintain(&mut self, client: &Client) -> Result<LeaseId, Error> {
        let now = Instant::now();
        let id = match self.held {
            Some((id, at)) if !self.is_in_doubt && now < at + RENEW_PERIOD => return Ok(id),
            Some((id, _)) if client.renew(id)? => id,
            _ => {
                self.held = None;
                client.grant(LEASE_TTL)?
            }
        };
        (self.held, self.is_in_doubt) = (Some((id, now)), false);
        Ok(id)
    }

    /// Makes the next [`Self::maintain`] ask etcd, which may have lost the lease.
    pub fn doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// The earliest time at which etcd can let the lease expire.
    pub fn valid_until(&self) -> Option<Instant> {
        self.held.map(|(_, at)| at + LEASE_TTL)
    }

    /// Ends the lease and deletes its keys. After an error the lease expires by itself.
    pub fn revoke(&mut self, client: &Client) -> Result<(), Error> {
        self.held.take().map_or(Ok(()), |(id, _)| client.revoke(id))
    }
}
