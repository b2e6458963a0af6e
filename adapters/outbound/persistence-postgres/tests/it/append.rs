//! Tests the SQL function `countersign.append`, which validates an event, builds its envelope (the
//! JSON document that is sent) and stores it. Its results are compared with the Rust implementation
//! and with the golden vectors: the shared examples in `shared-contract/golden`.

use crate::test_db::{Login, TestDatabase, run};
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::lane::partition_of;
use serde_json::Value;
use sqlx::postgres::{PgDatabaseError, PgRow};
use sqlx::{ConnectOptions as _, Executor as _, PgConnection, Row as _};
use std::collections::BTreeSet;

/// The SQLSTATE with which Countersign's functions reject an argument.
const INVALID_ARGUMENT: &str = "CS001";

fn golden(name: &str) -> Value {
    let path =
        format!("{}/../../../shared-contract/golden/{name}.json", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    serde_json::from_str(&text).expect("vectors")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn text<'v>(value: &'v Value, name: &str) -> &'v str {
    value[name].as_str().unwrap_or_else(|| panic!("{name} is a text"))
}

/// Replaces the fixture's destinations and contracts with those of the vectors.
async fn publish(test_db: &TestDatabase, vectors: &Value) {
    let mut owner = test_db.session(Login::Owner).await;
    let clear_catalog = "ALTER TABLE countersign.outbox_contract DISABLE TRIGGER only_grows;
                   TRUNCATE countersign.outbox_destination CASCADE;
                   ALTER TABLE countersign.outbox_contract ENABLE TRIGGER only_grows";
    owner.execute(clear_catalog).await.expect("the catalog is cleared");
    for (name, partitions) in vectors["destinations"].as_object().expect("destinations") {
        let partitions = i32::try_from(partitions.as_i64().expect("a number")).expect("partitions");
        let publish = sqlx::query("SELECT countersign.publish_destination($1, $1, $2, 1000000)");
        publish.bind(name).bind(partitions).execute(&mut owner).await.expect("published");
    }

    for contract in list(&vectors["contracts"]) {
        let publish = "SELECT countersign.publish_contract($1, $2::text::integer, $3, $4, $5, $6::text::interval, $7, $8)";
        let hash: String = sqlx::query_scalar(publish)
            .bind(text(contract, "contract"))
            .bind(contract["version"].to_string())
            .bind(text(contract, "destination"))
            .bind(text(contract, "aggregate"))
            .bind(text(contract, "ordering") == "aggregate")
            .bind(text(contract, "requeue_horizon"))
            .bind(text(contract, "sensitivity"))
            .bind(text(contract, "schema"))
            .fetch_one(&mut owner)
            .await
            .expect("published");
        assert_eq!(hash, text(contract, "schema_sha256"));
    }
}

/// Calls the function with exactly the arguments that a vector names.
async fn append(session: &mut PgConnection, vector: &Value) -> Result<PgRow, sqlx::Error> {
    let arguments = vector["append"].as_object().expect("arguments");
    let types = |name: &str| match name {
        "sequence" => "bigint",
        "event_index" | "version" => "integer",
        "occurred_at" => "timestamptz",
        _ => "text",
    };

    let named = (1..)
        .zip(arguments)
        .map(|(number, (name, _))| format!("{name} => ${number}::text::{}", types(name)));
    let append = format!("SELECT countersign.append({})", named.collect::<Vec<_>>().join(", "));

    let mut query = sqlx::query(sqlx::AssertSqlSafe(append));
    for value in arguments.values() {
        query = query.bind(match value {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        });
    }
    query.fetch_one(session).await
}

#[test]
fn documents_have_the_golden_bytes() {
    run(async |test_db| {
        let vectors = golden("valid");
        publish(test_db, &vectors).await;
        // Session settings must not affect the envelope's bytes.
        let mut owner = test_db.options(Login::Owner).connect().await.expect("a session");
        let unusual_settings = "SET timezone = 'Asia/Kathmandu'; SET datestyle = 'German'; SET extra_float_digits = -5; \
                   SET search_path = pg_temp; SET default_transaction_isolation = 'serializable'";
        owner.execute(unusual_settings).await.expect("set");
        assert!(list(&vectors["vectors"]).len() > 10);

        for vector in list(&vectors["vectors"]) {
            let name = text(vector, "name");
            owner.execute("BEGIN").await.expect("a transaction");
            append(&mut owner, vector).await.unwrap_or_else(|error| panic!("{name}: {error}"));
            // A destination's lanes are consecutive.
            let stored = "SELECT envelope_bytes, envelope_sha256, partition_key_text, e.lane - first_lane AS partition
                            FROM countersign.outbox_event e JOIN countersign.outbox_contract USING (contract_id, payload_version)
                            JOIN countersign.outbox_destination USING (destination)";
            let stored = owner.fetch_one(stored).await.expect("stored");
            owner.execute("ROLLBACK").await.expect("the next vector may be the same event");

            let bytes: Vec<u8> = stored.get("envelope_bytes");
            let stored_hash: Vec<u8> = stored.get("envelope_sha256");
            let key: &str = stored.get("partition_key_text");
            let partition: i32 = stored.get("partition");
            assert_eq!(String::from_utf8_lossy(&bytes), text(vector, "envelope"), "{name}");
            assert_eq!(stored_hash, envelope_sha256(&bytes).as_bytes(), "{name}");
            assert_eq!(envelope_sha256(&bytes).to_hex(), text(vector, "envelope_sha256"), "{name}");
            assert_eq!(key, text(vector, "key"), "{name}");
            assert_eq!(
                i64::from(partition),
                vector["partition"].as_i64().expect("a number"),
                "{name}"
            );

            let read = Envelope::read(text(vector, "envelope"))
                .unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(read.write().as_bytes(), bytes, "{name}");
        }
    });
}

#[test]
fn refusals_name_the_golden_fields() {
    run(async |test_db| {
        publish(test_db, &golden("valid")).await;
        let mut business = test_db.session(Login::Business).await;
        for vector in list(&golden("invalid")["refused"]) {
            let name = text(vector, "name");
            let refused = append(&mut business, vector)
                .await
                .err()
                .unwrap_or_else(|| panic!("{name} is accepted"));
            let refused =
                refused.into_database_error().unwrap_or_else(|| panic!("{name}: no answer"));
            let refused = refused.downcast::<PgDatabaseError>();
            assert_eq!(refused.code(), INVALID_ARGUMENT, "{name}: {refused}");

            // Each line of the detail has the form `FIELD: PROBLEM`.
            let findings = refused.detail().unwrap_or_default().lines();
            let fields: BTreeSet<_> =
                findings.filter_map(|finding| finding.split(':').next()).collect();
            let expected = list(&vector["fields"]).iter().filter_map(Value::as_str).collect();
            assert_eq!(fields, expected, "{name}");
        }
    });
}

/// Rust's `partition_of` implements the Java producer's partitioner. With 1,000,003 partitions, a
/// large prime, a wrong hash is unlikely to give the right partition by chance.
#[test]
fn partitions_are_those_of_a_java_producer() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let keys: Vec<String> = (0..500)
            .map(|number| {
                PartitionKey::derive("system", "d", "t", &number.to_string()).as_str().to_owned()
            })
            .collect();

        let partitions = "SELECT countersign.partition_of(key, 1000003) FROM unnest($1) WITH ORDINALITY k (key, n) ORDER BY n";
        let partitions: Vec<i32> = sqlx::query_scalar(partitions)
            .bind(&keys)
            .fetch_all(&mut owner)
            .await
            .expect("computed");
        let expected: Vec<_> =
            keys.iter().map(|key| partition_of(key.as_bytes(), 1_000_003)).collect();
        assert_eq!(partitions, expected);

        // `append` has its own copy of the computation. With `first_lane = 0`, an event's lane is
        // its partition.
        let append = "UPDATE countersign.outbox_route SET first_lane = 0, partitions = 1000003; \
                      SELECT countersign.append('shop.order.placed', n::text, '{}') FROM generate_series(1, 500) AS n";
        owner.execute(append).await.expect("appended");
        let placed =
            sqlx::query_as("SELECT partition_key_text, lane FROM countersign.outbox_event");
        let placed: Vec<(String, i32)> = placed.fetch_all(&mut owner).await.expect("read");
        assert_eq!(placed.len(), 500);

        for (key, lane) in placed {
            assert_eq!(lane, partition_of(key.as_bytes(), 1_000_003), "{key}");
        }
    });
}

/// Texts on both sides of each rule for aggregate ids: spaces, Unicode normalization, the length
/// limit of 256, and invisible characters.
fn aggregate_id_candidates() -> Vec<String> {
    let mut texts: Vec<String> =
        ["", " ", " a", "a ", "a  b", "a b", "\"\\", "작업-42", "é", "e\u{301}", "x\u{301}"]
            .map(str::to_owned)
            .to_vec();
    texts.extend([256, 257].map(|length| "x".repeat(length)));

    // PostgreSQL's text cannot hold U+0000.
    let basic_plane = 1..=0xFFFF_u32;
    let supplementary_samples = (0x1_0000..0x1_0100).chain(0x1_1000..0x1_1100);
    // The edges of the higher ranges of invisible characters, and the last code point.
    let range_edges = [
        0x1_342F, 0x1_3430, 0x1_343F, 0x1_3440, 0x1_BCA0, 0x1_BCA3, 0x1_BCA4, 0x1_D173, 0x1_D17A,
        0x1_D17B, 0xD_FFFF, 0xE_0000, 0xE_0FFF, 0xE_1000, 0x10_FFFF,
    ];
    let code_points = basic_plane.chain(supplementary_samples).chain(range_edges);
    texts.extend(code_points.filter_map(char::from_u32).map(|character| format!("a{character}b")));
    texts
}

#[test]
fn sql_and_rust_accept_the_same_identifiers() {
    use domain_core::identity::{AggregateId, EventId, TenantId};
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;

        // `is_visible` is the SQL rule for aggregate ids.
        let texts = aggregate_id_candidates();
        let check = "SELECT coalesce(countersign.is_visible(text), false)
                       FROM unnest($1) WITH ORDINALITY t (text, n) ORDER BY n";
        let accepted: Vec<bool> =
            sqlx::query_scalar(check).bind(&texts).fetch_all(&mut owner).await.expect("checked");
        let differ = texts
            .iter()
            .zip(&accepted)
            .filter(|(text, accepted)| AggregateId::parse(text.as_str()).is_ok() != **accepted);
        let differ: Vec<_> =
            differ.map(|(text, accepted)| (text.escape_unicode().to_string(), accepted)).collect();
        assert!(
            differ.is_empty(),
            "{} differ: {:?}",
            differ.len(),
            &differ[..differ.len().min(20)]
        );

        // `is_token` is the SQL rule for event and tenant ids, which have up to 96 characters. The
        // tenant id `system` is reserved.
        for text in [
            "a",
            "A9._:-",
            "",
            "-a",
            "a b",
            "é",
            "a\n",
            &"x".repeat(96),
            &"x".repeat(97),
            "system",
            "SYSTEM",
        ] {
            let token: bool = sqlx::query_scalar("SELECT countersign.is_token($1, 96)")
                .bind(text)
                .fetch_one(&mut owner)
                .await
                .expect("checked");
            assert_eq!(token, EventId::parse(text).is_ok(), "{text:?}");
            let reserved = text.eq_ignore_ascii_case("system");
            assert_eq!(token && !reserved, TenantId::parse(text).is_ok(), "{text:?}");
        }
    });
}

#[test]
fn rolling_back_to_a_savepoint_discards_its_event() {
    run(async |test_db| {
        let mut business = test_db.session(Login::Business).await;
        for step in [
            "BEGIN",
            "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'stays')",
            "SAVEPOINT one",
            "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'goes')",
            "ROLLBACK TO one",
            "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'comes')",
            "COMMIT",
        ] {
            business.execute(step).await.unwrap_or_else(|error| panic!("{step}: {error}"));
        }

        let mut reader = test_db.session(Login::Reader).await;
        let stored = "SELECT event_id FROM countersign.outbox_status WHERE state = 'READY' ORDER BY position";
        let stored: Vec<String> =
            sqlx::query_scalar(stored).fetch_all(&mut reader).await.expect("read");
        assert_eq!(stored, ["stays", "comes"]);
    });
}

/// A client that rejects an event calls `countersign.refuse`, so that a caller that ignores the
/// error cannot commit.
#[test]
fn a_client_side_rejection_aborts_the_transaction() {
    run(async |test_db| {
        let mut business = test_db.session(Login::Business).await;
        business
            .execute("BEGIN; SELECT countersign.append('shop.order.placed', 'a', '{}')")
            .await
            .expect("appended");

        let refused = business
            .execute("SELECT countersign.refuse('total: missing')")
            .await
            .expect_err("refused");
        let refused = refused.into_database_error().expect("a database response");
        assert_eq!(refused.code().as_deref(), Some(INVALID_ARGUMENT));

        business
            .execute("COMMIT")
            .await
            .expect("COMMIT of an aborted transaction rolls back without an error");

        let mut reader = test_db.session(Login::Reader).await;
        let stored = "SELECT count(*) FROM countersign.outbox_status";
        assert_eq!(
            sqlx::query_scalar::<_, i64>(stored).fetch_one(&mut reader).await.expect("read"),
            0
        );
    });
}

/// A contract's requeue horizon is how long after its append an event may be sent again. Inbox
/// retention relies on the maximum, so publishing through plain SQL must respect it too.
#[test]
fn rejects_a_requeue_horizon_above_the_maximum() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let publish = "SELECT countersign.publish_contract('shop.order.kept', 1, 'shop-events', 'order', true,
                                                           $1 * interval '1 second', 'internal', '{}')";
        let longest = application_core::relay::ports::LONGEST_HORIZON.as_secs_f64();
        let longer = sqlx::query(publish).bind(longest + 1.0).execute(&mut owner).await;
        let refusal = longer.expect_err("refused").to_string();
        assert!(refusal.contains("30_days_at_most"), "{refusal}");
        let published = sqlx::query(publish).bind(longest).execute(&mut owner).await;
        published.expect("published");
    });
}
