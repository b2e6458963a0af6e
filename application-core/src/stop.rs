//! Keeps a caller's stop future running while the work that it stops awaits something else.
//!
//! A stop future can hold a lock or a connection. If it were polled only between two steps, a step
//! that needs the same resource would wait for ever.

use futures_util::FutureExt as _;
use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

/// Completes after the stop future has. It holds nothing, so it need not be polled.
#[derive(Debug)]
pub struct Stopped(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

/// Runs `work` to its end, and polls `stop` beside it.
pub async fn with_stop<Work: Future>(
    stop: impl Future<Output = ()>,
    work: impl FnOnce(Stopped) -> Work,
) -> Work::Output {
    let signal = Arc::new(Signal::default());
    let mut work = Box::pin(work(Stopped(Arc::clone(&signal))));
    let mut stop = pin!(stop.fuse());

    poll_fn(|context| {
        if stop.as_mut().poll(context).is_ready() {
            signal.is_raised.store(true, Ordering::Release);
            signal.waker.wake();
        }
        work.as_mut().poll(context)
    })
    .await
}

impl Stopped {
    /// Whether the stop future has completed.
    pub fn is_requested(&self) -> bool {
        self.0.is_raised.load(Ordering::Acquire)
    }
}

impl Future for Stopped {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.waker.register(context.waker());
        if self.is_requested() { Poll::Ready(()) } else { Poll::Pending }
    }
}
