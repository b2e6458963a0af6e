//! A trigger copies each row of an adopted table (an application's own outbox table) to the queue
//! `outbox_adopted_row`. The relay admits the rows, which turns them into events, in commit order
//! and in bounded batches. A row that cannot be published is quarantined instead.
//!
//! In `execute_as_app`, `ROW(key, value)` inserts a row. `wait_for_values(key, total)` waits until
//! the topic has `total` records of all keys, and returns the values of that key. `wait_for_queue`
//! waits for the given numbers of queued rows. `Adopted::new(ddl)` creates the table, adopts it and
//! starts a relay. A row has an id, a topic (named like the database), a key, a type and a payload.

use crate::adopt_fixture::{
    Adopted, BINARY, JSON, OUTBOX, adopt_command, count, execute, run_expecting_exit,
    wait_for_queue, waiting,
};
use crate::connect::records;
use sqlx::PgConnection;
use testkit::postgres::buffers_of_one_run;

const EXIT_SUCCESS: i32 = 0;

/// About 880 kB of JSON, which takes over 1.2 MB as a JSON string.
const DOCUMENT: &str = "INSERT INTO outbox SELECT gen_random_uuid(), current_database(), 'k', 'T', jsonb_agg('x'::text) FROM generate_series(1, 176000)";

#[tokio::test(flavor = "multi_thread")]
async fn admits_in_batches_and_singly_around_bad_rows() {
    let Adopted { relay, mut app_connection, app } =
        Adopted::new(&OUTBOX.replace("PRIMARY KEY", "")).await;
    relay.stop().await;

    // Row 510 repeats the id of row 509, row 570 has an unknown topic, and the rows from 621 have
    // 100 kB each.
    let rows = "BEGIN ISOLATION LEVEL REPEATABLE READ; \
        INSERT INTO outbox SELECT md5((n - (n = 510)::integer)::text)::uuid, CASE n WHEN 570 THEN 'unknown' ELSE current_database() END, \
               'k', 'T', jsonb_build_array(n, repeat('x', (n > 620)::integer * 100000)) FROM generate_series(1, 690) n; COMMIT";
    execute(&mut app_connection, rows).await;
    let mut database = app.connect().await;

    // A call takes a whole batch of ordinary rows.
    // Around the bad and large ones it admits rows singly, up to 60 a call.
    for expected in [500, 60, 60, 60, 10, 0] {
        let release = sqlx::query_scalar::<_, i32>(POLL);
        assert_eq!(release.fetch_one(&mut database).await.unwrap(), expected);
    }

    // One `xmin` shows that the first batch needed no subtransaction per row.
    let transactions = "(SELECT DISTINCT xmin::text FROM (SELECT xmin FROM countersign.outbox_event ORDER BY position LIMIT 500) e) t";
    assert_eq!(count(&mut database, transactions).await, 1);
    wait_for_queue(&app, waiting(0).quarantined(1)).await;

    let _relay = app.serve_fast();
    // Every row but the quarantined 570 is published, in order.
    let records = records(&app, &app.topic, 689).await.into_iter();
    let numbers = records
        .map(|record| serde_json::from_slice::<(u32, String)>(&record.value.unwrap()).unwrap().0);
    assert_eq!(numbers.collect::<Vec<_>>(), (1..570).chain(571..=690).collect::<Vec<_>>());
}

/// The size limit of about 1 MiB applies to the Kafka record. The document fits as it is, but not
/// after the JSON converter has escaped it as a string.
#[tokio::test(flavor = "multi_thread")]
async fn limits_a_json_payload_as_it_is_sent() {
    let mut table = Adopted::new(OUTBOX).await;
    table.execute_as_app(DOCUMENT).await;
    wait_for_queue(&table.app, waiting(0)).await;
    assert_eq!(table.wait_for_values("k", 1).await[0].len(), 880_000);

    let mut escaped = Adopted::with(OUTBOX, JSON).await;
    escaped.execute_as_app(DOCUMENT).await;
    wait_for_queue(&escaped.app, waiting(0).quarantined(1)).await;
}

/// The outbox stores bytes as hexadecimal text of twice their size, but the limit of about 1 MiB
/// applies to the bytes that are sent. Only the third payload exceeds it.
#[tokio::test(flavor = "multi_thread")]
async fn limits_a_binary_payload_as_it_is_sent() {
    let mut table = Adopted::with(&OUTBOX.replace("jsonb", "bytea"), BINARY).await;
    table.execute_as_app("INSERT INTO outbox SELECT gen_random_uuid(), current_database(), 'k', 'T', repeat('x', n)::bytea \
               FROM unnest(ARRAY[600000, 1040000, 1050000]) n").await;
    wait_for_queue(&table.app, waiting(0).quarantined(1)).await;
    assert!(
        table.wait_for_values("k", 2).await == [600_000, 1_040_000].map(|bytes| "x".repeat(bytes))
    );
}

/// The trigger runs at commit, and the writer's snapshot is older than a change to the table. The
/// commit must still succeed and publish its rows, whether the trigger queues them or appends them
/// itself (`inline`).
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_with_an_old_snapshot_survives_ddl_in_both_modes() {
    let mut table = Adopted::new(&format!(
        "{} PARTITION BY LIST (aggregateid); CREATE TABLE first PARTITION OF outbox FOR VALUES IN ('k')", OUTBOX.replace("PRIMARY KEY", "")
    )).await;
    let (mut owner, mut total) = (table.app.connect().await, 0);

    for mode in ["inline", "queue"] {
        // The column's name has the characters that generated SQL must quote or escape.
        let prepare = format!(
            r#"ALTER TABLE outbox ADD "it's ""%s" integer; SELECT countersign.set_capture_mode('public.outbox', '{mode}')"#
        );
        execute(&mut owner, &prepare).await;

        for change in [
            &format!("CREATE TABLE {mode} PARTITION OF outbox FOR VALUES IN ('{mode}')"),
            r#"ALTER TABLE outbox ALTER "it's ""%s" TYPE text"#,
            r#"ALTER TABLE outbox RENAME "it's ""%s" TO spare"#,
            "ALTER TABLE outbox DROP spare",
        ] {
            table.execute_as_app("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;
            execute(&mut owner, change).await;
            table.execute_as_app(&format!("ROW({mode}, 1); ROW(k, 1); COMMIT")).await;
            total += 2;
        }
        // One row with the mode as its key for each of the four changes.
        assert_eq!(table.wait_for_values(mode, total).await, ["1"; 4]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_rows_keep_commit_order_across_keys_and_isolation_levels() {
    let Adopted { relay, mut app_connection, app } = Adopted::new(OUTBOX).await;
    relay.stop().await;
    let mut owner = app.connect().await;

    // A column that is added after the adoption must be copied to the queue too.
    execute(&mut owner, "ALTER TABLE outbox ADD added text DEFAULT 'later'").await;

    // Row `n` has `n` as its key and as its value.
    let insert = |n: usize| {
        format!(
            "INSERT INTO outbox VALUES (gen_random_uuid(), current_database(), '{n}', 'T', '{n}')"
        )
    };

    for n in 0..40 {
        let level = if n < 20 { "SERIALIZABLE" } else { "READ COMMITTED" };
        execute(
            &mut app_connection,
            &format!("BEGIN ISOLATION LEVEL {level}; {}; COMMIT", insert(n)),
        )
        .await;
    }

    assert_eq!(
        count(&mut owner, "countersign.outbox_adopted_row WHERE columns ? 'added'").await,
        40
    );

    let relay = app.serve_fast();
    let records = records(&app, &app.topic, 40).await.into_iter();
    // Within each partition, the values ascend.
    let places: Vec<(i32, u32)> = records
        .map(|record| (record.partition, serde_json::from_slice(&record.value.unwrap()).unwrap()))
        .collect();
    assert!(places.is_sorted(), "{places:?}");

    relay.stop().await;
    // In `inline` mode the trigger appends the event itself, so the 41st needs no relay.
    let inline = "ALTER TABLE outbox OWNER TO countersign_operator; SET ROLE countersign_operator; \
                  SELECT countersign.set_capture_mode('public.outbox', 'inline'); RESET ROLE";
    execute(&mut owner, inline).await;
    execute(&mut app_connection, &insert(40)).await;
    assert_eq!(count(&mut owner, "countersign.outbox_event").await, 41);

    // The trigger function that was generated for queueing is gone.
    assert_eq!(count(&mut owner, "pg_proc WHERE proname LIKE 'queue_insert%'").await, 0);
}

/// The fourth row has an unknown topic, so it counts for the whole outbox but for no destination.
#[tokio::test(flavor = "multi_thread")]
async fn queued_rows_count_toward_the_backlog_unless_appends_are_frozen() {
    let Adopted { relay, app, .. } = Adopted::new(OUTBOX).await;
    relay.stop().await;
    // The lock keeps a last request of the stopped relay from admitting the rows.
    let mut database = app.connect().await;
    let rows = "SELECT pg_advisory_lock('countersign.outbox_adopted_row'::regclass::oid::integer, 0); \
        INSERT INTO outbox SELECT gen_random_uuid(), CASE n WHEN 4 THEN 'unknown' ELSE current_database() END, 'k', 'T', '1' \
          FROM generate_series(1, 4) n";
    execute(&mut database, rows).await;
    let age = "UPDATE countersign.outbox_adopted_row SET queued_at = '2020-01-01Z'";
    execute(&mut database, age).await;

    let json = |command: &[&str]| -> serde_json::Value {
        serde_json::from_slice(&app.output(command).stdout).unwrap()
    };
    let destination = &json(&["status", "--json"])["destinations"][0];
    assert_eq!(destination["pending"], 3);
    assert!(destination["oldestSeconds"].as_u64() > Some(86_400));

    let outbox = json(&["outbox", "status", "--json"]);
    assert_eq!(outbox["unresolved"], 4);
    assert!(outbox["oldest"].as_str().unwrap().starts_with("2020-01-01"));

    app.run(&["outbox", "freeze", "--reference", "CHG-1", "--reason", "test"]);
    assert_eq!(json(&["outbox", "status", "--json"])["unresolved"], 0);
}

/// One poll of the relay, which admits up to 500 queued rows.
const POLL: &str = "SELECT countersign.release_adopted_rows(500)";

fn insert_rows(key: &str, rows: u32) -> String {
    format!(
        "INSERT INTO outbox SELECT gen_random_uuid(), current_database(), '{key}', 'T', to_jsonb(n) FROM generate_series(1, {rows}) n"
    )
}

/// Queues rows and polls until they are events. Returns the number of all events.
async fn admit(database: &mut PgConnection, key: &str, rows: u32) -> i64 {
    execute(database, &insert_rows(key, rows)).await;
    // One poll for each full batch, and three to spare.
    for _ in 0..rows / 500 + 3 {
        execute(database, POLL).await;
    }
    count(database, "countersign.outbox_event").await
}

/// The buffers that a poll of the empty queue reads must not grow with the rows that were admitted
/// before.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_poll_does_not_grow_under_a_dumps_snapshot_and_locks() {
    let Adopted { relay, app, .. } = Adopted::new(OUTBOX).await;
    relay.stop().await;
    let (dump, database) = (&mut app.connect().await, &mut app.connect().await);

    // Like `pg_dump`, this transaction keeps the queue's deleted rows on disk.
    let hold = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT FROM countersign.outbox_adopted_row; \
                SELECT pg_sequence_last_value('countersign.outbox_adopted_row_number_seq')";
    execute(dump, hold).await;

    // Index scans keep the plans the same for a small and a large table.
    execute(database, "SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off").await;

    assert_eq!(admit(database, "k", 1_000).await, 1_000);
    let few = idle_buffers(database).await;
    assert_eq!(admit(database, "k", 9_000).await, 10_000);
    let many = idle_buffers(database).await;

    // Ten times as many deleted rows may at most double the cost.
    println!("a poll and the backlog: {few:?} buffers, then {many:?}");
    assert!(many.poll <= 2 * few.poll && many.backlog <= 2 * few.backlog);
}

/// The buffers that one poll and one backlog query read from an empty queue.
#[derive(Debug)]
struct IdleBuffers {
    poll: i64,
    backlog: i64,
}

/// Takes the least of five runs, because DDL in any database can reset the catalog cache.
async fn idle_buffers(database: &mut PgConnection) -> IdleBuffers {
    let backlog_query = "SELECT countersign.queued_depths(100)";
    let mut least = IdleBuffers { poll: i64::MAX, backlog: i64::MAX };
    for _ in 0..5 {
        least.poll = least.poll.min(buffers_of_one_run(database, POLL).await);
        least.backlog = least.backlog.min(buffers_of_one_run(database, backlog_query).await);
    }
    least
}

/// A poll starts after the queue numbers that it has finished, to skip deleted rows. It must still
/// find a row with a lower number: one that commits late, one that is retried, or one that is
/// queued after the sequence restarts.
#[tokio::test(flavor = "multi_thread")]
async fn admits_rows_that_appear_below_those_already_admitted() {
    let Adopted { relay, mut app_connection, app } = Adopted::new(OUTBOX).await;
    relay.stop().await;
    let database = &mut app.connect().await;

    // `IMMEDIATE` fires the trigger now, so this row gets the lowest queue number but commits after
    // 600 others.
    let late = format!("BEGIN; SET CONSTRAINTS ALL IMMEDIATE; {}", insert_rows("late", 1));
    execute(&mut app_connection, &late).await;
    assert_eq!(admit(database, "k", 600).await, 600);

    execute(&mut app_connection, "COMMIT").await;
    assert_eq!(admit(database, "late", 1).await, 602);

    // The two `late` rows became events in the order of their inserts, which `ctid` shows.
    let in_order = "(SELECT array_agg(o.ctid ORDER BY e.position) = array_agg(o.ctid ORDER BY o.ctid) AS same \
                       FROM outbox o JOIN countersign.outbox_event e ON e.event_id = o.id::text WHERE aggregateid = 'late') t WHERE same";
    assert_eq!(count(database, in_order).await, 1);

    // Released binaries retry quarantined rows with such an update.
    let set_state = "UPDATE countersign.outbox_adopted_row SET state =";
    execute(database, &insert_rows("retried", 2)).await;
    execute(database, &format!("{set_state} 'QUARANTINED'")).await;
    assert_eq!(admit(database, "k", 300).await, 902);

    execute(database, &format!("{set_state} 'WAITING'")).await;
    assert_eq!(admit(database, "k", 0).await, 904);

    // Logical replication copies rows, but not sequences.
    execute(database, "ALTER SEQUENCE countersign.outbox_adopted_row_number_seq RESTART").await;
    assert_eq!(admit(database, "k", 1_000).await, 1_904);
}

/// Debezium reads such rows from the WAL like any others.
#[tokio::test(flavor = "multi_thread")]
async fn publishes_rows_that_are_inserted_under_the_replica_role() {
    let table = Adopted::new(OUTBOX).await;
    let mut owner = table.app.connect().await;
    let insert = "SET session_replication_role = replica; \
                  INSERT INTO outbox SELECT gen_random_uuid(), current_database(), 'k', 'T', '1'";
    execute(&mut owner, insert).await;
    assert_eq!(table.wait_for_values("k", 1).await, ["1"]);

    // Without ALWAYS the trigger would miss them.
    execute(&mut owner, "ALTER TABLE outbox ENABLE TRIGGER countersign_adopt").await;
    let preflight = table.app.output(&["preflight"]);
    let report = String::from_utf8_lossy(&preflight.stdout);
    assert!(report.contains("session_replication_role = replica"), "{report}");

    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&table.app, &["apply", "outbox"]));
    execute(&mut owner, insert).await;
    assert_eq!(table.wait_for_values("k", 2).await, ["1", "1"]);
}
