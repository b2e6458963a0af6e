//! Delivery resumes by itself after a worker or the database has failed.
//!
//! The time limits here allow for a busy machine. The simulation checks the exact deadlines.

use crate::program::{Program, Worker};
use crate::shop::{CONTRACT, NO_SECOND_CHANCE, Shop, seconds};
use serde_json::json;
use sqlx::Executor as _;
use std::time::Instant;
use testkit::server::Server;
use testkit::service::billing::await_row_count;
use testkit::service::crash::UnwrittenCommits;
use testkit::tcp_proxy::TcpProxy;
use testkit::wait::{eventually, pass, within};

const HEALTHY: (&str, &str) = ("IGNORE_PAYLOADS", "1");

pub(crate) async fn waits_for_a_worker_without_using_up_attempts(program: &Program) {
    let shop = Shop::open("retry-schedule = ['100ms']").await;
    for _ in 0..2 {
        shop.append("order", 3, json!({})).await;
    }
    shop.reports_within(seconds(30), &["CONSUMER_WAITS"]).await;
    // That is long enough to use up the retry schedule.
    pass(seconds(4)).await;

    let worker = program.start(shop.url(), &[]);
    worker.logged("started order").await;
    shop.applies_within(seconds(10), 6).await;
    shop.reports_within(seconds(20), &[]).await;
}

/// One handler waits in its process, and one for the database.
pub(crate) async fn notices_a_killed_worker_before_its_timeout(program: &Program) {
    let shop = Shop::open("timeout = '15m'").await;
    let doomed = program.start(shop.url(), &[]);
    shop.append("sleeping", 1, json!({"sleep": 600})).await;
    shop.append("querying", 1, json!({"sql": "SELECT pg_sleep(600)::text"})).await;
    // The claims of a worker in plain SQL lapse only once `serve` has seen their transactions.
    await_row_count(&shop.app, "inbox_request WHERE is_claimed", 2).await;
    pass(seconds(3)).await;

    let _survivor = program.start(shop.url(), &[HEALTHY]);
    drop(doomed);
    shop.applies_within(seconds(30), 2).await;
}

pub(crate) async fn continues_beside_a_worker_that_froze_during_its_claim(program: &Program) {
    // The large events fill the socket's buffers before the claim can commit.
    for text_bytes in [0, 900_000] {
        let shop = Shop::open("timeout = '5s'").await;
        let gate = format!(
            "CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
                 AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
             CREATE TRIGGER gate AFTER UPDATE OF is_claimed ON countersign.inbox_request EXECUTE FUNCTION gate();
             INSERT INTO countersign.inbox_handler VALUES ('billing', '{CONTRACT}', now() + '1 hour')"
        );
        shop.execute(&gate).await;
        shop.append("first", 8, json!({"text": "x".repeat(text_bytes)})).await;
        await_row_count(&shop.app, "inbox_request", 8).await;

        // The claim waits at the gate, and continues once its worker is frozen.
        let mut keeper = shop.app.connect().await;
        keeper.execute("SELECT pg_advisory_lock(1)").await.unwrap();
        let frozen = program.start(shop.url(), &[]);
        let waiting = "SELECT locktype FROM pg_locks JOIN pg_database d ON d.oid = database
                        WHERE datname = current_database() AND locktype = 'advisory' AND NOT granted";
        eventually("the claim waits", async || shop.column(waiting).await.pop()).await;
        frozen.freeze().await;
        keeper.execute("SELECT pg_advisory_unlock(1)").await.unwrap();

        let _healthy = program.start(shop.url(), &[]);
        shop.append("other", 92, json!({})).await;
        shop.applies_within(seconds(60), 100).await;
    }
}

pub(crate) async fn holds_only_the_event_that_crashes_a_slowly_restarting_worker(
    program: &Program,
) {
    let shop = Shop::open("timeout = '3s'\nretry-schedule = ['1s', '1s']").await;
    let mut worker = program.start(shop.url(), &[]);
    shop.append("ready", 1, json!({})).await;
    shop.applies(1).await;

    shop.append("good", 3, json!({"sleep": 1})).await;
    shop.append("poison", 1, json!({"sleep": 0.5, "fail": "crash"})).await;
    // The poison message has three attempts. A restart takes longer than three timeouts.
    for _ in 0..3 {
        worker.exits_within(seconds(60)).await;
        pass(seconds(10)).await;
        worker = program.start(shop.url(), &[]);
    }

    shop.applies(4).await;
    await_row_count(&shop.app, "inbox_stored_record WHERE is_held", 1).await;
    assert!(shop.app.run(&["inbox", "list"]).contains("order poison-1"));
    assert!(worker.is_running());
}

/// The crash comes after a commit that `serve` has seen, and before a checkpoint follows it.
pub(crate) async fn applies_the_events_whose_commits_a_crash_has_lost(program: &Program) {
    let mut server = UnwrittenCommits::server();
    let shop = Shop::open_on(&mut server, "").await;
    shop.append("order", 3, json!({})).await;
    await_row_count(&shop.app, "outbox_log", 3).await;

    let commits = UnwrittenCommits::start(&shop.app).await;
    let worker = program.start(shop.url(), &[]);
    shop.applies(3).await;
    commits.crash().await;

    let runs = || worker.log().matches("started order").count();
    eventually("the handlers run again", async || (runs() == 6).then_some(())).await;
    shop.applies(3).await;
}

pub(crate) async fn ends_a_frozen_transaction_despite_the_roles_own_limit(program: &Program) {
    let mut server = Server::start("postgres@17", &[]);
    let shop = Shop::open_on(&mut server, "timeout = '3s'\nretry-schedule = ['1h']").await;
    shop.execute("ALTER ROLE CURRENT_USER SET transaction_timeout = '10min'").await;

    let worker = program.start(shop.url(), &[]);
    shop.append("order", 1, json!({"sleep": 600})).await;
    worker.logged("started order-1").await;
    worker.freeze().await;

    let locks = "SELECT mode FROM pg_locks WHERE relation = 'effect'::regclass";
    within(seconds(20), "the transaction has ended", async || {
        shop.column(locks).await.is_empty().then_some(())
    })
    .await;
}

/// The handler outlasts both the life of a claim and the time after which a worker is missing.
pub(crate) async fn a_busy_worker_is_not_missing(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    let worker = program.start(shop.url(), &[("CONCURRENCY", "1")]);
    shop.append("slow", 1, json!({"sleep": 35})).await;
    worker.logged("started slow-1").await;
    shop.append("waiting", 1, json!({})).await;
    shop.execute(
        "UPDATE countersign.inbox_subscription SET workers_since = now() - interval '1 hour'",
    )
    .await;
    shop.reports_within(seconds(20), &[]).await;

    let started = Instant::now();
    while shop.effects().await == 0 && started.elapsed() < seconds(60) {
        assert_eq!(shop.problems(), [""; 0]);
        pass(seconds(2)).await;
    }
    shop.applies(2).await;
}

/// Starts a worker behind a proxy, and waits until it has applied an event.
async fn behind_proxy(program: &Program, shop: &Shop) -> (Worker, TcpProxy) {
    let mut url = url::Url::parse(shop.url()).unwrap();
    let proxy = TcpProxy::to(url.socket_addrs(|| None).unwrap()[0]).await;
    url.set_port(Some(proxy.address.port())).unwrap();

    let worker = program.start(url.as_str(), &[]);
    shop.append("order", 8, json!({"sleep": 0.2})).await;
    shop.applies(8).await;
    (worker, proxy)
}

/// The open connections never answer again, and new ones work.
pub(crate) async fn reconnects_after_a_silent_failover(program: &Program) {
    let shop = Shop::open("").await;
    let (worker, proxy) = behind_proxy(program, &shop).await;
    let logged = worker.log().lines().count();

    proxy.start_silence();
    pass(seconds(2)).await;
    proxy.end_silence();

    shop.append("order", 8, json!({})).await;
    shop.applies(16).await;
    let log = worker.log();
    let is_the_handlers =
        |line: &str| ["started", "event", "finished"].iter().any(|word| line.starts_with(word));
    assert!(!log.lines().skip(logged).all(is_the_handlers), "{log}");
}

pub(crate) async fn stops_while_the_database_is_silent(program: &Program) {
    let shop = Shop::open("").await;
    let (mut worker, proxy) = behind_proxy(program, &shop).await;

    proxy.start_silence();
    pass(seconds(2)).await;
    worker.terminate();
    worker.exits_within(seconds(30)).await;
}

pub(crate) async fn outlives_lost_connections(program: &Program) {
    let shop = Shop::open("timeout = '3s'").await;
    let (mut worker, mut proxy) = behind_proxy(program, &shop).await;

    shop.append("order", 4, json!({"sleep": 1})).await;
    let runs = || worker.log().matches("started order").count();
    eventually("a handler is running", async || (runs() > 8).then_some(())).await;
    proxy.cut().await;
    pass(seconds(3)).await;
    proxy.restore().await;

    shop.applies(12).await;
    assert!(worker.is_running());
}
