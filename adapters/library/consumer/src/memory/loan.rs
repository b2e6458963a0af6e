//! Lets a partition with a slow key read ahead into memory that other consumers do not use.
//!
//! A loan never takes memory from its owner, which can always use its whole share. When the owners'
//! use brings the process near its limit, the borrower must return the loan instead.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bytes of fetched records that all workers of the process hold, borrowed or not.
static IN_USE: AtomicUsize = AtomicUsize::new(0);

/// One partition's part of [`IN_USE`].
#[derive(Default)]
pub(crate) struct Loan {
    own: usize,
    borrowed: usize,
}

impl Loan {
    pub(crate) fn borrowed(&self) -> usize {
        self.borrowed
    }

    /// The bytes that can be borrowed now. Loans let the process read as far ahead as a single
    /// consumer with the whole budget could: half of the workers' limit, or 3/16 of the budget.
    pub(crate) fn room(budget: usize) -> usize {
        (budget / 16 * 3).saturating_sub(IN_USE.load(Relaxed))
    }

    /// Whether the owners need the memory. The workers' limit is 6/16 of the budget. The distance
    /// from [`Self::room`] keeps a borrower from returning and borrowing in turn.
    pub(crate) fn is_recalled(&self, budget: usize) -> bool {
        self.borrowed > 0 && IN_USE.load(Relaxed) > budget / 16 * 5
    }

    /// Sets the bytes that the partition holds within its share, and beyond it.
    pub(crate) fn set(&mut self, own: usize, borrowed: usize) {
        let before = self.own + self.borrowed;
        (self.own, self.borrowed) = (own, borrowed);
        if own + borrowed != before {
            // The addition wraps, so that it also subtracts.
            IN_USE.fetch_add((own + borrowed).wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}
