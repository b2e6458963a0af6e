//! Reads everything that `countersign status` is derived from. A part that the database refuses to
//! show becomes a *finding* (a reported problem) where possible, instead of failing the status.

use super::reader::StatusReader;
use crate::BrokerKind;
use crate::health::{Finding, SubscriptionHealth};
use crate::history::ports::reconciliation::Account;
use crate::operator::ports::{Cutover, OutboxStatus, PauseTarget, SubscriptionStatus};
use crate::status::ports::{Deployment, LiveRelay};
use crate::store::StoreError;
use domain_core::authority::{Authority, Epoch};
use domain_core::capacity::BacklogSample;
use domain_core::instant::DatabaseInstant;
use domain_core::severity::code;
use std::collections::BTreeMap;

/// The deployment as the store shows it. The parts are read in separate transactions.
#[derive(Debug)]
pub struct Snapshot {
    /// The backlog, the pauses and the publisher.
    pub outbox: OutboxStatus,
    /// The relays, destinations, contracts and adopted tables.
    pub deployment: Deployment,
    /// The subscriptions.
    pub subscriptions: Vec<SubscriptionStatus>,
    /// Their failures and pauses.
    pub health: Vec<SubscriptionHealth>,
    /// The progress of reconciliation.
    pub accounts: Vec<Account>,
    /// Held records by consumer.
    pub(super) held: BTreeMap<String, u64>,
    /// The latest planned change of the system that publishes the outbox.
    pub(super) cutover: Option<Cutover>,
    /// The age of an unresolved suspicion that a CDC connector has missed events.
    pub(super) cdc_gap_seconds: Option<u64>,
    /// False for a store that cannot list its relays.
    pub(super) knows_relays: bool,
    /// One finding for each part that the database user may not read.
    pub(super) unreadable: Vec<Finding>,
    /// The finding for harmful changes to the store's tables.
    pub(super) changed_schema: Option<Finding>,
    is_unknown: bool,
}

impl Snapshot {
    /// The count at which counting unresolved and failed events stops.
    pub const COUNTED: u64 = 10_000;

    pub(super) async fn read(reader: &StatusReader) -> Result<Self, StoreError> {
        let changed = match &reader.store {
            Some(status) => status.changed_schema().await,
            None => Ok(None),
        };

        let (snapshot, finding) = match (Self::read_rows(reader).await, changed) {
            (Ok(snapshot), Ok(changed)) => (snapshot, changed.map(|(finding, _)| finding)),
            (Ok(snapshot), Err(StoreError::Refused { what, .. })) => {
                (snapshot, Some(Finding::unreadable("table definitions", &what)))
            }
            // The changed tables explain why the rows cannot be read, so report only that.
            (Err(StoreError::Refused { .. }), Ok(Some((finding, at)))) => {
                (Self::unknown(at), Some(finding))
            }
            (Err(error), _) | (_, Err(error)) => return Err(error),
        };
        Ok(Self { changed_schema: finding, ..snapshot })
    }

    /// Whether a change to the tables kept them from being read. The lists are then empty, and
    /// `outbox` has only the time.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    fn unknown(at: DatabaseInstant) -> Self {
        let outbox = OutboxStatus {
            epoch: Epoch { number: 0, authority: Authority::PollingV2, frozen: false },
            pauses: Vec::new(),
            backlog: BacklogSample { at, unresolved: 0, oldest: None, store_bytes: 0 },
            exhausted: 0,
            held: 0,
            aggregates: 0,
        };
        Self { is_unknown: true, ..Self::of(outbox) }
    }

    async fn read_rows(reader: &StatusReader) -> Result<Self, StoreError> {
        let view = &reader.operators.view;
        let mut snapshot = Self::of(view.outbox(Self::COUNTED).await?);
        if let Some(status) = &reader.store {
            snapshot.deployment = status.deployment().await?;
            snapshot.knows_relays = true;
            snapshot.health =
                snapshot.readable("held records", status.subscription_health().await)?;
            let holding = snapshot.health.iter().filter(|subscription| subscription.held > 0);
            snapshot.held = holding
                .map(|subscription| (subscription.name.clone(), subscription.held))
                .collect();
        } else {
            for hold in snapshot.readable("held records", view.holds(None, u32::MAX).await)? {
                let consumer = hold.record.consumer.id.to_string();
                *snapshot.held.entry(consumer).or_default() += 1;
            }
        }

        snapshot.cutover = view.cutover().await?;
        snapshot.cdc_gap_seconds = view.cdc_gap_seconds().await?;
        if let Some(admin) = &reader.operators.subscriptions {
            snapshot.subscriptions = snapshot.readable("subscriptions", admin.statuses().await)?;
        }

        // Read last, so that a replaced topic shows either in the inventory above or here as a
        // pending verification.
        if let Some(reconciliation) = &reader.reconciliation {
            snapshot.accounts = reconciliation.accounts().await?;
        }
        Ok(snapshot)
    }

    pub(super) fn of(outbox: OutboxStatus) -> Self {
        Self {
            outbox,
            deployment: Deployment::default(),
            subscriptions: Vec::new(),
            health: Vec::new(),
            accounts: Vec::new(),
            held: BTreeMap::new(),
            cutover: None,
            cdc_gap_seconds: None,
            knows_relays: false,
            unreadable: Vec::new(),
            changed_schema: None,
            is_unknown: false,
        }
    }

    /// Turns a missing privilege into a finding, so that the relay's own database user still sees
    /// the other parts.
    fn readable<T>(
        &mut self,
        part: &'static str,
        read: Result<Vec<T>, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        match read {
            Err(StoreError::Refused { what, .. }) => {
                self.unreadable.push(Finding::unreadable(part, &what));
                Ok(Vec::new())
            }
            read => read,
        }
    }

    /// The live relays that serve a destination.
    pub fn relays_of<'a>(&'a self, destination: &'a str) -> impl Iterator<Item = &'a LiveRelay> {
        self.deployment
            .inventory
            .relays
            .iter()
            .filter(move |relay| relay.destinations.iter().any(|entry| entry == destination))
    }

    /// Whether a finding stops one of a destination's relays from sending to it. A relay's start is
    /// no stall, and its report may still say that it is starting when it has begun to send.
    pub fn is_stalled(&self, destination: &str) -> bool {
        let findings = self.relays_of(destination).flat_map(|relay| &relay.findings);
        findings
            .filter(|finding| finding.stops_relay && finding.code != code::RELAY_STARTING)
            .any(|finding| finding.destination.iter().all(|affected| affected == destination))
    }

    /// The broker of a destination or, without one, the broker that all destinations share.
    /// It is Kafka if that is unknown.
    pub(crate) fn broker_of(&self, destination: Option<&str>) -> BrokerKind {
        let mut brokers = self
            .deployment
            .inventory
            .destinations
            .iter()
            .filter(|published| destination.is_none_or(|name| name == published.name))
            .map(|published| BrokerKind::of_topic(&published.topic));

        match brokers.next() {
            Some(first) if brokers.all(|broker| broker == first) => first,
            _ => BrokerKind::Kafka,
        }
    }

    /// Whether an operator has paused a destination, or the whole outbox.
    pub fn is_paused(&self, destination: &str) -> bool {
        self.outbox.pauses.iter().any(|pause| match pause {
            PauseTarget::Everything => true,
            PauseTarget::Destination(paused) => paused.as_str() == destination,
            PauseTarget::Aggregate(_) => false,
        })
    }
}
