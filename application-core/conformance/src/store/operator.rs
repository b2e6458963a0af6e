//! The fake store's operator actions and retention.
//! The rules are in the core's `execute`; `Tx` supplies the storage. Features that the fake lacks,
//! such as sign-in sessions, exports and replays, do nothing or are rejected.
//!
//! Events behind a failed event or a pause of their ordering key are parked outside their lane. The
//! requeue horizon is `HORIZON`.

use super::{FakeStore, StoreBug, Tables};
use crate::fixture::{DESTINATIONS, HORIZON};
use application_core::inbox::ports::ReplayRequest;
use application_core::operator::actions::Invocation;
use application_core::operator::actions::Rejection;
use application_core::operator::execute;
use application_core::operator::ports::RetentionStep;
use application_core::operator::ports::export::ExportPage;
use application_core::operator::ports::identity::OperatorIdentity;
use application_core::operator::ports::listed::ListedSelection;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, Applied, CommandTransaction, ControlTransaction, DeliveryStatus,
    EventTransaction, InboxTransaction, InvalidData, OperatorAction, OperatorStore, PauseTarget,
    Refusal, ResumeRequest, Retention, StoredEvent,
};
use application_core::store::StoreError;
use domain_core::audit::{AuditEntry, AuditRow};
use domain_core::authority::{Authority, Epoch};
use domain_core::bulk::BulkStep;
use domain_core::command::{Command, Receipt};
use domain_core::delivery::State;
use domain_core::envelope::Envelope;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, EventId, LogicalDestinationId};
use domain_core::instant::DatabaseInstant;
use futures_util::FutureExt as _;
use std::time::Duration;

pub(super) type Result<T, E = InvalidData> = std::result::Result<T, E>;

/// How often a freeze polls for open transactions.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[async_trait::async_trait]
impl OperatorStore for FakeStore {
    async fn perform(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &OperatorAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        if let OperatorAction::Admission { wait, .. } | OperatorAction::Epoch { wait, .. } = action
            && !self.wait_for_appends(*wait).await
        {
            return Ok(Err(Refusal::Busy));
        }
        let command = action.command(id, context);
        let mut tables = self.tables();
        let earlier_receipt = tables.known(&command);
        let mut tx = self.transaction(&mut tables);
        let subject = action.subject(id);
        let applied =
            execute::apply_once(&mut tx, &command, earlier_receipt, context, &subject, action);
        Ok(immediately(applied))
    }

    async fn advance(&self, most: u32) -> Result<u32, StoreError> {
        let mut tables = self.tables();
        let mut tx = self.transaction(&mut tables);
        Ok(immediately(execute::advance_bulk(&mut tx, most)))
    }

    async fn end_session(&self, _: Sha256Digest, _: Duration) -> Result<(), StoreError> {
        Ok(())
    }

    async fn has_session_ended(&self, _: Sha256Digest) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn note(&self, entry: &AuditEntry) -> Result<(), StoreError> {
        let now = self.now();
        self.tables().append_audit(entry.clone(), now);
        Ok(())
    }

    async fn document(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let Some(position) = tables.find(event_id) else {
            return Ok(None);
        };
        tables.append_audit(entry.clone(), now);
        Ok(Some(tables.events[&position].stored.envelope.clone()))
    }

    async fn retention_step(&self, retention: &Retention) -> Result<RetentionStep, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let old = |at: DatabaseInstant| at.plus(retention.older_than) < now;
        let removable: Vec<i64> = tables
            .resolved
            .iter()
            .filter(|(position, at)| old(**at) && !tables.legal_holds.contains(position))
            .map(|(position, _)| *position)
            .take(retention.limit as usize)
            .collect();

        for position in &removable {
            tables.resolved.remove(position);
            tables.deliveries.remove(position);
            if let Some(event) = tables.events.remove(position) {
                tables.by_id.remove(&event.stored.event_id);
            }
        }
        Ok(RetentionStep {
            removed: removable.len() as u64,
            more: removable.len() >= retention.limit as usize,
        })
    }

    async fn select_listed(
        &self,
        _: &CommandId,
        _: &ActionContext,
        _: &ListedSelection,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let message = "This store cannot create a bulk action from a list. Act on one item at a time, or on all that match a filter.";
        Ok(Err(Rejection::NotAllowed(message.to_owned())))
    }

    async fn record_identity(&self, _: &OperatorIdentity) -> Result<(), StoreError> {
        Ok(())
    }

    async fn share_identity(&self, _: &str, _: &str) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn export_bulk(
        &self,
        _: &CommandId,
        _: i64,
        _: &AuditEntry,
    ) -> Result<ExportPage, StoreError> {
        Err(StoreError::Refused {
            what: "this store cannot export the events of a bulk action; \
                   read their payloads one at a time"
                .to_owned(),
            unready: false,
        })
    }

    async fn invoke(
        &self,
        _: &CommandId,
        _: &ActionContext,
        _: &Invocation,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let message = "This action needs the PostgreSQL store.";
        Ok(Err(Rejection::NotFound(message.to_owned())))
    }
}

/// A transaction on the locked tables. It cannot roll back, so no method writes anything for an
/// action that can still be rejected.
pub(super) struct Tx<'t> {
    store: &'t FakeStore,
    pub(super) tables: &'t mut Tables,
    pub(super) now: DatabaseInstant,
}

#[async_trait::async_trait]
impl CommandTransaction for Tx<'_> {
    type Error = InvalidData;

    async fn admit(&mut self, command: &Command) -> Result<Receipt> {
        Ok(self.tables.known(command).unwrap_or(Receipt::Accepted(0)))
    }

    async fn saved_outcome(&mut self, id: &CommandId) -> Result<Option<String>> {
        Ok(self.tables.actions.get(id).map(|(_, outcome)| outcome.clone()))
    }

    async fn complete(&mut self, command: &Command, outcome: &str) -> Result<()> {
        self.tables.actions.insert(command.id.clone(), (command.clone(), outcome.to_owned()));
        Ok(())
    }

    async fn audit(&mut self, entry: AuditEntry) -> Result<()> {
        self.tables.append_audit(entry, self.now);
        Ok(())
    }

    async fn has_editable_schemas(&mut self) -> Result<bool, Self::Error> {
        Ok(false)
    }
}

#[async_trait::async_trait]
impl ControlTransaction for Tx<'_> {
    async fn epoch(&mut self) -> Result<Epoch> {
        Ok(self.tables.epoch())
    }

    async fn is_published(&mut self, name: &LogicalDestinationId) -> Result<bool> {
        Ok(DESTINATIONS.iter().any(|(one, _)| *one == name.as_str()))
    }

    async fn set_paused(&mut self, pause: &PauseTarget, paused: bool) -> Result<bool> {
        let changed = if paused {
            self.tables.pauses.insert(pause.clone())
        } else {
            self.tables.pauses.remove(pause)
        };

        if changed {
            if let PauseTarget::Aggregate(key) = pause {
                self.tables.release(key.as_str(), self.now, Release::UpToFailedEvent);
            }
            self.tables.invalidate_fetches();
        }
        Ok(changed)
    }

    async fn set_frozen(&mut self, frozen: bool) -> Result<bool> {
        let epoch = self.tables.epoch();
        if epoch.frozen != frozen {
            self.tables.epoch = Some(Epoch { frozen, ..epoch });
            self.tables.invalidate_fetches();
        }
        Ok(epoch.frozen != frozen)
    }

    async fn switch_epoch(&mut self, expected: i64, to: Authority) -> Result<bool> {
        let epoch = self.tables.epoch();
        let drained = self.tables.waiting.is_empty() && self.tables.parked.is_empty();
        if epoch.number != expected || !epoch.frozen || !drained {
            return Ok(false);
        }
        self.tables.epoch = Some(Epoch { number: expected + 1, authority: to, ..epoch });
        self.tables.invalidate_fetches();
        Ok(true)
    }

    async fn rebind(&mut self, _: &LogicalDestinationId) -> Result<Applied, Self::Error> {
        Ok(Err(Refusal::Unchanged))
    }
}

#[async_trait::async_trait]
impl EventTransaction for Tx<'_> {
    async fn lock_event(&mut self, id: &EventId) -> Result<Option<StoredEvent>> {
        Ok(self.tables.find(id).map(|position| {
            let event = &self.tables.events[&position];
            StoredEvent {
                details: self.tables.details(position, self.now),
                lane: Some(event.lane),
                in_flight_until: self.tables.in_flight(position, self.now),
                horizon_passed: self.now >= event.created_at.plus(HORIZON),
                ordered: event.contract.ordered,
                // `set_status` does not store it.
                aggregate_id: String::new(),
            }
        }))
    }

    async fn has_valid_payload(&mut self, _: &EventId) -> Result<bool> {
        Ok(true)
    }

    async fn is_caused_by(&mut self, id: Option<&EventId>, cause: &EventId) -> Result<bool> {
        let position = id.and_then(|id| self.tables.find(id));
        let envelope_at = |position: Option<i64>| {
            let bytes = &self.tables.events[&position?].stored.envelope;
            Envelope::read(str::from_utf8(bytes).ok()?).ok()
        };
        let (Some(event), Some(failed)) =
            (envelope_at(position), envelope_at(self.tables.find(cause)))
        else {
            return Ok(false);
        };

        // An event that has itself failed or been abandoned cannot compensate for another.
        let state = position.map(|at| self.tables.status(at, self.now).state);
        Ok(event.causation_id == Some(cause.as_str())
            && event.tenant_id == failed.tenant_id
            && !matches!(
                state,
                Some(State::Exhausted | State::Hold | State::Skipped | State::Compensated)
            ))
    }

    async fn set_status(&mut self, event: &StoredEvent, status: DeliveryStatus) -> Result<()> {
        let (tables, now) = (&mut *self.tables, self.now);
        let (key, position) = (&event.details.key, event.details.position);
        let delivery = tables.delivery(position);
        delivery.generation = status.generation;
        delivery.row_version = status.row_version;
        delivery.state = status.state;
        delivery.since = now;
        if status.state == State::Ready {
            delivery.failure = None;
        }

        match status.state {
            State::Hold => tables.park(position, event.ordered),
            State::Ready if !event.ordered => tables.enqueue(position, now),
            // `release` below returns it to its lane, unless an earlier event still blocks it.
            State::Ready => {
                tables.parked.insert((key.clone(), position));
            }
            _ => {
                tables.parked.remove(&(key.clone(), position));
                tables.resolved.insert(position, now);
            }
        }

        let extent = if self.store.has(StoreBug::ReleasesEverything) {
            Release::PastFailedEvents
        } else {
            Release::UpToFailedEvent
        };
        tables.release(key, now, extent);

        // A new revision makes the relay's earlier fetches of this lane stale.
        if let Some(lane) = tables.lanes.get_mut(&event.details.lane) {
            lane.revision += 1;
        }
        Ok(())
    }

    async fn resend(&mut self, event: &StoredEvent, status: DeliveryStatus) -> Result<()> {
        self.set_status(event, status).await
    }

    async fn set_legal_hold(&mut self, id: &EventId, held: bool) -> Result<Option<bool>> {
        Ok(self.tables.find(id).map(|position| {
            if held {
                self.tables.legal_holds.insert(position)
            } else {
                self.tables.legal_holds.remove(&position)
            }
        }))
    }

    async fn schema_hash(&mut self, _event: &StoredEvent) -> Result<Option<String>, Self::Error> {
        Ok(None)
    }
}

#[async_trait::async_trait]
impl InboxTransaction for Tx<'_> {
    async fn resume(&mut self, request: &ResumeRequest, approved: bool) -> Result<Applied> {
        Ok(self.store.inboxes.resume(request, approved).map(Some))
    }

    async fn request_replay(
        &mut self,
        _: &CommandId,
        _: &ReplayRequest,
        _: &ActionContext,
    ) -> Result<Applied, Self::Error> {
        Ok(Err(Refusal::Bulk(None)))
    }

    async fn step_replay(
        &mut self,
        _: &CommandId,
        _: BulkStep,
        _: &ActionContext,
    ) -> Result<Applied, Self::Error> {
        Ok(Err(Refusal::Bulk(None)))
    }
}

/// Runs a transaction without yielding, since the tables are locked.
fn immediately<T>(work: impl Future<Output = Result<T>>) -> T {
    let result = work.now_or_never().expect("the fake's statements never wait");
    result.expect("the fake's data is valid")
}

impl FakeStore {
    fn transaction<'t>(&'t self, tables: &'t mut Tables) -> Tx<'t> {
        Tx { store: self, tables, now: self.now() }
    }

    /// Waits until no open transaction has appended. Returns `false` on timeout.
    async fn wait_for_appends(&self, wait: Duration) -> bool {
        let deadline = self.now().plus(wait);
        while self.tables().appending > 0 {
            if self.now() >= deadline {
                return false;
            }
            self.time.sleep(POLL_INTERVAL).await;
        }
        true
    }
}

/// How many of an ordering key's parked events return to their lane.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    UpToFailedEvent,
    /// The injected bug, which breaks the key's order.
    PastFailedEvents,
}

impl Tables {
    /// The receipt of an action whose id was used before. The fake does not number its actions.
    fn known(&self, command: &Command) -> Option<Receipt> {
        let (earlier, _) = self.actions.get(&command.id)?;
        Some(if earlier == command { Receipt::Duplicate(0) } else { Receipt::Conflict })
    }

    pub(super) fn append_audit(&mut self, entry: AuditEntry, now: DatabaseInstant) {
        let row = AuditRow::after(self.audit.last(), now, entry);
        self.audit.push(row);
    }

    fn find(&self, event: &EventId) -> Option<i64> {
        self.by_id.get(event.as_str()).copied()
    }

    /// The time until which a batch with this event may be in flight.
    fn in_flight(&self, position: i64, now: DatabaseInstant) -> Option<DatabaseInstant> {
        let open = self.batches.values().filter(|batch| !batch.ended);
        open.filter(|batch| batch.events.contains(&position))
            .find_map(|batch| self.owned(batch.lane, batch.owner, now))
            .map(|row| row.until)
    }

    /// An event's status, from its delivery row if it has one, and otherwise derived from the other
    /// tables.
    pub(super) fn status(&self, position: i64, now: DatabaseInstant) -> DeliveryStatus {
        let delivery = self.deliveries.get(&position);
        let event = &self.events[&position];
        let is_pending = self.waiting.contains_key(&(event.lane, position))
            || self.parked.contains(&(event.stored.key.clone(), position));
        let state = match delivery.map(|delivery| delivery.state) {
            Some(state) if state != State::Ready => state,
            _ if is_pending && self.in_flight(position, now).is_some() => State::Claimed,
            _ if is_pending => State::Ready,
            _ => State::DeliveryRecorded,
        };

        DeliveryStatus {
            generation: delivery.map_or(1, |delivery| delivery.generation),
            row_version: delivery.map_or(0, |delivery| delivery.row_version),
            state,
        }
    }

    /// Whether this ordering key is paused.
    pub(super) fn is_key_paused(&self, key: &str) -> bool {
        self.pauses.iter().any(|pause| match pause {
            PauseTarget::Aggregate(ordering_key) => ordering_key.as_str() == key,
            _ => false,
        })
    }

    /// Returns a key's parked events to their lane, up to its first failed event. Their age is
    /// reset, so that the time spent parked does not expire them.
    fn release(&mut self, key: &str, now: DatabaseInstant, extent: Release) {
        if self.is_key_paused(key) {
            return;
        }

        let ordering_key = (key.to_owned(), 0)..=(key.to_owned(), i64::MAX);
        let parked = self.parked.range(ordering_key).map(|(_, position)| *position);
        let free = parked.take_while(|position| {
            extent == Release::PastFailedEvents || !self.has_failed(*position)
        });
        for position in free.collect::<Vec<_>>() {
            self.parked.remove(&(key.to_owned(), position));
            if !self.has_failed(position) {
                self.enqueue(position, now);
            }
        }
    }

    /// Makes an event pending. An event that was sent before must not be resent after its horizon.
    /// The relay gives up at an age of three quarters of the horizon, so such an event's age starts
    /// no later than a quarter after its creation.
    fn enqueue(&mut self, position: i64, now: DatabaseInstant) {
        let event = &self.events[&position];
        let latest = event.created_at.plus(HORIZON / 4);
        let changed_within_horizon = self
            .deliveries
            .get(&position)
            .is_some_and(|delivery| delivery.since < event.created_at.plus(HORIZON));
        let since = if changed_within_horizon { now.min(latest) } else { now };
        self.waiting.insert((event.lane, position), since);
    }

    /// Makes every earlier fetch stale.
    fn invalidate_fetches(&mut self) {
        for lane in self.lanes.values_mut() {
            lane.revision += 1;
        }
    }
}
