//! Keeps all connections of a sidecar that follows tables on the current primary.
//!
//! A former primary can keep running with old rows, and still fit `target_session_attrs`. Two rules
//! leave it. A new connection takes the server with the best [`Standing`], and one with a worse
//! standing than before only if all others have replied. And the newest connection decides: those to other servers fail.
//!
//! A primary that has become read-only may have a successor outside the URL, or may only be under
//! maintenance. Its rows are still loaded, but the stream stops.
//!
//! If the former primary still accepts writes and comes first, libpq takes it too, and either server
//! may be the application's. The promoted one is then its *rival*, which stops the stream.
//!
//! Another sidecar may reach a successor that this one does not. Its confirmations would keep the old
//! rows cached that this one loads. So the nodes report the timeline from which they get
//! confirmations, and a server with an earlier one is *superseded*: its loads and its stream fail.

use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio_postgres::Client;

use crate::failure::{Failure, Kind};
use crate::role::first_row;

const SERVER: &str = "SELECT extract(epoch FROM pg_postmaster_start_time()), pg_is_in_recovery(),
    current_setting('transaction_read_only')";
const TIMELINE: &str = "SELECT left(pg_walfile_name(pg_current_wal_flush_lsn()), 8)";
/// How long a server counts as superseded after a node has last reported a later timeline.
const SUPERSEDED_FOR: Duration = Duration::from_secs(2);

/// How likely a server is to be the current primary, from worst to best.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    #[default]
    Standby,
    /// The sidecar's user may be read-only everywhere. Each promotion raises the timeline.
    ReadOnly {
        timeline: u32,
    },
    Writable,
}

/// The server of a connection, as it was when that was opened.
pub struct Candidate {
    /// Distinguishes it from other servers.
    started_at: String,
    pub standing: Standing,
    /// `None` on a standby, and if a server that accepts writes does not reveal it.
    pub timeline: Option<u32>,
}

/// What the connections of one URL have found.
#[derive(Default)]
pub struct Primary {
    /// The start time of the server, unless that no longer fits.
    started_at: Option<String>,
    /// The best standing so far.
    standing: Standing,
    /// Whether the server's standing is worse than that.
    is_demoted: bool,
    /// The name of the rival's host.
    rival: Option<String>,
    timeline: Option<u32>,
    /// Until when the server counts as superseded.
    superseded_until: Option<Instant>,
}

impl Primary {
    fn is_superseded(&self) -> bool {
        self.superseded_until.is_some_and(|until| Instant::now() < until)
    }
}

/// Holds the [`Primary`], and notifies its subscribers when that is left.
#[derive(Clone, Default)]
pub struct Tracker(watch::Sender<Primary>);

impl Candidate {
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        let row = first_row(client, SERVER).await?;
        let started_at = row.get(0).ok_or_else(malformed)?.into();
        if row.get(1) == Some("t") {
            return Ok(Self { started_at, standing: Standing::Standby, timeline: None });
        }
        let timeline = timeline(client).await;
        let standing = match row.get(2) {
            Some("off") => Standing::Writable,
            _ => Standing::ReadOnly { timeline: timeline.clone()? },
        };
        Ok(Self { started_at, standing, timeline: timeline.ok() })
    }

    /// Whether both servers accept writes, and this one was promoted later.
    pub fn is_rival_of(&self, other: &Self) -> bool {
        self.standing == Standing::Writable
            && other.standing == Standing::Writable
            && other.timeline.is_some_and(|it| self.timeline > Some(it))
    }
}

/// Fails on a standby.
async fn timeline(client: &Client) -> Result<u32, Failure> {
    let row = first_row(client, TIMELINE).await?;
    row.get(0).and_then(|digits| u32::from_str_radix(digits, 16).ok()).ok_or_else(malformed)
}

fn malformed() -> Failure {
    Failure::new(Kind::Outage, "the server's state is malformed")
}

impl Tracker {
    /// Fails as in an outage if a better server has been adopted before. A read-only server passes if
    /// all other addresses `have_replied`, so that none of them hides its successor.
    pub fn admit(&self, candidate: &Candidate, have_replied: bool) -> Result<(), Failure> {
        let best = self.0.borrow().standing;
        let message = match candidate.standing {
            standing if standing >= best => return Ok(()),
            Standing::Standby => "the server is a standby, whose rows lag",
            _ if have_replied => return Ok(()),
            _ => {
                "the server is read-only, and taken for a former primary \
                 (if it is the right one, restart the sidecar)"
            }
        };
        Err(Failure::new(Kind::Outage, message))
    }

    /// Makes a server the primary.
    pub fn adopt(&self, candidate: &Candidate) {
        self.0.send_if_modified(|primary| {
            if primary.started_at.as_ref() != Some(&candidate.started_at) {
                primary.rival = None;
            }
            if primary.timeline != candidate.timeline {
                primary.superseded_until = None;
            }
            primary.timeline = candidate.timeline;
            primary.is_demoted = candidate.standing < primary.standing;
            primary.standing = primary.standing.max(candidate.standing);
            let former = primary.started_at.replace(candidate.started_at.clone());
            former.is_some_and(|it| it != candidate.started_at)
        });
    }

    /// Leaves a server that does not fit, if it is the primary and has lost its standing.
    pub fn reject(&self, candidate: &Candidate) {
        self.0.send_if_modified(|primary| {
            candidate.standing < primary.standing
                && primary.started_at.take_if(|it| *it == candidate.started_at).is_some()
        });
    }

    /// Notes the host of a server's rival, if that server is still the primary.
    pub fn set_rival(&self, candidate: &Candidate, rival: Option<String>) {
        if self.is_primary(candidate) {
            self.0.send_if_modified(|primary| {
                primary.rival = rival;
                false
            });
        }
    }

    /// Notes that a node gets confirmations from this timeline. If that supersedes the primary, it
    /// counts as a departure, so that the rows from there are dropped.
    pub fn observe_timeline(&self, timeline: u32) {
        self.0.send_if_modified(|primary| {
            if primary.timeline.is_none_or(|own| own >= timeline) {
                return false;
            }
            let is_new = !primary.is_superseded();
            primary.superseded_until = Some(Instant::now() + SUPERSEDED_FOR);
            is_new
        });
    }

    /// Fails as in an outage while the primary is superseded.
    pub fn check_current(&self) -> Result<(), Failure> {
        let message = "the server is a former primary, since the cache follows one that was \
                       promoted later: let database lead there, or stop this sidecar";
        match self.0.borrow().is_superseded() {
            true => Err(Failure::new(Kind::Outage, message)),
            false => Ok(()),
        }
    }

    /// Fails while the primary has a rival, or has become read-only.
    pub fn check_undisputed(&self) -> Result<(), Failure> {
        let primary = self.0.borrow();
        if primary.is_demoted {
            let message = "the server has become read-only, and may be a former primary \
                           (if it is to stay read-only, restart the sidecar)";
            return Err(Failure::new(Kind::Setup, message));
        }
        let Some(host) = &primary.rival else { return Ok(()) };
        let message = format!(
            "{host} has been promoted, but the former primary still accepts writes: stop the \
             wrong one of them, or make it read-only"
        );
        Err(Failure::new(Kind::Setup, message))
    }

    pub fn is_primary(&self, candidate: &Candidate) -> bool {
        self.0.borrow().started_at.as_ref() == Some(&candidate.started_at)
    }

    /// Changes whenever a server is left or superseded.
    pub fn departures(&self) -> watch::Receiver<Primary> {
        self.0.subscribe()
    }
}
