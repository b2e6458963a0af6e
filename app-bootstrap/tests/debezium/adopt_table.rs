//! The relay publishes the rows of an adopted table (an application's own outbox table) in commit
//! order. A row that cannot become an event is quarantined, and blocks only its topic and key.
//! `adopt plan` names every Debezium setting that the relay cannot reproduce.
//!
//! In `execute_as_app`, `ROW(key, value)` inserts a row. `wait_for_values(key, total)` waits until
//! the topic has `total` records of all keys, and returns the values of that key.

use crate::adopt_fixture::{
    Adopted, OUTBOX, adopt_command, count, create_user, empty_app, execute, router_config,
    run_expecting_exit, wait_for_queue, waiting,
};
use crate::app::TestApp;
use crate::connect::records;
use crate::{EXIT_PROBLEM_FOUND, EXIT_REJECTED};
use serde_json::{Value, json};

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

#[tokio::test(flavor = "multi_thread")]
async fn publishes_inserted_rows_in_commit_order() {
    let mut table =
        Adopted::new(&format!("{OUTBOX}; CREATE TABLE account AS SELECT 0 AS version")).await;
    // The first insert commits last, because its update waits for the other transaction's lock.
    let mut other = table.app.connect().await;
    table.execute_as_app("BEGIN; ROW(k, 2)").await;

    let first = format!(
        "INSERT INTO outbox VALUES (gen_random_uuid(), '{}', 'k', 'T', '1')",
        table.app.topic
    );
    execute(&mut other, &format!("BEGIN; {first}; UPDATE account SET version = 1; COMMIT")).await;
    table.execute_as_app("UPDATE account SET version = 2; COMMIT").await;

    // A row is published as it was inserted, even if it is then updated and deleted.
    table
        .execute_as_app(
            "BEGIN; ROW(k, 3); UPDATE outbox SET payload = '0'; DELETE FROM outbox; COMMIT",
        )
        .await;

    // The rows with the value 0 are rolled back. The isolation level does not change the order.
    table.execute_as_app("BEGIN; ROW(k, 0); ROLLBACK").await;
    table.execute_as_app("BEGIN; SAVEPOINT s; ROW(k, 0); ROLLBACK TO s; ROW(k, 4); COMMIT").await;
    table
        .execute_as_app("BEGIN ISOLATION LEVEL REPEATABLE READ; ROW(k, 5); COMMIT; ROW(k, 6)")
        .await;
    table.execute_as_app("BEGIN ISOLATION LEVEL SERIALIZABLE; ROW(k, 7); COMMIT").await;

    // The same id twice, each time deleted at once, with a payload that is stored out of line.
    let large = format!(
        "BEGIN; INSERT INTO outbox SELECT md5('id')::uuid, '{}', 'large', 'T', to_jsonb(string_agg(md5(n::text), '')) \
         FROM generate_series(1, 3000) n; DELETE FROM outbox; COMMIT;",
        table.app.topic
    );
    table.execute_as_app(&large.repeat(2)).await;
    assert_eq!(table.wait_for_values("k", 9).await, ["1", "2", "3", "4", "5", "6", "7"]);

    let large = table.wait_for_values("large", 9).await;
    // 3,000 hashes of 32 characters, in quotes.
    assert_eq!(large.iter().map(String::len).collect::<Vec<_>>(), [96_002; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantines_a_row_and_blocks_only_its_key() {
    let mut table = Adopted::new(OUTBOX).await;
    let (topic, new_topic) = (table.app.topic.clone(), format!("{}.new", table.app.topic));
    let too_large = "00000000-0000-0000-0000-000000000002";

    // Two rows are quarantined: the first for the unplanned topic, which blocks two more, and the
    // oversized one, which blocks one.
    let rows = format!(
        "INSERT INTO outbox VALUES (gen_random_uuid(), '{new_topic}', 'a', 'T', '\"secret\"'); ROW(a, 1); \
         INSERT INTO outbox SELECT gen_random_uuid(), '{new_topic}', 'a', 'T', to_jsonb(n) FROM generate_series(1, 2) n; ROW(a, 2); \
         INSERT INTO outbox VALUES ('{too_large}', '{topic}', 'b', 'T', to_jsonb(repeat('x', 2000000))); ROW(b, 1); ROW(c, 1)"
    );
    table.execute_as_app(&rows).await;
    let status = wait_for_queue(&table.app, waiting(0).quarantined(2).blocked(3)).await;
    assert_eq!(table.wait_for_values("a", 3).await, ["1", "2"]);

    let quarantine = &status["quarantine"];
    assert_eq!(quarantine[0]["reason"], format!("topic \"{new_topic}\" is not in the plan"));
    assert_eq!((&quarantine[0]["blocks"], &quarantine[1]["id"]), (&json!(2), &json!(too_large)));

    let app = &table.app;
    let shown = run_expecting_exit(EXIT_PROBLEM_FOUND, &mut app.command(&["adopt", "status"]));
    assert!(shown.contains("payload: must be at most") && !shown.contains("secret"), "{shown}");

    table.relay.logged("ADOPTION_QUARANTINE").await;
    assert!(
        run_expecting_exit(EXIT_REJECTED, &mut adopt_command(app, &["revert", "outbox"]))
            .contains("has quarantined rows")
    );

    // A retry queues the two quarantined and three blocked rows, which fail in the same way.
    assert!(
        run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["retry", "outbox"]))
            .contains("queued 5 rows")
    );

    wait_for_queue(app, waiting(0).quarantined(2).blocked(3)).await;
    let unapproved =
        ["adopt", "discard", "outbox", too_large, "--reference", "INC-1", "--reason", "test"];
    assert!(
        run_expecting_exit(EXIT_REJECTED, &mut app.command(&unapproved)).contains("--approval")
    );

    run_expecting_exit(
        EXIT_REJECTED,
        &mut adopt_command(app, &["discard", "outbox", "no-such-row"]),
    );
    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["discard", "outbox", too_large]));
    assert_eq!(table.wait_for_values("b", 4).await, ["1"]);

    // Adding the topic to the plan releases its three rows.
    app.create_topic(&new_topic, 1).await;
    app.run(&["adopt", "plan", "outbox", "--topic", &new_topic]);
    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["apply", "outbox"]));
    let released = records(app, &new_topic, 3).await.into_iter();
    let released: Vec<_> = released.map(|record| record.value.unwrap()).collect();
    assert_eq!(released, [&b"\"secret\""[..], b"1", b"2"]);

    table.relay.logged("destinations reloaded").await;
    let log = table.relay.log();
    assert!(!log.contains("DESTINATION_MISSING") && !log.contains("secrets reloaded"), "{log}");

    run_expecting_exit(EXIT_SUCCESS, &mut app.command(&["adopt", "status"]));
    let audit = "countersign.outbox_audit WHERE act IN ('retry_quarantine', 'discard_quarantined_row', 'update_adoption')";
    assert_eq!(count(&mut app.connect().await, audit).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_wait_during_a_freeze_and_resume_in_order() {
    let mut table = Adopted::new(OUTBOX).await;
    let gate = |app: &TestApp, action| {
        app.run(&["outbox", action, "--reference", "INC-1", "--reason", "test"])
    };
    gate(&table.app, "freeze");

    // A freeze makes appends fail, so 199 rows wait in the queue. Row 200 must not overtake them.
    let rows: Vec<_> = (1..=200).map(|number| format!("ROW(k, {number})")).collect();
    table.execute_as_app(&rows[..199].join("; ")).await;
    wait_for_queue(&table.app, waiting(199)).await;
    gate(&table.app, "unfreeze");
    table.execute_as_app(&rows[199]).await;
    let expected: Vec<_> = (1..=200).map(|number| number.to_string()).collect();
    assert_eq!(table.wait_for_values("k", 200).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_restores_a_disabled_or_dropped_trigger() {
    let partitioned = format!(
        "{OUTBOX} PARTITION BY HASH (id); CREATE TABLE part PARTITION OF outbox FOR VALUES WITH (MODULUS 1, REMAINDER 0)"
    );
    let mut table = Adopted::new(&partitioned).await;
    let mut owner = table.app.connect().await;
    assert!(table.app.run(&["preflight"]).contains("  adopted tables"));

    for damage in [
        "ALTER TABLE part DISABLE TRIGGER countersign_adopt",
        "DROP TRIGGER countersign_adopt ON outbox",
    ] {
        execute(&mut owner, damage).await;
        let printed =
            run_expecting_exit(EXIT_PROBLEM_FOUND, &mut table.app.command(&["preflight"]));
        assert!(
            printed.contains("! adopted tables: public.outbox: the trigger is missing or disabled"),
            "{printed}"
        );

        table.relay.logged("ADOPTION_TRIGGER").await;
        assert!(
            run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&table.app, &["apply", "outbox"]))
                .contains("restored its trigger")
        );

        table.execute_as_app("ROW(k, 1)").await;
    }
    assert_eq!(table.wait_for_values("k", 2).await, ["1", "1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn inserts_survive_a_change_of_the_table() {
    let mut table = Adopted::new(OUTBOX).await;
    let mut owner = table.app.connect().await;
    execute(&mut owner, "ALTER TABLE outbox ADD \"odd \"\" column\" point DEFAULT '(1,2)'").await;
    table.execute_as_app("ROW(k, 1)").await;
    execute(&mut owner, "ALTER TABLE outbox RENAME payload TO body").await;
    table.execute_as_app("ROW(k, 2)").await;
    let status = wait_for_queue(&table.app, waiting(0).quarantined(1)).await;
    assert_eq!(status["quarantine"][0]["reason"], "the row has no column payload");

    let settings = [
        "--set",
        "route.topic.replacement=${routedByValue}",
        "--set",
        "table.field.event.payload=body",
    ];
    table.app.run(&[&["adopt", "plan", "outbox"][..], &settings].concat());
    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&table.app, &["apply", "outbox"]));
    assert_eq!(table.wait_for_values("k", 2).await, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_names_every_setting_that_it_cannot_reproduce() {
    let app = empty_app().await;
    let create = format!(
        "{OUTBOX}; ALTER TABLE outbox ADD amount numeric; CREATE TABLE orders (); CREATE PUBLICATION p FOR ALL TABLES"
    );
    execute(&mut app.connect().await, &create).await;

    let properties = [
        ("table.include.list", "public.outbox,public.orders"),
        ("value.converter", "io.confluent.connect.avro.AvroConverter"),
        ("value.converter.basic.auth.user.info", "user:hunter2"),
        ("transforms", "outbox,mask"),
        ("transforms.mask.type", "org.apache.kafka.connect.transforms.MaskField$Value"),
        ("column.truncate.to.5.chars", "public.outbox.payload"),
        ("producer.override.partitioner.class", "com.example.Partitioner"),
        ("heartbeat.interval.ms", "1000"),
        (".route.topic.regex", "(?i)(?<routedByValue>.*)"),
        (".table.field.event.key", "missing"),
        (".table.fields.additional.placement", "amount:header,type:partition"),
    ];
    let mut config = router_config(&app, "p", "outbox", &properties);
    config.0.remove("key.converter");
    std::fs::write(app.path().join("connector.json"), json!(config.0).to_string()).unwrap();

    let plan = ["adopt", "plan", "outbox", "--connector", "connector.json", "--topic", "t"];
    let printed = run_expecting_exit(EXIT_FAILURE, app.command(&plan).arg("--json"));
    assert!(!printed.contains("hunter2"), "{printed}");

    let report: Value = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
    let settings_with_remarks = |blocking: bool| {
        let remarks = report["remarks"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|remark| remark["blocking"] == blocking);
        let mut settings: Vec<_> =
            remarks.map(|remark| remark["setting"].as_str().unwrap()).collect();
        settings.sort_unstable();
        settings
    };

    // The placement appears twice, once for each of its two entries.
    let expected = [
        "column.truncate.to.5.chars",
        "key.converter",
        "producer.override.partitioner.class",
        "table.include.list",
        "transforms.mask.type",
        "transforms.outbox.route.topic.regex",
        "transforms.outbox.table.field.event.key",
        "transforms.outbox.table.fields.additional.placement",
        "transforms.outbox.table.fields.additional.placement",
        "value.converter",
    ];
    let blockers = settings_with_remarks(true);
    let warnings = settings_with_remarks(false);
    assert_eq!(
        (blockers, warnings),
        (expected.to_vec(), vec!["header.converter", "heartbeat.interval.ms"])
    );
    // The failed plan has written nothing beside `connector.json`.
    assert_eq!(std::fs::read_dir(app.path()).unwrap().count(), 1);

    // `--ignore` turns a blocker (`!`) into a warning (`?`).
    let config =
        router_config(&app, "p", "outbox", &[("column.exclude.list", "public.outbox.amount")]);
    std::fs::write(app.path().join("connector.json"), json!(config.0).to_string()).unwrap();
    assert!(
        run_expecting_exit(EXIT_FAILURE, &mut app.command(&plan)).contains("! column.exclude.list")
    );
    assert!(
        run_expecting_exit(
            EXIT_SUCCESS,
            app.command(&plan).args(["--ignore", "column.exclude.list"])
        )
        .contains("? column.exclude.list")
    );

    app.run(&["config", "check"]);
    assert!(
        run_expecting_exit(EXIT_FAILURE, &mut app.command(&["adopt", "plan", "absent"]))
            .contains("does not exist")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_names_its_missing_privilege() {
    let app = TestApp::migrated().await;
    app.run(&["migrate"]);

    // The database refuses each command before it contacts Kafka Connect.
    let connect = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = connect.local_addr().unwrap();
    app.edit("[kafka]", &format!("[cdc]\nconnect-url = 'http://{address}'\n\n[kafka]"));
    execute(&mut app.connect().await, OUTBOX).await;

    let user = create_user(&app, "none", "").await;
    let operator = "needs the role countersign_operator";
    for (command, advice) in [
        ("adopt plan outbox", "GRANT SELECT on the table"),
        ("adopt status", operator),
        ("cutover status", operator),
        ("cdc verify", operator),
    ] {
        let mut command = app.command(&command.split(' ').collect::<Vec<_>>());
        let error = run_expecting_exit(EXIT_FAILURE, command.env("DATABASE_URL", &user));
        assert!(error.contains(advice) && !error.contains("countersign_relay"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_reads_files_saved_on_windows_and_locates_syntax_errors() {
    let app = empty_app().await;
    let table = format!("{OUTBOX}; CREATE PUBLICATION p FOR TABLE outbox");
    execute(&mut app.connect().await, &table).await;

    let config = router_config(&app, "p", "outbox", &[]);
    let text = serde_json::to_string_pretty(&json!({"name": "p", "config": config.0})).unwrap();
    let plan = |code, file: &[u8]| {
        std::fs::write(app.path().join("connector.json"), file).unwrap();
        let arguments = "adopt plan outbox --connector connector.json --topic t".split(' ');
        run_expecting_exit(code, app.command(&[]).args(arguments))
    };
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    plan(EXIT_SUCCESS, text.as_bytes());
    let written = app.path().join("adoptions/public.outbox.json");
    let expected = std::fs::read_to_string(&written).unwrap();

    let with_byte_order_mark = windows(&text);
    let utf16: Vec<u8> = with_byte_order_mark.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [with_byte_order_mark.as_bytes(), &utf16] {
        std::fs::write(&written, windows(&expected)).unwrap();
        plan(EXIT_SUCCESS, file);
        assert_eq!(std::fs::read_to_string(&written).unwrap(), expected);
    }

    let printed = plan(EXIT_FAILURE, b"topic.prefix=caf\xE9");
    assert!(printed.contains("connector.json: line 1 is not valid UTF-8; save"), "{printed}");

    for (file, cause) in [
        (r#"{"database.password": "hunter2",}"#, "trailing comma at line 1 column 33"),
        (r#""hunter2""#, "expected a JSON object"),
    ] {
        let error = plan(EXIT_FAILURE, file.as_bytes());
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

/// An adopted table's events use a generated contract, which must stay open for appends.
#[tokio::test(flavor = "multi_thread")]
async fn its_contract_cannot_be_retired() {
    let table = Adopted::new(OUTBOX).await;
    let contract: String =
        sqlx::query_scalar("SELECT contract_id || '.v1' FROM countersign.outbox_contract")
            .fetch_one(&mut table.app.connect().await)
            .await
            .unwrap();

    let output = table.app.output(&[
        "contracts",
        "retire",
        &contract,
        "--force",
        "--reference",
        "CHG-1",
        "--reason",
        "unused",
    ]);
    assert!(
        !output.status.success() && format!("{output:?}").contains("An adopted table uses"),
        "{output:?}"
    );
}
