//! The conformance suites, and the traits through which an implementation is tested.
//!
//! A *case* is a test of a *port*, one of the traits that an adapter implements. The *subject* is
//! the adapter under test, and the macros below generate one `#[test]` for each case.
//!
//! Invariant: a case uses only these traits and the ports, so it runs unchanged against a fake, a
//! file and a server.

pub mod append;
pub mod broker;
pub mod catalog;
pub mod event_log;
mod helpers;
pub mod history;
pub mod inbox;
pub mod operator_store;
pub mod relay_store;
pub mod retries;
pub mod unverified;

use application_core::inbox::ports::{Consumer, EventLog, Inbox};
use application_core::operator::ports::Retention;
use application_core::operator::ports::{OperatorStore, OperatorView};
use application_core::relay::ports::{RelayBroker, RelayStore};
use application_core::store::StoreError;
use domain_core::identity::TenantMode;
use domain_core::lane::Lane;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The store under test. Each case gets an empty one, with the contracts and destinations of
/// [`crate::fixture`].
#[async_trait::async_trait]
pub trait StoreSubject: Send + Sync {
    /// The port that the relay uses.
    fn relay(&self) -> &dyn RelayStore;

    /// The port for operator actions.
    fn operator(&self) -> &dyn OperatorStore;

    /// The port for operator queries.
    fn view(&self) -> &dyn OperatorView;

    /// Opens a transaction, as a business service has one; dropping it rolls back.
    async fn begin(&self) -> Box<dyn Writer>;

    /// Publishes every destination again, for events with or without tenants.
    async fn publish(&self, tenants: TenantMode);

    /// Simulates elapsed time, by advancing the clock or backdating stored rows.
    /// Leases expire and events age.
    async fn pass(&self, time: Duration);

    /// The number of audited operator actions.
    async fn acts(&self) -> u64;

    /// The database user that [`begin`](Self::begin) writes as, if the store has users.
    fn login(&self) -> Option<&str> {
        None
    }

    /// The logs that subscriptions read, if the store can be their broker.
    fn event_log(&self) -> Option<&dyn EventLog> {
        None
    }

    /// Whether the store has a single lane (queue of pending events) instead of one per partition,
    /// and allows only one writing transaction at a time.
    fn one_lane(&self) -> bool {
        false
    }
}

/// An open transaction.
#[async_trait::async_trait]
pub trait Writer: Send {
    /// Appends; returns the event's identity.
    async fn append(&mut self, append: &Append) -> Result<String, AppendError>;

    /// Commits.
    async fn commit(self: Box<Self>) -> Result<(), AppendError>;

    /// Rolls back.
    async fn rollback(self: Box<Self>);
}

/// The arguments of an append. Any others take their defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The name of the contract, which is the event's type.
    pub contract: String,
    /// Its version.
    pub version: u32,
    /// The aggregate.
    pub aggregate_id: String,
    /// The payload.
    pub payload: String,
    /// The aggregate's version. Defaults to the event's number in the outbox.
    pub sequence: Option<i64>,
    /// The event's index within that version.
    pub event_index: i32,
    /// The event id. Generated if absent.
    pub event_id: Option<String>,
    /// The id of the event that caused this one.
    pub causation_id: Option<String>,
    /// The tenant.
    pub tenant_id: Option<String>,
    /// Whether the payload is prevalidated, which the writer declares by passing the schema's hash.
    pub prevalidated: bool,
}

impl Append {
    /// An order's next event.
    pub fn order(aggregate_id: &str) -> Self {
        Self {
            contract: "shop.order.placed".to_owned(),
            version: 1,
            aggregate_id: aggregate_id.to_owned(),
            payload: "{}".to_owned(),
            sequence: None,
            event_index: 0,
            event_id: None,
            causation_id: None,
            tenant_id: None,
            prevalidated: true,
        }
    }

    /// Sets the event id.
    #[must_use]
    pub fn with_id(mut self, event_id: &str) -> Self {
        self.event_id = Some(event_id.to_owned());
        self
    }

    /// An event of an unordered contract.
    pub fn tag(aggregate_id: &str) -> Self {
        Self { contract: "shop.customer.tagged".to_owned(), ..Self::order(aggregate_id) }
    }
}

/// Why an append or commit failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The input is invalid. Lists the names of all invalid arguments.
    #[error("refused: {0:?}")]
    Refused(Vec<String>),
    /// Appends are frozen.
    #[error("appends are frozen")]
    Frozen,
    /// The event id, or the aggregate's sequence and index, already exists.
    #[error("the event or its sequence exists")]
    Duplicate,
    /// The transaction cannot commit, because one of its appends failed.
    #[error("an append was refused, so nothing was committed")]
    Spoilt,
}

/// The broker under test. Each case gets its own.
#[async_trait::async_trait]
pub trait BrokerSubject: Send + Sync {
    /// The port, with a client that has sent nothing yet.
    fn broker(&self) -> &dyn RelayBroker;

    /// Two lanes whose partitions are empty.
    fn lanes(&self) -> [Lane; 2];

    /// A payload that the broker always rejects.
    fn refused_payload(&self) -> String;

    /// Everything in a lane's partition, by offset.
    async fn log(&self, lane: &Lane) -> Vec<Arrived>;
}

/// A record as stored by the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrived {
    /// The event's identity.
    pub event_id: String,
    /// The record key.
    pub key: String,
    /// The hash of the record's value, as `envelope_sha256` makes it.
    pub sha256: [u8; 32],
}

/// The inbox under test. Each case gets its own database. The handler records each event's id, and
/// fails for the event `bad` until [`mend`](Self::mend) is called.
#[async_trait::async_trait]
pub trait InboxSubject: Send + Sync {
    /// A consumer's inbox, which stores at most `most_stored` held or blocked records.
    fn inbox(&self, consumer: &Consumer, most_stored: u32) -> Arc<dyn Inbox>;

    /// The port for operator actions.
    fn operator(&self) -> &dyn OperatorStore;

    /// The port for operator queries.
    fn view(&self) -> &dyn OperatorView;

    /// Makes the handler succeed for every event from now on.
    fn mend(&self);

    /// The event ids that the handler has recorded, in order.
    async fn effects(&self) -> Vec<String>;

    /// Simulates elapsed time, by advancing the clock or backdating stored rows.
    async fn pass(&self, time: Duration);

    /// The number of audited operator actions.
    async fn acts(&self) -> u64;
}

/// A case of the inbox suite. It panics on failure.
pub type InboxCase = for<'s> fn(&'s dyn InboxSubject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// A case of the broker suite. It panics on failure.
pub type BrokerCase = for<'s> fn(&'s dyn BrokerSubject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// A case of the store suite. It panics on failure.
pub type StoreCase = for<'s> fn(&'s dyn StoreSubject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// Generates a test for each store case. `$run` receives the case's name and the case. It must open
/// a fresh [`StoreSubject`] and run the case to completion:
///
/// ```text
/// fn run(name: &str, case: conformance::suite::StoreCase) {
///     runtime().block_on(async { case(&Subject::open(name).await).await })
/// }
/// conformance::store!(run);
/// ```
#[macro_export]
macro_rules! store {
    ($run:path) => {
        $crate::tests! { $run;
            append::invalid_append_lists_every_error_and_aborts_the_transaction,
            append::rejects_a_duplicate_id_or_sequence,
            append::sequence_defaults_to_the_position,
            append::enforces_the_published_tenant_mode,
            relay_store::shares_lanes_fairly,
            relay_store::does_not_reassign_a_busy_lane,
            relay_store::leaving_worker_keeps_only_busy_lanes,
            relay_store::fences_writes_after_the_lease_expires,
            relay_store::only_its_own_token_renews_a_lease,
            relay_store::age_counts_from_the_append,
            relay_store::fetch_is_stale_after_another_worker_held_the_lane,
            relay_store::fetch_returns_the_exact_envelope,
            relay_store::fetches_a_late_commit,
            relay_store::never_fetches_a_rolled_back_event,
            relay_store::settles_only_acknowledged_events,
            relay_store::unopened_batch_settles_no_event,
            relay_store::fetch_skips_in_flight_events_and_obeys_its_limit,
            relay_store::fetch_is_bounded_in_bytes,
            relay_store::writes_are_idempotent,
            relay_store::operator_action_invalidates_earlier_fetches,
            relay_store::repeated_failure_write_does_not_undo_a_requeue,
            relay_store::failed_event_blocks_only_its_key,
            relay_store::failed_unordered_event_blocks_no_other,
            relay_store::requeued_key_is_sent_first_and_in_order,
            relay_store::requeued_event_keeps_its_horizon,
            relay_store::late_acknowledgement_changes_no_state,
            relay_store::write_entries_have_separate_outcomes,
            operator_store::allows_only_valid_state_transitions,
            operator_store::details_show_state_failure_and_blocked_count,
            history::history_lists_attempts_and_decisions,
            history::counts_deliveries_per_minute_for_the_last_hour,
            operator_store::rejected_action_changes_nothing,
            operator_store::one_of_several_concurrent_requeues_wins,
            operator_store::rejects_actions_on_in_flight_events,
            operator_store::pause_stops_only_the_matching_events,
            operator_store::lists_blocked_keys_by_their_first_event,
            operator_store::freeze_waits_for_open_transactions,
            operator_store::switches_authority_only_when_drained,
            operator_store::retention_deletes_only_old_resolved_events,
            operator_store::backlog_counts_unresolved_events,
            unverified::keeps_counts_and_lists_unverified_events,
            unverified::requeues_unverified_events_only_under_polling,
            unverified::late_requeue_of_unverified_event_needs_approval,
            unverified::bulk_requeue_takes_unverified_events_only_by_name,
            operator_store::filters_and_pages_failed_events,
            operator_store::concurrent_identical_commands_act_once,
            operator_store::audit_log_is_an_unbroken_chain,
            operator_store::audits_every_payload_read,
            operator_store::bulk_action_has_preview_approval_and_canary,
            operator_store::bulk_rate_limit_holds_after_idle_time,
        }
    };
}

/// Generates a test for each case of a store that keeps logs, like [`store!`](crate::store!).
#[macro_export]
macro_rules! event_log {
    ($run:path) => {
        $crate::tests! { $run;
            event_log::a_log_gains_a_batch_only_when_it_settles,
            event_log::a_repeated_settlement_is_logged_once,
            event_log::one_write_opens_and_publishes_a_batch_unless_its_fetch_is_stale,
            event_log::a_late_or_unopened_batch_is_not_logged,
            event_log::lanes_share_their_destinations_log_in_settlement_order,
            event_log::a_read_obeys_its_limits_and_always_advances,
            event_log::deleted_events_leave_gaps_and_no_offset_recurs,
            event_log::finds_the_first_offset_at_a_time,
            event_log::one_token_holds_a_groups_lease,
            event_log::only_its_holder_releases_a_lease,
        }
    };
}

/// Generates a test for each broker case, like [`store!`](crate::store!).
#[macro_export]
macro_rules! broker {
    ($run:path) => {
        $crate::tests! { $run;
            broker::batches_arrive_intact_and_in_order,
            broker::pipelined_batches_keep_their_order,
            broker::sends_no_batch_after_an_incomplete_one,
            broker::isolates_a_rejected_event,
            broker::lane_can_switch_to_its_own_producer,
        }
    };
}

/// Generates a test for each inbox case, like [`store!`](crate::store!).
#[macro_export]
macro_rules! inbox {
    ($run:path) => {
        $crate::tests! { $run;
            inbox::commits_effects_and_inbox_rows_atomically,
            inbox::deduplicates_by_consumer_generation_tenant_and_id,
            inbox::same_id_with_different_content_collides,
            inbox::concurrent_deliveries_apply_once,
            inbox::held_record_blocks_only_its_key,
            inbox::held_key_keeps_its_order_across_partitions,
            inbox::skip_needs_approval_and_removes_duplicates,
            inbox::reused_offset_does_not_replace_a_stored_record,
            inbox::each_record_state_is_listed_and_retried_alike,
            inbox::bounds_the_stored_records,
            inbox::purges_old_rows_in_steps,
            inbox::does_not_apply_events_older_than_the_purge_horizon,
        }
    };
}

/// Generates one test per case.
#[macro_export]
macro_rules! tests {
    ($run:path; $($suite:ident::$case:ident,)+) => {
        $(
            #[test]
            fn $case() {
                $run(stringify!($case), |subject| {
                    Box::pin($crate::suite::$suite::$case(subject))
                });
            }
        )+
    };
}

/// Runs retention until it has deleted its limit or has nothing left to examine. Returns the number
/// of deleted events.
pub async fn remove_old(
    store: &dyn OperatorStore,
    retention: &Retention,
) -> Result<u64, StoreError> {
    let mut remaining = *retention;
    loop {
        let step = store.retention_step(&remaining).await?;
        remaining.limit -= u32::try_from(step.removed).expect("at most the limit");
        if remaining.limit == 0 || !step.more {
            return Ok(u64::from(retention.limit - remaining.limit));
        }
    }
}
