//! Every committed event must reach every consumer after a series of administration actions, such
//! as restores and topic changes. One test runs the series that `cargo xtask faults --admin` asks
//! for, and the others run fixed lists that once lost events. A step is `NAME` or `NAME:PICK`: a
//! function in `actions/`, and the number that selects its variant or target.

use super::{run_list, run_seed};

#[tokio::test(flavor = "multi_thread")]
async fn runs_the_requested_actions() {
    let variable = |name| std::env::var(format!("COUNTERSIGN_ADMIN_{name}")).ok();
    let seed = variable("SEED").map_or(1, |seed| seed.parse().unwrap());
    let count = variable("ACTIONS").map_or(25, |count| count.parse().unwrap());
    match variable("REPLAY") {
        Some(list) => run_list(seed, &list).await,
        None => run_seed(seed, count).await,
    }
}

/// Defines one test for each `name: "steps";`, with seed 1 for the writers. The step `settle` waits
/// until every consumer has every event, and `await_report` until the lost events are listed.
macro_rules! scenarios {
    ($($name:ident: $list:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            super::run_list(1, $list).await;
        }
    )*};
}

/// A step's function in `actions/` says what its number means. Without a number, the pick is 0.
mod survives {
    scenarios! {
        a_restore_of_unread_events: "stop_consumers, back_up, start_consumers, settle, restore:1";
        a_restored_dump_of_unread_events: "fail_receiver, back_up:1, scale, restore:0";
        a_dump_that_is_restored_in_place: "back_up:1, restore:0";
        a_promoted_standby: "promote_standby";
        a_read_only_server_and_short_retention: "make_read_only, shorten_retention";
        a_recreated_topic_and_short_retention: "recreate_topic, shorten_retention";
        routine_administration_without_a_page: "dump_in_parallel, shorten_retention, add_subscription";
        a_clone: "start_clone, detach_clone";
        a_relay_on_another_cluster: "serve_on_other_cluster";
        a_second_service: "serve_other_destination";
        revoked_passwords_and_moved_servers: "scale, revoke_database_passwords, move_brokers, replace_receiver";
        a_move_with_unread_events: "fail_receiver, stop_consumers, move_topic";
        a_corrected_clock: "scale, step_clock, kill_process, step_clock";
        a_move_after_a_corrected_clock: "step_clock, scale, step_clock, move_topic";
        retention_of_unread_records: "stop_consumers, truncate_topic";
        a_purge_of_consumed_records: "settle, truncate_topic";
        a_rename_with_stored_records: "reject_aggregate, rename_subscription";
        an_added_and_a_removed_contract: "add_subscription:1, add_contract, settle, remove_contract";
        an_erased_dead_letter: "erase_dead_letter";
        pauses_holds_and_skips: "hold_retrying, pause_subscription:3, skip_retrying:1, pause_subscription:2";
    }
}

/// With one safeguard disabled, reconciliation (the job that looks for lost events) alone must list
/// the lost events, and its repair must deliver them.
mod reports_loss {
    scenarios! {
        in_a_restore: "restore_without_checkpoints, await_report";
        to_a_clone: "clone_without_detection, await_report";
        to_another_cluster: "split_without_cluster_check, await_report";
        in_a_move: "move_without_following, await_report, enable_rules";
        of_an_inbox_row: "delete_inbox_row, await_report";
        of_a_queue_row: "delete_queue_row, await_report";
    }
}
