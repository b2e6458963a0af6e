//! A subscription delivers a backlog that is much larger than its `consumer-memory` budget, in
//! order and without false alerts. Idle subscriptions cost few transactions and Kafka clients.
//!
//! `app` takes the number of partitions, one receiver for each of the subscriptions `s0`, `s1` and
//! so on, settings for `[kafka]`, and settings for each subscription.
//! `Backlog::new(prefix, partitions, n)` describes `n` records of 2 kB for each of those
//! partitions.

use crate::app::TestApp;
use crate::receiver::Receiver;
use crate::status::await_status_problems;
use std::time::Duration;
use testkit::service::backlog::{Backlog, app, database_load, fetches_behind_backlog};
use testkit::service::billing::{await_row_count, query_column, run_audited};

/// About 100 records.
const SMALL_BUDGET: &str = "consumer-memory = 500000";

fn rejecting_bad_keys() -> std::sync::Arc<Receiver> {
    let receiver = Receiver::start(Duration::ZERO);
    receiver.answer(|key, _| if key.starts_with("bad") { "422 Rejected" } else { "200 OK" });
    receiver
}

/// While the receiver hangs, the consumer frees memory by dropping a partition's buffered records
/// and rewinding to fetch them later. That must not lose or repeat any of the 600 records.
#[tokio::test(flavor = "multi_thread")]
async fn delivers_each_record_once_after_stuck_partitions_were_rewound() {
    let receiver = Receiver::start(Duration::ZERO);
    let app = app(12, &[receiver.address], SMALL_BUDGET, "timeout = '1m'").await;
    receiver.stalled.send_replace(true);
    Backlog { keys: 2, ..Backlog::new("key", 0..12, 50) }.write(&app);

    let serving = app.serve_with(
        "countersign.toml",
        &[("RUST_LOG", "info,inbound_messaging_kafka::prefetch=debug")],
    );
    serving.logged("rewinding a stuck partition").await;
    receiver.stalled.send_replace(false);
    await_row_count(&app, "inbox_partition WHERE next_offset = 50", 12).await;
    receiver.assert_each_once_in_order();
    assert_eq!(receiver.requests().len(), 600);

    let report = app.run(&["preflight"]);
    assert!(
        report.contains("? kafka.consumer-memory: each subscription's share is 500000 bytes"),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_and_retries_records_that_exceed_the_whole_budget() {
    let receiver = Receiver::start(Duration::ZERO);

    // The fourth request fails. There are three records of 200 kB in each of six partitions.
    receiver.answer(|_, earlier| if earlier == 3 { "503 Unavailable" } else { "200 OK" });
    let app = app(6, &[receiver.address], "consumer-memory = 1024", "").await;
    Backlog { keys: 1, bytes: 200_000, ..Backlog::new("key", 0..6, 3) }.write(&app);
    let _serving = app.serve();
    receiver.accepts(18).await;
    receiver.assert_each_once_in_order();
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_a_run_of_poison_messages_that_exceeds_the_budget() {
    let receiver = rejecting_bad_keys();
    let app = app(1, &[receiver.address], SMALL_BUDGET, "").await;
    Backlog { keys: 200, ..Backlog::new("bad", 0..1, 200) }.write(&app);
    Backlog::new("good", 0..1, 30).write(&app);
    let _serving = app.serve();
    receiver.accepts(30).await;
}

/// The budget has room for only a few partitions' records, so the others wait for longer than the
/// stall limit of eight seconds. That is not a stall while requests succeed.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_receiver_with_sixty_partitions_raises_no_alert() {
    let receiver = Receiver::start(Duration::ZERO);
    let app = app(60, &[receiver.address], SMALL_BUDGET, "rate-limit = 10\ntimeout = '2s'").await;
    Backlog::new("key", 0..60, 100).write(&app);
    let variables = [TestApp::SHORT_INTERVALS, ("COUNTERSIGN_TEST_STALL_LIMIT_MS", "8000")];
    let serving = app.serve_with("countersign.toml", &variables);
    receiver.accepts(200).await;

    let unread =
        query_column(&app, "SELECT topic FROM countersign.inbox_partition WHERE next_offset = 0")
            .await;
    assert!(!unread.is_empty(), "no partition has waited for longer than the stall limit");
    assert_eq!(serving.warnings(), "");

    await_status_problems(&app, &[]).await;
}

/// Records for the other partitions that fit beside the backlog in one fetch response.
fn small_records() -> Backlog {
    Backlog::new("late", 1..24, 1)
}

/// Records that do not fit beside the backlog, so that its partition must be paused.
fn large_records() -> Backlog {
    Backlog { bytes: 200_000, ..Backlog::new("late", 1..3, 1) }
}

/// Asserts that `late` records in other partitions arrive within five fetches, while the first of
/// 24 partitions has a backlog with this compression.
async fn assert_not_starved(compression: &'static str, late: Backlog) {
    let fetches = fetches_behind_backlog(compression, &late).await;
    assert!(fetches <= 5, "{compression}, {} bytes: {fetches} fetches", late.bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_backlog_does_not_starve_other_partitions() {
    assert_not_starved("zstd", large_records()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_codec_lets_a_backlog_starve_other_partitions() {
    for compression in ["none", "gzip", "snappy", "lz4", "zstd"] {
        assert_not_starved(compression, small_records()).await;
        assert_not_starved(compression, large_records()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raises_the_soft_limit_of_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let app = TestApp::ready().await;

    // The child inherits a low soft limit, and must raise it to the hard limit.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(1_000), ..limit }).unwrap();
    let serving = app.serve();
    setrlimit(Resource::Nofile, limit).unwrap();
    serving.logged("relay started").await;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", serving.id())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    assert_eq!(files.split_whitespace().next().unwrap().parse().ok(), limit.maximum);
}

/// Ten idle subscriptions with 30 partitions each must not query the database once per partition.
/// They need eleven Kafka clients: one consumer each, and one shared client that inspects the
/// cluster.
#[tokio::test(flavor = "multi_thread")]
async fn idle_subscriptions_share_one_query_and_one_inspector() {
    let receiver = Receiver::start(Duration::ZERO);
    let app = app(30, &[receiver.address; 10], "", "").await;
    let serving = app.serve();
    await_row_count(&app, "inbox_partition WHERE end_offset = 0", 300).await;

    // The partitions share one heartbeat query.
    // Without it, each of the 300 would add its own transactions.
    crate::app::eventually("few transactions once the start is over", async || {
        let [transactions_per_second, _] = database_load(&app, Duration::from_secs(10)).await;
        (transactions_per_second < 30.0).then_some(())
    })
    .await;

    // librdkafka runs one `rdk:main` thread per client.
    crate::app::eventually("a client for each subscription, and one for all", async || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", serving.id())).unwrap();
        let names =
            threads.filter_map(|thread| std::fs::read(thread.ok()?.path().join("comm")).ok());
        (names.filter(|name| name == b"rdk:main\n").count() == 11).then_some(())
    })
    .await;
}

/// Each of four subscriptions may read about 75 records ahead, and one alone about 300. The key
/// `slow-0-0` never gets an answer.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_key_borrows_unused_memory_and_returns_it() {
    let receivers = [(); 4].map(|()| Receiver::start(Duration::ZERO));
    for receiver in &receivers {
        receiver.answer(|key, _| if key.starts_with("slow") { Receiver::HANG } else { "200 OK" });
    }
    let addresses = receivers.each_ref().map(|receiver| receiver.address);
    let app = app(1, &addresses, "consumer-memory = 8000000", "timeout = '5m'").await;
    // Writes this many records of the slow key, and then one of a key with the prefix `other`.
    let slow_then_other = |records, other| {
        Backlog { keys: 1, ..Backlog::new("slow", 0..1, records) }.write(&app);
        Backlog::new(other, 0..1, 1).write(&app);
    };
    let on_lenders = |action: &str| {
        for lender in ["s1", "s2", "s3"] {
            run_audited(&app, &format!("subscriptions {action} {lender}"));
        }
    };

    let serving = app.serve_fast();
    await_row_count(&app, "inbox_subscription", 4).await;

    // Pause three subscriptions, so that `s0` can borrow their memory.
    on_lenders("pause");
    await_row_count(&app, "inbox_partition WHERE reason IS NOT NULL", 3).await;

    // With it, `s0` reads past 200 stuck records, and delivers the other key's record.
    slow_then_other(200, "reached");
    await_row_count(&app, "inbox_consumption", 1).await;

    // Even all the memory does not reach past 400 more.
    slow_then_other(400, "behind");
    let paused = "SUBSCRIPTION_PAUSED";
    let status = await_status_problems(&app, &["SLOW_KEY", paused, paused, paused]).await;
    assert_eq!(status["problems"][0]["subscription"], "s0", "{status}");

    on_lenders("unpause");
    serving.logged("returning borrowed memory").await;
}
