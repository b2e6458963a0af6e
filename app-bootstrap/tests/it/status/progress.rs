//! The status names any job, lane or subscription that has work but makes no progress, even without
//! an outage.
//!
//! The *stall limit* is how long work may make no progress before it is reported.
//! `serve_with_stall_limit` takes the longest interval of a job and that limit, in milliseconds.

use super::{await_status_problems, status};
use crate::app::{LIMIT, Serving, TestApp, environment, eventually, get};
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{Billing, query_column, recreate, run_audited};
use crate::receiver::Receiver;
use crate::wire::{sql, wait_for, wait_until_delivered};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use sqlx::Executor as _;
use std::time::Duration;
use testkit::server::Server;

/// Each job, with a privilege that it needs and the relay itself does not.
const PRIVILEGES: [(&str, &str); 15] = [
    ("retention", "EXECUTE ON FUNCTION retention_step"),
    ("backlog check", "EXECUTE ON FUNCTION failing_contracts"),
    ("queue maintenance", "EXECUTE ON FUNCTION maintain"),
    ("history index", "EXECUTE ON FUNCTION index_history"),
    ("append check", "SELECT ON pg_roles"),
    ("delivery check", "EXECUTE ON FUNCTION min(integer)"),
    ("adopted rows", "EXECUTE ON FUNCTION release_adopted_rows"),
    ("recording topic ids", "EXECUTE ON FUNCTION record_topic"),
    ("adoption check", "SELECT ON outbox_adoption"),
    ("partition handovers", "SELECT ON outbox_handover"),
    ("reconciliation", "EXECUTE ON FUNCTION reconcile"),
    ("topic verification", "SELECT ON outbox_verification"),
    ("database copy check", "EXECUTE ON FUNCTION unserved_subscriptions"),
    ("schema watch", "EXECUTE ON FUNCTION to_regnamespace"),
    ("reading the catalog", "EXECUTE ON FUNCTION pg_total_relation_size"),
];

fn serve_with_stall_limit(app: &TestApp, interval_ms: &str, stall_limit_ms: &str) -> Serving {
    let (max_interval_variable, _) = TestApp::SHORT_INTERVALS;
    let variables =
        [(max_interval_variable, interval_ms), ("COUNTERSIGN_TEST_STALL_LIMIT_MS", stall_limit_ms)];
    app.serve_with("countersign.toml", &variables)
}

/// Waits for a problem with this code whose JSON has all these parts.
async fn await_problem(app: &TestApp, code: &str, parts: &[&str]) {
    eventually(&format!("{code} with {parts:?}"), async || {
        let status = status(app);
        let mut problems = status["problems"].as_array()?.iter();
        let has_parts = |text: String| parts.iter().all(|part| text.contains(part));
        problems.find(|problem| problem["code"] == code && has_parts(problem.to_string())).map(drop)
    })
    .await;
}

/// Takes a privilege from the relay, but not from the operator who runs `status`.
async fn revoke(app: &TestApp, privilege: &str) {
    let revoke = format!(
        "SET search_path = countersign; GRANT {privilege} TO countersign_operator; \
         REVOKE {privilege} FROM PUBLIC, countersign_relay"
    );
    sql(app, &revoke).await;
}

async fn grant(app: &TestApp, privilege: &str) {
    let grant = format!("SET search_path = countersign; GRANT {privilege} TO PUBLIC");
    sql(app, &grant).await;
}

/// Withholds a job's privilege until the status names the job and its error.
async fn assert_stall_is_reported(app: &TestApp, job: &str, privilege: &str) {
    revoke(app, privilege).await;
    let summary = format!("stalled: {job}.");

    // 42501 is `insufficient_privilege`.
    await_problem(app, "JOB_STALLED", &[&summary, "SQLSTATE 42501"]).await;
    grant(app, privilege).await;
}

/// Waits for each job separately, because on a busy machine some job is always late for a short
/// limit.
async fn await_recovery(app: &TestApp, mut jobs: Vec<&str>) {
    eventually("each job has recovered", async || {
        let status = status(app);
        status["relays"].get(0)?;
        let problems = status["problems"].to_string();
        jobs.retain(|job| problems.contains(&format!("stalled: {job}.")));
        jobs.is_empty().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_each_stalled_job_until_it_recovers() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let serving = serve_with_stall_limit(&app, "100", "250");
    for (job, privilege) in PRIVILEGES {
        assert_stall_is_reported(&app, job, privilege).await;
    }

    // These two are idle without their privileges, so their requests hang instead.
    let mut session = app.connect().await;
    for (job, lock) in [
        ("bulk actions", "BEGIN; LOCK countersign.outbox_bulk IN EXCLUSIVE MODE"),
        ("erasure", "BEGIN; LOCK countersign.outbox_erasure IN EXCLUSIVE MODE"),
    ] {
        session.execute(lock).await.unwrap();
        await_problem(&app, "JOB_STALLED", &[&format!("stalled: {job}.")]).await;
        session.execute("ROLLBACK").await.unwrap();
    }

    let mut stalled = vec!["bulk actions", "erasure"];
    stalled.extend(PRIVILEGES.map(|(job, _)| job));
    await_recovery(&app, stalled).await;
    assert_eq!(serving.stop().await, Some(0));

    // Enable the job that monitors a CDC connector. It always waits two seconds, so it needs a
    // longer limit.
    // Without a connector it never calls Connect.
    let connect = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = connect.local_addr().unwrap();
    let cdc = format!("[cdc]\nconnect-url = 'http://{address}'\n\n[kafka]");
    app.edit("[kafka]", &cdc);

    let serving = serve_with_stall_limit(&app, "300", "2500");
    await_status_problems(&app, &[]).await;
    assert_stall_is_reported(&app, "CDC monitoring", "SELECT ON outbox_cdc_connector").await;
    await_status_problems(&app, &[]).await;

    // The job that reports the relay's status cannot report its own stall, so `status` goes by the
    // age of the last report.
    let privilege = "EXECUTE ON FUNCTION report_process";
    revoke(&app, privilege).await;

    // A call that is in progress can still succeed and reset the age.
    let age = "UPDATE countersign.outbox_process SET findings = '[]', confirmed_at = now() - interval '11 minutes'";
    let relay = format!(":{}.", serving.id());
    eventually("the status report is stalled", async || {
        sql(&app, age).await;
        let problems = status(&app)["problems"].to_string();
        (problems.contains("stalled: status report.") && problems.contains(&relay)).then_some(())
    })
    .await;
    grant(&app, privilege).await;
    await_status_problems(&app, &[]).await;
}

/// While every retention step times out, the job is reported as stalled, but the relay stays ready.
/// Once steps of up to 100 events succeed, the job recovers by reducing its step size.
#[tokio::test(flavor = "multi_thread")]
async fn logs_a_retention_timeout_once_and_takes_smaller_steps() {
    let app = TestApp::ready().await;
    // Makes a retention step of more events fail as a statement timeout does, with SQLSTATE 57014.
    // It replaces `forget_selections`, which each step calls with its size as `most`.
    let times_out_above = async |events: u32| {
        let replace = format!(
            "CREATE OR REPLACE FUNCTION countersign.forget_selections(older_than interval, most bigint) RETURNS void \
             LANGUAGE plpgsql AS 'BEGIN IF most > {events} THEN RAISE query_canceled; END IF; END'"
        );
        sql(&app, &replace).await;
    };
    times_out_above(0).await;

    let address = crate::health::enable_metrics(&app);
    let serving = serve_with_stall_limit(&app, "200", "2000");
    await_problem(&app, "JOB_STALLED", &["retention", "SQLSTATE 57014"]).await;

    let line = "retention: a background job failed";
    serving.logged(line).await;
    assert!(
        get(&address, "/metrics")
            .unwrap()
            .contains("countersign_reason_seconds{code=\"JOB_STALLED\"}")
    );

    eventually("the relay is ready", async || {
        get(&address, "/readyz")?.starts_with("HTTP/1.0 200").then_some(())
    })
    .await;
    assert_eq!(serving.log().matches(line).count(), 1);

    times_out_above(100).await;
    await_status_problems(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_a_lane_whose_owner_sends_nothing_unless_it_is_paused() {
    let app = TestApp::ready().await;
    // Give every lane to a worker that has a lease but does not exist.
    let stuck = "INSERT INTO countersign.outbox_worker (token, worker, workers, leaving, lease_until) \
                 VALUES ('stuck', 'stuck', 1, false, now() + interval '1 hour'); \
                 UPDATE countersign.outbox_lane SET owner = 'stuck', owned_since = now()";
    sql(&app, stuck).await;
    app.append(0..3).await;

    let _serving = serve_with_stall_limit(&app, "200", "1500");
    await_problem(&app, "DELIVERY_STALLED", &["shop-events"]).await;
    run_audited(&app, "outbox pause --all");

    // `FENCED` reports the pause, which replaces the stall.
    await_status_problems(&app, &["FENCED"]).await;
    run_audited(&app, "outbox unpause --all");
    sql(&app, "UPDATE countersign.outbox_worker SET lease_until = now() WHERE worker = 'stuck'")
        .await;
    wait_until_delivered(&app).await;
    await_status_problems(&app, &[]).await;
}

/// A subscription cannot read past another producer's open transaction. That raises a ticket with
/// the offset, but neither pages nor makes the process unready.
#[tokio::test(flavor = "multi_thread")]
async fn names_a_subscription_behind_an_open_kafka_transaction() {
    let app = TestApp::migrated().await;
    recreate(&app, 1).await;
    app.prepare();

    let billing = Billing::subscribe(&app, "").await;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &app.brokers)
        .set("transactional.id", &app.topic)
        .create()
        .unwrap();
    producer.init_transactions(LIMIT).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(BaseRecord::to(&app.topic).key("other").payload("{}")).unwrap();
    producer.flush(LIMIT).unwrap();
    app.append(0..3).await;

    let _serving = serve_with_stall_limit(&app, "300", "2000");
    await_problem(&app, "OPEN_TRANSACTION", &["billing", "ticket", "offset 0"]).await;
    assert!(!status(&app).to_string().contains("CONSUMER_WAITS"));

    eventually("the process is ready", async || {
        (app.described().first()?["ready"] == true).then_some(())
    })
    .await;
    producer.abort_transaction(LIMIT).unwrap();
    billing.receives(3).await;
    wait_for(&app, "(SELECT next_offset = end_offset FROM countersign.inbox_partition)").await;
    await_status_problems(&app, &[]).await;
}

/// The lock keeps the subscription from recording its delivery. It pages after 1.1 seconds, which
/// is the stall limit plus its request timeout.
#[tokio::test(flavor = "multi_thread")]
async fn pages_for_a_subscription_that_hangs_beyond_its_timeout() {
    let app = TestApp::ready().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "timeout = '100ms'");
    app.append(0..1).await;
    let mut session = app.connect().await;
    let lock = "BEGIN; LOCK countersign.inbox_consumption IN EXCLUSIVE MODE";
    session.execute(lock).await.unwrap();
    let _serving = serve_with_stall_limit(&app, "300", "1000");
    await_problem(&app, "CONSUMER_WAITS", &["page", "none for over 1.1s"]).await;
}

/// Sends one request at a time, with a stall limit of one second.
async fn assert_no_stall(timeout: &str, latency: Duration, events: u32) {
    let app = TestApp::ready().await;
    let settings = format!("timeout = '{timeout}'\nconcurrency = 1");
    Receiver::start(latency).subscribe(&app, "billing", &settings);
    app.append(0..events).await;

    let _serving = serve_with_stall_limit(&app, "300", "1000");
    let applied = "SELECT count(*)::text FROM countersign.inbox_consumption";
    eventually("every event is applied", async || {
        let problems = status(&app)["problems"].to_string();
        assert!(!problems.contains("has finished none"), "{problems}");
        (query_column(&app, applied).await == [events.to_string()]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn does_not_page_for_a_slow_request_within_its_timeout() {
    assert_no_stall("15m", Duration::from_secs(6), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn does_not_page_for_partitions_that_wait_for_a_slow_receiver() {
    assert_no_stall("3s", Duration::from_millis(200), 45).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_the_open_or_prepared_transaction_that_reconciliation_waits_for() {
    let mut server = Server::start("postgres", &["-c", "max_prepared_transactions=1"]);
    let app =
        TestApp::on(server.url().await, environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await;
    app.prepare();

    let mut writer = app.connect().await;
    let open = "SET application_name = 'importer'; BEGIN; SELECT countersign.append('shop.order.placed', 'open', '{}')";
    writer.execute(open).await.unwrap();
    let backend = sqlx::query_scalar("SELECT 'backend ' || pg_backend_pid()");
    let backend: String = backend.fetch_one(&mut writer).await.unwrap();
    app.append(0..3).await;

    // Lose three events. Reconciliation, the job that looks for lost events, cannot report them
    // while the earlier transaction is open. It lists such transactions in `writers`.
    sql(&app, "DELETE FROM countersign.outbox_waiting").await;
    let _serving = serve_with_stall_limit(&app, "300", "600000");
    wait_for(&app, "EXISTS (SELECT FROM countersign.outbox_account WHERE writers <> '{}')").await;
    await_status_problems(&app, &[]).await;

    // After two hours, the wait is reported.
    let later = "UPDATE countersign.outbox_event SET created_at = created_at - interval '2 hours'; \
                 UPDATE countersign.outbox_account SET advanced_at = advanced_at - interval '2 hours'";
    sql(&app, later).await;
    await_problem(&app, "RECONCILIATION_STALLED", &[&backend, "importer"]).await;
    writer.execute("PREPARE TRANSACTION 'xa-7'").await.unwrap();
    await_problem(&app, "RECONCILIATION_STALLED", &["prepared transaction 'xa-7'"]).await;
    sql(&app, "ROLLBACK PREPARED 'xa-7'").await;
    await_status_problems(&app, &["EVENTS_MISSING"]).await;
}
