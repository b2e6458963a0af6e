//! Divides memory among the workers of a subscription's partitions.
//!
//! Half of the limit is split evenly, so that stuck partitions cannot take a healthy one's part.
//! The other half goes to the partitions that are busy. If single records exhaust the limit, the
//! partitions take turns.
//!
//! Invariant: the limit is exceeded only by the last record of a grant, and by one record each for
//! [`MIN_HOLDERS`] partitions.

use crate::sync::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// This many partitions can always hold a record, whatever its size.
const MIN_HOLDERS: usize = 4;
/// A waiting partition asks every second. One that has stopped asking loses its place.
const WAITER_TTL: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Pool {
    bytes: usize,
    accounts: usize,
    /// The accounts that hold any bytes.
    holders: usize,
    /// The accounts that hold nothing and were refused, in the order of their turns.
    waiting: VecDeque<Waiter>,
}

struct Waiter {
    /// Wakes the account, and also identifies it.
    ready: Arc<Notify>,
    asked_at: Instant,
}

/// One partition's use of a pool.
pub(crate) struct Account {
    pool: Arc<Mutex<Pool>>,
    ready: Arc<Notify>,
    bytes: usize,
}

impl Pool {
    fn wake_next(&self) {
        if let Some(next) = self.waiting.front() {
            next.ready.notify_one();
        }
    }
}

impl Account {
    /// `ready` is notified when the account may have room again.
    pub(crate) fn open(pool: &Arc<Mutex<Pool>>, ready: &Arc<Notify>) -> Self {
        lock(pool).accounts += 1;
        Self { pool: Arc::clone(pool), ready: Arc::clone(ready), bytes: 0 }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The bytes that all accounts together may still take.
    pub(crate) fn free(&self, limit: usize) -> usize {
        limit.saturating_sub(lock(&self.pool).bytes)
    }

    /// The bytes that it may read ahead.
    /// They come from the busy partitions' half, so the others keep their even parts.
    pub(crate) fn room_ahead(&self, limit: usize) -> usize {
        self.free(limit / 2)
    }

    /// The bytes that this account could take if no other were waiting.
    pub(crate) fn room(&self, limit: usize) -> usize {
        let pool = lock(&self.pool);
        let half = limit / 2;
        let free = limit.saturating_sub(pool.bytes);
        let even = half.div_ceil(pool.accounts).saturating_sub(self.bytes).min(free);
        // A busy partition holds at most half as much as it leaves free. This solves
        // `2 * (self.bytes + busy) <= half - (pool.bytes + busy)`.
        let busy = half.saturating_sub(pool.bytes + 2 * self.bytes) / 3;
        // Any room admits a whole record, so one byte is enough for the guaranteed holders.
        let is_guaranteed_a_record = self.is_empty() && pool.holders < MIN_HOLDERS;
        let room = even.max(busy);
        if is_guaranteed_a_record { room.max(1) } else { room }
    }

    /// The bytes that it may take now. An empty account that gets none joins the queue.
    pub(crate) fn request(&self, limit: usize) -> usize {
        let room = self.room(limit);
        let mut pool = lock(&self.pool);
        pool.waiting.retain(|waiter| waiter.asked_at.elapsed() < WAITER_TTL);
        let place = pool.waiting.iter().position(|waiter| Arc::ptr_eq(&waiter.ready, &self.ready));
        let is_next = place == Some(0) || pool.waiting.is_empty();
        if room > 0 && is_next {
            pool.waiting.pop_front();
            return room;
        }

        match place {
            Some(place) => pool.waiting[place].asked_at = Instant::now(),
            None if self.is_empty() => pool
                .waiting
                .push_back(Waiter { ready: Arc::clone(&self.ready), asked_at: Instant::now() }),
            None => {}
        }
        0
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.set(self.bytes + bytes);
    }

    /// Sets the bytes that it holds, and wakes the accounts that may have room now.
    pub(crate) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before == bytes {
            return;
        }

        let mut pool = lock(&self.pool);
        pool.bytes = pool.bytes + bytes - before;
        pool.holders = pool.holders + usize::from(bytes > 0) - usize::from(before > 0);
        pool.wake_next();
        if bytes < before {
            self.ready.notify_one();
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
        lock(&self.pool).accounts -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1_200_000;

    fn accounts(count: usize) -> Vec<Account> {
        let pool = Arc::default();
        (0..count).map(|_| Account::open(&pool, &Arc::default())).collect()
    }

    fn fill(account: &mut Account, record: usize) {
        while account.request(LIMIT) > 0 {
            account.add(record);
        }
    }

    #[test]
    fn stuck_partitions_leave_the_last_one_its_even_part() {
        let mut all = accounts(60);
        all.iter_mut().for_each(|account| fill(account, 100));
        // The first stops at a third of the busy half. The last still gets 1/60 of the even half.
        assert_eq!((all[0].bytes, all[59].bytes), (LIMIT / 6, LIMIT / 120));
        assert!(all[0].free(LIMIT) > 0);
    }

    #[test]
    fn reading_ahead_leaves_every_partition_its_even_part() {
        let mut all = accounts(60);
        for account in &mut all {
            fill(account, 100);
            account.add(account.room_ahead(LIMIT));
        }
        assert_eq!((all[0].bytes, all[59].bytes), (LIMIT / 2, LIMIT / 120));
    }

    #[test]
    fn partitions_take_turns_with_records_larger_than_the_limit() {
        let mut all = accounts(6);
        all.iter_mut().for_each(|account| fill(account, 2 * LIMIT));
        assert_eq!(all.iter().filter(|account| !account.is_empty()).count(), MIN_HOLDERS);

        // Accounts 4 and 5 are queued in that order, so only 4 gets the place that 0 gives up.
        all[0].set(0);
        assert_eq!([0, 5, 4].map(|index| all[index].request(LIMIT)), [0, 0, 1]);
    }
}
