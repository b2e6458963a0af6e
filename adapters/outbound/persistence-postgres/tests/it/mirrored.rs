//! Rules that are written in both SQL and Rust give the same results on the same inputs.
//! `append.rs`, `clients.rs` and `trace_context.rs` do this for identifiers, the default
//! partitioner, schema hashes and trace headers.

use crate::test_db::{Login, run};
use application_core::relay::GIVE_UP_AFTER;
use application_core::wire::{Captured, Content, DECODED_KEY_HEADER, key_text};
use domain_core::envelope::Envelope;
use domain_core::hashing::{Sha256Digest, envelope_sha256};
use domain_core::lane::Partitioner;
use sqlx::{Connection as _, Executor as _, PgConnection};

/// The schema in a key that Kafka Connect's JSON converter has wrapped.
const SCHEMA: &str = r#"{"type":"string","optional":false}"#;

/// Appends an event with sequence 7 and these further SQL arguments, and returns its envelope. Its
/// aggregate id needs escaping, and its payload would change if it were parsed and printed again.
async fn append(session: &mut PgConnection, arguments: &str) -> Vec<u8> {
    let append = format!(
        r#"SELECT countersign.append('shop.order.placed', 'zoë "1"', '{{"total": 1.50}}', 7, {arguments})"#
    );
    let id: String =
        sqlx::query_scalar(sqlx::AssertSqlSafe(append)).fetch_one(&mut *session).await.expect("id");

    let stored = "SELECT envelope_bytes FROM countersign.outbox_event WHERE event_id = $1";
    sqlx::query_scalar(stored).bind(id).fetch_one(session).await.expect("an envelope")
}

/// A record key can be plain text, JSON, or JSON in Kafka Connect's `schema` and `payload` wrapper.
/// Both sides must extract the same text, also from near misses of the wrapper and from bytes that
/// are not text.
#[test]
fn a_key_has_the_same_text() {
    let plain = [
        "",
        "order-1",
        r#""order-1""#,
        r#" "padded"\n"#,
        "17",
        "1.50",
        "null",
        "true",
        r#""zoë""#,
        r#""zo\u00eb \ud83d\ude00""#,
        r#""a\"b""#,
        r#""open"#,
        r#"{"id": 1}"#,
        "[1, 2]",
        " \t[1]\r\n",
        r#"{"schema": 1, "payload": "a"}"#,
        r#"{"payload": "a"}"#,
        r#"[null, "a"]"#,
        r#"{"schema": null, "payload": "a", "other": 1}"#,
        r#"{"schema": {"type": "string"}, "payload": "a"}"#,
        r#"{"schema": null, "payload": "a", "payload": "b"}"#,
    ];
    let wrapped = plain.iter().flat_map(|payload| {
        [SCHEMA, "null"].map(|schema| format!(r#"{{"schema": {schema}, "payload": {payload} }}"#))
    });

    let mut keys = Vec::from_iter(wrapped.map(String::into_bytes));
    keys.extend(plain.map(|key| key.as_bytes().to_vec()));
    keys.extend([b"\xff\xfe".to_vec(), b"\0\0\0\0\x07id".to_vec(), b"\"\xff\"".to_vec()]);

    run(async |test_db| {
        let mut session = test_db.session(Login::Owner).await;
        for key in &keys {
            let text = sqlx::query_scalar("SELECT countersign.record_key_text($1)").bind(key);
            let text: Vec<u8> = text.fetch_one(&mut session).await.expect("a text");
            assert_eq!(text, *key_text(key), "{}", String::from_utf8_lossy(key));
        }
    });
}

/// A consumer stores a failed record either as it is, or packed with its metadata as a `Captured`.
/// SQL must find the event id of our own envelopes in both forms, and recognize a packed record
/// whose key was decoded to `order-1`.
#[test]
fn sql_reads_the_stored_records_that_rust_packs() {
    run(async |test_db| {
        let mut session = test_db.session(Login::Owner).await;
        let envelope = append(&mut session, "event_id => 'e-1'").await;
        let pack = |content, decoded_key: &'static [u8]| {
            let headers =
                vec![(&b"a"[..], None), (DECODED_KEY_HEADER.as_bytes(), Some(decoded_key))];
            let sha256 = Sha256Digest::of(b"");
            Captured { sha256, offset: 5, timestamp: -1, headers, value: Some(b"{}"), content }
                .pack()
        };

        for (record, event_id, has_key) in [
            (envelope.clone(), Some("e-1"), false),
            (pack(Content::Envelope(&envelope), b"order-1"), Some("e-1"), true),
            // Another producer's record has no event id, even if it looks like an envelope.
            (pack(Content::Foreign(&envelope), b"order-1"), None, true),
            // A key that only ends with `order-1` does not match.
            (pack(Content::Malformed("no id"), b"an order-1"), None, false),
            (b"{}".to_vec(), None, false),
        ] {
            let read = "SELECT countersign.record_header($1) ->> 'eventId', \
                               countersign.has_decoded_key($1, 'order-1')";
            let read = sqlx::query_as(read).bind(&record).fetch_one(&mut session).await;
            let (found, is_keyed): (Option<String>, bool) = read.expect("a header");
            assert_eq!((found.as_deref(), is_keyed), (event_id, has_key));
        }
    });
}

/// The relay gives up on an event after a fraction (`GIVE_UP_AFTER`) of its contract's requeue
/// horizon. A parked event, which waits behind a failed one, must expire at exactly that age.
#[test]
fn a_parked_event_expires_at_the_age_at_which_the_relay_gives_up() {
    run(async |test_db| {
        let mut session = test_db.session(Login::Owner).await;
        append(&mut session, "event_id => 'e-1'").await;
        let park = "SET session_replication_role = replica; SET search_path = countersign;
                    INSERT INTO outbox_parked SELECT partition_key_text, position, true FROM outbox_event";
        session.execute(park).await.expect("parked");

        let (numerator, denominator) = GIVE_UP_AFTER;
        for (seconds_left, expected) in [(1, 0), (0, 1)] {
            // `now()` is constant within a transaction.
            let mut tx = session.begin().await.expect("begun");
            let age = "UPDATE outbox_event e SET created_at = now() - c.requeue_horizon * $1 + $2 * interval '1 second'
                         FROM outbox_contract c WHERE (c.contract_id, c.payload_version) = (e.contract_id, 1)";
            let age = sqlx::query(age).bind(f64::from(numerator) / f64::from(denominator));
            age.bind(f64::from(seconds_left)).execute(&mut *tx).await.expect("aged");

            let expired =
                "SELECT count(*) FROM outbox_event e, expired_successors(e.partition_key_text, 0)";
            let expired: i64 =
                sqlx::query_scalar(expired).fetch_one(&mut *tx).await.expect("a count");
            assert_eq!(expired, expected, "{seconds_left} s before");
        }
    });
}

/// A compensation replaces a failed event with a new one that names it as its cause.
#[test]
fn a_compensation_builds_the_envelope_of_an_append() {
    run(async |test_db| {
        let mut session = test_db.session(Login::Owner).await;
        for tenant in ["NULL", "'acme'"] {
            let mut tx = session.begin().await.expect("begun");
            let same = format!(
                "occurred_at => '2026-01-02Z', correlation_id => 'c', tenant_id => {tenant}"
            );
            let failed =
                append(&mut tx, &format!("event_id => 'old', causation_id => 'x', {same}")).await;
            // The replacement has event index 1 and version 2. `replacement_envelope` takes them in
            // the opposite order.
            let appended = format!("1, 2, event_id => 'new', causation_id => 'old', {same}");
            let appended = append(&mut tx, &appended).await;

            let build = "SELECT built, countersign.envelope_hash(built) \
                           FROM countersign.replacement_envelope($1, countersign.head($1)::json, 'new', 2, 1) AS built";
            let built = sqlx::query_as(build).bind(&failed).fetch_one(&mut *tx).await;
            let (built, hash): (Vec<u8>, Vec<u8>) = built.expect("built");

            let text = std::str::from_utf8(&built).expect("text");
            assert_eq!(text, String::from_utf8_lossy(&appended));
            assert_eq!(Envelope::read(text).expect("valid").event_id, "new");
            assert_eq!(hash, envelope_sha256(&built).as_bytes());
        }
    });
}

#[test]
fn the_other_partitioners_choose_the_same_partitions() {
    run(async |test_db| {
        let mut session = test_db.session(Login::Owner).await;
        // Keys of different lengths with multibyte characters, for a topic with 7 partitions.
        let keys =
            Vec::from_iter((0..200).map(|number| format!("{}{number}", "ë".repeat(number % 5))));

        for name in ["crc32", "fnv1a"] {
            let place = "SELECT countersign.partition_of_event('', countersign.partitioner_hash($1, convert_to(key, 'UTF8')), 7) \
                           FROM unnest($2::text[]) WITH ORDINALITY AS keys (key, place) ORDER BY place";
            let place = sqlx::query_scalar(place).bind(name).bind(&keys);
            let found: Vec<i32> = place.fetch_all(&mut session).await.expect("partitions");

            let partitioner = Partitioner::from_name(name).expect("a partitioner");
            let expected = keys.iter().map(|key| partitioner.partition_of(key.as_bytes(), 7));
            assert_eq!(found, Vec::from_iter(expected), "{name}");
        }
    });
}
