//! One table of scenarios for the workers of every language. README.md describes their programs.
#![cfg(feature = "qualification")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod errors;
mod program;
mod recovery;
mod setup;
mod shop;
mod sizing;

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
        );
    };
}

macro_rules! libraries {
    ($($language:ident),+) => {
        $(mod $language {
            rows!(stringify!($language), first_kind: errors::survives_and_reports_every_kind_of_error);
        })+

        mod release_tier {
            mod sql {
                common_rows!("sql");
            }
            $(mod $language {
                common_rows!(stringify!($language));
                library_rows!(stringify!($language));
            })+
        }
    };
}

libraries!(python, typescript, java, go);
