//! Stops and closes Kafka clients without blocking the async runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Sets its flag when it is dropped, so that cancelling a future also stops a thread.
#[derive(Default)]
pub(crate) struct StopOnDrop(Arc<AtomicBool>);

impl StopOnDrop {
    pub(crate) fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0)
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Drops a client on a separate thread, because closing one blocks.
pub(crate) struct DropOffThread<T: Send + Sync + 'static>(Option<Arc<T>>);

impl<T: Send + Sync + 'static> DropOffThread<T> {
    pub(crate) fn new(client: Arc<T>) -> Self {
        Self(Some(client))
    }
}

impl<T: Send + Sync + 'static> std::ops::Deref for DropOffThread<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        self.0.as_ref().expect("it is taken only on drop")
    }
}

impl<T: Send + Sync + 'static> Drop for DropOffThread<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        // If no thread can be started, the client is dropped here.
        let thread = std::thread::Builder::new().name("kafka-closing".to_owned());
        let _ = thread.spawn(move || drop(client));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{ThreadId, current};

    struct Client(Sender<ThreadId>);

    impl Drop for Client {
        fn drop(&mut self) {
            let _ = self.0.send(current().id());
        }
    }

    #[test]
    fn closes_the_client_on_another_thread() {
        let (closed, by) = channel();
        drop(DropOffThread(Some(Arc::new(Client(closed)))));
        assert_ne!(by.recv(), Ok(current().id()));
    }
}
