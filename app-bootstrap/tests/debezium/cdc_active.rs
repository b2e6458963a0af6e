//! Under change data capture (CDC), a Debezium connector publishes the outbox instead of the relay.
//! It must publish only the events that were appended under its authority, and stop rather than
//! skip one. Retention deletes such an event only with a proof: its record was found in the topic
//! (`confirm`), and the connector's offset and slot have passed it.
//!
//! `outbox.published(n)` waits for `n` records, and returns the sorted ids of the topic's events.
//! `CdcOutbox::new` takes lines for the profile's `[cdc]` table: `ALLOW` permits ordered contracts
//! and unvalidated payloads. `switch` changes the authority, and runs further SQL, which is empty
//! here. `Production` is the connector that publishes, as opposed to a rehearsal.

use crate::EXIT_PROBLEM_FOUND;
use crate::app::eventually;
use crate::cdc_fixture::{ALLOW, CdcOutbox, PAYLOAD, refusal};
use crate::connect::{read, records};
use crate::second_operator::approve_erasure;
use application_core::debezium::cdc::CdcStatus;
use application_core::history::ports::topic_reader::ReadFrom;
use domain_core::cdc::ConnectorRole::Production;
use sqlx::{AssertSqlSafe, Executor as _};

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

const STATES: &str = "SELECT string_agg(event_id || ' ' || state, ', ' ORDER BY position) FROM countersign.outbox_status";
/// Runs retention with a period of zero, and returns the number of events that it deleted.
const REMOVE_OLD: &str = "SELECT countersign.remove_old('0 s', 100)";

#[tokio::test(flavor = "multi_thread")]
async fn publishes_only_its_own_inserts_and_retention_waits_for_the_proof() {
    let outbox = CdcOutbox::new(ALLOW).await;
    append_under_each_authority(&outbox).await;
    assert_retention_waits_for_the_proof(&outbox).await;
    assert_events_are_append_only(&outbox).await;
    assert_survives_a_migration_and_other_writes(&outbox).await;
    assert_publishes_in_commit_order(&outbox).await;
    assert_an_erased_event_is_not_missing(&outbox).await;
}

/// Appends three events under other authorities, and `first` and `held` after the switch to CDC.
/// `held` gets a legal hold, which exempts it from retention.
async fn append_under_each_authority(outbox: &CdcOutbox) {
    let cdc = &outbox.cdc;
    outbox.append(&["history"]).await;
    cdc.prepare(Production).await.unwrap();
    outbox.start_connector().await;

    outbox.append(&["polled"]).await;
    outbox.switch("LEGACY_POLLING", "").await.unwrap();
    outbox.append(&["legacy"]).await;
    outbox.switch_to_cdc().await;
    outbox.append(&["first", "held"]).await;
    outbox.sql("INSERT INTO countersign.outbox_legal_hold SELECT position FROM countersign.outbox_event WHERE event_id = 'held'").await;
}

/// Ends with `first` deleted. Under CDC, an event is `CLAIMED` until it is confirmed.
async fn assert_retention_waits_for_the_proof(outbox: &CdcOutbox) {
    let cdc = &outbox.cdc;

    // Neither the connector's offset nor a record in the topic is enough on its own to allow
    // deletion.
    outbox.await_caught_up().await;
    assert_eq!(outbox.published(2).await, ["first", "held"]);

    let others = "history READY, polled READY, legacy LEGACY_RECORDED_UNVERIFIED";
    assert_eq!(outbox.value(STATES).await, format!("{others}, first CLAIMED, held CLAIMED"));
    assert_eq!(outbox.value(REMOVE_OLD).await, "0");
    assert_eq!(cdc.confirm(Production).await.unwrap().missing, 0);
    assert_eq!(
        outbox.value(STATES).await,
        format!("{others}, first DELIVERY_RECORDED, held DELIVERY_RECORDED")
    );
    assert!(
        outbox.run_expecting_exit(EXIT_SUCCESS, "events show first").contains("DELIVERY_RECORDED")
    );
    assert_eq!(outbox.value(REMOVE_OLD).await, "0");

    outbox.await_caught_up().await;
    // Both events have their proof now, but `held` is under a legal hold.
    let proof = "SELECT sum(events) FROM countersign.outbox_cdc_proof WHERE least(connect_lsn, slot_lsn) >= seen_lsn";
    assert_eq!(outbox.value(proof).await, "2");
    assert_eq!(outbox.value(REMOVE_OLD).await, "1");
    assert_eq!(outbox.value(STATES).await, format!("{others}, held DELIVERY_RECORDED"));
}

/// Any update is refused; the column is arbitrary.
async fn assert_events_are_append_only(outbox: &CdcOutbox) {
    for change in [
        "UPDATE countersign.outbox_event SET vouched = true",
        "TRUNCATE countersign.outbox_event CASCADE",
    ] {
        assert!(refusal(outbox.try_sql(change).await).contains("append-only"));
    }
}

/// Adds the event `migrated`.
async fn assert_survives_a_migration_and_other_writes(outbox: &CdcOutbox) {
    let app = &outbox.app;

    // The connector survives a new column, and a `migrate` that reinstalls the functions.
    outbox.sql("ALTER TABLE countersign.outbox_event ADD COLUMN added_later text; UPDATE countersign.installation SET source_digest = ''").await;
    outbox.run_expecting_exit(EXIT_SUCCESS, "migrate");
    outbox.append(&["migrated"]).await;

    // Other tables' writes do not pile up behind an idle outbox.
    outbox.sql("CREATE TABLE busy AS SELECT generate_series(1, 10000)").await;
    outbox.await_caught_up().await;
    assert_eq!(outbox.published(3).await, ["first", "held", "migrated"]);

    let heartbeats = records(app, &format!("{}.heartbeat", app.topic), 1).await;
    assert!(heartbeats.iter().all(|record| record.header("id").is_none()));
    let report = outbox.json(EXIT_SUCCESS, "cdc verify");
    assert_eq!((&report["phase"], &report["events"]["matched"]), (&"active".into(), &3.into()));
    assert!(
        outbox.run_expecting_exit(EXIT_FAILURE, "cdc remove").contains("cut over to polling first")
    );
}

/// CDC publishes in commit order, not in sequence order, which is why it refuses ordered contracts
/// by default. Adds two events of the aggregate `same`.
async fn assert_publishes_in_commit_order(outbox: &CdcOutbox) {
    let app = &outbox.app;
    let append = |sequence| {
        format!(
            "SELECT countersign.append('shop.order.placed', 'same', '{PAYLOAD}', {sequence}, event_id => 'sequence-{sequence}')"
        )
    };

    outbox.sql(&append(2)).await;
    outbox.sql(&append(1)).await;
    outbox.await_caught_up().await;
    let all = read(app, &app.topic, ReadFrom::Beginning).await;
    let ids = all.iter().filter_map(|record| record.header("id")?.strip_prefix("sequence-"));
    assert_eq!(ids.collect::<Vec<_>>(), ["2", "1"]);
}

/// Erases the aggregate `same`, under the erasure id `gone`. Its records stay in the topic.
async fn assert_an_erased_event_is_not_missing(outbox: &CdcOutbox) {
    let (app, cdc) = (&outbox.app, &outbox.cdc);
    let why = "--reference DSR-1 --reason test";
    outbox.json(EXIT_SUCCESS, &format!("events erase --aggregate same --key gone {why}"));
    approve_erasure(app, "gone").await;
    let erased =
        outbox.json(EXIT_SUCCESS, &format!("erasures apply gone --discard-undelivered {why}"));
    assert!(erased["erased"]["events"] == 2 && erased["offsets"] == 2, "{erased}");

    outbox.await_caught_up().await;
    assert_eq!(cdc.confirm(Production).await.unwrap().missing, 0);
    let report = outbox.json(EXIT_SUCCESS, "outbox verify --destination shop-events");
    // Of the five records, only `held` and `migrated` still have their events.
    assert!(report["found"] == 2 && report["records"] == 5, "{report}");
}

/// The connector validates no payloads, publishes in commit order, sends only envelopes and has
/// fixed routes. Before the switch, `cdc verify` lists each setup that conflicts with that.
/// Afterwards, the database rejects such appends, contracts and bindings.
#[tokio::test(flavor = "multi_thread")]
async fn rejects_setups_that_cdc_cannot_publish_faithfully() {
    let outbox = CdcOutbox::new("").await;
    let (app, name) = (&outbox.app, &outbox.app.topic);

    // Four obstacles: an ordered contract, an unvalidated event, another slot and a missing topic.
    outbox.append(&["unvalidated"]).await;
    outbox.sql(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")).await;
    app.edit("[cdc]", "[cdc]\nheartbeat-topic = 'no-such-topic'");

    let report = outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify");
    for blocker in [
        "cdc.ordered-contracts",
        "cdc.unvalidated-payloads",
        "cdc.other-slots",
        "no-such-topic does not exist",
    ] {
        assert!(report.contains(blocker), "{report}");
    }

    // Remove all four.
    app.edit("heartbeat-topic = 'no-such-topic'", "ordered-contracts = 'allow'");
    outbox.sql(&format!("SELECT pg_drop_replication_slot('{name}')")).await;
    outbox
        .sql("DELETE FROM countersign.outbox_waiting; DELETE FROM countersign.outbox_event")
        .await;

    // Binds a destination to a topic of 6 partitions, with payloads of up to 1 MB, optional tenants
    // and hashed keys. Only the topic and the wire format matter here.
    let bind = |destination: &str, topic: &str, format: &str| {
        format!(
            "SELECT countersign.publish_binding('{destination}', '{topic}', 6, 1000000, 'optional', '{format}', 'hash')"
        )
    };
    outbox.sql(&bind("shop-events", name, "payload")).await;
    assert!(
        outbox
            .run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify")
            .contains("only the envelope format")
    );

    outbox.sql(&bind("shop-events", "absent", "envelope")).await;
    let report = outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify");
    assert!(report.contains("absent does not exist"), "{report}");

    // A valid setup passes, and its generated configuration has the route but no password.
    outbox.sql(&bind("shop-events", name, "envelope")).await;
    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc verify");
    let generated = outbox.json(EXIT_SUCCESS, "cdc config");
    assert!(
        generated["publication"].as_str().unwrap().contains("WHERE (dispatch_authority = 'CDC')")
    );
    assert_eq!(generated["config"]["transforms.route0.replacement"], **name);
    assert!(generated["config"]["database.password"].is_null());

    // Production also needs a limit on the slot's WAL, and encrypted connections.
    let mut outbox = outbox;
    outbox.cdc.settings.policy.allow_ordered = true;
    outbox.cdc.settings.production = true;
    let blockers = outbox.cdc.blockers(Production).await.unwrap().join("\n");
    for blocker in ["max_slot_wal_keep_size", "database.sslmode", "security.protocol"] {
        assert!(blockers.contains(blocker), "{blockers}");
    }

    // After the switch, an append needs the hash of the schema that its writer has validated with.
    outbox.cdc.settings.production = false;
    outbox.switch_to_cdc().await;
    let append =
        |more| format!("SELECT countersign.append('shop.order.placed', 'a', '{PAYLOAD}'{more})");
    assert!(
        refusal(outbox.try_sql(&append("")).await).contains("schema_sha256: required under CDC")
    );

    outbox
        .sql(&append(", schema_sha256 => (SELECT schema_sha256 FROM countersign.outbox_contract)"))
        .await;

    // A new ordered contract (the argument `true`) is rejected unless the connector allows those.
    outbox.sql("UPDATE countersign.outbox_cdc_connector SET allow_ordered = false").await;
    let ordered = "SELECT countersign.publish_contract('shop.other', 1, 'shop-events', 'order', true, '1 day', 'internal', '{}')";
    assert!(refusal(outbox.try_sql(ordered).await).contains("shop.other"));

    outbox.sql("UPDATE countersign.outbox_cdc_connector SET allow_ordered = true").await;
    outbox.sql(ordered).await;

    // A binding must keep the envelope format, and a topic to which the connector has a route.
    for (change, problem) in [
        (bind("shop-events", &outbox.app.topic, "cloudevents"), "only the envelope format"),
        (bind("shop-events", "moved", "envelope"), "no route to topic moved"),
        (bind("added", "added", "envelope"), "no route to topic added"),
    ] {
        let refusal = refusal(outbox.try_sql(&change).await);
        assert!(refusal.contains(problem), "{refusal}");
    }
    outbox.run_expecting_exit(EXIT_SUCCESS, "contracts publish");
}

/// `outbox epoch` changes the authority without a cutover, so no event is assigned to the prepared
/// connector.
#[tokio::test(flavor = "multi_thread")]
async fn a_manual_switch_to_cdc_stays_unmanaged() {
    let outbox = CdcOutbox::new(ALLOW).await;
    outbox.cdc.prepare(Production).await.unwrap();
    for action in ["freeze", "epoch CDC --expected 1 --approval CHG-2", "unfreeze"] {
        outbox.run_expecting_exit(
            EXIT_SUCCESS,
            &format!("outbox {action} --reference CHG-1 --reason test"),
        );
    }
    outbox.append(&["manual"]).await;
    assert_eq!(outbox.value(STATES).await, "manual LEGACY_RECORDED_UNVERIFIED");
    assert_eq!(outbox.value("SELECT dispatch_authority FROM countersign.outbox_event").await, "");
}

/// Drift is a difference from the connector, publication or trigger that Countersign generated. A
/// connector that cannot send a record must fail, and must send it once `cdc update` has restored
/// its settings.
#[tokio::test(flavor = "multi_thread")]
async fn reports_drift_and_stops_instead_of_skipping_a_record() {
    let outbox = CdcOutbox::new(ALLOW).await;
    let name = outbox.switch_to_cdc().await;
    outbox.start_connector().await;
    let failed = |status: &CdcStatus| status.failure().is_some();

    // A converter that cannot serialize the key.
    outbox.stop().await;
    outbox
        .tamper(&name, "key.converter", "org.apache.kafka.connect.converters.IntegerConverter")
        .await;
    outbox.append(&["poison"]).await;
    let status = outbox.until("the converter fails the task", failed).await;
    assert!(status.failure().unwrap().contains("DataException"), "{status:?}");

    let report = outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify");
    assert!(
        report.contains("CDC_CONNECTOR_DOWN") && report.contains("Connect (key.converter)"),
        "{report}"
    );
    assert_eq!(outbox.published(0).await, [""; 0]);

    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc update");
    outbox.await_caught_up().await;
    assert_eq!(outbox.published(1).await, ["poison"]);
    eventually("no finding remains", async || {
        outbox.app.output(&["cdc", "verify"]).status.success().then_some(())
    })
    .await;

    // A destination without a route.
    outbox.stop().await;
    outbox.tamper(&name, "transforms.route0.regex", "unrouted:another").await;
    outbox.append(&["unrouted"]).await;
    let status = outbox.until("the route fails the task", failed).await;
    assert!(status.failure().unwrap().contains("InvalidTopicException"), "{status:?}");

    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc update");
    outbox.await_caught_up().await;
    assert_eq!(outbox.published(2).await, ["poison", "unrouted"]);

    // Each change is rolled back after the check has seen it.
    let mut connection = outbox.app.connect().await;
    for change in [
        format!("DROP PUBLICATION {name}"),
        format!("ALTER PUBLICATION {name} SET (publish = 'insert, delete')"),
        format!("ALTER PUBLICATION {name} SET (publish_via_partition_root = false)"),
        format!("ALTER PUBLICATION {name} SET TABLE countersign.outbox_event"),
        format!("ALTER PUBLICATION {name} SET TABLE countersign.outbox_event WHERE (lane IS NULL)"),
        format!("ALTER PUBLICATION {name} ADD TABLE countersign.outbox_audit"),
        format!("ALTER PUBLICATION {name} DROP TABLE countersign.outbox_event"),
        "ALTER TABLE countersign.outbox_event DISABLE TRIGGER cdc_production".to_owned(),
    ] {
        connection.execute(AssertSqlSafe(format!("BEGIN; {change}"))).await.unwrap();
        let drift =
            sqlx::query("SELECT countersign.cdc_drift(id) FROM countersign.outbox_cdc_connector");
        assert_eq!(drift.fetch_all(&mut connection).await.unwrap().len(), 1, "{change}");
        connection.execute("ROLLBACK").await.unwrap();
    }

    // With the database's defences removed, the router still refuses an update.
    outbox
        .sql(&format!(
            "ALTER PUBLICATION {name} SET (publish = 'insert, update'); \
             ALTER TABLE countersign.outbox_event REPLICA IDENTITY FULL, \
             DISABLE TRIGGER cdc_production_guard"
        ))
        .await;

    outbox.sql("UPDATE countersign.outbox_event SET vouched = true").await;
    let status = outbox.until("the update fails the task", failed).await;
    assert!(status.findings.iter().any(|finding| finding.code == "CDC_DRIFT"), "{status:?}");
    assert_eq!(outbox.published(2).await, ["poison", "unrouted"]);
}
