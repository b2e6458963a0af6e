//! Lets the transactions of a quiet pool take turns on a few connections, so that the others time
//! out and close.
//!
//! An idle process polls on many timers, which often fire together.
//! Without turns, each such moment uses every connection.
//!
//! Invariant: a transaction waits for a turn no longer than [`LONGEST_WAIT`], and not at all while
//! the pool is busy.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// About the time that a new connection would take to log in and plan its statements.
const LONGEST_WAIT: Duration = Duration::from_millis(50);
/// A pool is busy above this many transactions a second. Polls that find nothing do not count.
const QUIET_RATE: f64 = 40.0;
/// Transactions above that rate that may come at once, as when all timers fire.
const QUIET_BURST: f64 = 40.0;

/// Held while a transaction has one of the few connections.
pub(crate) type Turn = Option<OwnedSemaphorePermit>;

/// Hands out the turns of one pool, and measures whether that pool is busy.
pub(super) struct Turns {
    /// How many transactions may have a turn at once.
    pub(super) connections: usize,
    permits: Arc<Semaphore>,
    excess: Mutex<LeakyBucket>,
}

/// The recent transactions above the quiet rate.
struct LeakyBucket {
    level: f64,
    updated_at: Instant,
}

impl Turns {
    pub(super) fn new(connections: usize) -> Self {
        Self {
            connections,
            permits: Arc::new(Semaphore::new(connections)),
            excess: Mutex::new(LeakyBucket { level: 0.0, updated_at: Instant::now() }),
        }
    }

    /// Waits briefly for a turn. With `None`, the caller proceeds anyway and may open another
    /// connection. A poll passes 0 for `transactions`, and is counted later if it finds work.
    pub(super) async fn take(&self, transactions: u8, now: Instant) -> Turn {
        if self.count(transactions, now) > QUIET_BURST {
            return None;
        }
        let permit = Arc::clone(&self.permits).acquire_owned();
        timeout(LONGEST_WAIT, permit).await.ok()?.ok()
    }

    /// Adds transactions to the bucket, and returns its level. The level is capped, so that a pool
    /// counts as quiet again soon after its load ends.
    pub(super) fn count(&self, transactions: u8, now: Instant) -> f64 {
        let mut excess = self.excess.lock().unwrap_or_else(PoisonError::into_inner);
        let leaked = now.duration_since(excess.updated_at).as_secs_f64() * QUIET_RATE;
        let level = (excess.level - leaked).clamp(0.0, 2.0 * QUIET_BURST) + f64::from(transactions);
        *excess = LeakyBucket { level, updated_at: now };
        level
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[tokio::test]
    async fn waits_for_a_turn_only_briefly_and_only_while_the_pool_is_quiet() {
        let (turns, now) = (Turns::new(1), Instant::now());
        let context = &mut Context::from_waker(Waker::noop());

        // A second transaction waits for the only turn, and a third gives up after `LONGEST_WAIT`.
        let held = turns.take(1, now).await;
        let mut next = pin!(turns.take(1, now));
        assert!(next.as_mut().poll(context).is_pending());
        drop(held);
        let held = next.await;
        assert!(held.is_some() && turns.take(1, now).await.is_none());

        // Empty polls never make the pool busy, so each of them waits.
        for _ in 0..1_000 {
            assert!(pin!(turns.take(0, now)).poll(context).is_pending());
        }

        // Transactions do, and nothing waits until the bucket has drained.
        for _ in 0..1_000 {
            turns.count(1, now);
        }

        let while_busy = pin!(turns.take(1, now)).poll(context);
        assert!(matches!(while_busy, Poll::Ready(None)));
        let later = now + Duration::from_secs(2);
        assert!(pin!(turns.take(1, later)).poll(context).is_pending());
    }
}
