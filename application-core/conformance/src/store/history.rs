//! Builds an event's history from the fake store: its send attempts, operator actions, and what
//! blocks or pauses it.

use super::FakeStore;
use application_core::operator::ports::{Attempt, AttemptEnd, EventHistory, PauseTarget};
use domain_core::hashing::PartitionKey;
use domain_core::identity::EventId;

impl FakeStore {
    pub(super) fn history_of(&self, event_id: &EventId) -> EventHistory {
        let tables = self.tables();
        let Some(position) = tables.by_id.get(event_id.as_str()) else {
            return EventHistory::default();
        };

        let limit = EventHistory::MOST as usize;
        let batches = tables.batches.values();
        let batches = batches.filter(|batch| batch.events.contains(position));

        let mut attempts: Vec<_> = batches
            .map(|batch| Attempt {
                sent_at: batch.opened_at,
                end: if batch.acknowledged.contains(position) {
                    AttemptEnd::Acknowledged {
                        offset: tables.offsets.get(position).copied(),
                        late: batch.late,
                    }
                } else if batch.ended {
                    AttemptEnd::NotAcknowledged {
                        failure: batch.failure.clone(),
                        others: (batch.events.len() - batch.acknowledged.len() - 1) as u64,
                    }
                } else {
                    AttemptEnd::Unknown
                },
            })
            .collect();
        attempts.sort_by_key(|attempt| attempt.sent_at);

        let audit_rows = tables.audit.iter();
        let audit_rows = audit_rows.filter(|row| row.entry.subject == event_id.as_str());
        let decided = audit_rows.clone().count();
        let key = &tables.events[position].stored.key;
        let before = tables.parked.range((key.clone(), 1)..(key.clone(), *position));
        let first = before.map(|(_, before)| *before).find(|before| tables.has_failed(*before));
        let parked = tables.parked.contains(&(key.clone(), *position));
        let destination = tables.lanes[&tables.events[position].lane].lane.destination.clone();
        let ordering_key = PartitionKey::from_stored(key).expect("checked");
        let pauses = [
            PauseTarget::Everything,
            PauseTarget::Destination(destination),
            PauseTarget::Aggregate(ordering_key),
        ];

        EventHistory {
            attempts: attempts.split_off(attempts.len().saturating_sub(limit)),
            decisions: audit_rows.skip(decided.saturating_sub(limit)).cloned().collect(),
            waits_for: first.filter(|_| parked).map(|before| {
                EventId::parse(tables.events[&before].stored.event_id.clone()).expect("checked")
            }),
            paused_by: pauses.into_iter().find(|pause| tables.pauses.contains(pause)),
        }
    }
}
