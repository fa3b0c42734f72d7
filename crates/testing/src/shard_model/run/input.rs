//! Decodes arbitrary bytes into keys, values, deadlines and CAS tokens.

use std::time::Duration;

use super::{Cas, Pair};
use ringlane_types::time::{Deadline, Instant};

/// Arbitrary bytes as choices; zeros at the end.
pub(crate) struct Input<'b>(pub(crate) &'b [u8]);

impl Input<'_> {
    pub(crate) fn byte(&mut self) -> u8 {
        let Some((&first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        first
    }

    pub(crate) fn short(&mut self) -> u16 {
        u16::from_le_bytes([self.byte(), self.byte()])
    }

    pub(super) fn key(&mut self) -> Vec<u8> {
        let number = self.byte() % 24;
        let bytes = match number {
            0..=7 => 1 + number as usize,
            8..=15 => 3 * number as usize,
            16..=20 => 250 - 3 * (20 - number as usize),
            21 => 251,
            22 => 255,
            _ => 700,
        };
        (0..bytes).map(|at| number.wrapping_mul(11).wrapping_add(at as u8)).collect()
    }

    pub(super) fn value_bytes(&mut self) -> usize {
        let choice = self.byte();
        let fine = self.byte() as usize;
        match choice % 16 {
            0..=4 => fine % 24,
            5..=8 => fine,
            9..=10 => fine * 16 + fine,
            11 => 4000 + fine,
            12 => 32_500 + fine,
            13 => fine * 128,
            14 => fine * 512,
            _ => fine * 2100,
        }
    }

    pub(super) fn value(&mut self) -> Vec<u8> {
        if self.byte().is_multiple_of(3) {
            let digits = match self.byte() % 8 {
                0 => u64::MAX,
                1 => 9,
                shift => 10u64.pow(shift as u32) - 1,
            };
            let pad = self.byte() as usize % 4;
            return format!("{}{digits}{}", " ".repeat(pad), " ".repeat(pad / 2)).into_bytes();
        }
        let (bytes, salt) = (self.value_bytes(), self.byte());
        (0..bytes).map(|at| salt.wrapping_add(at as u8).wrapping_mul(at as u8 | 1)).collect()
    }

    pub(super) fn deadline(&mut self, now: Instant) -> Deadline {
        let amount = self.byte() as u64;
        let millis = match self.byte() % 8 {
            0 => return Deadline::NEVER,
            1 => return Deadline::PAST,
            2 => amount * 7,
            3 => amount * 1000,
            4 => amount * 60_000,
            5 => amount * 3_600_000,
            6 => amount * 86_400_000,
            _ => amount * 864_000_000,
        };
        Deadline::at(now.after(Duration::from_millis(millis)))
    }

    /// A token: the item's own, one near it, or another.
    pub(super) fn cas(&mut self, pair: &Pair, key: &[u8]) -> Option<u64> {
        let own = match pair.model.items.get(key).map(|item| item.cas) {
            Some(Cas::Exactly(cas)) => cas,
            _ => 5,
        };
        Some(match self.byte() % 8 {
            0..=4 => own,
            5 => own.wrapping_sub(1),
            6 => own.saturating_add(1),
            _ => self.byte() as u64,
        })
    }
}
