//! An erasure deletes an aggregate's or a tenant's data from every table, except events under a
//! legal hold, and needs a second operator's approval. The file also covers the other ways in which
//! events are deleted: a contract's own retention period, and a manual `DELETE`.
//!
//! `outbox_waiting` has the pending events, and `outbox_parked` the failed events and those blocked
//! behind them. `inbox_hold` has the records that a subscription could not deliver. Commands run as
//! the local user, or as the operator `developer` if they are sent to the operator API.

use crate::app::TestApp;
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{
    Billing, REASON, audit_details, await_row_count, await_subscription, query_column, run_audited,
};
use crate::operator::actions::operator_api;
use crate::second_operator::{approve_erasure, history, why};
use crate::wire::{add_contract, append, configure, read, sql, wait_for, wait_until_delivered};
use crate::{EXIT_PARTIAL, EXIT_REJECTED};
use application_core::history::ports::erasure::ErasureSubject;
use application_core::operator::{Principal, Reach};
use domain_core::identity::TenantScope;
use domain_core::permission::Permission;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;

/// Runs an audited command with `--json`.
/// Returns its exit code, and its last line of output or else its message.
fn run_json(app: &TestApp, environment: &[(String, String)], command: &str) -> (i32, Value) {
    let arguments: Vec<_> =
        ["--json"].into_iter().chain(command.split(' ')).chain(REASON).collect();
    let output = app.command(&arguments).envs(environment.iter().cloned()).output().unwrap();
    let last = String::from_utf8(output.stdout).unwrap().lines().last().map(str::to_owned);
    let message = || String::from_utf8_lossy(&output.stderr).into();
    let result = last.map_or_else(message, |line| serde_json::from_str(&line).unwrap());
    (output.status.code().unwrap(), result)
}

/// Requests an erasure as the local user, and approves it as another operator.
pub(crate) async fn request_and_approve(app: &TestApp, subject: &str) -> String {
    let (_, preview) = run_json(app, &[], &format!("events erase {subject}"));
    let id = preview["erasureId"].as_str().expect("a preview").to_owned();
    approve_erasure(app, &id).await;
    id
}

/// Runs a whole erasure, which also discards undelivered events, and returns its result.
pub(crate) async fn erase(app: &TestApp, subject: &str) -> Value {
    let id = request_and_approve(app, subject).await;
    let (_, result) = run_json(app, &[], &format!("erasures apply {id} --discard-undelivered"));
    assert_eq!(result["state"], "DONE", "{result}");
    result
}

/// Whether a dump of the database has the text, as text or in a `bytea` value.
pub(crate) fn dump_contains(app: &TestApp, text: &str) -> bool {
    // `pg_dump` must be as new as the server under test.
    let fetch = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/services/fetch.sh");
    let script = r#"source "$0"; exec "$(postgres_home)/bin/pg_dump" "$1""#;
    let dump = Command::new("bash").args(["-ec", script, fetch, &app.url]).output().unwrap();
    assert!(dump.status.success(), "{}", String::from_utf8_lossy(&dump.stderr));
    let dump = String::from_utf8_lossy(&dump.stdout);
    let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
    dump.contains(text) || dump.contains(&hex)
}

/// Appends a valid event.
async fn append_order(app: &TestApp, id: &str, aggregate: &str, customer: &str) {
    let payload = json!({ "customer": customer, "total": "1", "lines": [] });
    append(app, "shop.order.placed", id, aggregate, &payload.to_string()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erases_an_aggregate_from_every_table_with_two_operators() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"cloudevents\"");
    app.prepare();
    use_least_privilege(&app).await;

    let billing = Billing::subscribe(&app, "retry-schedule = [\"1h\"]").await;
    billing.respond(|event| match event["aggregate"]["id"].as_str() {
        Some("person-4711") => 422,
        Some("other") => 200,
        _ => 500,
    });

    let relay = app.serve();
    let as_developer = operator_api(&relay).await;
    // Two events are delivered and held by the subscription, one has failed and one is parked
    // behind it.
    append_order(&app, "held", "person-4711", "Secret Name").await;
    append_order(&app, "behind", "person-4711", "Secret Name").await;
    append_order(&app, "kept", "other", "Public Name").await;
    await_subscription(&app, json!({ "held": 1, "stored": 2 })).await;

    append(&app, "shop.order.placed", "failed", "person-4711", r#"{"wrong": "Secret Name"}"#).await;
    append_order(&app, "parked", "person-4711", "Secret Name").await;
    await_row_count(&app, "outbox_parked", 2).await;
    run_audited(&app, "events payload held");
    run_audited(&app, "outbox pause --all");
    std::fs::write(app.path().join("before.jsonl"), app.run(&["audit", "export"])).unwrap();

    let (_, preview) = run_json(&app, &[], "events erase --aggregate person-4711");
    let counts = json!({ "events": 4, "undelivered": 4, "legalHolds": 0, "heldRecords": 2, "sourceRows": 0 });
    assert_eq!(preview["preview"], counts, "{preview}");

    let id = preview["erasureId"].as_str().unwrap();
    // An event that is appended after the preview must be erased too.
    append_order(&app, "pending", "person-4711", "Secret Name").await;

    // The requester can neither apply nor approve it alone, even with an approval reference.
    for step in ["apply", "approve"] {
        let (code, message) = run_json(&app, &[], &format!("erasures {step} {id} --approval bob"));
        assert!(
            code == EXIT_REJECTED && message.to_string().contains("second person"),
            "{message}"
        );
    }

    // A second operator can approve it, but cannot then also apply it.
    let (_, approved) = run_json(&app, &as_developer, &format!("erasures approve {id}"));
    assert_eq!(approved["state"], "APPROVED");
    let (code, _) =
        run_json(&app, &as_developer, &format!("erasures apply {id} --discard-undelivered"));
    assert_eq!(code, EXIT_REJECTED);
    assert!(dump_contains(&app, "Secret Name"));

    let (code, result) = run_json(&app, &[], &format!("erasures apply {id} --discard-undelivered"));
    let counts = json!({ "events": 5, "undelivered": 5, "legalHolds": 0, "heldRecords": 2, "sourceRows": 0 });
    assert_eq!((code, &result["erased"]), (0, &counts), "{result}");
    assert!(!dump_contains(&app, "Secret Name") && !dump_contains(&app, "person-4711"));
    assert!(dump_contains(&app, "Public Name"));

    await_row_count(&app, "outbox_erased_event", 5).await;
    await_row_count(&app, "outbox_parked", 0).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    assert!(app.run(&["erasures", "list", "--aggregate", "person-4711"]).contains(id));
    assert_eq!(audit_details(&app, "finish_erasure").await[0]["approvedBy"], "developer");

    // The audit log still verifies across the erasure.
    std::fs::write(app.path().join("after.jsonl"), app.run(&["audit", "export"])).unwrap();
    app.run(&["audit", "verify", "before.jsonl", "after.jsonl"]);

    // Three events reached Kafka. `erasures offsets` lists the records of the two erased ones.
    let sent = read(&app, &app.topic, 3);
    let partition =
        sent.iter().find(|record| record.header("ce_id") == Some("held")).unwrap().partition;
    let in_partition = sent.iter().filter(|record| record.partition == partition).enumerate();
    let expected: Vec<_> = in_partition
        .map(|(offset, record)| (offset, record.header("ce_id").unwrap()))
        .filter(|(_, id)| *id != "kept")
        .map(|(offset, id)| {
            format!("{}  partition {partition}  offset {offset}  {id}\n", app.topic)
        })
        .collect();
    assert_eq!(app.run(&["erasures", "offsets", id]), expected.concat());

    // The aggregate is no longer blocked, at either end.
    billing.respond(|_| 200);
    run_audited(&app, "outbox unpause --all");
    append_order(&app, "new", "person-4711", "New Name").await;
    billing.receives(2).await;
    assert_eq!(billing.ids(), BTreeSet::from(["kept".to_owned(), "new".to_owned()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_subscription_does_not_store_an_erased_event() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let billing = Billing::subscribe(&app, "retry-schedule = [\"1h\"]").await;
    billing.respond(|event| match event["eventId"].as_str() {
        Some("rejected") => 422,
        Some("retried") => 500,
        _ => 200,
    });

    // Publish and erase both events before the subscription reads them.
    let relay = app.serve_profile(crate::inbox::topics::fixture::RELAY_ONLY);
    append_order(&app, "rejected", "a", "Secret Name").await;
    append_order(&app, "retried", "a", "Secret Name").await;
    wait_until_delivered(&app).await;
    relay.stop().await;
    erase(&app, "--aggregate a").await;

    let _relay = app.serve();
    append_order(&app, "new", "a", "New Name").await;
    billing.receives(1).await;
    await_row_count(&app, "inbox_hold", 0).await;
    assert!(!dump_contains(&app, "Secret Name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn erases_a_tenant_except_for_legal_holds_and_waits_for_events_in_flight() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    // The 1,200 even events belong to `acme`, which is more than one step of an erasure deletes.
    // The odd ones belong to `acme-2`, and their payloads imitate the tenant field of `acme`.
    let events = "SELECT countersign.append('shop.order.placed', 'order-' || n % 7, \
                         CASE n % 2 WHEN 0 THEN '{\"customer\":\"Secret Name\"}' ELSE '{\"tenantId\":\"acme\"}' END, \
                         event_id => 'e-' || n, tenant_id => CASE n % 2 WHEN 0 THEN 'acme' ELSE 'acme-2' END) \
                    FROM generate_series(1, 2400) AS n";
    sql(&app, events).await;

    run_audited(&app, "events place-legal-hold e-2");
    // Simulates a relay that has opened a batch with e-1000.
    let open = "INSERT INTO countersign.outbox_worker (token, worker, workers, lease_until, leaving) \
                VALUES ('w', 'test', 1, now() + interval '1 hour', false); \
                UPDATE countersign.outbox_lane SET owner = 'w', owned_since = now(); \
                INSERT INTO countersign.outbox_window (window_id, phase, lane, first_position, last_position, positions) \
                SELECT 'b', 'OPENED', lane, position, position, countersign.number_list(position) \
                  FROM countersign.outbox_event WHERE event_id = 'e-1000'";
    sql(&app, open).await;

    // Neither an operator of another tenant nor one without `Destroy` may request the erasure.
    let mut limited = Principal::owner("limited".parse().unwrap());
    let tenant = |name| TenantScope::from_stored(name).unwrap();
    limited.tenants = Reach::Only([tenant("acme-2")].into());
    let mut reader = Principal::owner("reader".parse().unwrap());
    reader.permissions.remove(&Permission::Destroy);

    let api = history(&app);
    let key = "denied".parse().unwrap();
    let acme = ErasureSubject::Tenant(tenant("acme"));
    for principal in [&limited, &reader] {
        api.request_erasure(principal, &key, why(), &acme).await.unwrap_err();
    }
    assert_eq!(audit_details(&app, "denied").await.len(), 2);

    // `system` stands for the events without a tenant, and cannot be erased as one.
    let (code, _) = run_json(&app, &[], "events erase --tenant system");
    assert_eq!(code, EXIT_REJECTED);

    let id = request_and_approve(&app, "--tenant acme").await;
    assert_eq!(api.erasures(&limited, None).await.unwrap(), []);

    // An operator who is interrupted leaves the erasure to any other process.
    let mut apply = app
        .command(&["erasures", "apply", &id, "--discard-undelivered"])
        .args(REASON)
        .spawn()
        .unwrap();
    wait_for(&app, "(SELECT waiting_for IS NOT NULL FROM countersign.outbox_erasure)").await;
    apply.kill().unwrap();
    apply.wait().unwrap();
    // While e-1000 is in flight, only acme's 700 newer events are erased.
    await_row_count(&app, "outbox_erased_event", 700).await;

    // Expire the lease, so that e-1000 is no longer in flight.
    // Of acme's 1,200 events, only e-2 then remains.
    sql(&app, "UPDATE countersign.outbox_worker SET lease_until = now()").await;
    let output = app.output(&["--json", "erasures", "follow", &id]);
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    let counts = json!({ "events": 1199, "undelivered": 1199, "legalHolds": 1, "heldRecords": 0, "sourceRows": 0 });
    assert_eq!((output.status.code(), &result["erased"]), (Some(EXIT_PARTIAL), &counts));

    await_row_count(&app, "outbox_event", 1201).await;
    await_row_count(&app, "outbox_waiting", 1201).await;
    let offsets = app.run(&["erasures", "offsets", &id]);
    assert!(
        offsets.ends_with("offset unknown  e-1000\n") && offsets.lines().count() == 1,
        "{offsets}"
    );

    run_audited(&app, "events remove-legal-hold e-2");
    assert_eq!(erase(&app, "--tenant acme").await["erased"]["events"], 1);
    assert!(!dump_contains(&app, "Secret Name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_events_for_their_contracts_own_period() {
    let app = TestApp::migrated().await;
    add_contract(&app, "clinic.short", "retention = \"1d\"");
    add_contract(&app, "clinic.usual", "");
    add_contract(&app, "clinic.long", "retention = \"90d\"");
    app.prepare();

    let relay = app.serve();
    for name in ["short", "usual", "long"] {
        append(&app, &format!("clinic.{name}"), name, "a", "{}").await;
    }

    append(&app, "clinic.short", "held", "a", "{}").await;
    run_audited(&app, "events place-legal-hold held");
    wait_until_delivered(&app).await;
    relay.stop().await;

    // Ages all events, runs retention with a default of 30 days, and returns the remaining ids.
    let kept_after_days = async |days: u32| {
        let age = format!(
            "UPDATE countersign.outbox_event SET created_at = now() - interval '{days} days 1 hour'; \
             UPDATE countersign.outbox_window SET written_at = now() - interval '{days} days 1 hour'; \
             SET ROLE countersign_relay; SELECT countersign.remove_old('30 days', 100)"
        );
        sql(&app, &age).await;
        query_column(&app, "SELECT event_id FROM countersign.outbox_event ORDER BY position").await
    };
    assert_eq!(kept_after_days(0).await, ["short", "usual", "long", "held"]);
    assert_eq!(kept_after_days(1).await, ["usual", "long", "held"]);
    assert_eq!(kept_after_days(30).await, ["long", "held"]);

    run_audited(&app, "events remove-legal-hold held");
    assert_eq!(kept_after_days(70).await, ["long"]);

    // The period is not locked, and removing it restores the profile's.
    add_contract(&app, "clinic.long", "");
    let published = app.run(&["contracts", "publish"]);
    let short = "clinic.short.v1 for destination shop-events, with a retention period of 1d;";
    assert!(published.contains(short), "{published}");

    let audit = app.run(&["audit", "list", "--action", "set_retention"]);
    // The audit log has the period of one day in seconds.
    assert!(audit.contains("86400"), "{audit}");
    assert_eq!(kept_after_days(70).await, [""; 0]);
    // Two periods were set, and one was removed.
    assert_eq!(audit_details(&app, "set_retention").await.len(), 3);

    let file = app.path().join("messaging/contracts/clinic.long.v1.toml");
    std::fs::write(
        file,
        "destination = \"shop-events\"\naggregate = \"appointment\"\nretention = \"0d\"",
    )
    .unwrap();

    let message = String::from_utf8(app.output(&["contracts", "publish"]).stderr).unwrap();
    assert!(message.contains("`retention`: must be a duration from 1s"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_deleted_by_hand_leaves_the_backlog_and_is_audited() {
    let app = TestApp::ready().await;
    let _relay = app.serve();
    append(&app, "shop.order.placed", "failed", "a", "{}").await;
    append_order(&app, "parked", "a", "Ada").await;
    await_row_count(&app, "outbox_parked", 2).await;
    run_audited(&app, "outbox pause --all");
    append_order(&app, "pending", "b", "Ada").await;
    sql(&app, "DELETE FROM countersign.outbox_event WHERE event_id IN ('failed', 'pending')").await;
    let deleted = audit_details(&app, "delete_unresolved_events").await;
    assert_eq!(deleted[0]["eventIds"], json!(["failed", "pending"]));

    run_audited(&app, "outbox unpause --all");
    assert_eq!(app.records(1).await[0]["eventId"], "parked");
    wait_until_delivered(&app).await;
    let status: Value = serde_json::from_str(&app.run(&["--json", "outbox", "status"])).unwrap();
    assert_eq!((&status["unresolved"], &status["held"]), (&json!(0), &json!(0)), "{status}");
}

/// The operators' user at first lacks privileges on the adopted table (SQLSTATE 42501), so the
/// erasure deletes the two events and reports that their rows remain. After a grant, another
/// erasure deletes those rows.
#[tokio::test(flavor = "multi_thread")]
async fn erases_rows_of_an_adopted_table_or_reports_that_it_could_not() {
    let app = TestApp::ready().await;
    let (orders, users) = (format!("{}.order", app.topic), format!("{}.user", app.topic));
    app.create_topic(&orders, 1).await;
    app.create_topic(&users, 1).await;

    let table = "CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregatetype text NOT NULL, \
                 aggregateid text NOT NULL, payload jsonb)";
    sql(&app, table).await;

    // Adopt this Debezium-style table, so that each of its new rows becomes an event.
    let route = format!("route.topic.replacement={}.${{routedByValue}}", app.topic);
    app.run(&["adopt", "plan", "outbox", "--set", &route, "--topic", &orders, "--topic", &users]);

    let relay = app.serve();
    run_audited(&app, "adopt apply outbox --approval CHG-1");
    relay.stop().await;
    use_least_privilege(&app).await;
    let rows = r#"INSERT INTO outbox (aggregatetype, aggregateid, payload)
                  VALUES ('order', '1', '["Secret Name"]'), ('user', '1', '["Secret Name"]'), ('order', '2', '["Public Name"]')"#;
    sql(&app, rows).await;
    // No relay runs, so turn the rows into events by hand, at most 60 of them.
    sql(&app, "DO 'BEGIN PERFORM countersign.release_adopted_rows(60); END'").await;

    let result = erase(&app, "--aggregate 1").await;
    let note = result["remaining"][0].as_str().unwrap();
    assert!(note.contains("public.outbox could not be deleted (SQLSTATE 42501)"), "{result}");
    assert_eq!(result["erased"]["events"], 2);

    sql(&app, &format!("GRANT SELECT, DELETE ON outbox TO {}_operator", app.topic)).await;
    let other_type = erase(&app, "--aggregate 1 --aggregate-type invoice").await;
    assert_eq!(other_type["erased"]["sourceRows"], 0);

    let result = erase(&app, "--aggregate 1").await;
    assert_eq!((&result["erased"]["sourceRows"], &result["remaining"]), (&json!(2), &json!([])));
    assert!(!dump_contains(&app, "Secret Name") && dump_contains(&app, "Public Name"));
}
