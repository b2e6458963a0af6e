//! Builds an event's history from the fake store: its send attempts, operator actions, and what
//! blocks or pauses it.

use super::{FakeStore, Tables};
use application_core::operator::ports::{Attempt, AttemptEnd, EventHistory, PauseTarget};
use domain_core::hashing::PartitionKey;
use domain_core::identity::EventId;

impl FakeStore {
    pub(super) fn history_of(&self, event_id: &EventId) -> EventHistory {
        let tables = self.tables();
        let Some(&position) = tables.by_id.get(event_id.as_str()) else {
            return EventHistory::default();
        };

        let audit_rows = tables.audit.iter();
        let decisions = audit_rows.filter(|row| row.entry.subject == event_id.as_str());

        EventHistory {
            attempts: keep_latest(tables.send_attempts(position)),
            decisions: keep_latest(decisions.cloned().collect()),
            waits_for: tables.blocking_event(position),
            paused_by: tables.widest_pause(position),
        }
    }
}

/// Drops the oldest items that exceed the limit of a history.
fn keep_latest<T>(mut items: Vec<T>) -> Vec<T> {
    items.split_off(items.len().saturating_sub(EventHistory::MOST as usize))
}

impl Tables {
    /// One attempt for each batch that contained the event at `position`, oldest first.
    fn send_attempts(&self, position: i64) -> Vec<Attempt> {
        let batches = self.batches.values();
        let batches = batches.filter(|batch| batch.events.contains(&position));

        let mut attempts: Vec<_> = batches
            .map(|batch| Attempt {
                sent_at: batch.opened_at,
                end: if batch.acknowledged.contains(&position) {
                    AttemptEnd::Acknowledged {
                        offset: self.offsets.get(&position).copied(),
                        late: batch.late,
                    }
                } else if batch.ended {
                    let unacknowledged = batch.events.len() - batch.acknowledged.len();
                    AttemptEnd::NotAcknowledged {
                        failure: batch.failure.clone(),
                        // The batch's unacknowledged events apart from this one.
                        others: (unacknowledged - 1) as u64,
                    }
                } else {
                    AttemptEnd::Unknown
                },
            })
            .collect();
        attempts.sort_by_key(|attempt| attempt.sent_at);
        attempts
    }

    /// The first failed event with the same ordering key, if this event is parked: set aside until
    /// an operator resolves that failure.
    fn blocking_event(&self, position: i64) -> Option<EventId> {
        let key = &self.events[&position].stored.key;
        if !self.parked.contains(&(key.clone(), position)) {
            return None;
        }

        // Positions, which number the outbox's events, start at 1.
        let earlier = self.parked.range((key.clone(), 1)..(key.clone(), position));
        let failed = earlier.map(|(_, other)| *other).find(|other| self.has_failed(*other))?;
        Some(EventId::parse(self.events[&failed].stored.event_id.clone()).expect("checked"))
    }

    /// The widest operator pause that covers the event.
    fn widest_pause(&self, position: i64) -> Option<PauseTarget> {
        let event = &self.events[&position];
        let destination = self.lanes[&event.lane].lane.destination.clone();
        let ordering_key = PartitionKey::from_stored(&event.stored.key).expect("checked");
        let pauses = [
            PauseTarget::Everything,
            PauseTarget::Destination(destination),
            PauseTarget::Aggregate(ordering_key),
        ];
        pauses.into_iter().find(|pause| self.pauses.contains(pause))
    }
}
