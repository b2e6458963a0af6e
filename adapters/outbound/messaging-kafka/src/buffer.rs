//! Limits the total bytes in flight across the shared Kafka producers, which send the batches of
//! all partitions that have had no failure. librdkafka limits only each client's own.

use application_core::relay::ports::OutboxEvent;
use application_core::wire::WireRecords;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bytes in flight. Like librdkafka, it counts only record values.
#[derive(Default)]
pub(crate) struct Buffer(AtomicUsize);

/// Space for the first events of a batch, until it is dropped.
pub(crate) struct Reservation<'b> {
    buffer: &'b Buffer,
    bytes: usize,
    /// How many events it has space for.
    pub(crate) events: usize,
}

impl Buffer {
    /// Reserves space for as many of the first events as fit within `limit`. A record's value is
    /// the event's JSON envelope, unless `formatted` has another record for the event's position.
    pub(crate) fn reserve(
        &self,
        limit: u32,
        events: &[OutboxEvent],
        formatted: &WireRecords,
    ) -> Reservation<'_> {
        let limit = limit as usize;
        let mut reservation = Reservation { buffer: self, bytes: 0, events: 0 };
        for event in events {
            let bytes = match formatted.get(&event.position) {
                Some(record) => record.value.as_ref().map_or(0, Vec::len),
                None => event.envelope.len(),
            };

            // A record that can never fit must reach the client, which rejects it.
            let bytes = if bytes > limit { 0 } else { bytes };
            let add = |used| Some(used + bytes).filter(|used| *used <= limit);
            if self.0.try_update(Relaxed, Relaxed, add).is_err() {
                break;
            }

            reservation.bytes += bytes;
            reservation.events += 1;
        }
        reservation
    }

    pub(crate) fn free_bytes(&self, limit: u32) -> u64 {
        u64::from(limit).saturating_sub(self.0.load(Relaxed) as u64)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.buffer.0.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_share_the_limit_and_return_their_space() {
        let event = |bytes: &usize| OutboxEvent {
            position: 1,
            event_id: String::new(),
            key: String::new(),
            envelope: vec![0; *bytes],
            envelope_sha256: [0; 32],
            traceparent: None,
            tracestate: None,
        };

        let buffer = Buffer::default();
        let reserve = |sizes: &[usize]| {
            buffer.reserve(100, &sizes.iter().map(event).collect::<Vec<_>>(), &WireRecords::new())
        };
        let (first, second) = (reserve(&[30, 30]), reserve(&[30, 30, 1]));
        assert_eq!((first.events, second.events, buffer.free_bytes(100)), (2, 1, 10));
        assert_eq!(reserve(&[101]).events, 1);
        drop((first, second));
        assert_eq!(buffer.free_bytes(100), 100);
    }
}
