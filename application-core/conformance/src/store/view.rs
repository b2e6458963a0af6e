//! The fake store's operator queries: event details, failed events, blocked keys, status and the
//! audit log. Queries about features that the fake lacks return empty results.
//!
//! An event's *position* is its number in the outbox, and serves as the paging cursor. `parked`
//! holds failed ordered events, and the later events that they or a pause of their key block.

use super::bulk::Bulk;
use super::{Event, FakeStore, Tables};
use crate::fixture::{LOGIN, SENSITIVITY};
use application_core::inbox::ports::ReplayStatus;
use application_core::operator::ports::AuditCriteria;
use application_core::operator::ports::PageRequest;
use application_core::operator::ports::failures::FailingContract;
use application_core::operator::ports::failures::FailingField;
use application_core::operator::ports::notes::EventNotes;
use application_core::operator::ports::{
    AuditFilter, BulkStatus, DeliveryStatus, EventDetails, EventHistory, EventSummary, Filter,
    Group, Groups, HeldRecord, Hold, Minute, OperatorView, OutboxStatus, Page,
};
use application_core::store::StoreError;
use domain_core::audit::AuditRow;
use domain_core::capacity::BacklogSample;
use domain_core::delivery::State;
use domain_core::envelope::Envelope;
use domain_core::identity::{
    AggregateId, CommandId, ContractId, EventId, LogicalDestinationId, TenantScope,
};
use domain_core::instant::DatabaseInstant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MICROS_PER_MINUTE: i64 = 60_000_000;

#[async_trait::async_trait]
impl OperatorView for FakeStore {
    async fn event_details(&self, event_id: &EventId) -> Result<Option<EventDetails>, StoreError> {
        let now = self.now();
        let tables = self.tables();
        let position = tables.by_id.get(event_id.as_str());
        Ok(position.map(|position| tables.details(*position, now)))
    }

    async fn history(&self, event_id: &EventId) -> Result<EventHistory, StoreError> {
        Ok(self.history_of(event_id))
    }

    async fn events(&self, filter: &Filter, after: i64, limit: u32) -> Result<Page, StoreError> {
        let tables = self.tables();
        let mut found = tables.matching_events(filter, after);
        let events: Vec<_> = found.by_ref().take(limit as usize).collect();
        let has_more = found.next().is_some();
        let next = if has_more { events.last().map(|last| last.position) } else { None };
        Ok(Page { events, next })
    }

    async fn blocked_aggregates(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        after: i64,
        limit: u32,
    ) -> Result<Page, StoreError> {
        let tables = self.tables();
        let mut first_position_by_key = BTreeMap::new();
        for (key, position) in &tables.parked {
            first_position_by_key.entry(key).or_insert(*position);
        }

        let mut blocked: Vec<_> = first_position_by_key
            .into_iter()
            .filter(|(key, first)| {
                let event = &tables.events[first];
                *first > after
                    && (tables.has_failed(*first) || tables.is_key_paused(key))
                    && destinations.is_none_or(|allowed| allowed.contains(&event.destination()))
                    && tenants.is_none_or(|allowed| allowed.contains(&event.tenant))
            })
            .map(|(_, first)| first)
            .collect();
        blocked.sort_unstable();

        let has_more = blocked.len() > limit as usize;
        blocked.truncate(limit as usize);
        let next = if has_more { blocked.last().copied() } else { None };
        let events = blocked
            .into_iter()
            .map(|first| EventSummary { blocks: tables.behind(first), ..tables.summary(first) });
        Ok(Page { events: events.collect(), next })
    }

    async fn groups(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Groups, StoreError> {
        let filter = Filter {
            destinations: destinations.map(<[_]>::to_vec),
            tenants: tenants.map(<[_]>::to_vec),
            ..Filter::default()
        };
        let tables = self.tables();

        let mut groups: Vec<Group> = Vec::new();
        for event in tables.matching_events(&filter, 0) {
            let class = event.failure.map(|failure| failure.class);
            let existing = groups.iter_mut().find(|group| {
                (group.class, &group.destination, &group.contract)
                    == (class, &event.destination, &event.contract)
            });

            if let Some(group) = existing {
                group.count += 1;
                group.blocks += event.blocks;
                group.first = group.first.min(event.since);
                group.last = group.last.max(event.since);
            } else {
                groups.push(Group {
                    class,
                    destination: event.destination,
                    contract: event.contract,
                    count: 1,
                    blocks: event.blocks,
                    first: event.since,
                    last: event.since,
                });
            }
        }

        groups.sort_by_key(|group| std::cmp::Reverse(group.count));
        Ok(Groups { groups, more: false })
    }

    async fn bulks(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        limit: u32,
    ) -> Result<Vec<BulkStatus>, StoreError> {
        let tables = self.tables();
        let mut bulks: Vec<_> = tables.bulks.values().collect();
        bulks.sort_by_key(|bulk| std::cmp::Reverse(bulk.number));
        let status = |bulk: &Bulk| BulkStatus { refusals: Vec::new(), ..bulk.status.clone() };
        let bulks = bulks.into_iter().map(status).collect();
        Ok(BulkStatus::listed(bulks, destinations, tenants, limit))
    }

    async fn bulk(&self, bulk: &CommandId) -> Result<Option<BulkStatus>, StoreError> {
        let tables = self.tables();
        let bulk = tables.bulks.get(bulk.as_str());
        Ok(bulk.map(|bulk| bulk.status.clone()))
    }

    async fn outbox(&self, count_limit: u64) -> Result<OutboxStatus, StoreError> {
        let at = self.now();
        let tables = self.tables();
        let unresolved = |position: &&i64| !tables.resolved.contains_key(*position);
        let positions = || tables.events.keys().filter(unresolved);
        let capped_count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX).min(count_limit);
        let in_state = |state| {
            let deliveries = tables.deliveries.values();
            deliveries.filter(|one| one.state == state).count()
        };

        let aggregates: BTreeSet<_> = tables.parked.iter().map(|(key, _)| key).collect();
        Ok(OutboxStatus {
            epoch: tables.epoch(),
            pauses: tables.pauses.iter().cloned().collect(),
            exhausted: capped_count(in_state(State::Exhausted)),
            held: capped_count(in_state(State::Hold)),
            aggregates: u64::try_from(aggregates.len())
                .unwrap_or(u64::MAX)
                .min(EventSummary::COUNTED.into()),
            backlog: BacklogSample {
                at,
                unresolved: capped_count(positions().count()),
                oldest: positions().next().map(|first| tables.events[first].created_at),
                store_bytes: 0,
            },
        })
    }

    /// The number of deliveries and their median latency in each recent minute, oldest first.
    async fn minutes(&self) -> Result<[Minute; Minute::REPORTED], StoreError> {
        let now = self.now().epoch_micros();
        let tables = self.tables();
        let mut latencies = vec![Vec::new(); Minute::REPORTED];
        for (position, sent_at) in &tables.resolved {
            // An event that an operator skipped or compensated is resolved, but was not sent.
            let delivery = tables.deliveries.get(position);
            if delivery.is_some_and(|delivery| delivery.state != State::Ready) {
                continue;
            }

            let sent_at = sent_at.epoch_micros();
            let took = sent_at - tables.events[position].created_at.epoch_micros();
            let minutes_ago = usize::try_from((now - sent_at) / MICROS_PER_MINUTE)
                .expect("not before it happened");
            if let Some(minute) = latencies.iter_mut().nth_back(minutes_ago) {
                minute.push(Duration::from_micros(took.unsigned_abs()));
            }
        }

        let mut minutes = [Minute::default(); Minute::REPORTED];
        for (minute, mut latencies) in minutes.iter_mut().zip(latencies) {
            latencies.sort();
            minute.sent = latencies.len() as u64;
            let median_index = latencies.len().saturating_sub(1) / 2;
            minute.took = latencies.get(median_index).copied();
        }
        Ok(minutes)
    }

    async fn holds(&self, only: Option<&HeldRecord>, limit: u32) -> Result<Vec<Hold>, StoreError> {
        let mut holds = self.inboxes.holds(only);
        holds.truncate(limit as usize);
        Ok(holds)
    }

    async fn replays(
        &self,
        _: Option<&CommandId>,
        _: u32,
    ) -> Result<Vec<ReplayStatus>, StoreError> {
        Ok(Vec::new())
    }

    async fn audit(
        &self,
        filter: &AuditFilter,
        from: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditRow>, StoreError> {
        let tables = self.tables();
        let is_match = |row: &&AuditRow| {
            let passes = |wanted: &Option<String>, value: &str| {
                wanted.as_deref().is_none_or(|wanted| wanted == value)
            };
            let is_past_cursor = from.is_none_or(|from| {
                if filter.newest_first { row.number < from } else { row.number > from }
            });
            is_past_cursor
                && passes(&filter.subject, &row.entry.subject)
                && passes(&filter.operator, &row.entry.operator)
        };
        let rows = tables.audit.iter().filter(is_match).cloned();

        let limit = limit as usize;
        Ok(if filter.newest_first {
            rows.rev().take(limit).collect()
        } else {
            rows.take(limit).collect()
        })
    }

    async fn notes(&self, _: i64) -> Result<EventNotes, StoreError> {
        Ok(EventNotes::default())
    }

    fn location(&self) -> Option<(String, String)> {
        None
    }

    async fn cutover(
        &self,
    ) -> Result<Option<application_core::operator::ports::Cutover>, StoreError> {
        Ok(None)
    }

    async fn is_past_horizon(&self, _: &EventId) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn has_editable_schemas(&self) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn cdc_gap_seconds(&self) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    async fn failing_contracts(&self) -> Result<Vec<FailingContract>, StoreError> {
        Ok(Vec::new())
    }

    async fn failing_fields(
        &self,
        _: &LogicalDestinationId,
        _: &ContractId,
        _: Option<&[TenantScope]>,
    ) -> Result<Vec<FailingField>, StoreError> {
        Ok(Vec::new())
    }

    async fn unstarted_reprocessing(&self, _limit: u32) -> Result<Vec<ReplayStatus>, StoreError> {
        Ok(Vec::new())
    }

    async fn search_audit(
        &self,
        criteria: &AuditCriteria,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, StoreError> {
        criteria.scan(self, page).await
    }
}

/// Whether a value passes an optional filter.
fn among<T: PartialEq>(wanted: Option<&Vec<T>>, one: &T) -> bool {
    wanted.is_none_or(|wanted| wanted.contains(one))
}

impl Event {
    fn destination(&self) -> LogicalDestinationId {
        LogicalDestinationId::parse(self.contract.destination).expect("the fixture's own")
    }

    /// The aggregate's type and id, separated by a space.
    fn aggregate(&self) -> String {
        let document = std::str::from_utf8(&self.stored.envelope).expect("text");
        let envelope = Envelope::read(document).expect("the fixture's own");
        format!("{} {}", envelope.aggregate_type, envelope.aggregate_id)
    }
}

impl Tables {
    pub(super) fn details(&self, position: i64, now: DatabaseInstant) -> EventDetails {
        let event = &self.events[&position];
        let delivery = self.deliveries.get(&position);

        EventDetails {
            position,
            lane: event.lane,
            destination: event.destination(),
            partition: Some(self.lanes[&event.lane].lane.partition),
            tenant: event.tenant.clone(),
            contract: (event.contract.id.to_owned(), event.contract.version),
            sensitivity: SENSITIVITY.to_owned(),
            aggregate: event.aggregate(),
            key: event.stored.key.clone(),
            created_at: event.created_at,
            created_by: Some(LOGIN.to_owned()),
            delivery: self.status(position, now),
            failure: delivery.and_then(|delivery| delivery.failure.clone()),
            offset: self.offsets.get(&position).copied(),
            blocks: self.blocks(position),
        }
    }

    /// The events that match the filter, by position.
    pub(super) fn matching_events(
        &self,
        filter: &Filter,
        after: i64,
    ) -> impl Iterator<Item = EventSummary> {
        let later = self.deliveries.range(after + 1..);
        later.filter_map(|(position, delivery)| {
            let event = &self.events[position];
            let state_matches = match filter.state {
                Some(state) => delivery.state == state,
                None => delivery.state.needs_operator(),
            };

            let class = delivery.failure.as_ref().map(|failure| failure.class);
            let contract = ContractId::parse(event.contract.id).expect("the fixture's own");
            let is_match = state_matches
                && filter.class.is_none_or(|wanted| class == Some(wanted))
                && filter.contract.as_ref().is_none_or(|wanted| *wanted == contract)
                && among(filter.destinations.as_ref(), &event.destination())
                && among(filter.tenants.as_ref(), &event.tenant)
                && filter.before.is_none_or(|before| delivery.since < before)
                && filter.aggregate.as_ref().map(AggregateId::as_str).is_none_or(|wanted| {
                    event.aggregate().split_once(' ').is_some_and(|(_, id)| id == wanted)
                });
            is_match.then(|| self.summary(*position))
        })
    }

    /// An event's summary, as shown in lists.
    fn summary(&self, position: i64) -> EventSummary {
        let event = &self.events[&position];
        let delivery = self.deliveries.get(&position);

        EventSummary {
            event_id: EventId::parse(event.stored.event_id.clone()).expect("checked"),
            position,
            destination: event.destination(),
            tenant: event.tenant.clone(),
            contract: ContractId::parse(event.contract.id).expect("the fixture's own"),
            aggregate: event.aggregate(),
            key: event.stored.key.clone(),
            delivery: DeliveryStatus {
                generation: delivery.map_or(1, |delivery| delivery.generation),
                row_version: delivery.map_or(0, |delivery| delivery.row_version),
                state: delivery.map_or(State::Ready, |delivery| delivery.state),
            },
            since: delivery.map_or(event.created_at, |delivery| delivery.since),
            failure: delivery.and_then(|delivery| delivery.failure.clone()),
            blocks: self.blocks(position),
        }
    }

    /// The number of events that this one blocks.
    fn blocks(&self, position: i64) -> u64 {
        let event = &self.events[&position];
        if !self.has_failed(position) || !event.contract.ordered {
            return 0;
        }
        self.behind(position)
    }

    /// The number of later parked events with the same key, up to `EventSummary::COUNTED`.
    fn behind(&self, position: i64) -> u64 {
        let key = &self.events[&position].stored.key;
        let behind = (key.clone(), position + 1)..=(key.clone(), i64::MAX);
        let later_events = self.parked.range(behind).take(EventSummary::COUNTED as usize);
        u64::try_from(later_events.count()).unwrap_or(u64::MAX)
    }
}
