//! One table of scenarios for the workers of every language. README.md describes their programs.
#![cfg(feature = "qualification")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod decisions;
mod errors;
mod observing;
mod outside;
mod program;
mod receiving;
mod recovery;
#[expect(dead_code, reason = "only the last release's binary and tree are needed here")]
#[path = "../compat/release.rs"]
mod release;
mod setup;
mod shop;
mod sizing;
mod stopping;
mod upgrading;
mod waking;

/// One test for each row, which runs it with the kinds of connection that `$kinds` selects.
macro_rules! rows {
    ($language:expr, $kinds:ident: $($module:ident::$row:ident),+ $(,)?) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $row() {
            for program in crate::program::Program::$kinds($language) {
                println!("{program:?}");
                crate::$module::$row(&program).await;
            }
        }
    )+};
}

/// The rows that `serve` and the SQL functions must pass with any worker.
macro_rules! common_rows {
    ($language:expr) => {
        rows!($language, all_kinds:
            recovery::waits_for_a_worker_without_using_up_attempts,
            recovery::notices_a_killed_worker_before_its_timeout,
            recovery::continues_beside_a_worker_that_froze_during_its_claim,
            recovery::holds_only_the_event_that_crashes_a_slowly_restarting_worker,
            recovery::applies_the_events_whose_commits_a_crash_has_lost,
            recovery::ends_a_frozen_transaction_despite_the_roles_own_limit,
            recovery::a_busy_worker_is_not_missing,
            sizing::causes_no_serialization_failure,
            outside::two_hundred_handlers_wait_without_a_connection,
            decisions::postpones_only_its_aggregate_across_a_restart,
            decisions::reports_an_event_that_is_postponed_beyond_the_schedule,
            decisions::holds_rejected_events_after_one_run,
            decisions::pages_for_widespread_rejections,
            observing::numbers_the_attempts,
            observing::exports_the_handlers_times_and_the_open_requests,
        );
    };
}

macro_rules! library_rows {
    ($language:expr) => {
        rows!($language, all_kinds:
            errors::survives_and_reports_every_kind_of_error,
            errors::repeats_a_serialization_failure_at_once,
            recovery::reconnects_after_a_silent_failover,
            recovery::stops_while_the_database_is_silent,
            recovery::outlives_lost_connections,
            setup::logs_the_known_names_for_a_misspelled_one,
            setup::waits_for_the_schema,
            setup::ends_at_once_without_its_role,
            sizing::works_with_a_small_pool,
            sizing::claims_no_more_than_blocking_handlers_can_finish,
            outside::keeps_a_claim_while_transactions_have_the_whole_pool,
            outside::runs_again_after_a_kill,
            outside::claims_no_more_outside_handlers_than_a_blocked_process_can_finish,
            stopping::gives_a_transactions_claim_back_at_the_limit,
            stopping::gives_an_outside_claim_back_once_its_handler_has_ended,
            stopping::cancels_a_handler_at_its_deadline,
            observing::continues_the_events_trace,
            observing::logs_what_failed,
        );
        rows!($language, first_kind:
            waking::is_quiet_while_idle_and_is_woken_by_an_offer,
            receiving::answers_a_subscriptions_webhooks,
            receiving::refuses_a_record_that_is_older_than_its_receipts,
            receiving::runs_a_tests_events_without_serve,
        );
    };
}

macro_rules! libraries {
    ($($language:ident),+) => {
        $(mod $language {
            rows!(stringify!($language), first_kind: errors::survives_and_reports_every_kind_of_error);
        })+

        mod sql {
            rows!("sql", first_kind: decisions::holds_rejected_events_after_one_run);
        }

        mod release_tier {
            mod sql {
                common_rows!("sql");
            }
            /// These build the last release.
            mod last_release {
                $(mod $language {
                    rows!(stringify!($language), first_kind: decisions::an_older_serve_sees_ordinary_failures);
                })+

                #[tokio::test(flavor = "multi_thread")]
                async fn upgrades_and_rolls_back_under_load_on_postgresql() {
                    crate::upgrading::upgrades_and_rolls_back_under_load(false).await;
                }

                #[tokio::test(flavor = "multi_thread")]
                async fn upgrades_and_rolls_back_under_load_on_kafka() {
                    crate::upgrading::upgrades_and_rolls_back_under_load(true).await;
                }
            }
            $(mod $language {
                common_rows!(stringify!($language));
                library_rows!(stringify!($language));
            })+
        }
    };
}

libraries!(python, typescript, java, go);
