//! Bulk compensation re-appends invalid events under a newer contract version, and expired ones
//! under new ids. Each replacement takes the original's place in the queue, so its aggregate stays
//! in order.
//!
//! The tests run on PostgreSQL as the operator role. No relay runs, so `park` simulates its
//! failures in SQL. A request's idempotency key becomes the id of its bulk action.

use super::console::{get_page, respond, signed_in};
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, post};
use application_core::operator::Principal;
use application_core::operator::ports::OperatorView as _;
use axum::http::Request;
use domain_core::hashing::envelope_sha256;
use domain_core::permission::Permission;
use serde_json::{Value, json};

/// Posting here creates a bulk compensation, which changes nothing until it is applied.
const PREVIEW: &str = "/contracts/shop.order.noted/compensations";
/// A payload that is invalid in version 1 and valid in version 2.
const COUPON: &str = r#"{ "coupon": "SECRET" }"#;

/// Version 1 rejects `coupon`, and version 2 accepts it as a string.
/// Version 3 has another aggregate type.
async fn publish_versions(database: &OperatorDatabase) {
    let publish_versions = r#"
        SELECT countersign.publish_contract('shop.order.noted', version, 'shop-events', aggregate, true, '7 days', 'INTERNAL', schema)
          FROM (VALUES (1, 'order', '{"properties":{"note":{}},"additionalProperties":false}'),
                       (2, 'order', '{"properties":{"coupon":{"type":"string"}}}'),
                       (3, 'basket', '{}')) AS versions (version, aggregate, schema)"#;
    database.execute(publish_versions).await.unwrap();
}

/// Appends an event. `extra_arguments` is SQL that continues the call, such as `, version => 2`.
async fn append(
    database: &OperatorDatabase,
    id: &str,
    aggregate: &str,
    payload: &str,
    extra_arguments: &str,
) {
    let append = format!(
        "SELECT countersign.append('shop.order.noted', '{aggregate}', '{payload}'::text, event_id => '{id}'{extra_arguments})"
    );
    database.execute(&append).await.unwrap();
}

/// As a regular expression, the empty pattern matches every id.
const ALL: &str = "";

/// Parks the pending events whose ids match the regular expression `parked`, and fails those of
/// them that match `failed`, as a relay does.
async fn park(database: &OperatorDatabase, parked: &str, failed: &str) {
    let park = format!(
        "WITH gone AS (
             DELETE FROM countersign.outbox_waiting w USING countersign.outbox_status e
              WHERE e.position = w.position AND e.event_id ~ '{parked}' RETURNING e.*
         ), parked AS (
             INSERT INTO countersign.outbox_parked SELECT partition_key_text, position, true FROM gone
         )
         INSERT INTO countersign.outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination,
                                                  tenant_scope, aggregate_id)
         SELECT position, 'HOLD', 'NOT_ACCEPTED', 'INVALID_PAYLOAD',
                '/coupon: unexpected property at the top: not declared in the schema', contract_id, 'shop-events',
                coalesce(head::json ->> 'tenantId', 'system'), head::json #>> '{{aggregate,id}}'
           FROM gone WHERE event_id ~ '{failed}'"
    );
    database.execute(&park).await.unwrap();
}

/// Posts an action as `operator` with the idempotency key `key`, and returns the response's body.
async fn post_action(
    database: &OperatorDatabase,
    operator: &str,
    path: &str,
    key: &str,
    members: Value,
) -> Value {
    let request = post(&format!("{BASE}{path}"), key, &action_body(&members));
    call(&database.operator(operator), request).await.1
}

/// Has one operator approve a bulk action, and another apply it.
async fn start(database: &OperatorDatabase, bulk: &str) {
    for (operator, step) in [("bob", "APPROVE"), ("ada", "APPLY")] {
        let (path, key) = (format!("/bulk/{bulk}/steps"), format!("{bulk}-{step}"));
        let outcome = post_action(database, operator, &path, &key, json!({ "step": step })).await;
        assert_eq!(outcome["step"], step, "{outcome}");
    }
}

/// Approves and starts a bulk action, processes its items, and returns its status.
async fn run_bulk(database: &OperatorDatabase, bulk: &str) -> Value {
    start(database, bulk).await;
    database.finish_bulk_actions().await;
    database.read(&format!("/bulk/{bulk}")).await
}

/// The queued events in order. A replacement is shown as `CAUSE>VERSION:SEQUENCE.INDEX`.
async fn queue(database: &OperatorDatabase) -> Vec<String> {
    let queue = "
        SELECT coalesce((head::json ->> 'causationId') || '>' || payload_version || ':' || (head::json #>> '{aggregate,sequence}')
                        || '.' || (head::json #>> '{aggregate,eventIndex}'), event_id)
          FROM countersign.outbox_waiting JOIN countersign.outbox_status USING (position) ORDER BY position";
    database.texts(queue).await
}

fn detail(problem: &Value) -> &str {
    problem["detail"].as_str().unwrap_or_else(|| panic!("{problem}"))
}

#[tokio::test]
async fn replaces_failed_parked_and_pending_invalid_events_in_place() {
    with_database(async |database| {
        publish_versions(database).await;
        // One aggregate, whose id needs escaping in JSON. `a-valid` takes index 1 of sequence 1,
        // so the replacement of `a-failed` will need index 2.
        for (id, payload, sequence) in [
            ("a-failed", COUPON, "1"),
            ("a-valid", "{}", "1, event_index => 1"),
            ("a-parked", COUPON, "2"),
            ("a-later", "{}", "3"),
            ("late-failure", COUPON, "4"),
            ("pending", COUPON, "5"),
        ] {
            let extra_arguments = format!(
                ", tenant_id => 'acme', causation_id => NULL, \
                                correlation_id => 'c', sequence => {sequence}"
            );
            append(database, id, r#"a"\é"#, payload, &extra_arguments).await;
        }

        // Three failed events cannot be compensated: one is invalid in version 2 too, one has the
        // wrong hash, and one has been resent.
        append(database, "b-failed", "b", r#"{"coupon": 7}"#, "").await;
        append(database, "b-parked", "b", "{}", "").await;
        append(database, "corrupt-failed", "c", COUPON, "").await;
        append(database, "resent-failed", "d", COUPON, "").await;
        park(database, "^(a|b|corrupt|resent)-", "-failed$").await;

        let changes = "UPDATE countersign.outbox_event SET envelope_sha256 = sha256('') \
                       WHERE event_id = 'corrupt-failed';
                       UPDATE countersign.outbox_delivery SET resent_at = now() \
                       WHERE aggregate_id = 'd'";
        database.execute(changes).await.unwrap();
        post_action(
            database,
            "ada",
            "/outbox/a-failed/legal-hold",
            "hold",
            json!({ "held": true }),
        )
        .await;

        let envelope = "SELECT convert_from(envelope_bytes, 'UTF8') \
                        FROM countersign.outbox_event WHERE event_id = 'a-failed'";
        let original = database.texts(envelope).await;

        // Unusable target versions are rejected.
        for (version, expected) in [
            ("9", "Version 9 of this contract is not published"),
            ("1", "under a version below 1"),
            ("3", "another destination, aggregate type"),
            ("two", "/toVersion: must be a whole number"),
        ] {
            let problem =
                post_action(database, "ada", PREVIEW, "k", json!({ "toVersion": version })).await;
            assert!(problem.to_string().contains(expected), "{problem}");
        }

        // This skip is previewed now, and applied only after the compensation, which matches the
        // four coupons of the first aggregate.
        let skip = json!({ "disposition": "SKIP_WITH_GAP", "events": { "tenants": ["acme"] } });
        post_action(database, "ada", "/bulk", "skip", skip).await;
        let preview =
            post_action(database, "ada", PREVIEW, "fix", json!({ "toVersion": "2" })).await;
        assert_eq!(
            (&preview["matched"], &preview["more"]),
            (&json!(4), &json!(false)),
            "{preview}"
        );
        assert_eq!(
            preview["excluded"],
            json!([
                "1 of the events, because version 2 rejects them too (/coupon is invalid)",
                "1 of the events, because consumers may already have them",
                "1 of the events, because their stored envelopes are corrupt",
            ])
        );

        let alone =
            post_action(database, "ada", "/bulk/fix/steps", "k", json!({ "step": "APPLY" })).await;
        assert_eq!(alone["code"], "NO_APPROVAL");
        let page = get_page(&database.operator("bob"), "/console/bulk/fix").await;
        assert!(
            page.contains("re-appended as version 2") && page.contains("Approves replacing"),
            "{page}"
        );

        // An event that fails after the preview is still replaced.
        park(database, "^late-", "^late-").await;
        start(database, "fix").await;

        database.finish_bulk_actions().await;
        let bulk = database.read("/bulk/fix").await;
        assert_eq!((&bulk["state"], &bulk["applied"]), (&json!("DONE"), &json!(4)), "{bulk}");
        assert_eq!(
            queue(database).await,
            [
                "a-failed>2:1.2",
                "a-valid",
                "a-parked>2:2.1",
                "a-later",
                "late-failure>2:4.1",
                "pending>2:5.1"
            ]
        );

        // The failed event keeps its bytes, and the replacement differs only in its id, version,
        // index and cause.
        let failed = database.read("/outbox/a-failed").await;
        let id = failed["compensatingEventId"].as_str().unwrap();
        assert_eq!(failed["state"], "COMPENSATED");
        assert_eq!(database.texts(envelope).await, original);

        let expected = original[0]
            .replace("a-failed", id)
            .replace(r#""payloadVersion":1"#, r#""payloadVersion":2"#)
            .replace(r#""eventIndex":0"#, r#""eventIndex":2"#)
            .replace(r#""tenantId""#, r#""causationId":"a-failed","tenantId""#);

        let stored = format!(
            "SELECT unnest(ARRAY[convert_from(envelope_bytes, 'UTF8'), \
             encode(envelope_sha256, 'hex')]) FROM countersign.outbox_event \
             WHERE event_id = '{id}'"
        );
        let hash = envelope_sha256(expected.as_bytes()).to_hex();
        assert_eq!(database.texts(&stored).await, [expected, hash]);

        // The replacement inherits the legal hold.
        let held = "SELECT event_id FROM countersign.outbox_legal_hold \
                    JOIN countersign.outbox_event USING (position) ORDER BY position";
        assert_eq!(database.texts(held).await, [id, "a-failed"]);
        assert_eq!(database.audited("compensate").await.len(), 4);

        // The earlier skip selected the failed event at delivery generation 1 and row version 1.
        // Holding the replacement gives it the same numbers, and the skip must still not apply.
        let hold = json!({ "disposition": "HOLD", "deliveryGeneration": 1, "rowVersion": 0 });
        post_action(database, "ada", &format!("/outbox/{id}/dispositions"), "hold-new", hold).await;

        let skip = run_bulk(database, "skip").await;
        assert_eq!(
            (&skip["applied"], &skip["refusals"][0]["eventId"]),
            (&json!(0), &json!("a-failed")),
            "{skip}"
        );

        let audit = database.texts("SELECT details FROM countersign.outbox_audit").await;
        assert!(!audit.concat().contains("SECRET"));
    })
    .await;
}

#[tokio::test]
async fn leaves_erased_events_out_and_repeats_its_ids_after_a_restore() {
    with_database(async |database| {
        publish_versions(database).await;
        for name in ["gone", "erasing", "kept"] {
            append(database, name, name, COUPON, "").await;
        }

        park(database, ALL, ALL).await;
        post_action(database, "ada", PREVIEW, "fix", json!({ "toVersion": "2" })).await;

        // After the preview, one event is deleted, one is being erased, and one is backed up.
        let changes = "
            DELETE FROM countersign.outbox_event WHERE event_id = 'gone';
            INSERT INTO countersign.outbox_erasure (erasure_id, state, aggregate_id, \
            aggregate_sha256, requested_by, reference, approved_by, applied_by)
            VALUES ('e', 'RUNNING', 'erasing', sha256('erasing'), 'ada', 'INC-1', 'bob', \
            'ada');
            CREATE TABLE backup AS SELECT * FROM countersign.outbox_event \
            WHERE event_id = 'kept'";
        database.execute(changes).await.unwrap();

        let bulk = run_bulk(database, "fix").await;
        assert_eq!(
            ["applied", "conflicted", "failed"].map(|count| &bulk[count]),
            [1, 1, 1],
            "{bulk}"
        );
        assert!(bulk["refusals"][0]["why"].as_str().unwrap().contains("erasure"), "{bulk}");
        assert_eq!(database.read("/outbox/erasing").await["state"], "HOLD");

        let replacement = "SELECT convert_from(envelope_bytes, 'UTF8') \
                           FROM countersign.outbox_event WHERE payload_version = 2";
        let first = database.texts(replacement).await;

        // Restore the backup, and compensate again: the replacement must have the same bytes.
        // `position >> 16 & 7` is the partition of `outbox_waiting` that a position belongs to.
        let restore = "
            DELETE FROM countersign.outbox_event \
            WHERE partition_key_text = (SELECT partition_key_text FROM backup);
            INSERT INTO countersign.outbox_event TABLE backup;
            INSERT INTO countersign.outbox_waiting \
            SELECT position >> 16 & 7, lane, 1, position FROM backup";
        database.execute(restore).await.unwrap();
        assert_eq!(database.texts(replacement).await, [""; 0]);

        post_action(database, "ada", PREVIEW, "again", json!({ "toVersion": "2" })).await;
        run_bulk(database, "again").await;
        assert_eq!((first.len(), database.texts(replacement).await), (1, first));
    })
    .await;
}

#[tokio::test]
async fn rejects_a_futile_requeue_and_an_invalid_or_foreign_compensation() {
    with_database(async |database| {
        publish_versions(database).await;
        append(database, "failed", "a", COUPON, ", tenant_id => 'acme'").await;
        let cause = ", causation_id => 'failed', tenant_id => 'acme'";
        append(database, "failed-too", "b", COUPON, cause).await;
        park(database, ALL, ALL).await;

        // More candidates for compensating `failed`. Only `valid` has both a valid payload and
        // the same tenant.
        append(database, "unchecked", "a", COUPON, cause).await;
        append(database, "foreign", "a", "{}", &cause.replace("acme", "other")).await;
        append(database, "tenantless", "a", "{}", ", causation_id => 'failed'").await;
        append(database, "valid", "a", COUPON, &format!("{cause}, version => 2")).await;

        let (path, requeue) = ("/outbox/failed/dispositions", "REMEDIATE_AND_REQUEUE");
        let one = json!({ "disposition": requeue, "deliveryGeneration": 1, "rowVersion": 1 });
        let all = json!({ "disposition": requeue, "events": { "failure": "INVALID_PAYLOAD" } });
        for (path, request) in [(path, one), ("/bulk", all)] {
            let problem = post_action(database, "ada", path, "k", request).await;
            assert!(detail(&problem).starts_with("A requeue cannot help"), "{problem}");
        }

        post_action(database, "ada", "/bulk", "all", json!({ "disposition": requeue, "events": {} })).await;
        let bulk = run_bulk(database, "all").await;
        assert_eq!(bulk["failed"], 2, "{bulk}");
        assert!(bulk["refusals"][0]["why"].as_str().unwrap().starts_with("A requeue cannot help"));

        let compensate = async |with: &str| {
            let request = json!({
                "disposition": "COMPENSATE", "deliveryGeneration": 1, "rowVersion": 1, "approval": "CHG-1", "compensatingEventId": with,
            });
            post_action(database, "ada", path, "k", request).await
        };
        for with in ["failed-too", "unchecked", "foreign", "tenantless"] {
            assert_eq!(compensate(with).await["code"], "NO_COMPENSATION", "{with}");
        }
        assert_eq!(database.audited("compensate").await, [""; 0]);
        assert_eq!(compensate("valid").await["state"], "COMPENSATED");

        // The function returns envelopes only to a transaction that has written an audit row, and
        // this one has not.
        let unaudited = "SELECT 'shown' FROM \
                         countersign.envelopes_to_validate(ARRAY(SELECT position \
                         FROM countersign.outbox_event))";
        assert_eq!(database.texts(unaudited).await, [""; 0]);
    })
    .await;
}

#[tokio::test]
async fn exports_every_selected_event_with_an_audit_row() {
    with_database(async |database| {
        publish_versions(database).await;
        let many = format!(
            "SELECT countersign.append('shop.order.noted', 'a', '{COUPON}'::text, \
             event_id => 'e-' || n) FROM generate_series(1, 201) AS n"
        );
        database.execute(&many).await.unwrap();
        park(database, ALL, ALL).await;

        post_action(
            database,
            "ada",
            "/bulk",
            "skip",
            json!({ "disposition": "SKIP_WITH_GAP", "events": {} }),
        )
        .await;

        let mut reader = Principal::owner("eve".parse().unwrap());
        reader.permissions.remove(&Permission::Payload);
        let request = post(&format!("{BASE}/bulk/skip/export"), "k", &action_body(&json!({})));
        assert_eq!(
            call(&database.principal(reader), request).await.1["code"],
            "MISSING_PERMISSION"
        );
        assert_eq!(database.audited("denied").await.len(), 1);

        let console = database.operator("ada");
        let url = "/console/bulk/skip/export";
        assert!(get_page(&console, "/console/bulk/skip").await.contains(url));
        assert!(get_page(&console, url).await.contains("countersign bulk export skip"));

        let file =
            respond(&console, signed_in(Request::post(url)), "key=k&reference=INC-1&reason=copy")
                .await;
        assert_eq!(file.headers()["cache-control"], "no-store");

        let envelopes = file.body().lines().map(|line| {
            let line: Value = serde_json::from_str(line).unwrap();
            line["envelope"].as_str().unwrap().to_owned()
        });
        let stored = "SELECT convert_from(envelope_bytes, 'UTF8') \
                      FROM countersign.outbox_event ORDER BY position";
        assert_eq!(envelopes.collect::<Vec<_>>(), database.texts(stored).await);

        let audited = database.audited("export_payload").await;
        assert_eq!((audited.len(), &*audited[200]), (201, r#"ada e-201 {"bulkId":"skip"}"#));
    })
    .await;
}

#[tokio::test]
async fn reports_a_contract_only_when_a_large_share_of_its_events_fails() {
    with_database(async |database| {
        publish_versions(database).await;
        // Appends `NAME-1`, `NAME-2` and so on, each with an event of another contract.
        let append_many = async |name: &str, events: u32| {
            let append = format!(
                "SELECT countersign.append('shop.order.noted', 'a' || n, '{{}}'::text, \
                 event_id => '{name}-' || n),
                        countersign.append('shop.order.placed', 'other', '{{}}'::text)
                   FROM generate_series(1, {events}) AS n"
            );
            database.execute(&append).await.unwrap();
        };

        // The failed and the total events of each reported contract.
        let shares = async || {
            let failing = database.store.failing_contracts().await.unwrap();
            failing.iter().map(|one| (one.failed, one.events)).collect::<Vec<_>>()
        };

        // Every tenth event fails, 20 in all, which is too small a share.
        append_many("sparse", 200).await;
        park(database, "^sparse-.*0$", ALL).await;
        assert_eq!(shares().await, [], "one in ten");

        // Nine failures in a row are too few, and the tenth is reported.
        append_many("quiet", 100).await;
        append_many("burst", 10).await;
        park(database, "^burst-.$", ALL).await;
        assert_eq!(shares().await, [], "only nine");

        park(database, "^burst-", ALL).await;
        assert_eq!(shares().await, [(10, 10)]);
        append_many("fixed", 200).await;
        assert_eq!(shares().await, [(10, 10)], "they still need an operator");

        // The cause counts the 20 sparse failures and the 10 of the burst.
        let causes = database.read("/causes").await;
        let fields = json!([{ "field": "/coupon", "problem": "not declared", "events": 30 }]);
        assert_eq!(causes["causes"][0]["fields"], fields);
    })
    .await;
}

#[tokio::test]
async fn a_compensated_event_stays_in_the_time_range_of_its_append() {
    with_database(async |database| {
        publish_versions(database).await;
        append(database, "failed", "a", COUPON, "").await;
        park(database, ALL, ALL).await;

        // Leave a gap in the positions, so that compensation moves the failed event to another
        // history index range.
        let skip = "SELECT setval('countersign.outbox_position', \
                    nextval('countersign.outbox_position') + 2000)";
        let earlier = format!("UPDATE countersign.outbox_event \
                               SET created_at = '2020-01-01 12:00Z'; {skip}");
        database.execute(&earlier).await.unwrap();

        let appended = database.read("/outbox/failed").await["appendedAt"].take();
        post_action(database, "ada", PREVIEW, "fix", json!({ "toVersion": "2" })).await;
        run_bulk(database, "fix").await;
        database.execute(skip).await.unwrap();
        append(database, "later", "b", "{}", "").await;

        // Discards the recorded append times, and runs the migration that fills them in.
        let upgrade = concat!(
            "UPDATE countersign.outbox_delivery \
             SET appended_at = NULL; UPDATE countersign.outbox_history_index \
             SET earliest = latest;",
            include_str!("../../../../../outbound/persistence-postgres/migrations/0045_append_times.sql")
        );

        // The search must work at once (`SELECT` does nothing), after indexing, and after that
        // migration.
        for change in ["SELECT", "SELECT countersign.index_history(10)", upgrade] {
            database.execute(change).await.unwrap();
            let found = database.read("/history?state=COMPENSATED&since=2020-01-01T00:00:00Z&until=2020-01-02T00:00:00Z").await;
            let event = &found["events"][0];
            assert_eq!((&event["eventId"], &event["appendedAt"]), (&json!("failed"), &appended), "{change}");
            assert_eq!(database.read("/outbox/failed").await["appendedAt"], appended);
            let later = database.read("/history?state=COMPENSATED&since=2020-01-02T00:00:00Z").await;
            assert_eq!(later["events"], json!([]));
        }
    })
    .await;
}

#[tokio::test]
async fn replaces_expired_events_one_by_one_without_releasing_an_old_id() {
    with_database(async |database| {
        publish_versions(database).await;
        for (sequence, id) in (1..).zip(["old-1", "old-2", "old-3", "recent"]) {
            append(database, id, "a", "{}", &format!(", sequence => {sequence}")).await;
        }

        park(database, ALL, "old-1").await;
        let expire = "UPDATE countersign.outbox_event \
                      SET created_at = now() - interval '9 days' \
                      WHERE event_id ~ 'old';
                      UPDATE countersign.outbox_delivery \
                      SET state = 'EXHAUSTED', failure_class = 'TOO_OLD'";
        database.execute(expire).await.unwrap();
        for wrong in [json!({}), json!({ "failure": "RECORD_REFUSED" }), json!({ "failure": "TOO_OLD", "toVersion": "2" })] {
            let problem = post_action(database, "ada", PREVIEW, "k", wrong).await;
            assert!(detail(&problem).starts_with("Give either"), "{problem}");
        }

        // With a canary of 1, the bulk action pauses after its first event until it is resumed.
        let preview = post_action(database, "ada", PREVIEW, "fix", json!({ "failure": "TOO_OLD", "canary": "1" })).await;
        assert_eq!(["matched", "waiting"].map(|count| &preview[count]), [3, 1], "{preview}");
        run_bulk(database, "fix").await;
        assert_eq!(queue(database).await, ["old-1>1:1.1"]);

        post_action(database, "ada", "/bulk/fix/steps", "resume", json!({ "step": "RESUME" })).await;
        database.finish_bulk_actions().await;
        assert_eq!(queue(database).await, ["old-1>1:1.1", "old-2>1:2.1", "old-3>1:3.1", "recent"]);

        // The replacement has a requeue horizon and a delivery deadline of its own.
        let replacement = database.read("/outbox/old-1").await["compensatingEventId"].take();
        let path = format!("/outbox/{}/dispositions", replacement.as_str().unwrap());
        for (version, disposition, state) in [(0, "HOLD", "HOLD"), (1, "REMEDIATE_AND_REQUEUE", "READY")] {
            let request = json!({ "disposition": disposition, "deliveryGeneration": 1, "rowVersion": version });
            let outcome = post_action(database, "ada", &path, state, request).await;
            assert_eq!(outcome["state"], state, "{outcome}");
        }

        let fresh = "SELECT count(*)::text FROM countersign.outbox_waiting \
                     WHERE since > now() - interval '1 hour'";
        assert_eq!(database.texts(fresh).await, ["4"]);
    })
    .await;
}

#[tokio::test]
async fn a_compensated_event_keeps_its_failure_and_its_replacement_has_none() {
    with_database(async |database| {
        publish_versions(database).await;
        append(database, "failed", "a", COUPON, "").await;
        park(database, "failed", "failed").await;

        let failures = async |id: &str| {
            let mut event = database.read(&format!("/outbox/{id}")).await;
            let entries: Vec<Value> = serde_json::from_value(event["timeline"].take()).unwrap();
            Vec::from_iter(entries.into_iter().filter(|entry| entry["stage"] == "publish"))
        };
        let before = failures("failed").await;
        assert_eq!(before.len(), 1);

        post_action(database, "ada", PREVIEW, "b", json!({ "toVersion": "2" })).await;
        assert_eq!(run_bulk(database, "b").await["applied"], 1);
        assert_eq!(failures("failed").await, before);

        let replacement =
            "SELECT event_id FROM countersign.outbox_event WHERE event_id <> 'failed'";
        assert!(failures(&database.texts(replacement).await[0]).await.is_empty());
    })
    .await;
}
