//! The actions that the randomized administration test picks from, such as a restore or a killed
//! process. It runs them under load, and then checks that every event is accounted for.
//!
//! To add one, write `async fn NAME(system: &mut SystemUnderTest, pick: usize)` and add it to
//! [`ACTIONS`]. `pick` is a random number with which the action chooses its target.
//!
//! Invariant: an action returns only after it has seen its effect, and it updates the model in
//! [`SystemUnderTest`].

mod consumers;
mod controls;
mod database;
mod deploy;
mod events;
mod neighbours;
mod processes;
mod reloads;
mod sabotage;
mod settings;
mod topics;

use super::system::SystemUnderTest;
use super::webhook::Behaviour;
use futures_util::future::LocalBoxFuture;

/// The index in `webhooks` of the subscription that holds the records which it cannot deliver.
const HOLDING: usize = 0;

/// `grow_topic` adds partitions up to this number.
const MAX_PARTITIONS: u16 = 6;
/// The number of webhook subscriptions before `add_subscription` adds one.
const INITIAL_WEBHOOKS: usize = 2;

pub(super) struct Action {
    pub(super) name: &'static str,
    /// Its relative frequency. An action with 0 is never picked at random, and runs only when a
    /// test names it.
    pub(super) weight: usize,
    pub(super) is_allowed: fn(&SystemUnderTest) -> bool,
    pub(super) run: fn(&mut SystemUnderTest, usize) -> LocalBoxFuture<'_, ()>,
}

macro_rules! actions {
    ($($module:ident::$name:ident, $weight:literal, $is_allowed:expr;)*) => {
        &[$(Action {
            name: stringify!($name),
            weight: $weight,
            is_allowed: $is_allowed,
            run: |system, pick| Box::pin($module::$name(system, pick)),
        }),*]
    };
}

/// Each action with its weight and precondition.
/// Those that end a fault weigh more, so that faults do not last. `is_publishing` holds while new
/// events must reach the topic without an operator, and `is_delivering` while they must also reach
/// every receiver.
pub(super) const ACTIONS: &[Action] = actions! {
    database::back_up, 12, |system| system.backup.is_none();
    database::restore, 6, |system| system.backup.is_some();
    database::promote_standby, 3, SystemUnderTest::is_publishing;
    database::dump_in_parallel, 0, |_| true;
    database::step_clock, 3, |_| true;
    neighbours::start_clone, 3, SystemUnderTest::is_delivering;
    neighbours::detach_clone, 1, SystemUnderTest::is_delivering;
    neighbours::serve_on_other_cluster, 1, SystemUnderTest::is_delivering;
    neighbours::serve_other_destination, 1, SystemUnderTest::is_delivering;
    topics::recreate_topic, 3, |_| true;
    topics::truncate_topic, 3, |_| true;
    topics::grow_topic, 3, |system| system.partitions < MAX_PARTITIONS;
    topics::move_topic, 3, SystemUnderTest::is_publishing;
    topics::rewind_group, 1, |_| true;
    topics::fast_forward_group, 2, |_| true;
    topics::delete_group, 1, |_| true;
    consumers::add_subscription, 3, |system| system.is_delivering() && system.webhooks.len() <= INITIAL_WEBHOOKS;
    consumers::rename_subscription, 3, SystemUnderTest::is_delivering;
    consumers::remove_subscription, 4, |system| system.is_delivering() && system.webhooks.len() > INITIAL_WEBHOOKS;
    // The added subscription must have one contract to gain another, and two to lose one.
    consumers::add_contract, 8, |system| consumers::can_redeploy(system, 1);
    consumers::remove_contract, 8, |system| consumers::can_redeploy(system, 2);
    consumers::rotate_secret, 3, SystemUnderTest::is_delivering;
    consumers::fail_receiver, 5, SystemUnderTest::is_delivering;
    consumers::throttle_receiver, 3, SystemUnderTest::is_delivering;
    consumers::reject_aggregate, 6, SystemUnderTest::is_delivering;
    consumers::heal_receivers, 12, SystemUnderTest::has_failing_receiver;
    controls::pause_subscription, 5, SystemUnderTest::is_delivering;
    controls::hold_retrying, 5, SystemUnderTest::is_delivering;
    controls::skip_retrying, 5, SystemUnderTest::is_delivering;
    events::erase, 3, |_| true;
    events::erase_dead_letter, 2, SystemUnderTest::is_delivering;
    events::republish, 3, SystemUnderTest::is_publishing;
    events::replay, 3, SystemUnderTest::is_delivering;
    events::skip, 12, |system| {
        system.is_delivering() && matches!(system.webhooks[HOLDING].behaviour(), Behaviour::Reject(_))
    };
    deploy::bad_deploy, 8, |system| system.is_delivering() && system.processes.len() > 1;
    processes::kill_process, 4, |_| true;
    processes::scale, 4, |_| true;
    processes::stop_consumers, 4, SystemUnderTest::is_consuming;
    processes::start_consumers, 12, |system| !system.is_consuming();
    settings::make_read_only, 1, |_| true;
    settings::shorten_retention, 1, |_| true;
    reloads::revoke_database_passwords, 2, SystemUnderTest::is_delivering;
    reloads::move_brokers, 1, SystemUnderTest::is_delivering;
    reloads::replace_receiver, 2, SystemUnderTest::is_delivering;
    events::settle, 2, |_| true;
    events::repair, 20, SystemUnderTest::needs_repair;
    sabotage::restore_without_checkpoints, 0, SystemUnderTest::is_delivering;
    sabotage::clone_without_detection, 0, SystemUnderTest::is_delivering;
    sabotage::split_without_cluster_check, 0, SystemUnderTest::is_delivering;
    sabotage::move_without_following, 0, SystemUnderTest::is_delivering;
    sabotage::delete_inbox_row, 0, SystemUnderTest::is_delivering;
    sabotage::delete_queue_row, 0, SystemUnderTest::is_delivering;
    sabotage::enable_rules, 0, |system| !system.disabled_rules.is_empty();
    sabotage::await_report, 0, SystemUnderTest::needs_repair;
};
