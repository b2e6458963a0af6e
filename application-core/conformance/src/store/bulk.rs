//! The fake store's bulk actions, which apply one operator action to a selection of events at a
//! limited rate. The canary is the number of events after which a bulk action pauses for the
//! operator to check the result.
//!
//! A bulk action is created as a preview, may be approved by a second operator, and is then applied
//! in position order. Its `disposition` is the operator action, such as a requeue or a skip.

use super::operator::{Result, Tx};
use application_core::operator::RepublishApproval;
use application_core::operator::actions::Rejection;
use application_core::operator::ports::Refusal;
use application_core::operator::ports::StoredEvent;
use application_core::operator::ports::{
    ActionContext, BulkItem, BulkProgress, BulkStatus, BulkTransaction, DispositionRequest,
    EventSummary, PreviewCounts, RunningBulk, Selection, StoredBulk,
};
use domain_core::audit::AuditEntry;
use domain_core::bulk::{BulkState, BulkStep, Pace, SAVED_UP};
use domain_core::delivery::State;
use domain_core::identity::CommandId;
use domain_core::identity::EventId;
use domain_core::instant::DatabaseInstant;
use serde_json::Value;
use std::time::Duration;

/// A bulk action and its progress.
pub(super) struct Bulk {
    /// Its rank in order of creation.
    pub(super) number: usize,
    /// The selected events, as they were at the preview.
    events: Vec<EventSummary>,
    /// The operator, reason and approval under which the action is applied.
    audit: AuditEntry,
    /// The number of events that are left before the pause, or 0 for no pause.
    canary: u64,
    /// Events per second, or 0 for no limit.
    rate: u64,
    /// The time up to which the rate limit's allowance is spent.
    /// At most `SAVED_UP` of unused time carries over.
    paced_to: DatabaseInstant,
    /// The position of the last processed event.
    done_to: i64,
    pub(super) status: BulkStatus,
}

#[async_trait::async_trait]
impl BulkTransaction for Tx<'_> {
    async fn create_bulk(
        &mut self,
        id: &CommandId,
        selection: &Selection,
    ) -> Result<Option<PreviewCounts>> {
        let after_position = 0;
        let mut events: Vec<_> =
            self.tables.matching_events(&selection.filter, after_position).collect();
        if !selection.includes_unverified() {
            events.retain(|event| event.delivery.state != State::LegacyRecordedUnverified);
        }
        if events.is_empty() {
            return Ok(Some(PreviewCounts { matched: 0, aggregates: 0, parked: 0 }));
        }

        let mut aggregates: Vec<_> = events.iter().map(|event| event.key.clone()).collect();
        aggregates.sort();
        aggregates.dedup();

        // The preview also counts the unselected events that are parked (blocked) behind a failed
        // event in these aggregates.
        let selected = |position| events.iter().any(|event| event.position == position);
        let parked = self.tables.parked.iter().filter(|(key, position)| {
            aggregates.binary_search(key).is_ok() && !selected(*position)
        });

        let status = BulkStatus {
            id: id.clone(),
            state: BulkState::Previewed,
            disposition: selection.disposition,
            filter: selection.filter.clone(),
            approver: None,
            matched: events.len() as u64,
            aggregates: aggregates.len() as u64,
            waiting: parked.count() as u64,
            applied: 0,
            conflicted: 0,
            failed: 0,
            refusals: Vec::new(),
        };
        let counts = PreviewCounts {
            matched: status.matched,
            aggregates: status.aggregates,
            parked: status.waiting,
        };

        let bulk = Bulk {
            number: self.tables.bulks.len(),
            events,
            audit: AuditEntry::default(),
            canary: selection.canary.into(),
            rate: selection.rate.into(),
            paced_to: DatabaseInstant::from_epoch_micros(0),
            done_to: 0,
            status,
        };
        self.tables.bulks.insert(id.to_string(), bulk);
        Ok(Some(counts))
    }

    async fn lock_bulk(&mut self, id: &CommandId) -> Result<Option<StoredBulk>> {
        Ok(self.tables.bulks.get(id.as_str()).map(|bulk| StoredBulk {
            state: bulk.status.state,
            disposition: bulk.status.disposition,
            approver: bulk.status.approver.clone(),
        }))
    }

    async fn save_step(
        &mut self,
        id: &CommandId,
        step: BulkStep,
        state: BulkState,
        context: &ActionContext,
    ) -> Result<()> {
        let now = self.now;
        // The audit entry that recorded the selection has the requester's reason and reference.
        let mut entries = self.tables.audit.iter().map(|row| &row.entry);
        let request = entries
            .find(|entry| entry.subject == id.as_str() && entry.act.starts_with("select_"))
            .cloned();
        let bulk = self.bulk(id);
        bulk.status.state = state;
        bulk.paced_to = now;

        match step {
            BulkStep::Approve => bulk.status.approver = Some(context.operator.to_string()),
            BulkStep::Apply => {
                // This entry is a template, so it has no action, subject or details yet.
                bulk.audit = context.entry("", "", &Value::Null);
                if let Some(request) = request {
                    bulk.audit.reason_code = request.reason_code;
                    bulk.audit.reason = request.reason;
                    bulk.audit.reference = request.reference;
                }
                bulk.audit.approval = bulk.audit.approval.take().or(bulk.status.approver.clone());
            }
            // Resuming confirms the canary.
            BulkStep::Resume => bulk.canary = 0,
            _ => {}
        }
        Ok(())
    }

    async fn next_bulk(&mut self) -> Result<Option<RunningBulk>> {
        let mut bulks = self.tables.bulks.values();
        let next = bulks.find(|bulk| bulk.status.state == BulkState::Running);
        Ok(next.map(|bulk| RunningBulk {
            id: bulk.status.id.clone(),
            disposition: bulk.status.disposition,
            of_held_records: false,
            pace: Pace {
                canary: bulk.canary,
                rate: bulk.rate,
                idle: Duration::from_micros(
                    self.now.epoch_micros().abs_diff(bulk.paced_to.epoch_micros()),
                ),
            },
            done_to: bulk.done_to,
            audit: bulk.audit.clone(),
        }))
    }

    async fn next_items(&mut self, bulk: &RunningBulk, limit: u64) -> Result<Vec<(i64, BulkItem)>> {
        let events = self.bulk(&bulk.id).events.iter();
        let events = events.filter(|event| event.position > bulk.done_to);
        let items = events.map(|event| {
            let request = DispositionRequest {
                event_id: event.event_id.clone(),
                generation: event.delivery.generation,
                row_version: event.delivery.row_version,
                disposition: bulk.disposition,
                compensating_event: None,
            };
            (event.position, BulkItem::Event(request))
        });

        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Ok(items.take(limit).collect())
    }

    async fn save_refusal(&mut self, id: &CommandId, position: i64, reason: String) -> Result<()> {
        let bulk = self.bulk(id);
        let event = bulk.events.iter().find(|event| event.position == position);
        let refusal = event.map(|event| (event.event_id.clone(), reason));
        bulk.status.refusals.extend(refusal);
        Ok(())
    }

    async fn save_progress(&mut self, id: &CommandId, progress: &BulkProgress) -> Result<()> {
        let max_carry_over_micros = i64::try_from(SAVED_UP.as_micros()).expect("short");
        let earliest = self.now.epoch_micros().saturating_sub(max_carry_over_micros);
        let processed = u32::try_from(progress.processed()).expect("few");
        let bulk = self.bulk(id);

        // Each processed event spends `1 / rate` seconds of the allowance.
        if let Ok(rate @ 1..) = u32::try_from(bulk.rate) {
            let from = DatabaseInstant::from_epoch_micros(earliest).max(bulk.paced_to);
            bulk.paced_to = from.plus(Duration::from_secs(1) * processed / rate);
        }

        bulk.canary = bulk.canary.saturating_sub(processed.into());
        bulk.done_to = progress.done_to;
        bulk.status.state = progress.state;
        bulk.status.applied += progress.applied.unsigned_abs();
        bulk.status.conflicted += progress.conflicted.unsigned_abs();
        bulk.status.failed += progress.failed.unsigned_abs();
        Ok(())
    }

    // The remaining methods are stubs: the fake has no republishing, identity matching or
    // replacement events.

    async fn republish_approval(
        &mut self,
        _: &CommandId,
    ) -> Result<Option<RepublishApproval>, Self::Error> {
        Ok(None)
    }

    async fn may_share_identity(&mut self, _: &str, _: &str) -> Result<bool, Self::Error> {
        Ok(false)
    }

    async fn replace_event(
        &mut self,
        _: &CommandId,
        _: &StoredEvent,
    ) -> Result<Result<EventId, Rejection>, Self::Error> {
        Ok(Err(Refusal::NoCompensation.into()))
    }
}

impl Tx<'_> {
    fn bulk(&mut self, id: &CommandId) -> &mut Bulk {
        self.tables.bulks.get_mut(id.as_str()).expect("it exists")
    }
}
