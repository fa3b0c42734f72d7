//! Accounts for the memory that one core's connections hold outside the shard, against the core's
//! share of the node's limit.
//!
//! Unsent replies, values in transit from other cores, uploads (long values being received for
//! other cores) and queued input are not item memory, so this account bounds them instead of
//! `--memory`. The first few KiB of each connection are not counted, so short replies are
//! unaffected.
//!
//! Held memory plus memory reserved for replies in transit stays below the share, with one
//! *exemption*: one reply, upload or line at a time is admitted although it does not fit. Thus a
//! transfer longer than the whole share gets through, and stalled clients cannot block the others
//! completely. A connection that had the exemption must queue for it again. Input that clients sent
//! before they were held back arrives regardless, and may take as much as the share again; beyond
//! that, clients are disconnected. The more is held, the less each connection may hold: see
//! [`ConnectionMemory::pressure_level`]. As a last resort, the core selects connections to
//! close.
//!
//! Each use is limited to a fraction of the share: see `part`. Large transfers cannot block small
//! ones. While long replies wait, uploads keep to their own fraction, and vice versa, so that
//! neither blocks the other. Only a few MiB of long replies are in transit at a time: more would
//! only delay the short replies after them.
//!
//! An upload begins only when all of it fits, since half-finished uploads could deadlock.

use std::cell::Cell;
use std::rc::Rc;

use crate::ebb::Ebb;
use ringlane_protocol::pipeline::Claim;
use ringlane_types::time::Instant;

#[cfg(test)]
mod tests;

/// Uncounted bytes per connection.
pub const UNCOUNTED_BYTES: usize = 8 << 10;
/// Longest reply that may use the last eighth of the share.
const SHORT_BYTES: usize = 32 << 10;
/// Maximum bytes of long replies in transit to one core.
const UNDER_WAY_BYTES: usize = 4 << 20;
/// Maximum unprocessed input buffered for a stalled connection.
const PENDING_BYTES_MAX: usize = 64 << 10;

/// How much of the share each use may take, in 32nds.
mod part {
    /// Everything except short replies: incomplete lines, transactions and collected replies.
    pub(super) const HELD: usize = 31;
    /// Uploads and long replies together. The rest is for replies of a few KiB.
    pub(super) const LONG: usize = 28;
    /// Uploads.
    pub(super) const UPLOADS: usize = 24;
    /// Uploads while long replies wait.
    pub(super) const UPLOADS_BESIDE_REPLIES: usize = 12;
    /// Long replies while uploads wait.
    pub(super) const REPLIES_BESIDE_UPLOADS: usize = 16;
    /// Replies that reserve more than they may need.
    pub(super) const GENEROUS: usize = 16;
    /// Input sent before its client was held back. This much does not delay other clients.
    pub(super) const QUEUED: usize = 8;
    /// Everything. A client that sends more is disconnected.
    pub(super) const ALL: usize = 64;

    const _: () = assert!(UPLOADS_BESIDE_REPLIES + REPLIES_BESIDE_UPLOADS <= LONG);
    const _: () = assert!(UPLOADS < LONG && LONG < HELD && HELD < 32 && 32 + QUEUED < ALL);
}

/// One core's connection memory account, shared by its connections.
#[derive(Debug)]
pub struct ConnectionMemory {
    /// Limit of held and reserved bytes.
    share: usize,
    /// Configured limit of unsent reply bytes per connection.
    output_bytes_max: usize,
    /// The input that one connection may queue beyond the share while it reads no replies.
    pipeline_bytes_max: Cell<usize>,
    held: Cell<usize>,
    reserved: Cell<usize>,
    /// Bytes of admitted uploads, including the parts not yet received.
    uploads: Cell<usize>,
    /// Bytes that clients had sent before they had to wait.
    queued: Cell<usize>,
    /// The kinds of transfer that wait for memory.
    waiters: Cell<Waiters>,
    peak: Cell<usize>,
    pressure_level: Cell<u32>,
    /// The connection whose reply was admitted although it did not fit, and the bytes that it holds
    /// or has reserved.
    exempt: Cell<Option<u32>>,
    exempt_bytes: Cell<usize>,
    /// The waiting connection that is next in line.
    turn: Cell<Option<u32>>,
    /// The connection whose reply was admitted although too many were in transit.
    first: Cell<Option<u32>>,
    /// Peak since [`ConnectionMemory::should_trim`] was last called.
    recent_peak: Cell<usize>,
    ebb: Ebb,
    /// Memory was released since a connection last failed to get some.
    freed: Cell<bool>,
    /// A request for memory was denied since the last search for stalled connections.
    wanted: Cell<bool>,
}

/// One connection's account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charge {
    held: u32,
    reserved: u32,
    /// Bytes of the admitted upload, including the part not yet received.
    upload: u32,
    /// Bytes that had arrived before the connection had to wait.
    queued: u32,
}

impl Charge {
    /// Bytes released if the connection closes.
    pub fn total(&self) -> usize {
        [self.held, self.reserved, self.upload, self.queued]
            .map(|bytes| bytes as usize)
            .iter()
            .sum()
    }
}

/// The bytes that a connection holds or has reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// Bytes held, excluding the fields below.
    pub bytes: usize,
    /// Bytes that the next receive may add to a long line. Charged in advance, since many
    /// connections may resume before their real usage is known.
    pub next: usize,
    /// Bytes reserved for replies from other cores.
    pub reserved: usize,
    /// Bytes of an upload, received or still expected.
    pub upload: usize,
    /// Bytes that arrived before the connection was held back.
    pub queued: usize,
}

/// The kinds of transfer that are waiting for memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waiters {
    /// Long replies.
    pub replies: bool,
    /// Uploads.
    pub uploads: bool,
}

impl ConnectionMemory {
    /// An account of `share` bytes for connections with at most `output_bytes_max` unsent bytes
    /// each.
    pub fn new(share: usize, output_bytes_max: usize) -> Rc<Self> {
        Rc::new(Self {
            share,
            output_bytes_max,
            pipeline_bytes_max: Cell::new(0),
            held: Cell::new(0),
            reserved: Cell::new(0),
            uploads: Cell::new(0),
            queued: Cell::new(0),
            waiters: Cell::default(),
            peak: Cell::new(0),
            pressure_level: Cell::new(0),
            exempt: Cell::new(None),
            exempt_bytes: Cell::new(0),
            turn: Cell::new(None),
            first: Cell::new(None),
            recent_peak: Cell::new(0),
            ebb: Ebb::default(),
            freed: Cell::new(false),
            wanted: Cell::new(false),
        })
    }

    /// Bytes held, with those that uploads may still bring, and their peak.
    pub fn usage(&self) -> (usize, usize) {
        (self.total_held(), self.peak.get())
    }

    /// This many 32nds of the share, in bytes.
    #[inline]
    fn part(&self, part: usize) -> usize {
        self.share / 32 * part
    }

    fn total_held(&self) -> usize {
        self.held.get() + self.uploads.get() + self.queued.get()
    }

    /// How many times total usage has halved the per-connection limits.
    #[inline]
    pub fn pressure_level(&self) -> u32 {
        self.pressure_level.get()
    }

    /// Unsent reply bytes beyond which a connection temporarily gets no further replies.
    #[inline]
    pub fn output_bytes_max(&self) -> usize {
        self.output_bytes_max >> self.pressure_level.get()
    }

    /// Maximum bytes of replies that a pipeline may have waiting.
    pub fn pipeline_bytes_max(&self) -> usize {
        self.pipeline_bytes_max.get()
    }

    /// Changes [`ConnectionMemory::pipeline_bytes_max`].
    pub fn set_pipeline_bytes_max(&self, bytes: usize) {
        self.pipeline_bytes_max.set(bytes);
    }

    /// Maximum input bytes buffered for a blocked connection.
    pub fn pending_bytes_max(&self) -> usize {
        PENDING_BYTES_MAX >> self.pressure_level.get()
    }

    /// Whether connection `index` may hold `bytes` more of an incomplete line or a transaction.
    pub fn admits(&self, index: u32, bytes: usize) -> bool {
        self.has_capacity(bytes) || self.exempt.get() == Some(index) || self.exempts(index)
    }

    /// Whether a collected reply may hold `bytes` more. If not, the reply is refused.
    pub fn admits_collected(&self, bytes: usize) -> bool {
        let admits = self.has_capacity(bytes);
        self.wanted.set(self.wanted.get() || !admits);
        admits
    }

    /// Whether `bytes` more fit into the share.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        self.total_held() + bytes <= self.part(part::HELD)
    }

    /// Whether connection `index` may receive a value of `bytes` bytes. One value at a time is
    /// admitted although it does not fit.
    pub fn admits_upload(&self, index: u32, charge: &mut Charge, bytes: usize) -> bool {
        let more = bytes.saturating_sub(charge.upload as usize);
        if more == 0 {
            return true;
        }
        let most = match self.waiters.get().replies {
            true => self.part(part::UPLOADS_BESIDE_REPLIES),
            false => self.part(part::UPLOADS),
        };
        let fits = self.uploads.get() + more <= most && self.used() + more <= self.part(part::LONG);
        let admits = fits || self.exempts(index);
        if admits {
            let more = more.min((u32::MAX - charge.upload) as usize);
            charge.upload += more as u32;
            self.uploads.set(self.uploads.get() + more);
            if self.exempt.get() == Some(index) {
                self.exempt_bytes.set(charge.total());
            }
        }
        admits
    }

    /// Records that connection `index` has handed off its whole upload. Its next upload needs a new
    /// admission, and waits if others are waiting.
    pub fn end_upload(&self, index: u32, charge: &mut Charge) {
        self.uploads.set(self.uploads.get() - charge.upload as usize);
        charge.upload = 0;
        self.freed.set(true);
        if self.exempt.get() == Some(index) {
            self.end_exemption();
        }
    }

    /// Bytes held or expected. Queued input has a separate quarter of the share, so that it cannot
    /// block its own processing.
    fn used(&self) -> usize {
        let queued = self.queued.get().saturating_sub(self.part(part::QUEUED));
        self.held.get() + self.reserved.get() + self.uploads.get() + queued
    }

    /// Records which kinds of transfer wait for memory.
    #[inline]
    pub fn set_waiters(&self, waiters: Waiters) {
        self.waiters.set(waiters);
    }

    /// The connections that hold the two exclusive exemptions. They resume first, since others wait
    /// for them.
    pub fn privileged(&self) -> [Option<u32>; 2] {
        [self.exempt.get(), self.first.get()]
    }

    /// Sets the waiting connection that is next in line, and so may take the exemption.
    #[inline]
    pub fn set_turn(&self, index: Option<u32>) {
        self.turn.set(index);
    }

    /// Whether `bytes` more may be held of input that clients sent before they were held back. The
    /// exempt connection's bytes do not count against other connections.
    pub fn admits_excess(&self, bytes: usize) -> bool {
        self.total_held() + bytes <= self.part(part::ALL) + self.exempt_bytes.get()
    }

    /// Reserves `bytes` for a reply in transit to connection `index`, if they fit.
    #[inline]
    pub fn reserve(&self, index: u32, charge: &mut Charge, bytes: usize, claim: Claim) -> bool {
        if bytes <= UNCOUNTED_BYTES && *charge == Charge::default() && claim != Claim::Generous {
            return true;
        }
        let under_way = self.reserved.get() + bytes;
        let used = self.used() + bytes;
        let is_short = bytes <= SHORT_BYTES;
        let most = match self.waiters.get().uploads && !is_short {
            true => {
                let replies = self.part(part::REPLIES_BESIDE_UPLOADS);
                (replies + self.uploads.get()).min(self.part(part::LONG))
            }
            false => self.part(part::LONG),
        };
        let fits = match claim {
            Claim::Generous => {
                used <= self.part(part::GENEROUS) && under_way <= UNDER_WAY_BYTES / 2
            }
            Claim::Usual => used <= most && (is_short || under_way <= UNDER_WAY_BYTES),
            // The exempt connection must not block the short replies of all other connections.
            Claim::Known if is_short => {
                used <= self.part(part::ALL) + self.exempt_bytes.get() || self.exempts(index)
            }
            Claim::Known if used > most => self.exempts(index),
            // The exempt connection never waits, since other connections may be waiting for it.
            Claim::Known => {
                under_way <= UNDER_WAY_BYTES
                    || self.exempt.get() == Some(index)
                    || self.goes_first(index)
            }
        };
        if fits {
            // Add only what fits in the charge, since the charge is what is released later.
            let bytes = bytes.min((u32::MAX - charge.reserved) as usize);
            self.reserved.set(self.reserved.get() + bytes);
            charge.reserved += bytes as u32;
        }
        fits
    }

    /// Whether connection `index` may exceed the share. If other connections wait, it must be this
    /// connection's turn, even for the next reply of a connection that is already exempt.
    #[cold]
    fn exempts(&self, index: u32) -> bool {
        let others_wait = self.waiters.get() != Waiters::default();
        let is_its_turn = !others_wait || self.turn.get() == Some(index);
        let exempts = is_its_turn && self.exempt.get().is_none_or(|other| other == index);
        if exempts {
            self.exempt.set(Some(index));
        } else {
            self.wanted.set(true);
            // A free exemption goes to the first in the queue: the recorded waiters may be gone. An
            // exempt connection continues in its turn, and may hold all the memory that could be
            // released.
            let is_held_by_another = self.exempt.get().is_some_and(|other| other != index);
            self.freed.set(self.freed.get() || !is_held_by_another);
        }
        exempts
    }

    fn end_exemption(&self) {
        self.exempt.set(None);
        self.exempt_bytes.set(0);
        self.freed.set(true);
    }

    /// Whether connection `index` is the single connection whose long reply is admitted although
    /// many are in transit.
    fn goes_first(&self, index: u32) -> bool {
        let first = self.first.get().unwrap_or(index);
        self.first.set(Some(first));
        first == index
    }

    /// Records what connection `index` holds, and what is still on its way to it.
    #[inline]
    pub fn reconcile(&self, index: u32, charge: &mut Charge, holding: Holding) {
        let Holding { bytes, next, reserved, upload, queued } = holding;
        let counted = |bytes: usize| bytes.saturating_sub(UNCOUNTED_BYTES).min(u32::MAX as usize);
        let bytes = bytes + next;
        let held = counted(bytes) as u32;
        // An upload that waits has not begun.
        let upload = upload.min(charge.upload as usize) as u32;
        let reserved = counted(bytes + reserved) as u32 - held;
        let now = Charge { held, reserved, upload, queued: counted(queued) as u32 };
        if now != *charge || self.exempt.get() == Some(index) {
            self.change(index, *charge, now, next > 0);
            *charge = now;
        }
    }

    /// Updates the totals. With `goes_on`, a connection in the middle of a long line keeps its
    /// exemption, however little it holds so far.
    fn change(&self, index: u32, before: Charge, now: Charge, goes_on: bool) {
        let held = self.held.get() - before.held as usize + now.held as usize;
        self.held.set(held);
        self.uploads.set(self.uploads.get() - before.upload as usize + now.upload as usize);
        self.queued.set(self.queued.get() - before.queued as usize + now.queued as usize);
        let held = self.total_held();
        self.reserved.set(self.reserved.get() - before.reserved as usize + now.reserved as usize);
        self.peak.set(self.peak.get().max(held));
        self.recent_peak.set(self.recent_peak.get().max(held));
        let eighths = held * 8 / self.share.max(1);
        self.pressure_level.set(match eighths {
            0..=3 => 0,
            4..=5 => 3,
            6..=7 => 5,
            _ => 8,
        });
        if now.reserved == 0 && self.first.get() == Some(index) {
            self.first.set(None);
            self.freed.set(true);
        }
        if self.exempt.get() == Some(index) {
            self.exempt_bytes.set(now.total());
            // The connection's remaining memory must not keep the others waiting.
            let rest = now.total() - now.queued as usize;
            if rest <= SHORT_BYTES && !goes_on || self.used() <= self.part(part::LONG) {
                self.end_exemption();
            }
        }
        if now.total() < before.total() {
            self.freed.set(true);
        }
    }

    /// Records a peak of client memory under another limit, so that it is trimmed too.
    pub fn record_peak(&self, bytes: usize) {
        self.recent_peak.set(self.recent_peak.get().max(bytes));
    }

    /// Whether usage has been low for a while after a peak: the time to return memory to the
    /// operating system. Call it periodically; true once per peak.
    pub fn should_trim(&self, now: Instant) -> bool {
        self.ebb.has_ebbed(self.recent_peak.replace(self.total_held()) as u64, now)
    }

    /// Records that another resource was released that connections may wait for.
    pub fn record_freed(&self) {
        self.freed.set(true);
    }

    /// Whether it is worth retrying denied requests.
    pub fn take_freed(&self) -> bool {
        self.freed.take()
    }

    /// Whether a request was denied since [`ConnectionMemory::take_wanted`].
    pub fn is_wanted(&self) -> bool {
        self.wanted.get()
    }

    /// Whether a request was denied because others hold too much. Once true, false until it happens
    /// again.
    pub fn take_wanted(&self) -> bool {
        self.wanted.take() || self.total_held() > self.share
    }

    /// Whether released memory has not been requested since.
    pub fn is_freed(&self) -> bool {
        self.freed.get()
    }

    /// Bytes that must be released before any capacity is free.
    pub fn excess(&self) -> usize {
        self.used().saturating_sub(self.part(part::LONG))
    }

    /// Bytes to release until half of the share is free: many may have waited, and stall as soon as
    /// they are admitted.
    pub fn shortage(&self) -> usize {
        self.total_held().max(self.used()).saturating_sub(self.part(part::GENEROUS))
    }

    /// Ends the exemption of a connection that waits for its client, so that another can take it.
    /// False if so much is held that the connections would only block each other.
    pub fn pass_on_exemption(&self) -> bool {
        let passes = self.total_held() <= self.part(part::ALL - part::QUEUED);
        if passes {
            self.end_exemption();
        }
        passes
    }
}
