//! An operator can find out what happened to an aggregate: search, timelines and `events tail` miss
//! no event, even if it commits late, and the audit log shows who approved an action. The search
//! index covers complete ranges of 960 positions.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use crate::app::{TestApp, eventually};
use crate::inbox::topics::fixture::await_row_count;
use crate::operator::actions::operator_api;
use crate::receiver::{Receiver, append};
use application_core::history::History;
use application_core::history::ports::search::EventQuery;
use application_core::operator::ports::PageRequest;
use application_core::operator::{Operators, Principal, Reach};
use domain_core::identity::TenantScope;
use domain_core::tail::TailCursor;
use outbound_persistence_postgres::PostgresStore;
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};
use std::fs::File;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

const PAYLOAD: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;
const AUDIT_FLAGS: &str = "--reference INC-1 --reason test";

/// A command that does not outlive its test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command with `--json`. Its arguments contain no spaces.
fn run_json(app: &TestApp, command: &str) -> Vec<Value> {
    let output = run(app, &format!("{command} --json"));
    let lines = output.lines();
    lines.map(|row| serde_json::from_str(row).unwrap()).collect()
}

fn run(app: &TestApp, command: &str) -> String {
    app.run(&command.split(' ').collect::<Vec<_>>())
}

fn column(rows: &[Value], name: &str) -> Vec<Value> {
    rows.iter().map(|row| row[name].clone()).collect()
}

async fn append_one(database: &mut PgConnection, aggregate: &str, payload: &str) -> String {
    let append = "SELECT countersign.append('shop.order.placed', $1, $2::text)";
    let append = sqlx::query_scalar(append).bind(aggregate).bind(payload);
    append.fetch_one(database).await.unwrap()
}

async fn query_number(database: &mut PgConnection, query: &'static str) -> i64 {
    sqlx::query_scalar(query).fetch_one(database).await.unwrap()
}

/// Runs the index job's step until nothing is due, and returns the position below which all events
/// are indexed.
async fn run_index_job(database: &mut PgConnection) -> i64 {
    // A step indexes up to two ranges, and returns 1 if another step is due.
    let step = "SELECT countersign.index_history(2)::int::bigint";
    while query_number(database, step).await == 1 {}
    let progress = "SELECT indexed_below FROM countersign.outbox_history_progress";
    query_number(database, progress).await
}

/// An application in which one aggregate's events can commit out of order.
async fn app_without_aggregate_locks() -> TestApp {
    let app = TestApp::migrated().await;
    let file = app.path().join("messaging/contracts/shop.order.placed.v1.toml");
    let settings = std::fs::read_to_string(&file).unwrap();
    std::fs::write(file, settings + "\naggregate-lock = \"off\"\n").unwrap();
    app.prepare();
    app
}

/// From here on, the app's commands and relays have only these roles.
async fn restrict_to_roles(app: &mut TestApp, roles: &str) {
    let name = &app.topic;
    let user = format!("CREATE ROLE {name} LOGIN PASSWORD 'test' IN ROLE {roles}");
    let mut database = app.connect().await;
    database.execute(AssertSqlSafe(user)).await.unwrap();
    let (_, server) = app.url.split_once('@').unwrap();
    app.url = format!("postgres://{name}:test@{server}");
}

#[tokio::test(flavor = "multi_thread")]
async fn search_is_complete_before_during_and_after_indexing() {
    let mut app = app_without_aggregate_locks().await;
    let (mut database, mut slow_writer) = (app.connect().await, app.connect().await);
    append(&app, "order", 1_000, 500).await;
    assert_eq!(run_index_job(&mut database).await, 960);

    // This event commits long after the range around it has filled up.
    slow_writer.execute("BEGIN").await.unwrap();
    let late = append_one(&mut slow_writer, "order-7", PAYLOAD).await;

    // The index must also cope with an id that needs JSON escapes, and with a large payload.
    let unusual_aggregate = r#"주문 "id":"7\"#;
    let large = json!({ "customer": "Ada ".repeat(9_000), "total": "1", "lines": [] });
    let unusual_event = append_one(&mut database, unusual_aggregate, &large.to_string()).await;
    let tenant =
        "SELECT countersign.append('shop.order.placed', 'order-7', '{}', tenant_id => 'acme')";
    database.execute(tenant).await.unwrap();
    append(&app, "order", 2_000, 500).await;
    assert_eq!(run_index_job(&mut database).await, 960, "a writer is still open");

    slow_writer.execute("COMMIT").await.unwrap();
    restrict_to_roles(&mut app, "countersign_operator").await;

    let unindexed = run_json(&app, "events history --aggregate order-7");
    // Every 500th event of the two bulk appends, the late event (1,001) and acme's event (1,003).
    let positions = [7, 507, 1_001, 1_003, 1_010, 1_510, 2_010, 2_510];
    assert_eq!(column(&unindexed, "position"), positions);
    assert_eq!(unindexed[2]["eventId"], late);

    // With the writer gone, all three complete ranges are indexed. The results stay the same.
    assert_eq!(run_index_job(&mut database).await, 2_880);
    assert_eq!(run_json(&app, "events history order-7"), unindexed);

    let found = "SELECT countersign.aggregate_positions('order-7')";
    let found = sqlx::query_scalar::<_, Vec<i64>>(found).fetch_one(&mut database);
    assert_eq!(found.await.unwrap(), positions);

    let find =
        |filters: &str| column(&run_json(&app, &format!("events history {filters}")), "position");
    assert_eq!(find("--aggregate order-7 --newest-first --limit 2"), [2_510, 2_010]);
    assert_eq!(find("--aggregate order-7 --tenant acme"), [1_003]);
    assert_eq!(find("--aggregate order-499 --newest-first --limit 2"), [3_002, 2_502]);
    assert_eq!(find(&late), [1_001]);
    assert!(find("--contract shop.order.paid").is_empty());
    assert!(find("--state DELIVERY_RECORDED").is_empty());

    let by_unusual_id = app.run(&["events", "history", "--aggregate", unusual_aggregate]);
    assert!(by_unusual_id.starts_with(&unusual_event) && by_unusual_id.contains(unusual_aggregate));

    // More than one page, across the end of the index.
    let appended_at = |position: i32| {
        let event = unindexed.iter().find(|event| event["position"] == position);
        event.unwrap()["appendedAt"].as_str().unwrap()
    };
    let contract = "--contract shop.order.placed --state READY --limit 5000";
    let expected: Vec<_> = (1_510..=3_003).collect();
    assert_eq!(find(&format!("{contract} --since {}", appended_at(1_510))), expected);

    let expected: Vec<_> = (507..2_010).rev().collect();
    let period = format!("--since {} --until {}", appended_at(507), appended_at(2_010));
    assert_eq!(find(&format!("{contract} {period} --newest-first")), expected);

    run(&app, &format!("events hold {late} {AUDIT_FLAGS}"));
    assert_eq!(find("--state HOLD"), [1_001]);
    let bad = app.output(&["events", "history", "--since", "yesterday"]);
    assert!(String::from_utf8_lossy(&bad.stderr).contains("such as 2026-"), "{bad:?}");

    // A search that runs out of time says where to continue. This one starts after position 959
    // with no time at all, so it stops at the end of the next range.
    let hurried_search = "SELECT next FROM countersign.search_events('{\"aggregate\": \"order-7\"}', 959, false, 99, '0 s')";
    assert_eq!(query_number(&mut database, hurried_search).await, 1_919);

    // Once the first range's events are deleted, the next sweep deletes its index row.
    let expire = "DELETE FROM countersign.outbox_event WHERE position < 960; \
                  UPDATE countersign.outbox_history_progress SET swept_at = swept_at - interval '1 hour'";
    database.execute(expire).await.unwrap();
    run_index_job(&mut database).await;
    let first = "SELECT min(first_position) FROM countersign.outbox_history_index";
    assert_eq!(query_number(&mut database, first).await, 960);
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_events_are_named_and_tenants_see_only_their_own() {
    let mut app = TestApp::ready().await;

    // The tenants `acme` and `globex` each have an event whose id is the tenant's name, and two
    // consumers have applied acme's. A third event, `gone`, was deleted by the erasure `gdpr-1`.
    let setup = "SELECT countersign.append('shop.order.placed', 'order-1', '{}', tenant_id => tenant, event_id => tenant) \
                   FROM unnest('{acme,globex}'::text[]) AS tenant; \
                 INSERT INTO countersign.inbox_consumption VALUES ('billing', 0, 'acme', 'acme', ''); \
                 SELECT countersign.receive('shipping', 'acme', '', 'acme'); \
                 INSERT INTO countersign.outbox_erased_event \
                 VALUES (0, 'gdpr-1', 'gone', sha256('order-1'), 'order', 'globex', 'shop-events', 'shop.order.placed', 1, \
                         'DELIVERY_RECORDED', now())";
    app.connect().await.execute(setup).await.unwrap();
    restrict_to_roles(&mut app, "countersign_operator").await;

    for command in [["events", "history", "order-1"], ["events", "show", "gone"]] {
        let printed = String::from_utf8(app.output(&command).stderr).unwrap();
        assert!(printed.contains("erased at") && printed.contains("gdpr-1"), "{printed}");
    }

    let listed = run(&app, "events history acme");
    assert!(listed.ends_with("tenant acme  billing=APPLIED  shipping=APPLIED\n"), "{listed}");

    // An operator who is limited to `acme` sees neither globex's events nor the consumers.
    let store = Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1));
    let history = History::new(Operators::new(&store), &store);
    let mut ada = Principal::owner("ada".parse().unwrap());
    ada.tenants = Reach::Only([TenantScope::from_stored("acme").unwrap()].into());
    let query = || EventQuery { aggregate: Some("order-1".to_owned()), ..EventQuery::default() };
    let page = PageRequest { cursor: None, newest_first: false, limit: 10 };
    let found = history.search_events(&ada, query(), page).await.unwrap().events;
    assert_eq!((found.len(), found[0].tenant.as_str()), (1, "acme"));

    let start = TailCursor::default();
    assert_eq!(history.tail_events(&ada, query(), Some(&start), 0).await.unwrap().events, found);
    assert_eq!(history.erased_events(&ada, query()).await.unwrap(), []);
    assert_eq!(history.consumer_outcomes(&ada, &[found[0].position]).await.unwrap(), []);

    ada.permissions.clear();
    assert!(history.search_events(&ada, query(), page).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn timeline_reaches_each_subscription() {
    let mut app = TestApp::ready().await;
    let dead = format!("{}.dead", app.topic);
    app.create_topic(&dead, 1).await;

    let dead_letters = format!("dead-letter-topic = \"{dead}\"");

    // Each subscription has a name, its receiver's response for `order-1`, and its settings.
    let subscriptions = [
        ("applies", "200 OK", ""),
        ("discards", "422 No", dead_letters.as_str()),
        ("holds", "422 No", ""),
        ("retries", "500 Error", "retry-schedule = [\"1h\"]"),
    ];

    let receivers = subscriptions.map(|(name, status, settings)| {
        let receiver = Receiver::start(Duration::ZERO);
        receiver.answer(move |aggregate, _| if aggregate == "order-1" { status } else { "200 OK" });
        receiver.subscribe(&app, name, settings);
        receiver
    });

    let mut database = app.connect().await;
    let roles = "countersign_operator, countersign_relay, countersign_consumer";
    restrict_to_roles(&mut app, roles).await;
    let _relay = app.serve();
    let first = append_one(&mut database, "order-1", PAYLOAD).await;
    append_one(&mut database, "order-1", PAYLOAD).await;

    // One row for each of the two events, and one column for each subscription.
    let expected = [
        ["APPLIED", "DEAD_LETTERED", "HELD", "RETRYING"],
        ["APPLIED", "DEAD_LETTERED", "BLOCKED", "BLOCKED"],
    ];
    let states = |event: &Value| column(event["subscriptions"].as_array().unwrap(), "state");

    let mut good_events = 0;
    let events = eventually("every subscription has an outcome", async || {
        // A failure counts against an event only while the receiver accepts others.
        good_events += 1;
        append_one(&mut database, &format!("good-{good_events}"), PAYLOAD).await;
        let events = run_json(&app, "events history --aggregate order-1");
        let delivered = column(&events, "state") == ["DELIVERY_RECORDED"; 2];
        (delivered && events.iter().map(states).eq(expected)).then_some(events)
    })
    .await;
    const HOLDS: usize = 2; // The index of the subscription `holds`.
    let record = events[0]["subscriptions"][HOLDS]["record"].as_str().unwrap();

    // It has been held since its last attempt, not since it was first stored for a retry.
    let attempts = run_json(&app, &format!("inbox attempts {record} {AUDIT_FLAGS}"));
    let attempts: Vec<_> = attempts.iter().map(|one| one["at"].as_str().unwrap()).collect();
    let later =
        "SELECT count(*) FROM unnest($1::text[]) AS at WHERE at::timestamptz > $2::timestamptz";
    let later = sqlx::query_scalar(later)
        .bind(&attempts)
        .bind(events[0]["subscriptions"][HOLDS]["at"].as_str());
    let later: i64 = later.fetch_one(&mut database).await.unwrap();
    assert!(attempts.len() > 2 && later <= 1, "{attempts:?}: {}", events[0]);

    let shown = run(&app, &format!("events show {first}"));
    for text in [
        "  appended by postgres",
        "  sent; acknowledged by the broker at offset",
        "  applies: applied",
        &format!("  discards: dead-lettered (HANDLER_FAILED, HTTP 422) to {dead}"),
        &format!("--topic {dead} --event {first}"),
        "  holds: held (",
        "  retries: retrying, next attempt due at ",
        &format!("countersign inbox show {record}"),
    ] {
        assert!(shown.contains(text), "{text}\n{shown}");
    }

    // That is the body of the receivers' responses.
    assert!(!shown.contains("private text"), "{shown}");

    let listed = run(&app, "events history --aggregate order-1 --limit 1");
    assert!(listed.contains("discards=DEAD_LETTERED  holds=HELD"), "{listed}");

    let listed = run(&app, "subscriptions list");
    assert!(listed.contains("dead letters: 2, the latest at "), "{listed}");

    receivers[HOLDS].answer(|_, _| "200 OK");
    run(&app, &format!("inbox skip {record} {AUDIT_FLAGS} --approval CHG-1"));
    let events = eventually("the later event is applied", async || {
        let events = run_json(&app, "events history --aggregate order-1");
        (states(&events[1])[HOLDS] == "APPLIED").then_some(events)
    })
    .await;
    assert_eq!(states(&events[0]), ["APPLIED", "DEAD_LETTERED", "SKIPPED", "RETRYING"]);

    // The timeline keeps a dead letter, and each attempt before it, after its replay.
    const DISCARDS: usize = 1;
    let attempts =
        receivers[DISCARDS].requests().iter().filter(|sent| sent.head.contains(&first)).count();
    receivers[DISCARDS].answer(|_, _| "200 OK");
    run(
        &app,
        &format!("replay count discards --topic {dead} --event {first} --key again {AUDIT_FLAGS}"),
    );
    await_row_count(&app, "inbox_replay WHERE matched = 1", 1).await;
    run(&app, &format!("replay begin again {AUDIT_FLAGS}"));
    await_row_count(&app, "inbox_replay WHERE state = 'DONE'", 1).await;

    let shown = run(&app, &format!("events show {first}"));
    let steps = Vec::from_iter(shown.lines().filter_map(|line| line.split_once("Z  discards: ")));
    let steps = Vec::from_iter(steps.iter().map(|(_, step)| step.split(' ').next().unwrap()));
    assert_eq!(steps, [vec!["attempt"; attempts], vec!["dead-lettered", "applied"]].concat());

    // The relay's own job indexes behind the writers.
    let skip = "SELECT setval('countersign.outbox_position', 5000)";
    query_number(&mut database, skip).await;
    append_one(&mut database, "order-2", PAYLOAD).await;

    let indexed = "SELECT count(*) FROM countersign.outbox_history_index";
    eventually("the first range is indexed", async || {
        (query_number(&mut database, indexed).await == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_prints_events_that_commit_out_of_order() {
    let mut app = app_without_aggregate_locks().await;
    let (mut database, mut slow_writer) = (app.connect().await, app.connect().await);
    restrict_to_roles(&mut app, "countersign_operator").await;
    append_one(&mut database, "order-1", PAYLOAD).await;
    let mut expected = vec![append_one(&mut database, "order-1", PAYLOAD).await];
    let file = app.path().join("tail.log");
    let mut tail = app.command(&["events", "tail", "-n", "1", "--aggregate", "order-1"]);
    tail.stdout(File::create(&file).unwrap());

    let _tail = Running(tail.spawn().unwrap());
    let assert_printed = async |expected: &[String]| {
        let text = eventually("the events are printed", async || {
            let text = std::fs::read_to_string(&file).unwrap();
            (text.matches('\n').count() >= expected.len()).then_some(text)
        });
        let text = text.await;
        let ids = text.lines().map(|line| line.split(' ').next().unwrap());
        assert_eq!(ids.collect::<Vec<_>>(), expected);
    };
    assert_printed(&expected).await;

    slow_writer.execute("BEGIN").await.unwrap();
    let late = append_one(&mut slow_writer, "order-1", PAYLOAD).await;
    for _ in 0..2 {
        append_one(&mut database, "order-2", PAYLOAD).await;
        expected.push(append_one(&mut database, "order-1", PAYLOAD).await);
        assert_printed(&expected).await;
    }

    slow_writer.execute("COMMIT").await.unwrap();
    expected.push(late);
    assert_printed(&expected).await;
    expected.push(append_one(&mut database, "order-1", PAYLOAD).await);
    assert_printed(&expected).await;
}

/// `--approval developer` is only text that the acting operator typed, whereas `bulk approve` is an
/// action by `developer`. Both skips have the same `approval`, but only the bulk one has
/// `approvedBy`.
#[tokio::test(flavor = "multi_thread")]
async fn audit_distinguishes_an_approval_reference_from_a_second_operators_approval() {
    let app = crate::operator::actions::app().await;
    let mut database = app.connect().await;
    let with_reference = append_one(&mut database, "order-1", PAYLOAD).await;
    let bulk_approved = append_one(&mut database, "order-2", PAYLOAD).await;
    run(&app, &format!("events hold {with_reference} {bulk_approved} {AUDIT_FLAGS}"));
    std::fs::write(app.path().join("old"), run(&app, "audit export")).unwrap();

    // The relay's token belongs to `developer`, who approves only the bulk action.
    let relay = app.serve();
    run(
        &app,
        &format!(
            "events skip {with_reference} --reference INC-2 --reason test --approval developer"
        ),
    );

    let preview = format!("events skip --all --key bulk-1 --dry-run {AUDIT_FLAGS}");
    let bulk = run_json(&app, &preview)[0]["bulkId"].as_str().unwrap().to_owned();
    let approve = format!("bulk approve {bulk} {AUDIT_FLAGS}");
    let mut approve = app.command(&approve.split(' ').collect::<Vec<_>>());
    assert!(approve.envs(operator_api(&relay).await).output().unwrap().status.success());
    run(&app, &format!("bulk apply {bulk} {AUDIT_FLAGS}"));

    let skips = eventually("both are skipped", async || {
        Some(run_json(&app, "audit list --action skip")).filter(|rows| rows.len() == 2)
    })
    .await;
    assert_eq!(column(&skips, "subject"), [bulk_approved.as_str(), with_reference.as_str()]);
    assert_eq!(column(&skips, "approval"), ["developer"; 2]);
    assert_eq!(column(&skips, "approvedBy"), [json!("developer"), Value::Null]);
    assert_eq!(column(&skips, "unverifiedReference"), [Value::Null, json!("developer")]);

    let approved = "approved by developer";
    let unverified = "unverified approval reference \"developer\"";
    for (event, shown, absent) in
        [(&bulk_approved, approved, unverified), (&with_reference, unverified, approved)]
    {
        for command in ["events show", "audit list --subject"] {
            let text = run(&app, &format!("{command} {event}"));
            assert!(text.contains(shown) && !text.contains(absent), "{text}");
        }
    }

    // A payload read can reuse the bulk action's id as its key, and must not inherit its approval.
    run(
        &app,
        &format!("events payload {with_reference} {AUDIT_FLAGS} --key {bulk} --approval developer"),
    );
    let reads = run_json(&app, "audit list --action read_payload");
    assert_eq!(column(&reads, "approvedBy"), [Value::Null]);

    assert_eq!(run_json(&app, "audit list --reference INC-2"), skips[1..]);
    let at = skips[0]["actedAt"].as_str().unwrap();
    assert_eq!(run_json(&app, &format!("audit list --action skip --since {at}")), skips[..1]);
    assert_eq!(run_json(&app, &format!("audit list --action skip --until {at}")), skips[1..]);

    std::fs::write(app.path().join("new"), run(&app, "audit export")).unwrap();
    assert!(run(&app, "audit verify old new").contains("intact"));
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_finds_an_action_by_the_command_that_was_typed() {
    let app = crate::operator::actions::app().await;
    let mut database = app.connect().await;
    let event = append_one(&mut database, "order-1", PAYLOAD).await;
    let schedule = "SELECT countersign.schedule_by_key('a', now() + interval '1 day', 'shop.order.placed', 'order-2', $1::text)";
    let schedule = sqlx::query_scalar(schedule).bind(PAYLOAD);
    let later: String = schedule.fetch_one(&mut database).await.unwrap();
    run(&app, &format!("events hold {event} {AUDIT_FLAGS}"));

    let preview = run_json(&app, &format!("events requeue --all --dry-run {AUDIT_FLAGS}"));
    let bulk = preview[0]["bulkId"].as_str().unwrap();

    // Each command, with the different name under which the audit log stores it.
    let commands = [
        (format!("bulk cancel {bulk}"), "cancel_bulk"),
        (format!("events retry {event}"), "remediate_and_requeue"),
        ("outbox pause --all".to_owned(), "raise_fence"),
        (format!("scheduled send-now {later}"), "send_scheduled_now"),
    ];

    for (command, logged) in commands {
        run(&app, &format!("{command} {AUDIT_FLAGS}"));
        let verb = command.split(' ').nth(1).unwrap();
        let rows = run_json(&app, &format!("audit list --action {verb}"));
        assert_eq!(column(&rows, "act"), [logged], "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_are_escaped_only_on_a_terminal() {
    let app = TestApp::ready().await;

    // The payload has a terminal's "clear screen" sequence, a right-to-left override, DEL and CR.
    let payload = "{\"customer\": \"\u{9b}2J\u{202e}Ada\u{7f}\",\r\"total\": \"1\", \"lines\": []}";
    let event = append_one(&mut app.connect().await, "order-1", payload).await;
    let read = format!("events payload {event} {AUDIT_FLAGS}");
    assert_eq!(run(&app, &read), format!("{payload}\n"));

    let on_terminal = |arguments: &str| {
        let command = format!("'{}' {arguments} 2>/dev/null", env!("CARGO_BIN_EXE_countersign"));
        let output = Command::new("script")
            .args(["-qec", &command, "/dev/null"])
            .current_dir(app.path())
            .env("DATABASE_URL", &app.url)
            .output()
            .expect("util-linux `script` provides the terminal");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    };
    assert_eq!(
        on_terminal(&read),
        r#"{"customer": "\u009b2J\u202eAda\u007f",\u000d"total": "1", "lines": []}"#
    );

    let json = format!("{read} --json");
    assert_eq!(on_terminal(&json), run(&app, &json).trim_end());
}
