//! An event's delivery history.

use super::FakeStore;
use application_core::operator::ports::{Attempt, AttemptEnd, EventHistory, Fence};
use domain_core::hashing::PartitionKey;
use domain_core::identity::EventId;

impl FakeStore {
    pub(super) fn history_of(&self, event_id: &EventId) -> EventHistory {
        let tables = self.tables();
        let Some(position) = tables.by_id.get(event_id.as_str()) else {
            return EventHistory::default();
        };
        let most = EventHistory::MOST as usize;
        let windows = tables.windows.values();
        let windows = windows.filter(|window| window.events.contains(position));
        let mut attempts: Vec<_> = windows
            .map(|window| Attempt {
                sent_at: window.opened_at,
                end: match window.acknowledged.contains(position) {
                    true => AttemptEnd::Acknowledged {
                        offset: tables.offsets.get(position).copied(),
                        late: window.late,
                    },
                    false if window.ended => AttemptEnd::NotAcknowledged {
                        failure: window.failure.clone(),
                        others: (window.events.len() - window.acknowledged.len() - 1) as u64,
                    },
                    false => AttemptEnd::Unknown,
                },
            })
            .collect();
        attempts.sort_by_key(|attempt| attempt.sent_at);
        let about = tables.audit.iter();
        let about = about.filter(|row| row.entry.subject == event_id.as_str());
        let decided = about.clone().count();
        let key = &tables.events[position].sent.key;
        let before = tables
            .parked
            .range((key.clone(), 1)..(key.clone(), *position));
        let first = before
            .map(|(_, before)| *before)
            .find(|before| tables.in_trouble(*before));
        let parked = tables.parked.contains(&(key.clone(), *position));
        let destination = tables.lanes[&tables.events[position].lane]
            .lane
            .destination
            .clone();
        let scope = PartitionKey::from_stored(key).expect("checked");
        let fences = [
            Fence::Everything,
            Fence::Destination(destination),
            Fence::Scope(scope),
        ];
        EventHistory {
            attempts: attempts.split_off(attempts.len().saturating_sub(most)),
            decisions: about.skip(decided.saturating_sub(most)).cloned().collect(),
            waits_for: first.filter(|_| parked).map(|before| {
                EventId::parse(tables.events[&before].sent.event_id.clone()).expect("checked")
            }),
            kept_back: fences
                .into_iter()
                .find(|fence| tables.fences.contains(fence)),
        }
    }
}
