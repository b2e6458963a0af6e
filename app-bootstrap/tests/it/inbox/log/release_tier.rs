//! Runs the webhook subscription tests that do not depend on Kafka again, with PostgreSQL as the
//! broker ("the log"). They belong to the release tier, the slow tests that precede a release.

/// Takes entries of the form `module: [test, ...];`, where the module is below `crate::inbox`. For
/// each test, it defines one of the same name that calls it with PostgreSQL as the broker. `@each`
/// expands one module's list, and `@one` defines one test.
macro_rules! on_the_log {
    ($($($module:ident)::+: $tests:tt;)+) => { $(on_the_log!(@each ($($module)::+) $tests);)+ };
    (@each $module:tt [$($test:ident,)+]) => { $(on_the_log!(@one $module $test);)+ };
    (@one ($($module:ident)::+) $test:ident) => {
        #[test]
        fn $test() {
            crate::app::on_the_log(crate::inbox::$($module)::+::$test);
        }
    };
}

on_the_log! {
    webhooks: [
        slow_subscriptions_run_in_parallel_within_the_connection_limit_and_drain,
        poison_keys_are_held_while_healthy_keys_are_delivered,
        a_throttled_customer_does_not_starve_the_others,
        flapping_and_failing_receivers_need_no_operator,
        applies_the_rate_limit_and_basic_authentication_of_the_profile,
        retry_after_pauses_every_key,
        sends_credentials_and_headers_without_showing_them,
    ];
    retry_now: [
        retries_one_record_and_then_the_subscription_in_key_order,
    ];
    retirement: [
        reports_a_removed_subscription_and_discards_its_records,
    ];
    liveness: [
        the_alert_for_five_poison_messages_names_the_skip_command,
        other_keys_pass_the_backlog_of_a_busy_key,
        widespread_rejections_page_until_the_records_are_retried,
        the_alert_for_a_dropped_connection_ends_with_its_record,
        a_record_that_was_retried_too_early_is_counted_and_retried_again,
        delivery_resumes_beside_a_probe_that_hangs,
    ];
    advice: [
        names_the_remedy_for_each_status,
        says_when_a_retry_after_ends_and_how_to_end_it,
    ];
    subscriptions: [
        delivers_every_event_and_holds_a_rejected_one,
    ];
    subscriptions::failing: [
        lasting_failures_are_a_ticket_and_widespread_ones_a_page,
    ];
    subscriptions::records: [
        a_hold_and_a_skip_survive_the_failure_of_requests_in_flight,
        filters_and_counts_beyond_the_first_thousand,
    ];
    subscriptions::networks: [
        preflight_tries_the_handshake_and_a_reload_applies_the_certificates,
    ];
}
