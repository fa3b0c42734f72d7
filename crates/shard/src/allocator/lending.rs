//! A shard's part in dividing the node's [pool](ringlane_memory::pool) of pages: publishes how cold its items
//! are, and repays a debt if they are the coldest.
//!
//! Shards compare the mean idle time of their bytes under every policy, because the ranks of
//! `adaptive` and `lfu` have a meaning only within one shard.

use std::time::Duration;

use super::Allocator;
use crate::items::Items;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::item::{self, Kind};
use ringlane_memory::pool::{Credit, LastUse, PoolLevel};
use ringlane_types::hash::mix;
use ringlane_types::time::Instant;

/// Chunks whose idle times are averaged, and the most that are tried for them.
const SAMPLES: u64 = 64;
const ATTEMPTS: u64 = 4 * SAMPLES;
/// A shard publishes at least this often while the pool is short.
const PUBLISH_EVERY: Duration = Duration::from_millis(200);
/// It also does when one in this many of its pages has been taken or freed.
const PUBLISH_DIVISOR: u32 = 32;
/// How many times colder another shard must be to give up pages. Samples of equal shards differ by less.
const COLDER_RATIO: u64 = 2;
/// The same as a difference in milliseconds.
const COLDER_MILLIS_MIN: u64 = 32;
/// A small debt waits this long for the free pages of idle shards, which have a turn four times a second.
const DEBT_GRACE: Duration = Duration::from_millis(300);

/// What a shard has last seen of the pool, and reported to it.
pub(super) struct Lending {
    /// `None` before the first turn, so that a starting shard leaves the free pages to those that load.
    level: Option<PoolLevel>,
    in_debt_since: Instant,
    /// When the shard first lacked pages after its limit was lowered.
    over_limit_since: Option<Instant>,
    last_use: LastUse,
    published_at: Instant,
    published_changes: u32,
    /// The shard evicts to repay the pool's debt.
    pub(super) owes: bool,
    /// The number of turns in which it did.
    repayments: u64,
}

impl Default for Lending {
    fn default() -> Self {
        Self {
            level: None,
            in_debt_since: Instant::default(),
            over_limit_since: None,
            last_use: LastUse::NOTHING,
            published_at: Instant::default(),
            published_changes: 0,
            owes: false,
            repayments: 0,
        }
    }
}

impl Allocator {
    /// Reacts to the level of the pool, if the shard has one.
    #[inline]
    pub(crate) fn poll_pool(&mut self, now: Instant, items: &mut Items) {
        if let Some(level) = items.slab().loan().map(|loan| loan.pool.level())
            && (level != PoolLevel::Ample || self.lending.level != Some(level))
        {
            self.apply_pool_level(level, now, items);
        }
    }

    #[inline(never)]
    fn apply_pool_level(&mut self, level: PoolLevel, now: Instant, items: &mut Items) {
        let before = self.lending.level.replace(level);
        let was_ample = before.map(|it| it == PoolLevel::Ample);
        let changes = items.slab().page_changes.wrapping_sub(self.lending.published_changes);
        let is_due = was_ample != Some(false)
            || items.is_freeing() != (self.lending.last_use == LastUse::FREEING)
            || now.distance(self.lending.published_at) >= PUBLISH_EVERY
            || changes > items.slab().pages_in_use() / PUBLISH_DIVISOR;
        if is_due {
            self.publish(now, items);
        }
        if was_ample != Some(level == PoolLevel::Ample) {
            items.slab_mut().renew_stock();
        } else if is_due || level == PoolLevel::Short {
            items.slab_mut().borrow();
        }
        self.lending.owes = false;
        if level == PoolLevel::InDebt {
            self.repay(before != Some(PoolLevel::InDebt), now, items);
        }
    }

    /// Whether the last background work has freed pages that the pool is owed.
    #[inline]
    pub(crate) fn can_repay(&self, items: &Items) -> bool {
        self.lending.owes && items.slab().has_free_pages()
    }

    pub(crate) fn repayments(&self) -> u64 {
        self.lending.repayments
    }

    /// Whether a shard whose limit was just lowered waits until the others have published how cold they are.
    pub(super) fn awaits_others(&mut self, now: Instant, items: &Items) -> bool {
        let has_others = items.slab().loan().is_some_and(|loan| loan.pool.core_count() > 1);
        if !has_others || !items.slab().is_over_limit() {
            self.lending.over_limit_since = None;
            return false;
        }
        now.distance(*self.lending.over_limit_since.get_or_insert(now)) < DEBT_GRACE
    }

    /// Borrows pages in place of evicting, if the pool has some or another shard is much colder.
    pub(super) fn borrow_instead(&mut self, now: Instant, items: &mut Items) -> bool {
        if items.slab().loan().is_none() {
            return false;
        }
        if items.slab().page_changes != self.lending.published_changes {
            self.publish(now, items);
        }
        // Other shards may hold free pages until they have loaded their items too.
        items.slab_mut().borrow_for_write(self.is_restoring().then_some(Credit::FROM_ANY))
    }

    fn publish(&mut self, now: Instant, items: &mut Items) {
        let idle = self.mean_idle_millis(now, items);
        let earlier = |millis: u64| LastUse(now.as_millis().saturating_sub(millis).max(1));
        let last_use = match idle {
            _ if items.is_freeing() => LastUse::FREEING,
            Some(idle) if items.slab().can_repay() => earlier(idle),
            _ => LastUse::NOTHING,
        };
        let slab = items.slab_mut();
        slab.allow_credit(match idle {
            _ if last_use == LastUse::FREEING => LastUse::FREEING,
            Some(idle) => earlier(COLDER_RATIO * idle + COLDER_MILLIS_MIN),
            None => LastUse::NOTHING,
        });
        slab.loan().into_iter().for_each(|loan| loan.pool.publish(loan.core, last_use));
        (self.lending.last_use, self.lending.published_at) = (last_use, now);
        self.lending.published_changes = slab.page_changes;
    }

    /// Gives the pool the pages that the shard can spare, and decides whether it evicts for more.
    fn repay(&mut self, is_new: bool, now: Instant, items: &mut Items) {
        if is_new {
            self.lending.in_debt_since = now;
        }
        let slab = items.slab_mut();
        let is_due = now.distance(self.lending.in_debt_since) >= DEBT_GRACE && !self.is_restoring()
            || slab.loan().is_some_and(|loan| loan.pool.is_debt_urgent());
        let coldest = slab.loan().and_then(|loan| loan.pool.coldest(None));
        let idle = |LastUse(millis)| now.as_millis().saturating_sub(millis);
        let own = self.lending.last_use;
        let is_coldest = own != LastUse::NOTHING
            && coldest.is_some_and(|(_, coldest)| 4 * idle(own) >= 3 * idle(coldest));
        // A shard that has borrowed on credit needs its free pages.
        let has_repaid = (is_coldest || !slab.is_entitled()) && slab.repay();
        self.lending.owes = is_due
            && is_coldest
            && own != LastUse::FREEING
            && slab.can_repay()
            && slab.pages_owed() > 0;
        self.lending.repayments += u64::from(self.lending.owes);
        if let Some(loan) = slab.loan().filter(|_| is_new || has_repaid) {
            loan.pool.record_progress(now);
        }
    }

    /// The mean time since a byte that may be evicted was used. `None` if there is no such byte.
    fn mean_idle_millis(&self, now: Instant, items: &Items) -> Option<u64> {
        if !self.evicts_any_key && !self.has_victims(items) {
            return None;
        }
        let (slab, view) = (items.slab(), items.view(now));
        let sample = |attempt: u64| {
            let random = mix(now.as_millis() * ATTEMPTS + attempt);
            let page = (random >> 32) as u32 % slab.page_count();
            let chunk = (random as u32).checked_rem(slab.page(page).fresh)?;
            let chunk = slab.chunk(page, chunk);
            match view.chunk_state(chunk) {
                ChunkState::Live(head) if self.may_evict(&head, items) => Some(view.age(&head)),
                // A value that is being received, sent or changed.
                ChunkState::Unevictable if item::kind(slab.memory(), chunk) != Kind::Free => {
                    Some(0)
                }
                _ => None,
            }
        };
        let ages = (0..ATTEMPTS).filter_map(sample).take(SAMPLES as usize);
        // An access time is rounded down, and can lie ahead after the clock was set back.
        let rounding = items.frequency_mask() as i32;
        let millis = ages.map(|age| 8 * (age as i32).saturating_sub(rounding).max(0) as u64);
        let (count, sum) = millis.fold((0, 0), |(count, sum), it| (count + 1, sum + it));
        Some(sum.checked_div(count).unwrap_or(0))
    }
}
