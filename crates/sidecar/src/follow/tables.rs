//! Watches the definitions of the followed tables, since the stream carries no DDL.

use std::time::{Duration, Instant};

use crate::config::Config;
use crate::failure::{Failure, Kind};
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
    /// The fingerprint before the slot existed, if the server [overlooks](overlooks_new_tables)
    /// what is published after that.
    streamed: Option<Fingerprint>,
}

/// Whether a running stream of this version can go on treating a table as unpublished. Versions 13
/// and 14 do so with an attached partition. The minor releases before May 2025 do so with a table
/// that is written while it is added to the publication.
fn overlooks_new_tables(version: i32) -> bool {
    matches!(version, ..150_013 | 160_000..160_009 | 170_000..170_005)
}

impl Table {
    /// Call this before the slot is created.
    pub async fn before_stream(
        prefix: usize,
        server: &Server,
        config: &Config,
    ) -> Result<Self, Failure> {
        let name = config.mappings[prefix].followed_table().expect("it is followed");
        let streamed = match overlooks_new_tables(server.version().await?) {
            true => Some(server.fingerprint(name).await?),
            false => None,
        };
        let description = Description::default();
        let described = Instant::now();
        Ok(Self { prefix, description, fingerprint: None, described, barrier: None, streamed })
    }

    /// Whether a part of the table may have come into the publication between two fingerprints,
    /// without its changes coming into the stream.
    fn may_have_grown(&self, former: Fingerprint, current: Fingerprint) -> bool {
        former.membership != current.membership
            || self.streamed.is_some() && former.partitions != current.partitions
    }

    pub fn is_complete(&self) -> bool {
        self.fingerprint.is_some() && self.description.is_complete() && self.barrier.is_none()
    }

    /// Returns whether the cached rows may be outdated by a change that the stream does not have.
    /// Fails if only a new stream would have all changes.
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
        if known.is_none_or(|it| self.may_have_grown(it, fingerprint)) {
            self.barrier = Some(server.next_transaction().await?);
        }
        if let Some(barrier) = self.barrier
            && server.snapshot().await?.oldest > barrier
        {
            (self.barrier, has_changed) = (None, true);
        }
        self.description.warn_of_obstacles(prefix);
        // After the barrier, the new slot is unlikely to keep the other tables waiting.
        if self.is_complete()
            && self.streamed.is_some_and(|it| self.may_have_grown(it, fingerprint))
        {
            let message = format!(
                "this version of PostgreSQL needs a new stream, since the partitions or the \
                 publication of {name} have changed"
            );
            return Err(Failure::new(Kind::Busy, message));
        }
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
