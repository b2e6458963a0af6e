//! An event can enter the outbox by several *routes*: `append`, `append_many`, a schedule, or a row
//! of an adopted (Debezium) table. They do not share one INSERT or one copy of the partitioner, so
//! this checks that all store the same rows.

use crate::scheduling::{execute, text};
use crate::test_db::{Login, run};
use serde_json::{Value, json};

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
/// Moves the scheduled events that are due to the outbox.
const RELEASE: &str = "SELECT release_scheduled()";
/// Every column of the event and its queue row.
/// Values that depend on the position or the clock differ between routes, so they are left out,
/// and `checks` has a condition on each that must be true.
const ROWS: &str = r#"
    SELECT jsonb_build_object(
        'event', to_jsonb(e) - '{position,created_at,aggregate_sequence,aggregate_event_index,envelope_bytes,envelope_sha256}'::text[],
        'queue', to_jsonb(w) - '{part,position,bytes}'::text[],
        'envelope', regexp_replace(envelope, '"sequence":\d+,"eventIndex":\d+},"occurredAt":"[^"]+"', ''),
        'checks', jsonb_build_object(
            'part', w.part = e.position >> 16 & 7,
            'bytes', w.bytes = octet_length(envelope_bytes),
            'time', e.created_at BETWEEN now() AND clock_timestamp(),
            'index', aggregate_event_index = (envelope::json #>> '{aggregate,eventIndex}')::integer,
            'sequence', key_hash IS NOT NULL OR aggregate_sequence = (envelope::json #>> '{aggregate,sequence}')::bigint,
            'lane', e.lane = d.first_lane + partition_of_event(partition_key_text, key_hash, d.partitions),
            'hash', envelope_sha256 = sha256('ca-skeleton.messaging.envelope.v1\000'::bytea || int4send(octet_length(envelope_bytes)) || envelope_bytes))
    )::text
      FROM outbox_event e JOIN outbox_waiting w USING (position), convert_from(envelope_bytes, 'UTF8') AS envelope, outbox_destination d
     WHERE d.destination = 'shop-events'"#;

/// One SQL statement for each route that takes `append`'s options, which are given as names and SQL
/// expressions. Each returns the event id.
fn application_routes(payload: &str, options: &[(&str, &str)]) -> Vec<String> {
    let named: Vec<_> =
        options.iter().map(|(name, value)| format!(", {name} => {value}")).collect();
    let members: Vec<_> =
        options.iter().map(|(name, value)| format!(", '{name}', {value}")).collect();
    let (named, members) = (named.concat(), members.concat());
    let event = format!("'shop.order.placed', 'a', '{payload}'");
    let tenant =
        options.iter().find(|(name, _)| *name == "tenant_id").map_or("NULL", |(_, value)| value);

    vec![
        format!("SELECT append({event}{named})"),
        format!("SELECT append({event}::jsonb{named})"),
        format!(
            "SELECT append_many(json_build_array(json_build_object(
                 'contract', 'shop.order.placed', 'aggregate_id', 'a', 'payload', '{payload}'{members})))"
        ),
        format!("SELECT schedule(now(), {event}{named})"),
        format!("SELECT schedule_by_key('k', now(), {event}{named})"),
        // The event replaces another that was scheduled under the same key.
        format!(
            "SELECT schedule_by_key('k', now(), 'shop.order.placed', 'b', '{{}}', tenant_id => {tenant}); SELECT schedule_by_key('k', now(), {event}::jsonb{named})"
        ),
    ]
}

/// The routes of an adopted table's row: appended directly, as at its commit, or released from the
/// queue of captured rows. The mapping says which columns become which parts of the event.
pub(crate) fn adoption_routes(body: &str) -> Vec<String> {
    let column = |name| json!({"column": name, "kind": "text"});
    let mapping = json!({
        "id": column("id"), "key": column("key"), "payload": column("body"), "headers": [],
        "route": {"field": column("topic"), "pattern": "(.*)", "replacement": "\\1"},
        "topics": {"orders": "shop.order.placed"},
    });

    let row = json!({"id": "row-1", "key": "a", "body": body, "topic": "orders"});
    vec![
        format!("SELECT append_row('{mapping}', '{row}')"),
        format!(
            "INSERT INTO outbox_adoption (name, state, mapping) VALUES ('t', 'ACTIVE', '{mapping}');
             INSERT INTO outbox_adopted_row (adoption, key_hash, columns) VALUES ('t', '', '{row}');
             SELECT release_adopted_rows(100)"
        ),
    ]
}

#[test]
fn every_route_stores_the_same_rows() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        execute(&mut owner, "SET search_path = countersign").await;
        let traceparent = format!("'{TRACEPARENT}'");
        let options = [
            ("version", "1"),
            ("correlation_id", "'c-1'"),
            ("causation_id", "'e-0'"),
            ("traceparent", &traceparent),
            ("tracestate", "'a=b'"),
            ("tenant_id", "'acme'"),
            (
                "schema_sha256",
                "(SELECT schema_sha256 FROM outbox_contract WHERE (contract_id, payload_version) = ('shop.order.placed', 1))",
            ),
        ];

        // The payload that an adopted row with this body becomes.
        let record =
            |body: &str| format!(r#"{{"key": "a", "value": {}, "headers": []}}"#, json!(body));
        // Binds the destination to a topic of 7 partitions, with a payload limit in bytes.
        let publish = |limit, format| {
            format!(
                "SELECT publish_binding('shop-events', 't-{format}', 7, {limit}, 'optional', '{format}', NULL)"
            )
        };

        // Escaped, this body exceeds the destination's limit, and an adopted row then takes a path
        // of its own. An `append` of the same event needs the limit raised from 5,000 bytes.
        let quotes = "\"".repeat(3000);
        let large = [
            adoption_routes(&quotes),
            vec![format!(
                "{}; SELECT append('shop.order.placed', 'a', '{}')",
                publish(9000, "record"),
                record(&quotes)
            )],
        ];

        let plain = [application_routes(&record("x"), &[]), adoption_routes("x")].concat();
        for (format, routes) in [
            ("envelope", application_routes(&record("x"), &options)),
            ("envelope", plain.clone()),
            ("record", application_routes(&record("x"), &options)),
            ("record", plain),
            ("record", large.concat()),
        ] {
            execute(&mut owner, &publish(5000, format)).await;

            // Each route runs alone, is rolled back, and must store what the first one stored.
            let mut first = None;
            for route in routes {
                execute(&mut owner, &format!("BEGIN; {route}")).await;
                execute(&mut owner, RELEASE).await;
                let id = text(&mut owner, "SELECT event_id FROM outbox_event").await;
                let rows = text(&mut owner, ROWS).await.replace(&id, "ID");
                execute(&mut owner, "ROLLBACK").await;
                let rows: Value = serde_json::from_str(&rows).expect("JSON");
                let mut checks = rows["checks"].as_object().expect("an object").values();
                assert!(checks.all(|holds| holds == true), "{route}: {rows}");
                assert_eq!(first.get_or_insert_with(|| rows.clone()), &rows, "{format}: {route}");
            }
        }
    });
}

#[test]
fn an_adopted_row_whose_id_is_scheduled_gets_another() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let schedule = "SET search_path = countersign; SELECT schedule(now(), 'shop.order.placed', 'a', '{}', event_id => 'row-1')";
        execute(&mut owner, schedule).await;
        for route in adoption_routes("x") {
            execute(&mut owner, &route).await;
        }
        // Both routes have stored their row, each under another id than `row-1`.
        let stored = "SELECT count(*) FROM outbox_event WHERE event_id <> 'row-1'";
        assert_eq!(text(&mut owner, stored).await, "2");
    });
}
