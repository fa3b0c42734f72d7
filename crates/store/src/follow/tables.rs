//! Watches the definitions of the followed tables, since the stream carries no DDL.

use std::time::{Duration, Instant};

use crate::config::Config;
use crate::failure::Failure;
use crate::follow::catalog::Description;
use crate::follow::server::{Fingerprint, Server};
use crate::retry::warn_rarely;

/// The interval at which a table with obstacles is examined, since not all show in its fingerprint.
const OBSTACLE_INTERVAL: Duration = Duration::from_secs(2);

pub struct Table {
    /// The position of its mapping.
    pub prefix: usize,
    pub description: Description,
    fingerprint: Option<Fingerprint>,
    described: Instant,
    /// Transactions up to this id may have changed the table before it was published, or before
    /// the slot existed. The stream is incomplete until they have ended.
    barrier: Option<u64>,
}

impl Table {
    pub fn new(prefix: usize) -> Self {
        let (description, described) = (Description::default(), Instant::now());
        Self { prefix, description, fingerprint: None, described, barrier: None }
    }

    pub fn is_complete(&self) -> bool {
        self.fingerprint.is_some() && self.description.is_complete() && self.barrier.is_none()
    }

    /// Returns whether the cached rows may be outdated by a change that the stream does not have.
    pub async fn examine(&mut self, server: &Server, config: &Config) -> Result<bool, Failure> {
        let (mapping, was_complete) = (&config.mappings[self.prefix], self.is_complete());
        let (prefix, name) = (&mapping.prefix, mapping.followed_table().expect("it is followed"));
        let fingerprint = server.fingerprint(name).await?;
        let known = self.fingerprint.replace(fingerprint);
        let mut has_changed = known != Some(fingerprint);
        let is_due =
            !self.description.is_complete() && self.described.elapsed() > OBSTACLE_INTERVAL;
        if has_changed || is_due {
            let description = Description::read(&server.connection, config, mapping).await?;
            has_changed |= description != self.description;
            (self.description, self.described) = (description, Instant::now());
        }
        if known.is_none_or(|it| it.membership != fingerprint.membership) {
            self.barrier = Some(server.next_transaction().await?);
        }
        if let Some(barrier) = self.barrier
            && server.snapshot().await?.oldest > barrier
        {
            (self.barrier, has_changed) = (None, true);
        }
        self.description.warn_of_obstacles(prefix);
        if self.is_complete() && !was_complete {
            log::info!("following {name} as {prefix:?}");
        } else if has_changed && was_complete {
            log::info!("dropping {prefix:?}, since the definition of {name} has changed");
        } else if self.barrier.is_some() && self.described.elapsed() > OBSTACLE_INTERVAL {
            warn_rarely!("cannot follow {prefix:?} until older transactions have ended");
        }
        Ok(has_changed)
    }
}
