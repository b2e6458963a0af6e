//! One bulk action resolves a whole incident: a republish restores a lost topic, and a skip
//! resolves a bad deploy's events. A canary is a first part of the action, after which it pauses.
//!
//! A bulk action is previewed first. Its `--key` becomes its id, and the command exits with
//! `EXIT_REJECTED` if the action still needs a confirmation or a second operator's approval.

use crate::app::{PARTITIONS, TestApp, eventually, within};
use crate::inbox::topics::fixture::{REASON, await_row_count, query_column, recreate, run_audited};
use crate::operator::actions::{app, operator_api};
use crate::{EXIT_PARTIAL, EXIT_REJECTED, EXIT_UNHEALTHY};
use countersign::{Contract, Event};
use countersign_consumer::{Configuration, Connection, Consumer, Error, Received, Transaction};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Executor as _, PgPool};
use std::time::Duration;

const VALID_PAYLOAD: &str = r#"'{"customer":"A","total":"1","lines":[]}'"#;

#[derive(Debug, Serialize, Deserialize)]
struct OrderPlaced {}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("shop.order.placed", 1, "{}");
        &CONTRACT
    }
}

/// The subscriber's handler. It inserts the event's sequence, which defaults to its position in the
/// outbox. That column is not unique, so an event that is applied twice leaves two rows.
async fn apply(mut tx: Transaction, order: Received<OrderPlaced>) -> Result<Transaction, Error> {
    let position = order.event.order.sequence().value();
    let insert = sqlx::query("INSERT INTO effect (position) VALUES ($1)").bind(position);
    insert.execute(&mut *tx).await?;
    Ok(tx)
}

async fn sql(app: &TestApp, statement: &str) {
    let mut connection = app.connect().await;
    connection.execute(AssertSqlSafe(statement)).await.unwrap();
}

async fn wait_until(app: &TestApp, condition: &str) {
    let query = format!("SELECT '' WHERE {condition}");
    let mut connection = app.connect().await;
    within(Duration::from_mins(10), condition, async || {
        let found = connection.fetch_optional(AssertSqlSafe(query.as_str()));
        found.await.unwrap()
    })
    .await;
}

/// Appends events of 1,000 aggregates, and waits until they are delivered.
async fn deliver(app: &TestApp, events: u32) {
    let append = format!(
        "SELECT count(countersign.append(contract_id, 'order-' || n % 1000, {VALID_PAYLOAD}, schema_sha256 => schema_sha256))
           FROM countersign.outbox_contract, generate_series(1, {events}) AS n WHERE contract_id = 'shop.order.placed'"
    );
    sql(app, &append).await;
    wait_until(app, "NOT EXISTS (SELECT FROM countersign.outbox_waiting)").await;
}

/// Runs the subscriber until it has applied this many events.
async fn consume_until(app: &TestApp, events: u32) {
    let database: PgConnectOptions = app.url.parse().unwrap();
    let pool = PgPool::connect_lazy_with(database.disable_statement_logging());
    let brokers = Connection::plaintext(&[app.brokers.as_str()]);
    let mut configuration = Configuration::new(brokers, &app.topic);
    configuration.group = Some(app.topic.clone());

    let consumer = Consumer::new("billing", &pool).on(apply);
    // The identity's maximum is cheap to poll, so it is tested before the count.
    let applied = format!(
        "(SELECT max(number) FROM effect) >= {events} AND (SELECT count(*) FROM effect) >= {events}"
    );
    let consumer = consumer.subscribe(configuration).unwrap();
    consumer.run(wait_until(app, &applied)).await.unwrap();
}

/// Runs an audited command, asserts its exit code, and returns the first line of its JSON output.
fn run_json(app: &TestApp, exit: i32, command: &str) -> Value {
    let arguments = command.split(' ').chain(REASON).chain(["--json"]);
    let output = app.output(&arguments.collect::<Vec<_>>());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(exit), "{command}: {errors}");
    let text = String::from_utf8(output.stdout).unwrap();
    serde_json::from_str(text.lines().next().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_republish_restores_a_deleted_topic() {
    assert_one_republish_restores::<6_000>().await;
}

mod soak {
    #[tokio::test(flavor = "multi_thread")]
    async fn one_republish_restores_a_deleted_topic_of_100_000_events() {
        super::assert_one_republish_restores::<100_000>().await;
    }
}

async fn assert_one_republish_restores<const EVENTS: u32>() {
    const APPLIED_BEFORE: u32 = 2_000;
    let app = TestApp::ready().await;
    let effect = "CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, position bigint)";
    sql(&app, effect).await;

    // The topic is lost after the subscriber has applied only the first events.
    let _relay = app.serve();
    deliver(&app, APPLIED_BEFORE).await;
    consume_until(&app, APPLIED_BEFORE).await;
    deliver(&app, EVENTS - APPLIED_BEFORE).await;
    recreate(&app, PARTITIONS).await;

    // The destination is paused because the subscriber lags.
    wait_until(&app, "EXISTS (TABLE countersign.outbox_fence)").await;
    let report = run_json(&app, EXIT_UNHEALTHY, "outbox verify --destination shop-events");
    assert_eq!(report["missing"], EVENTS, "{report}");
    let report = report["reportId"].as_str().unwrap();
    let republish = format!("events republish --report {report} --no-input");
    let done = run_json(&app, 0, &republish);
    assert!(done["state"] == "DONE" && done["applied"] == EVENTS, "{done}");
    run_json(&app, 0, "outbox unpause --destination shop-events");

    consume_until(&app, EVENTS).await;
    // The inbox stores each envelope's hash, so the last count shows that ids and bytes are
    // unchanged.
    let effects = "
        SELECT format('%s effects of %s events, %s out of order, %s unchanged', count(*), count(DISTINCT position),
                      count(*) FILTER (WHERE position < previous),
                      (SELECT count(*) FROM countersign.inbox_consumption JOIN countersign.outbox_event USING (event_id, envelope_sha256)))
          FROM (SELECT position, lag(position) OVER (PARTITION BY partition_key_text ORDER BY number) AS previous
                  FROM effect JOIN countersign.outbox_event USING (position)) AS applied";
    assert_eq!(
        query_column(&app, effects).await,
        [format!("{EVENTS} effects of {EVENTS} events, 0 out of order, {EVENTS} unchanged")]
    );
}

/// Inboxes may have forgotten events that are past their requeue horizon, so sending them again
/// needs an approval. A republish always finishes an aggregate that it has begun, so a canary of
/// one sends both events of the first aggregate.
#[tokio::test(flavor = "multi_thread")]
async fn republish_past_the_horizon_needs_a_second_operator_and_pauses_at_its_canary() {
    let app = app().await;
    let relay = app.serve();
    let api_environment = operator_api(&relay).await;

    // Five events of three aggregates, which are then aged past their requeue horizon: the period
    // in which an event may be sent again.
    app.append([1, 2, 1, 2, 3].into_iter()).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    let age =
        "UPDATE countersign.outbox_event SET created_at = created_at - interval '29 days 23 hours'";
    sql(&app, age).await;

    let command = "events republish --destination shop-events --canary 1 --key lost --no-input";
    let preview = run_json(&app, EXIT_REJECTED, command);
    assert_eq!(preview["republish"]["pastHorizon"], 5, "{preview}");
    let [_, reference, _, _] = REASON;
    assert_eq!(preview["requested"]["reference"], reference, "{preview}");

    let text = app.run(&["bulk", "show", "lost"]);
    assert!(
        text.contains("republish 5 events of 3 aggregates: 5 matching destination shop-events"),
        "{text}"
    );

    // A command that goes through the operator API runs as a second operator, `developer`.
    let mut approve = app.command(&[&["bulk", "approve", "lost"][..], &REASON].concat());
    assert!(approve.envs(api_environment).output().unwrap().status.success());
    let canary = run_json(&app, EXIT_PARTIAL, "bulk apply lost");
    assert!(canary["state"] == "PAUSED" && canary["applied"] == 2, "{canary}");
    run_audited(&app, "bulk resume lost");

    // Each of the five events is now in the topic twice, with the same content.
    let mut records: Vec<_> = (app.records(10).await.iter().map(Value::to_string)).collect();
    records.sort();
    assert!(records.chunks(2).all(|pair| pair[0] == pair[1]));

    await_row_count(&app, "outbox_waiting", 0).await;

    assert_timeline_shows_republish(&app).await;
}

/// Asserts that the first event's timeline shows both sends, with the approved republish between
/// them. Steps that only deferred a send are ignored.
async fn assert_timeline_shows_republish(app: &TestApp) {
    let first = "SELECT event_id FROM countersign.outbox_event ORDER BY position LIMIT 1";
    let first = &query_column(app, first).await[0];
    let shown: Value =
        serde_json::from_str(&app.run(&["--json", "events", "show", first])).unwrap();
    let steps = shown["timeline"].as_array().unwrap().iter();
    let steps: Vec<_> =
        steps.filter(|step| !step["what"].to_string().contains("deferred")).collect();
    let stages: Vec<_> = steps.iter().map(|step| &step["stage"]).collect();
    assert_eq!(stages, ["append", "publish", "operator", "publish"], "{shown}");
    let (first_send, republish, second_send) = (steps[1], steps[2], steps[3]);
    assert!(
        republish["what"] == "republish" && republish["approval"]["approvedBy"] == "developer",
        "{shown}"
    );

    let latest = format!("sent; acknowledged by the broker at offset {}", shown["offset"]);
    assert!(second_send["what"] == latest && first_send["what"] != latest, "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_approved_skip_resolves_300_invalid_payloads_of_100_aggregates() {
    let app = app().await;
    let relay = app.serve();
    let api_environment = operator_api(&relay).await;

    // Each aggregate has three invalid events, and a valid one in third place. The valid one is
    // parked, which means that it is blocked behind the failed ones.
    let append = format!(
        "SELECT count(countersign.append('shop.order.placed', 'order-' || n % 100,
                                         CASE n / 100 WHEN 2 THEN {VALID_PAYLOAD} ELSE '{{}}' END, event_id => 'e-' || n))
           FROM generate_series(0, 399) AS n"
    );
    sql(&app, &append).await;
    await_row_count(&app, "outbox_parked", 400).await;
    assert_commands_explain_the_failures(&app);
    preview_skip(&app);
    assert_approver_can_review(&app, &api_environment);

    // A command that goes through the operator API runs as a second operator, `developer`.
    let as_approver = |step| {
        let mut command = app.command(&[&["bulk", step, "deploy"][..], &REASON].concat());
        command.envs(api_environment.clone()).output().unwrap()
    };
    assert!(as_approver("approve").status.success());

    let alone = String::from_utf8(as_approver("apply").stderr).unwrap();
    assert!(
        alone.contains("developer approved it, so a different operator must start it"),
        "{alone}"
    );
    assert_eq!(run_json(&app, 0, "bulk apply deploy")["applied"], 300);

    // The valid events are no longer blocked.
    assert_eq!(app.records(100).await.len(), 100);
    eventually("nothing is unresolved", async || {
        let status = app.run(&["outbox", "status"]);
        status.contains("unresolved events: 0").then_some(())
    })
    .await;
}

/// Asserts that the commands show the invalid events, and advise a skip instead of a requeue.
fn assert_commands_explain_the_failures(app: &TestApp) {
    let causes = app.run(&["events", "causes"]);
    assert!(causes.starts_with("INVALID_PAYLOAD  300 failed  at least 100 parked"), "{causes}");

    let history = app.run(&["events", "history", "--aggregate", "order-7"]);
    let parked: Vec<_> = history.lines().map(|line| line.contains("  parked")).collect();
    assert_eq!(parked, [false, false, true, false], "{history}");

    let misused = String::from_utf8(app.output(&["events", "show", "order-7"]).stderr).unwrap();
    assert!(misused.contains("events history --aggregate"), "{misused}");

    let shown = app.run(&["events", "show", "e-399"]);
    assert!(shown.contains("events skip e-399") && !shown.contains("events requeue"), "{shown}");
    let dry_run = [&["events", "requeue", "e-399", "--dry-run"][..], &REASON].concat();
    let warning = String::from_utf8(app.output(&dry_run).stderr).unwrap();
    assert!(warning.contains("would fail again"), "{warning}");
}

/// Previews the bulk skip `deploy`, and asserts that `--approval` cannot replace a second operator.
fn preview_skip(app: &TestApp) {
    let skip = "events skip --all --failure INVALID_PAYLOAD --key deploy --no-input";
    let preview = run_json(app, EXIT_REJECTED, skip);
    // 300 events of 100 aggregates (`scopes`) match, and 100 valid ones wait behind them.
    assert_eq!(["matched", "scopes", "waiting"].map(|count| &preview[count]), [300, 100, 100]);

    let with_typed_approval =
        [&["bulk", "apply", "deploy", "--approval", "bob"][..], &REASON].concat();
    let with_typed_approval = String::from_utf8(app.output(&with_typed_approval).stderr).unwrap();
    assert!(
        with_typed_approval.contains("An approval reference does not count"),
        "{with_typed_approval}"
    );
}

/// Asserts that `bulk list` tells a remote approver what the skip does and how to review it.
fn assert_approver_can_review(app: &TestApp, api_environment: &[(String, String); 2]) {
    // The approver has no profile, so the suggested command must name the server too.
    let (_, url) = api_environment.iter().find(|(name, _)| name == "COUNTERSIGN_SERVER").unwrap();
    let mut list = app.command(&["bulk", "list", "--server", url]);
    let list = list.envs(api_environment.clone()).env_remove("COUNTERSIGN_SERVER").output();
    let list = String::from_utf8(list.unwrap().stdout).unwrap();
    let [_, reference, _, reason] = REASON;
    for part in [
        "filter: failure INVALID_PAYLOAD",
        "requested by local:",
        &format!("{reason} ({reference})"),
        &format!("audit list --subject deploy --server {url}"),
    ] {
        assert!(list.contains(part), "{part}\n{list}");
    }

    // The suggested review command, run locally, lists the selected events.
    let review = list.lines().find_map(|line| line.strip_prefix("  review: countersign "));
    let review = review.unwrap().split(" --server").next().unwrap().split(' ');
    let review: Vec<_> = review.chain(["--limit", "1000"]).collect();
    assert_eq!(app.run(&review).lines().count(), 300);
}

/// Without a terminal to confirm on, the command only saves and prints its preview. That preview
/// names the aggregate, so a later erasure lists it among the data that remains.
#[tokio::test(flavor = "multi_thread")]
async fn shows_the_preview_without_a_terminal_and_notes_its_aggregate_after_an_erasure() {
    let app = TestApp::ready().await;
    let _relay = app.serve();
    deliver(&app, 1).await;
    let preview = run_json(&app, EXIT_REJECTED, "events republish --aggregate order-1");
    assert!(preview["state"] == "PREVIEWED" && preview["matched"] == 1, "{preview}");
    let erased = crate::history::erasure::erase(&app, "--aggregate order-1").await;
    assert!(
        erased["remaining"].to_string().contains("A bulk action selected this aggregate"),
        "{erased}"
    );
}
