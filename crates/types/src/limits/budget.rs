//! The work budget that keeps one event-loop iteration short.
//!
//! A core, each connection, transactions, replication and the shard's background tasks all count
//! their work in this type. The unit is about the cost of one simple request. Work is charged after
//! it is done, so a budget may be overdrawn.

/// The work that may still be done before other work gets its turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget(i32);

impl Budget {
    /// More than any task needs.
    pub const UNLIMITED: Self = Self(i32::MAX);
    /// Overdrawn beyond any limit.
    pub const EXHAUSTED: Self = Self(i32::MIN);

    /// A budget of this many units.
    #[inline]
    pub const fn new(units: u32) -> Self {
        if units > i32::MAX as u32 { Self::UNLIMITED } else { Self(units as i32) }
    }

    /// Charges work that has been done.
    #[inline]
    pub fn spend(&mut self, units: u32) {
        self.0 = self.0.saturating_sub_unsigned(units);
    }

    /// Charges one unit. Returns false, and charges nothing, if the budget is spent.
    #[inline]
    pub fn take_one(&mut self) -> bool {
        let is_left = !self.is_spent();
        self.0 -= i32::from(is_left);
        is_left
    }

    /// Whether nothing is left.
    #[inline]
    pub fn is_spent(self) -> bool {
        self.0 <= 0
    }

    /// The units that are left.
    #[inline]
    pub fn left(self) -> u32 {
        self.0.max(0) as u32
    }

    /// The units by which the budget is overdrawn.
    #[inline]
    pub fn overdraft(self) -> u32 {
        self.0.min(0).unsigned_abs()
    }

    /// The units that were charged since the budget was `earlier`.
    #[inline]
    pub fn spent_since(self, earlier: Self) -> u32 {
        debug_assert!(self.0 <= earlier.0, "a budget only shrinks");
        earlier.0.wrapping_sub(self.0) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_beyond_the_budget_is_an_overdraft() {
        let mut budget = Budget::new(3);
        assert!(budget.take_one());
        budget.spend(5);
        assert!(budget.is_spent() && !budget.take_one());
        assert_eq!((budget.left(), budget.overdraft()), (0, 3));
        assert_eq!(budget.spent_since(Budget::new(3)), 6);
    }

    #[test]
    fn extreme_amounts_saturate() {
        let mut budget = Budget::new(u32::MAX);
        assert_eq!(budget, Budget::UNLIMITED);
        (0..2).for_each(|_| budget.spend(u32::MAX));
        assert_eq!(budget, Budget::EXHAUSTED);
        assert_eq!(budget.spent_since(Budget::UNLIMITED), u32::MAX);
    }
}
