//! The suites, and what an implementation gives them.
//!
//! Invariant: a case knows its subject through these traits and the ports alone, so that it says the
//! same of a fake, a file and a server.

pub mod append;
pub mod broker;
pub mod catalog;
pub mod command_store;
mod hand;
pub mod history;
pub mod inbox;
pub mod interaction_store;
pub mod operator_store;
pub mod relay_store;
pub mod retries;
pub mod unverified;

use application_core::inbox::ports::{Consumer, Inbox};
use application_core::operator::ports::{CommandStore, OperatorStore, OperatorView};
use application_core::relay::ports::{Broker, RelayStore};
use domain_core::identity::TenantMode;
use domain_core::lane::Lane;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// A store of its own for one case: empty, with the contracts and destinations of [`crate::fixture`].
#[async_trait::async_trait]
pub trait StoreSubject: Send + Sync {
    /// The relay's side.
    fn relay(&self) -> &dyn RelayStore;

    /// What operators do.
    fn operator(&self) -> &dyn OperatorStore;

    /// What operators see.
    fn view(&self) -> &dyn OperatorView;

    /// Sessions and their commands.
    fn commands(&self) -> &dyn CommandStore;

    /// The same as a process that has just begun finds it.
    async fn restarted(&self) -> Arc<dyn CommandStore>;

    /// Opens a transaction, as a business service has one; dropping it rolls back.
    async fn begin(&self) -> Box<dyn Writer>;

    /// Publishes every destination again, for events with or without tenants.
    async fn publish(&self, tenants: TenantMode);

    /// Moves the store's clock on, or everything stored back: leases lapse, events age.
    async fn pass(&self, time: Duration);

    /// How many acts of operators were audited.
    async fn acts(&self) -> u64;

    /// The login that [`begin`](Self::begin) writes with, in a store that has logins.
    fn login(&self) -> Option<&str> {
        None
    }

    /// Whether everything goes through one lane, and one transaction writes at a time.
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

/// What is appended. What is not here has its default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The contract.
    pub contract: String,
    /// Its version.
    pub version: u32,
    /// The aggregate.
    pub aggregate_id: String,
    /// The payload.
    pub payload: String,
    /// The aggregate's version; the position when there is none.
    pub sequence: Option<i64>,
    /// The place within that version.
    pub event_index: i32,
    /// The event's identity; drawn when there is none.
    pub event_id: Option<String>,
    /// The event that brought it about.
    pub causation_id: Option<String>,
    /// The tenant.
    pub tenant_id: Option<String>,
    /// Whether the schema's hash is named: the payload was validated against it.
    pub vouched: bool,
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
            vouched: true,
        }
    }

    /// The same with an identity.
    #[must_use]
    pub fn with_id(mut self, event_id: &str) -> Self {
        self.event_id = Some(event_id.to_owned());
        self
    }

    /// An event of a contract that keeps no order.
    pub fn tag(aggregate_id: &str) -> Self {
        Self {
            contract: "shop.customer.tagged".to_owned(),
            ..Self::order(aggregate_id)
        }
    }
}

/// Why nothing was appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The input is refused: the name of every argument that is wrong.
    #[error("refused: {0:?}")]
    Refused(Vec<String>),
    /// Appends are frozen.
    #[error("appends are frozen")]
    Frozen,
    /// This event or this place in its aggregate exists.
    #[error("the event or its sequence exists")]
    Duplicate,
    /// The transaction cannot commit, for an append in it was refused.
    #[error("an append was refused, so nothing was committed")]
    Spoilt,
}

/// A broker of its own for one case.
#[async_trait::async_trait]
pub trait BrokerSubject: Send + Sync {
    /// The port, with a client that has sent nothing yet.
    fn broker(&self) -> &dyn Broker;

    /// Two lanes whose partitions are empty.
    fn lanes(&self) -> [Lane; 2];

    /// A payload that the broker refuses whoever sends it.
    fn refused_payload(&self) -> String;

    /// Everything in a lane's partition, by offset.
    async fn log(&self, lane: &Lane) -> Vec<Arrived>;
}

/// A record as it stands at the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrived {
    /// The event's identity.
    pub event_id: String,
    /// The record key.
    pub key: String,
    /// The hash of the record's value, as `envelope_sha256` makes it.
    pub sha256: [u8; 32],
}

/// A database of its own for one case. Its consumers' handler notes the id of each event and fails for the event
/// `bad`, until it is mended.
#[async_trait::async_trait]
pub trait InboxSubject: Send + Sync {
    /// The inbox of a consumer that may store so many records under holds.
    fn inbox(&self, consumer: &Consumer, most_stored: u32) -> Arc<dyn Inbox>;

    /// What operators do.
    fn operator(&self) -> &dyn OperatorStore;

    /// What operators see.
    fn view(&self) -> &dyn OperatorView;

    /// The handler fails no more.
    fn mend(&self);

    /// What the handler has noted, in order.
    async fn effects(&self) -> Vec<String>;

    /// Moves the store's clock on, or everything stored back.
    async fn pass(&self, time: Duration);

    /// How many acts of operators were audited.
    async fn acts(&self) -> u64;
}

/// A case of an inbox's suite. It panics with what is wrong.
pub type InboxCase = for<'s> fn(&'s dyn InboxSubject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// A case of a broker's suite. It panics with what is wrong.
pub type BrokerCase = for<'s> fn(&'s dyn BrokerSubject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// A case of a store's suite. It panics with what is wrong.
pub type StoreCase = for<'s> fn(&'s dyn StoreSubject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// Makes a test of every case that a store has to pass. `$run` is called with the case's name and the
/// case; it opens a fresh [`StoreSubject`] and waits for the case:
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
            append::a_refusal_names_everything_and_spoils,
            append::a_duplicate_is_refused,
            append::the_position_is_the_sequence_by_default,
            append::tenants_are_named_as_it_was_published,
            relay_store::lanes_are_shared_fairly,
            relay_store::a_busy_lane_is_not_given_away,
            relay_store::who_leaves_keeps_only_what_is_busy,
            relay_store::a_lapsed_lease_changes_nothing,
            relay_store::only_its_own_token_renews_a_lease,
            relay_store::age_counts_from_the_append,
            relay_store::a_reading_from_before_another_had_the_lane_is_stale,
            relay_store::a_reading_holds_the_exact_document,
            relay_store::a_late_commit_is_read_from_the_beginning,
            relay_store::a_rollback_leaves_nothing,
            relay_store::a_settlement_is_exact,
            relay_store::a_window_that_was_never_opened_settles_nothing,
            relay_store::a_reading_keeps_to_what_was_asked,
            relay_store::a_reading_is_bounded_in_bytes,
            relay_store::a_repeated_write_changes_nothing,
            relay_store::an_act_makes_earlier_readings_stale,
            relay_store::a_repeated_trouble_does_not_undo_a_requeue,
            relay_store::trouble_blocks_its_scope_alone,
            relay_store::without_ordering_nobody_is_blocked,
            relay_store::a_requeued_scope_goes_first_and_in_order,
            relay_store::a_requeued_event_is_given_up_at_its_horizon,
            relay_store::a_late_acknowledgement_changes_no_state,
            relay_store::each_entry_has_its_answer,
            operator_store::every_step_and_no_other,
            operator_store::a_story_says_why_and_who_waits,
            history::it_tells_every_attempt_and_decision,
            history::the_last_hour_is_told_by_the_minute,
            operator_store::a_refused_act_leaves_no_trace,
            operator_store::one_of_several_concurrent_requeues_wins,
            operator_store::an_event_in_flight_is_left_alone,
            operator_store::fences_keep_back_what_they_name,
            operator_store::scopes_that_stand_still_are_told_by_their_first_event,
            operator_store::a_freeze_waits_for_open_transactions,
            operator_store::an_epoch_gives_publication_away,
            operator_store::retention_takes_only_what_is_done,
            operator_store::the_backlog_counts_what_is_unresolved,
            unverified::keeps_counts_and_lists_unverified_events,
            unverified::requeues_unverified_events_only_under_polling,
            unverified::late_requeue_of_unverified_event_needs_approval,
            unverified::bulk_requeue_takes_unverified_events_only_by_name,
            operator_store::events_in_trouble_are_found_by_what_they_are,
            operator_store::fifty_equal_commands_act_once,
            operator_store::the_audit_is_one_unbroken_chain,
            operator_store::who_reads_a_payload_is_written_down,
            operator_store::a_bulk_act_is_seen_before_it_is_done,
            operator_store::a_rate_is_kept_after_a_pause_too,
            command_store::run_admission,
            command_store::run_retry,
            command_store::run_conflict,
            command_store::run_outcome,
            command_store::run_uncertain,
            command_store::run_replay,
            command_store::run_cursor,
            command_store::run_restart,
            command_store::run_capacity,
        }
    };
}

/// Makes a test of every case that a broker has to pass, as [`store!`](crate::store!) does for stores.
#[macro_export]
macro_rules! broker {
    ($run:path) => {
        $crate::tests! { $run;
            broker::windows_arrive_whole_and_in_order,
            broker::a_window_may_follow_another,
            broker::nothing_follows_a_gap,
            broker::a_refusal_is_found_alone,
            broker::a_lane_may_send_alone,
        }
    };
}

/// Makes a test of every case that an inbox has to pass, as [`store!`](crate::store!) does for stores.
#[macro_export]
macro_rules! inbox {
    ($run:path) => {
        $crate::tests! { $run;
            inbox::an_effect_and_its_row_are_one,
            inbox::an_identity_has_four_parts,
            inbox::another_document_collides,
            inbox::who_comes_at_once_applies_once,
            inbox::a_hold_keeps_its_key_back_alone,
            inbox::a_held_key_keeps_its_order_in_another_partition,
            inbox::a_skipped_record_leaves_a_gap,
            inbox::a_reused_offset_replaces_no_stored_record,
            inbox::each_record_state_is_listed_and_retried_alike,
            inbox::storing_is_bounded,
            inbox::old_rows_are_forgotten,
            inbox::what_may_be_forgotten_is_not_applied_again,
        }
    };
}

/// One test a case.
#[doc(hidden)]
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
