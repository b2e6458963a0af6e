//! Wakes waiting futures without a runtime.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// A counter that futures can wait on. Read it, check the condition, then wait for a change.
#[derive(Debug, Default)]
pub struct Signal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    count: u64,
    waiting: Vec<Waker>,
}

impl Signal {
    /// How often the signal was raised.
    pub fn count(&self) -> u64 {
        lock(&self.0).count
    }

    /// Wakes every future that waits for a change.
    pub fn raise(&self) {
        let mut state = lock(&self.0);
        state.count += 1;
        let wakers = std::mem::take(&mut state.waiting);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Completes once the count differs from `last_count`.
    pub fn changed(&self, last_count: u64) -> impl Future<Output = ()> + Unpin {
        std::future::poll_fn(move |context| {
            let mut state = lock(&self.0);
            if state.count != last_count {
                return Poll::Ready(());
            }
            if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                state.waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
    }
}

/// Locks a mutex whose contents stay valid if a holder panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
