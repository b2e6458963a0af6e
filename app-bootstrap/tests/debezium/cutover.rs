//! A cutover changes the outbox's publisher from the relay (`polling`) to Debezium (`cdc`), or
//! back. Under load it must lose and reorder no event, even if it is killed or aborted at any step,
//! or the connector is lost.
//!
//! `gate()` shows the publisher (`POLLING_V2` is the relay), the epoch, which rises with each
//! cutover, and whether appends are open or frozen. `approved(flags)` plans and approves a cutover,
//! and returns its steps. `load.advance()` waits until the writers have committed more events.
//! `kill_after(point, command)` kills the command after a step's effect (`STEP`), or after that is
//! stored (`STEP:recorded`) or reverted (`STEP:undone`). `assert_delivered` checks that the topic
//! has every event, in order and from one publisher. `replication_objects()` names the database's
//! slots and publications.

use crate::EXIT_REJECTED;
use crate::app::within;
use crate::connect::{CONNECT_LIMIT, read};
use crate::cutover_fixture::{Load, Outbox, id, is_from_connector, sentinel_topic};
use application_core::debezium::ports::connect::{ConnectorAction, KafkaConnect as _};
use application_core::history::ports::topic_reader::ReadFrom;
use std::collections::BTreeSet;
use std::time::Duration;

const EXIT_SUCCESS: i32 = 0;

pub(crate) async fn start_writers(outbox: &Outbox) -> Load {
    let (writers, pause_between_events) = (2, Duration::from_millis(40));
    Load::start(&outbox.app, writers, pause_between_events).await
}

/// Kills the runner after each step's effect, and again after the step is recorded.
/// Each run resumes the one before.
async fn crash_after_every_step(outbox: &Outbox, flags: &str) {
    for step in outbox.approved(flags) {
        outbox.kill_after(&step, "cutover run");
        // The switch records itself in its own transaction.
        if step != "switch" {
            outbox.kill_after(&format!("{step}:recorded"), "cutover run");
        }
    }
    outbox.run_expecting_exit(EXIT_SUCCESS, "cutover run");
    assert_eq!(outbox.status()["state"], "COMPLETED");
}

/// Starts a cutover once for each step before the point of no return, kills it after that step, and
/// aborts it.
async fn abort_after_every_step(outbox: &Outbox, load: &Load, flags: &str) {
    let before = (outbox.gate().await, outbox.replication_objects().await);
    for index in 0.. {
        let steps = outbox.approved(flags);
        let step = &steps[index];
        outbox.kill_after(step, "cutover run");

        // An abort can crash too.
        outbox.kill_after(&format!("{step}:undone"), "cutover abort");
        assert!(outbox.run_expecting_exit(EXIT_REJECTED, "cutover run").contains("being aborted"));

        outbox.run_expecting_exit(EXIT_SUCCESS, "cutover abort");
        assert_eq!(outbox.status()["state"], "ABORTED");
        let after = (outbox.gate().await, outbox.replication_objects().await);
        assert_eq!(after, before, "after {step}");

        load.advance().await;
        if steps[index + 1] == "switch" {
            break;
        }
    }
}

/// Stops the connector and waits until its slot is idle. Returns the name that both have.
async fn stop_connector(outbox: &Outbox) -> String {
    let name = outbox.replication_objects().await;
    within(CONNECT_LIMIT, "the connector stops", async || {
        let client = &outbox.connect.client;
        client.apply(&name, ConnectorAction::Stop).await.ok()?;
        client.status(&name).await.ok()??.is_stopped().then_some(())
    })
    .await;

    outbox
        .until(
            "NOT EXISTS (SELECT FROM pg_replication_slots \
                WHERE database = current_database() AND active)",
        )
        .await;
    name
}

#[tokio::test(flavor = "multi_thread")]
async fn round_trip_with_sigkill_after_every_step_loses_nothing() {
    let outbox = Outbox::new().await;
    let load = start_writers(&outbox).await;
    crash_after_every_step(&outbox, "--to cdc").await;
    assert_eq!(outbox.gate().await, "CDC 2 OPEN");

    load.advance().await;
    crash_after_every_step(&outbox, "--to polling").await;
    assert_eq!(outbox.gate().await, "POLLING_V2 3 OPEN");
    let records = outbox.assert_delivered(&load.finish().await).await;

    // The connector sent exactly the events of its epoch, which are those without a lane: the
    // relay's queue for one partition.
    let by_connector = records.iter().filter(|record| is_from_connector(record));
    let by_connector: BTreeSet<_> = by_connector.map(id).collect();
    let of_epoch = "SELECT string_agg(event_id, ' ') FROM countersign.outbox_event \
                     WHERE lane IS NULL AND contract_id = 'shop.order.placed'";
    assert_eq!(by_connector, outbox.value(of_epoch).await.split(' ').collect());
    assert_eq!(outbox.replication_objects().await, "");

    outbox
        .until(
            "NOT EXISTS (SELECT FROM countersign.outbox_status WHERE state <> 'DELIVERY_RECORDED')",
        )
        .await;

    // The audit log's hash chain has survived the crashes.
    let export = outbox.app.run(&["audit", "export"]);
    std::fs::write(outbox.app.path().join("audit"), export).unwrap();
    outbox.app.run(&["audit", "verify", "audit", "audit"]);
}

/// A sentinel is an event that the cutover appends to test a publisher.
#[tokio::test(flavor = "multi_thread")]
async fn sends_sentinels_to_their_own_topic_and_republishes_no_history() {
    let outbox = Outbox::new().await;
    let load = start_writers(&outbox).await;
    for flags in ["--to cdc", "--to polling", "--to cdc"] {
        let status = outbox.cut_over(flags);
        assert!(status["freezeMillis"].is_u64(), "{status}");
        assert!(status["data"]["boundary"]["lsn"].is_string(), "{status}");
        load.advance().await;
    }
    assert_eq!(outbox.gate().await, "CDC 4 OPEN");

    let records = outbox.assert_delivered(&load.finish().await).await;
    // The second connector did not repeat the first one's events either.
    let by_connector = records.iter().filter(|record| is_from_connector(record));
    let by_connector: Vec<_> = by_connector.map(id).collect();
    assert_eq!(by_connector.len(), BTreeSet::from_iter(&by_connector).len());

    let app = &outbox.app;
    let sentinels = read(app, &sentinel_topic(app), ReadFrom::Beginning).await;
    let sentinels = sentinels.iter().map(|record| {
        let id = id(record).trim_end_matches(|sign: char| sign.is_ascii_digit() || sign == '-');
        (id, is_from_connector(record))
    });

    // Each sentinel is named after its cutover and step, and `true` means that Debezium sent it.
    // The old publisher sends those before the switch, and the new one that of the switch.
    let mut sentinels: Vec<_> = sentinels.collect();
    sentinels.dedup();
    assert_eq!(
        sentinels,
        [
            ("cutover-1-catch-up", false),
            ("cutover-1-switch", true),
            ("cutover-2-catch-up", true),
            ("cutover-2-drain", true),
            ("cutover-2-switch", false),
            ("cutover-3-catch-up", false),
            ("cutover-3-switch", true),
        ]
    );

    // The sentinel's contract is in the database only, which must not disturb a deployment.
    app.run(&["contracts", "publish"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn abort_after_every_step_to_cdc_leaves_the_relay_publishing() {
    let outbox = Outbox::new().await;
    let load = start_writers(&outbox).await;
    abort_after_every_step(&outbox, &load, "--to cdc").await;
    let records = outbox.assert_delivered(&load.finish().await).await;
    assert!(!records.iter().any(is_from_connector));
    let name = outbox.status()["data"]["connector"]["name"].clone();
    let config = outbox.connect.client.config(name.as_str().unwrap()).await;
    assert_eq!(config, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn abort_after_every_step_to_polling_leaves_the_connector_publishing() {
    let outbox = Outbox::new().await;
    outbox.cut_over("--to cdc");
    let load = start_writers(&outbox).await;
    abort_after_every_step(&outbox, &load, "--to polling").await;
    let records = outbox.assert_delivered(&load.finish().await).await;
    assert!(records.iter().all(is_from_connector));
}

/// After the step `switch`, a cutover cannot be aborted. If its connector then stops, a second
/// cutover with `--recover` returns to the relay and supersedes the first.
#[tokio::test(flavor = "multi_thread")]
async fn rolls_back_an_unfinished_cutover_past_its_point_of_no_return() {
    let outbox = Outbox::new().await;
    let load = start_writers(&outbox).await;
    outbox.approved("--to cdc");
    outbox.kill_after("switch", "cutover run");

    stop_connector(&outbox).await;
    assert_eq!(outbox.gate().await, "CDC 2 FROZEN");
    assert!(
        outbox.run_expecting_exit(EXIT_REJECTED, "cutover abort").contains("point of no return")
    );
    assert!(
        outbox.run_expecting_exit(EXIT_REJECTED, "cutover plan --to polling").contains("--recover")
    );

    outbox.cut_over("--to polling --recover");
    assert_eq!(outbox.gate().await, "POLLING_V2 3 OPEN");
    let states = "SELECT string_agg(state, ' ' ORDER BY id) FROM countersign.cutover";
    assert_eq!(outbox.value(states).await, "SUPERSEDED COMPLETED");

    outbox.assert_delivered(&load.finish().await).await;
    assert_eq!(outbox.replication_objects().await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_from_a_lost_slot_by_backfilling_only_the_gap() {
    let outbox = Outbox::new().await;
    outbox.cut_over("--to cdc");
    let load = start_writers(&outbox).await;
    crate::connect::records(&outbox.app, &outbox.app.topic, 10).await;

    let slot = stop_connector(&outbox).await;
    outbox.value(&format!("pg_drop_replication_slot('{slot}')")).await;
    load.advance().await;
    assert!(
        outbox.run_expecting_exit(EXIT_REJECTED, "cutover plan --to polling").contains("--recover")
    );

    // Nothing fails over by itself.
    assert_eq!(outbox.gate().await, "CDC 2 OPEN");

    crash_after_every_step(&outbox, "--to polling --recover").await;
    let records = outbox.assert_delivered(&load.finish().await).await;
    let by_connector = records.iter().filter(|record| is_from_connector(record));

    // The events of the connector's epoch have no `lane`, which only the relay uses.
    let of_epoch = "SELECT count(*) FROM countersign.outbox_event WHERE lane IS NULL AND contract_id = 'shop.order.placed'";
    let of_epoch: usize = outbox.value(of_epoch).await.parse().unwrap();

    // The connector sent at least ten events before it stopped, and missed at least ten.
    assert!((10..=of_epoch - 10).contains(&by_connector.count()));
    let audited = "EXISTS (SELECT FROM countersign.outbox_audit WHERE act LIKE '%backfill%' AND reference = 'CHG-1')";
    assert_eq!(outbox.value(audited).await, "true");

    outbox.run_expecting_exit(EXIT_SUCCESS, "cutover plan --to cdc");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_while_kafka_connect_is_unreachable() {
    let outbox = Outbox::new().await;
    outbox.cut_over("--to cdc");
    let name = stop_connector(&outbox).await;
    let load = start_writers(&outbox).await;

    // A port of this test that answers every request by closing the connection.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let unreachable = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    outbox.app.edit(&outbox.connect.url, &unreachable);

    outbox.cut_over("--to polling --recover");
    let client = &outbox.connect.client;
    client.apply(&name, ConnectorAction::Delete).await.unwrap();
    assert_eq!(outbox.replication_objects().await, "");

    let records = outbox.assert_delivered(&load.finish().await).await;
    assert!(!records.iter().any(is_from_connector));
}
