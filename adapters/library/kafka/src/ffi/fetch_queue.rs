//! One queue for the fetched records of several partitions.
//!
//! librdkafka stops fetching a partition while its queue is over the `queued.*` limits. With one
//! queue for all partitions, those limits bound the whole client. The wrapper cannot create such a
//! queue, and its errors do not name their partition.

use super::{MessageRef, Owned, code, text};
use rdkafka::bindings::*;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::BTreeMap;
use std::ffi::{CString, c_void};
use std::marker::PhantomData;
use std::ops::Range;
use std::ptr::null_mut;
use std::sync::Arc;

type Callback = Box<dyn Fn() + Send + Sync>;

/// Receives the records and fetch errors of the partitions that were added, in each one's order.
pub struct FetchQueue<C: ConsumerContext> {
    partitions: BTreeMap<i32, Forwarding>,
    queue: Owned<rd_kafka_queue_t>,
    /// The second box gives librdkafka a thin pointer.
    on_nonempty: Box<Callback>,
    /// Declared last, because the client must outlive its queues.
    consumer: Arc<BaseConsumer<C>>,
}

// SAFETY: librdkafka's queues may be used from any thread, and the other fields are `Send`.
unsafe impl<C: ConsumerContext> Send for FetchQueue<C> {}

impl<C: ConsumerContext> FetchQueue<C> {
    /// Creates an empty queue. `on_nonempty` runs whenever it stops being empty, on a thread of the
    /// client and under the queue's lock, so it must neither block nor call the client.
    pub fn new(
        consumer: Arc<BaseConsumer<C>>,
        on_nonempty: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        unsafe extern "C" fn notify(_: *mut rd_kafka_t, callback: *mut c_void) {
            // SAFETY: `FetchQueue` unregisters the callback before it frees it.
            unsafe { (*callback.cast::<Callback>())() }
        }

        // SAFETY: the client is alive. We own the new queue, which is never null.
        let queue = unsafe { rd_kafka_queue_new(consumer.client().native_ptr()) };
        let created = Self {
            partitions: BTreeMap::new(),
            queue: Owned { pointer: queue, destroy: rd_kafka_queue_destroy },
            on_nonempty: Box::new(Box::new(on_nonempty)),
            consumer,
        };

        let callback = (&raw const *created.on_nonempty).cast_mut().cast();
        // SAFETY: the queue is alive, and the callback keeps its address until `drop`.
        unsafe { rd_kafka_queue_cb_event_enable(queue, Some(notify), callback) };
        created
    }

    /// Sends a partition's records here instead of to the consumer's own queue. Call it before each
    /// assignment of the partition, because unassigning it ends the forwarding.
    #[must_use = "the partition was not added if this is false"]
    pub fn add(&mut self, topic: &str, partition: i32) -> bool {
        self.remove(partition);
        let Ok(topic) = CString::new(topic) else {
            return false;
        };

        let client = self.consumer.client().native_ptr();
        // SAFETY: the client is alive, the name is NUL-terminated, and we own the returned handle.
        let source = unsafe { rd_kafka_queue_get_partition(client, topic.as_ptr(), partition) };
        let Ok(source) = Owned::take(source, rd_kafka_queue_destroy) else {
            return false;
        };

        // SAFETY: both queues are alive.
        unsafe { rd_kafka_queue_forward(source.pointer, self.queue.pointer) };
        self.partitions.insert(partition, Forwarding(source));
        true
    }

    /// Stops receiving a partition's records. Those that have arrived stay in the queue.
    pub fn remove(&mut self, partition: i32) {
        self.partitions.remove(&partition);
    }

    /// A partition's first offset and high watermark, from the latest response to a fetch of it.
    /// That need not have had room for its records.
    pub fn watermarks(&self, topic: &str, partition: i32) -> Option<Range<i64>> {
        let topic = CString::new(topic).ok()?;
        let client = self.consumer.client().native_ptr();
        let (mut start, mut end) = (-1, -1);

        // SAFETY: the client is alive, the name is NUL-terminated, and both offsets are writable.
        // The call leaves them unchanged if it fails.
        unsafe {
            rd_kafka_get_watermark_offsets(
                client,
                topic.as_ptr(),
                partition,
                &raw mut start,
                &raw mut end,
            );
        }
        (end >= 0).then_some(start..end)
    }

    /// Takes the next record or error without waiting. The consumer's context also receives each
    /// error, as it does when the wrapper polls.
    pub fn poll(&self) -> Option<Fetched<'_>> {
        loop {
            // SAFETY: the queue is alive, and polling transfers ownership of the event.
            let event = unsafe { rd_kafka_queue_poll(self.queue.pointer, 0) };
            let event = Owned::take(event, rd_kafka_event_destroy).ok()?;

            // SAFETY: the event is alive.
            let fetched = match unsafe { rd_kafka_event_type(event.pointer) } {
                RD_KAFKA_EVENT_FETCH => Fetched::record(event),
                RD_KAFKA_EVENT_ERROR => self.report_error(event),
                _ => None,
            };
            if fetched.is_some() {
                return fetched;
            }
        }
    }

    /// Returns `None` if the error concerns no partition.
    fn report_error(&self, event: Owned<rd_kafka_event_t>) -> Option<Fetched<'_>> {
        // SAFETY: the event is alive and owns the text. We own the returned partition.
        let (code, reason, partition) = unsafe {
            (
                code::of_event(event.pointer).check().err()?,
                text(rd_kafka_event_error_string(event.pointer)).unwrap_or_default(),
                rd_kafka_event_topic_partition(event.pointer),
            )
        };
        self.consumer.context().error(KafkaError::Global(code), reason.trim());

        let partition = Owned::take(partition, rd_kafka_topic_partition_destroy).ok()?;
        // SAFETY: the partition is alive.
        let partition = unsafe { (*partition.pointer).partition };
        Some(Fetched { partition, content: Err(code), _event: event, queue: PhantomData })
    }
}

impl<C: ConsumerContext> Drop for FetchQueue<C> {
    fn drop(&mut self) {
        // SAFETY: the queue is alive. The call waits for a running callback.
        unsafe { rd_kafka_queue_cb_event_enable(self.queue.pointer, None, null_mut()) };
    }
}

/// A partition's own queue, which is forwarded until this is dropped.
struct Forwarding(Owned<rd_kafka_queue_t>);

impl Drop for Forwarding {
    fn drop(&mut self) {
        // SAFETY: the queue is alive, and null ends the forwarding.
        unsafe { rd_kafka_queue_forward(self.0.pointer, null_mut()) };
    }
}

/// A record or a fetch error of one partition. A record keeps its whole fetch response in memory.
pub struct Fetched<'q> {
    partition: i32,
    /// The event owns the message.
    content: Result<*const rd_kafka_message_t, Code>,
    _event: Owned<rd_kafka_event_t>,
    queue: PhantomData<&'q rd_kafka_queue_t>,
}

impl Fetched<'_> {
    fn record(event: Owned<rd_kafka_event_t>) -> Option<Self> {
        // SAFETY: the event is alive. A fetch event has one message, which lives as long.
        let message = unsafe { rd_kafka_event_message_next(event.pointer) };
        // SAFETY: the message is not null, and its event is alive.
        let partition = (!message.is_null()).then(|| unsafe { (*message).partition })?;
        Some(Self { partition, content: Ok(message), _event: event, queue: PhantomData })
    }

    /// The partition of the record or the error.
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// The record.
    ///
    /// # Errors
    /// The reason why the partition could not be fetched.
    pub fn message(&self) -> Result<MessageRef<'_>, Code> {
        // SAFETY: the event, and so its message, lives as long as the borrow.
        self.content.map(|message| unsafe { MessageRef::from_pointer(message) })
    }
}

#[cfg(test)]
mod tests;
