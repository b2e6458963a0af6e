//! The actions that the generator picks from.
//!
//! To add one, write `async fn NAME(world: &mut World, pick: usize)` and give it a line in [`ACTIONS`]. `pick` is a
//! random number with which the action chooses its target.
//!
//! Invariant: an action returns only after it has seen its effect, and it updates the model in [`World`].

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

use super::webhook::Behaviour;
use super::world::World;
use futures_util::future::LocalBoxFuture;

pub(super) struct Action {
    pub(super) name: &'static str,
    /// Its relative frequency. An action with 0 runs only from a list.
    pub(super) weight: usize,
    pub(super) is_allowed: fn(&World) -> bool,
    pub(super) run: fn(&mut World, usize) -> LocalBoxFuture<'_, ()>,
}

macro_rules! actions {
    ($($module:ident::$name:ident, $weight:literal, $is_allowed:expr;)*) => {
        &[$(Action {
            name: stringify!($name),
            weight: $weight,
            is_allowed: $is_allowed,
            run: |world, pick| Box::pin($module::$name(world, pick)),
        }),*]
    };
}

/// Each action with its weight and precondition. Those that end a fault weigh more, so that faults do not last.
pub(super) const ACTIONS: &[Action] = actions! {
    database::back_up, 12, |world| world.backup.is_none();
    database::restore, 6, |world| world.backup.is_some();
    database::promote_standby, 3, World::is_publishing;
    database::dump_in_parallel, 0, |_| true;
    database::step_clock, 3, |_| true;
    neighbours::start_clone, 3, World::is_delivering;
    neighbours::detach_clone, 1, World::is_delivering;
    neighbours::serve_on_other_cluster, 1, World::is_delivering;
    neighbours::serve_other_destination, 1, World::is_delivering;
    topics::recreate_topic, 3, |_| true;
    topics::truncate_topic, 3, |_| true;
    topics::grow_topic, 3, |world| world.partitions < 6;
    topics::move_topic, 3, World::is_publishing;
    topics::rewind_group, 1, |_| true;
    topics::fast_forward_group, 2, |_| true;
    topics::delete_group, 1, |_| true;
    consumers::add_subscription, 3, |world| world.is_delivering() && world.webhooks.len() < 3;
    consumers::rename_subscription, 3, World::is_delivering;
    consumers::remove_subscription, 4, |world| world.is_delivering() && world.webhooks.len() > 2;
    consumers::add_contract, 8, |world| consumers::can_redeploy(world, 1);
    consumers::remove_contract, 8, |world| consumers::can_redeploy(world, 2);
    consumers::rotate_secret, 3, World::is_delivering;
    consumers::fail_receiver, 5, World::is_delivering;
    consumers::throttle_receiver, 3, World::is_delivering;
    consumers::reject_aggregate, 6, World::is_delivering;
    consumers::heal_receivers, 12, World::has_failing_receiver;
    controls::pause_subscription, 5, World::is_delivering;
    controls::hold_retrying, 5, World::is_delivering;
    controls::skip_retrying, 5, World::is_delivering;
    events::erase, 3, |_| true;
    events::erase_dead_letter, 2, World::is_delivering;
    events::republish, 3, World::is_publishing;
    events::replay, 3, World::is_delivering;
    events::skip, 12, |world| {
        world.is_delivering() && matches!(world.webhooks[0].behaviour(), Behaviour::Reject(_))
    };
    deploy::bad_deploy, 8, |world| world.is_delivering() && world.processes.len() > 1;
    processes::kill_process, 4, |_| true;
    processes::scale, 4, |_| true;
    processes::stop_consumers, 4, World::is_consuming;
    processes::start_consumers, 12, |world| !world.is_consuming();
    settings::make_read_only, 1, |_| true;
    settings::shorten_retention, 1, |_| true;
    reloads::revoke_database_passwords, 2, World::is_delivering;
    reloads::move_brokers, 1, World::is_delivering;
    reloads::replace_receiver, 2, World::is_delivering;
    events::settle, 2, |_| true;
    events::repair, 20, World::needs_repair;
    sabotage::restore_without_checkpoints, 0, World::is_delivering;
    sabotage::clone_without_detection, 0, World::is_delivering;
    sabotage::split_without_cluster_check, 0, World::is_delivering;
    sabotage::move_without_following, 0, World::is_delivering;
    sabotage::delete_inbox_row, 0, World::is_delivering;
    sabotage::delete_queue_row, 0, World::is_delivering;
    sabotage::enable_rules, 0, |world| !world.disabled_rules.is_empty();
    sabotage::await_report, 0, World::needs_repair;
};
