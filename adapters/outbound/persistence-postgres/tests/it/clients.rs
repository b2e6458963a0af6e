//! The SQL that client libraries build on: a schema's identity (a hash that ignores formatting),
//! jsonb payloads, and `countersign.receive`, which returns whether an event is new to a consumer.
//! It stores a *receipt* for each new event, and purges receipts after 60 days by default.
//!
//! SQLSTATE CS001 is an invalid argument, CS020 a known id with other content, and CS021 an event
//! so old that its receipt may have been purged. 25P01 rejects a *lone receipt*: one that would
//! commit without the handler's work, as in autocommit mode.

use crate::scheduling::text;
use crate::test_db::{Login, TestDatabase, run};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};

fn sqlstate(error: sqlx::Error) -> String {
    let code = error.as_database_error().and_then(|error| error.code());
    code.unwrap_or_else(|| panic!("{error}")).into_owned()
}

#[test]
fn schema_identity_matches_the_golden_vectors() {
    run(async |test_db: &TestDatabase| {
        let vectors = include_str!("../../../../../shared-contract/golden/schema-identity.json");
        let mut operator = test_db.session(Login::Operator).await;
        for vector in serde_json::from_str::<Vec<Value>>(vectors).expect("JSON") {
            for text in vector["texts"].as_array().expect("texts") {
                let hash = sqlx::query_scalar("SELECT countersign.schema_identity($1)")
                    .bind(text.as_str());
                let hash: String = hash.fetch_one(&mut operator).await.expect("hashed");
                assert_eq!(hash, vector["json_sha256"], "{text}");
            }
        }
    });
}

#[test]
fn a_reformatted_schema_is_the_same_contract() {
    run(async |test_db: &TestDatabase| {
        let (mut operator, mut business) =
            (test_db.session(Login::Operator).await, test_db.session(Login::Business).await);
        let mut publish = async |schema: &str| {
            let publish = "SELECT countersign.publish_contract('shop.note.left', 1, 'shop-events', 'note', true, '7 days', 'internal', $1)";
            sqlx::query_scalar::<_, String>(publish)
                .bind(schema)
                .fetch_one(&mut operator)
                .await
                .map_err(sqlstate)
        };
        let text_hash =
            publish("{\"type\": \"object\", \"minProperties\": 0}\n").await.expect("published");
        assert_eq!(
            publish(r#"{"minProperties":0.0,"type":"object"}"#).await,
            Ok(text_hash.clone())
        );
        assert_eq!(publish(r#"{"minProperties":1,"type":"object"}"#).await, Err("CS001".into()));

        let identity = r#"SELECT countersign.json_sha256('{"minProperties":0,"type":"object"}')"#;
        let identity: String =
            sqlx::query_scalar(identity).fetch_one(&mut operator).await.expect("hashed");

        // An append may name its schema by the hash of the text or by its identity, but no other.
        for (hash, expected) in
            [(text_hash, Ok(())), (identity, Ok(())), ("0".repeat(64), Err("CS001".to_owned()))]
        {
            let append = sqlx::query(
                "SELECT countersign.append('shop.note.left', 'n', '{}', schema_sha256 => $1)",
            )
            .bind(hash);
            assert_eq!(append.execute(&mut business).await.map(drop).map_err(sqlstate), expected);
        }
    });
}

#[test]
fn a_jsonb_payload_is_accepted_and_untyped_ones_stay_text() {
    run(async |test_db: &TestDatabase| {
        let mut business = test_db.session(Login::Business).await;
        let appends = r#"
            PREPARE untyped AS SELECT countersign.append($1, $2, $3);
            EXECUTE untyped('shop.order.placed', 'a', '{"b":1,"a":1}');
            SELECT countersign.append('shop.order.placed', 'a', '{"b":2,"a":2}');
            SELECT countersign.append(payload => '{"b":3,"a":3}'::varchar, aggregate_id => 'a', contract => 'shop.order.placed');
            SELECT countersign.append('shop.order.placed', 'a', jsonb_build_object('b', 4, 'a', 4), event_id => 'e-4')"#;
        business.execute(appends).await.expect("appended");

        // Text keeps its bytes, whereas jsonb sorts the keys and adds spaces.
        let payloads = "SELECT convert_from(envelope_bytes, 'UTF8')::json ->> 'payload' FROM countersign.outbox_event ORDER BY position";
        let payloads: Vec<String> = sqlx::query_scalar(payloads)
            .fetch_all(&mut test_db.session(Login::Owner).await)
            .await
            .expect("read");
        assert_eq!(
            payloads,
            [r#"{"b":1,"a":1}"#, r#"{"b":2,"a":2}"#, r#"{"b":3,"a":3}"#, r#"{"a": 4, "b": 4}"#]
        );
    });
}

/// Calls `countersign.receive` in a transaction of its own. `arguments` are, as SQL: the consumer,
/// the event id, the content and optionally the tenant. Returns whether the event is new, or the
/// SQLSTATE.
async fn receive(session: &mut PgConnection, arguments: &str) -> Result<bool, String> {
    let mut tx = session.begin().await.expect("begun");
    let is_new = receive_in(&mut tx, arguments).await?;
    tx.commit().await.map(|()| is_new).map_err(sqlstate)
}

/// Like [`receive`], but it neither begins nor commits a transaction.
async fn receive_in(session: &mut PgConnection, arguments: &str) -> Result<bool, String> {
    let receive = AssertSqlSafe(format!("SELECT countersign.receive({arguments})"));
    let rows = sqlx::query_scalar(receive).fetch_all(session).await.map_err(sqlstate)?;
    Ok(rows[0])
}

#[test]
fn a_receipt_does_not_commit_alone_in_autocommit_mode() {
    run(async |test_db: &TestDatabase| {
        let mut session = test_db.session(Login::Consumer).await;
        let simple = session.execute("SELECT countersign.receive('billing', 'e-1', 'a')").await;
        assert_eq!(simple.map(drop).map_err(sqlstate), Err("25P01".into()));
        assert_eq!(receive_in(&mut session, "'billing', 'e-1', 'a'").await, Err("25P01".into()));

        // An event's content is not taken for a transaction's statements.
        let quoted = "SELECT countersign.receive('billing', 'e-1', 'a'), 'BEGIN; SELECT; COMMIT'";
        assert_eq!(session.execute(quoted).await.map(drop).map_err(sqlstate), Err("25P01".into()));

        assert_eq!(receive(&mut session, "'billing', 'e-1', 'a'").await, Ok(true));
    });
}

/// The libraries call `receive_in_transaction`, which must skip the check for a lone receipt. That
/// check recognizes a receipt by a timestamp that equals its statement's start time. A prepared
/// statement can reach the function within that microsecond, so the call is repeated many times.
#[test]
fn the_libraries_call_is_never_checked() {
    run(async |test_db: &TestDatabase| {
        let mut session = test_db.session(Login::Consumer).await;
        for number in 0..500 {
            let receive =
                sqlx::query("SELECT countersign.receive_in_transaction('billing', $1, 'a')");
            receive.bind(format!("e-{number}")).execute(&mut session).await.expect("received");
        }
    });
}

#[test]
fn the_check_for_a_lone_receipt_passes_correct_handlers() {
    run(async |test_db: &TestDatabase| {
        let mut session = test_db.session(Login::Owner).await;
        session.execute("CREATE TABLE effect (id text)").await.expect("a table");

        // Each handler is a list of statements, in which `RECEIVE` stands for the call.
        let handlers: [&[&str]; 10] = [
            // Explicit transactions, also with the deferred check forced to run early.
            &["BEGIN", "SELECT RECEIVE", "COMMIT"],
            &["BEGIN", "SET CONSTRAINTS ALL IMMEDIATE", "SELECT RECEIVE", "COMMIT"],
            &["BEGIN", "SELECT RECEIVE", "SET CONSTRAINTS ALL IMMEDIATE", "COMMIT"],
            // Explicit transactions that are sent as one string.
            &["BEGIN; SELECT RECEIVE; COMMIT"],
            &["/* billing */ start transaction; SELECT pg_notify('a', '') WHERE RECEIVE; END;"],
            &["SET lock_timeout = '5s'; BEGIN; SELECT RECEIVE;\nCOMMIT WORK ;\n"],
            &["BEGIN", "SELECT RECEIVE; commit"],
            // Single statements that also write, even if the write matches no row.
            &["INSERT INTO effect SELECT 'applied' WHERE RECEIVE"],
            &["WITH receipt AS (SELECT RECEIVE AS is_new), unmatched AS \
               (UPDATE effect SET id = '' FROM receipt WHERE is_new AND id = 'none') TABLE receipt"],
            // A calling function may decide that the event has no effect.
            &["DO $$ BEGIN IF RECEIVE THEN NULL; END IF; END $$"],
        ];
        for (number, statements) in handlers.into_iter().enumerate() {
            let arguments = format!("'billing', 'e-{number}', 'a'");
            for statement in statements {
                let sql =
                    statement.replace("RECEIVE", &format!("countersign.receive({arguments})"));
                session.execute(AssertSqlSafe(sql)).await.expect(statement);
            }
            assert_eq!(receive(&mut session, &arguments).await, Ok(false), "{statements:?}");
        }
    });
}

#[test]
fn a_consumer_reads_the_names_of_all_contracts_and_the_schemas_of_its_own() {
    run(async |test_db: &TestDatabase| {
        let publish = r#"
            SELECT countersign.publish_destination('checked', 'checked', 1, 1000000);
            SELECT countersign.publish_contract(name, 1, 'checked', 'order', true, '7 days', 'internal', '{"type": "object"}')
              FROM unnest('{own.event,other.event}'::text[]) AS name"#;
        test_db.session(Login::Owner).await.execute(publish).await.expect("published");

        let mut consumer = test_db.session(Login::Consumer).await;
        let read = r#"SELECT countersign.published_schemas('["own.event", "absent.event"]')"#;
        let schemas: String = sqlx::query_scalar(read).fetch_one(&mut consumer).await.unwrap();

        let schemas: serde_json::Value = serde_json::from_str(&schemas).expect("JSON");
        assert_eq!(schemas["own.event.v1"], serde_json::json!({"type": "object"}));
        assert_eq!(schemas.get("other.event.v1"), Some(&serde_json::Value::Null));
        assert_eq!(schemas.get("absent.event.v1"), None);
    });
}

#[test]
fn an_event_is_received_once_per_consumer_and_tenant() {
    run(async |test_db: &TestDatabase| {
        let mut session = test_db.session(Login::Consumer).await;
        for (arguments, expected) in [
            // A new event, its duplicate, and its id with other content.
            ("'billing', 'e-1', 'a'", Ok(true)),
            ("'billing', 'e-1', 'a'", Ok(false)),
            ("'billing', 'e-1', 'b'", Err("CS020")),
            // The id is new to another tenant, and to another consumer. The content is optional.
            ("'billing', 'e-1', 'b', 'acme'", Ok(true)),
            ("'mail', 'e-1', NULL", Ok(true)),
            ("'mail', 'e-1', NULL", Ok(false)),
            // The id is missing, or the retention is too short.
            ("'mail', NULL, 'a'", Err("CS001")),
            ("'mail', 'e-2', 'a', retention => '1 day'", Err("CS001")),
        ] {
            assert_eq!(
                receive(&mut session, arguments).await,
                expected.map_err(str::to_owned),
                "{arguments}"
            );
        }

        // A user that may only append lacks the privilege.
        let denied =
            receive(&mut test_db.session(Login::Business).await, "'billing', 'e-9', 'a'").await;
        assert_eq!(denied, Err("42501".into()));
    });
}

#[test]
fn a_concurrent_duplicate_waits_for_the_first_transaction() {
    run(async |test_db: &TestDatabase| {
        let (mut first, mut second) =
            (test_db.session(Login::Consumer).await, test_db.session(Login::Consumer).await);
        for (end, is_new) in [("ROLLBACK", true), ("COMMIT", false)] {
            let arguments = format!("'billing', '{end}', 'a'");
            first.execute("BEGIN").await.expect("begun");
            assert_eq!(receive_in(&mut first, &arguments).await, Ok(true));
            let (received, ()) = tokio::join!(receive(&mut second, &arguments), async {
                test_db.await_lock_wait().await;
                first.execute(end).await.expect("ended");
            });
            assert_eq!(received, Ok(is_new), "{end}");
        }
    });
}

#[test]
fn old_receipts_are_purged_and_their_events_are_not_applied_again() {
    run(async |test_db: &TestDatabase| {
        let (mut session, mut owner) =
            (test_db.session(Login::Consumer).await, test_db.session(Login::Owner).await);
        let old = "INSERT INTO countersign.inbox_receipt
                   SELECT consumer, '', 'old-' || n, sha256('a'), now() - interval '61 days'
                     FROM generate_series(1, 300) AS n, unnest('{billing,mail}'::text[]) AS consumer";
        owner.execute(old).await.expect("inserted");

        // Only some calls purge old receipts. 5,000 calls make about 78 purges, and the 300
        // receipts need two.
        let traffic = "SELECT countersign.receive('billing', 'new-' || n, 'a') FROM generate_series(1, 5000) AS n";
        for statement in ["BEGIN", traffic, "COMMIT"] {
            session.execute(statement).await.expect("received");
        }

        // A consumer purges only its own receipts.
        let left =
            "SELECT consumer_id, count(*) FROM countersign.inbox_receipt GROUP BY 1 ORDER BY 1";
        let left: Vec<(String, i64)> =
            sqlx::query_as(left).fetch_all(&mut owner).await.expect("counted");
        assert_eq!(left, [("billing".into(), 5000), ("mail".into(), 300)]);

        let again = "'billing', 'old-1', 'a', written_at => now() - interval '61 days'";
        assert_eq!(receive(&mut session, again).await, Err("CS021".into()));
        let late = "'billing', 'late', 'a', written_at => now() - interval '59 days'";
        assert_eq!(receive(&mut session, late).await, Ok(true));
    });
}

#[test]
fn a_purge_keeps_receipts_for_the_retention_of_the_consumers_newest_one() {
    run(async |test_db: &TestDatabase| {
        let (mut session, mut owner) =
            (test_db.session(Login::Consumer).await, test_db.session(Login::Owner).await);
        let old = "INSERT INTO countersign.inbox_receipt
                   SELECT consumer, '', 'old-' || days, sha256('a'), now() - days * interval '1 day'
                     FROM unnest('{30,45,75,100}'::int[]) AS days, unnest('{billing,mail}'::text[]) AS consumer";
        // At this level, `receive` itself never purges.
        let strict = "SET default_transaction_isolation = 'repeatable read'";
        session.execute(strict).await.expect("set");
        owner.execute(old).await.expect("inserted");

        for (retention, arguments, purged) in [
            (90, "'billing', '120 days'", "0"),
            (90, "'billing'", "1"),
            (90, "'billing', '60 days'", "0"),
            // A shorter retention applies from the next receipt on, also to the earlier ones.
            (31, "'billing'", "2"),
            (31, "'billing', '0 days'", "0"),
            // Receipts of earlier releases have the default.
            (31, "'mail', '31 days'", "2"),
        ] {
            let event =
                format!("'billing', gen_random_uuid()::text, 'a', retention => '{retention} days'");
            assert_eq!(receive(&mut session, &event).await, Ok(true));
            let purge = format!("SELECT countersign.purge_receipts({arguments})");
            assert_eq!(text(&mut session, &purge).await, purged, "{retention}: {arguments}");
        }
    });
}
