//! While a Debezium connector publishes the outbox (CDC), a lost slot, lost WAL, a failover or a
//! skipped event must be reported as a gap: events may be missing from the topic. After a switch
//! back to the relay (`POLLING_V2`), `cdc backfill` resends only the missing events.
//!
//! `remove_old('0 s', 100)` runs retention with a period of zero, and returns how many events it
//! deleted. `outbox.published(n)` waits for `n` records, and returns the topic's sorted event ids.
//! `outbox.stop()` stops the connector, and `confirm` looks for its events in the topic. `ALLOW`
//! lets CDC publish the sample events. The second argument of `switch` is further SQL to run.

use crate::EXIT_PROBLEM_FOUND;
use crate::app::{TestApp, environment, eventually, get, within};
use crate::cdc_fixture::{ALLOW, CdcOutbox};
use crate::connect::{CONNECT_LIMIT, Connect};
use crate::server::Server;
use domain_core::cdc::ConnectorRole::Production;
use domain_core::cdc::GapCause;
use serde_json::json;
use std::collections::BTreeSet;

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

const BACKFILL: &str = "cdc backfill --reference INC-1 --reason gap";
const RULES: &str = include_str!("../../../config/deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../config/deploy/grafana/countersign.json");

/// The CDC metrics that the dashboard and the alert rules query.
fn monitored_metrics() -> BTreeSet<&'static str> {
    let is_separator = |sign: char| !sign.is_ascii_alphanumeric() && sign != '_';
    let words = DASHBOARD.split(is_separator).chain(RULES.split(is_separator));
    words.filter(|word| word.starts_with("countersign_cdc_")).collect()
}

async fn wait_for_gap(outbox: &CdcOutbox) -> GapCause {
    within(CONNECT_LIMIT, "a gap is suspected", async || {
        outbox.cdc.confirm(Production).await.unwrap();
        Some(outbox.cdc.verify(Production).await.ok()??.gap()?.cause)
    })
    .await
}

/// An outbox on a private PostgreSQL server, with `extra` lines in the profile's `[cdc]` table.
async fn on_server(server: &mut Server, extra: &str) -> CdcOutbox {
    let app =
        TestApp::on(server.url().await, environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await;
    let connect = Connect::new(&app).await;
    CdcOutbox::on(app, connect, &format!("{ALLOW}\n{extra}")).await
}

/// Two events are appended while the connector is stopped, and its slot is then dropped. A new slot
/// of the same name cannot recover them, so the gap stays and retention deletes nothing until they
/// are resent.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_slot_stays_a_gap_until_a_backfill_sends_only_the_missing_events() {
    let outbox = CdcOutbox::new(ALLOW).await;
    let address =
        std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    outbox.app.edit("[kafka]", &format!("[metrics]\nlisten = '{address}'\n\n[kafka]"));
    let name = outbox.switch_to_cdc().await;
    outbox.start_connector().await;

    let relay = outbox.serve();
    let wait_for_metric = async |line: &str| {
        eventually(line, async || get(&address, "/metrics")?.contains(line).then_some(())).await
    };

    // `serve` alone finds the record and sees the connector pass it, which lets retention delete
    // the event.
    outbox.append(&["proved"]).await;
    eventually("the proof is complete", async || {
        (outbox.value("SELECT countersign.remove_old('0 s', 100)").await == "1").then_some(())
    })
    .await;

    // While the connector is healthy, every metric that is monitored exists.
    outbox.wait_until_ready().await;
    wait_for_metric("countersign_cdc_streaming{role=\"production\"} 1").await;
    assert!(!monitored_metrics().is_empty());

    for name in monitored_metrics() {
        wait_for_metric(&format!("\n{name}{{role=\"production\"}} ")).await;
    }
    assert!(!outbox.run_expecting_exit(EXIT_SUCCESS, "outbox status").contains("UNVERIFIED"));

    // The connector stops after one more event, and misses the next two.
    outbox.append(&["sent"]).await;
    outbox.await_caught_up().await;
    outbox.stop().await;
    outbox.append(&["lost-1", "lost-2"]).await;
    outbox.wait_until_unready("CDC_CONNECTOR_DOWN").await;
    wait_for_metric("countersign_reason_seconds{code=\"CDC_CONNECTOR_DOWN\"}").await;

    wait_for_metric("countersign_cdc_unconfirmed_events{role=\"production\"} 2").await;

    // Losing its slot turns the outage into a gap.
    outbox.sql(&format!("SELECT pg_drop_replication_slot('{name}')")).await;
    outbox.wait_until_unready("DATA_GAP_SUSPECTED").await;
    wait_for_metric("countersign_reason_seconds{code=\"DATA_GAP_SUSPECTED\"}").await;
    let status = outbox.app.output(&["outbox", "status"]).stdout;
    assert!(String::from_utf8(status).unwrap().contains("DATA_GAP_SUSPECTED"));

    // A new slot repairs nothing, and the outbox does not return to the relay by itself.
    outbox.sql(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")).await;
    assert_eq!(outbox.json(EXIT_PROBLEM_FOUND, "cdc verify")["gap"], "SLOT_MISSING");
    assert!(outbox.run_expecting_exit(EXIT_FAILURE, "cdc update").contains("cannot be used again"));
    assert!(
        outbox.run_expecting_exit(EXIT_FAILURE, BACKFILL).contains("cut over to polling first")
    );
    assert_eq!(outbox.value("SELECT countersign.remove_old('0 s', 100)").await, "0");
    assert_eq!(outbox.value("SELECT authority FROM countersign.outbox_gate").await, "CDC");
    assert_eq!(outbox.published(2).await, ["proved", "sent"]);

    // Back on the relay, the backfill finds `proved` and `sent`, and resends the other two.
    outbox.switch("POLLING_V2", "").await.unwrap();
    assert!(outbox.run_expecting_exit(EXIT_SUCCESS, "cdc remove").contains("data gap remains"));
    assert!(outbox.cdc.blockers(Production).await.unwrap()[0].contains("cdc backfill"));
    assert_eq!(outbox.json(EXIT_SUCCESS, BACKFILL), json!({"matched": 2, "resent": 2, "lost": 0}));
    assert_eq!(outbox.json(EXIT_SUCCESS, BACKFILL)["resent"], 0);
    assert_eq!(outbox.published(4).await, ["lost-1", "lost-2", "proved", "sent"]);

    outbox.wait_until_ready().await;
    let audit = "SELECT string_agg(concat_ws(' ', act, reference), ', ' ORDER BY number) FROM countersign.outbox_audit WHERE act LIKE 'cdc%'";
    assert_eq!(
        outbox.value(audit).await,
        "cdc_create, cdc_activate, cdc_gap, cdc_remove, cdc_backfill INC-1"
    );

    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc verify");
    assert_eq!(relay.stop().await, Some(0));
    // Retention can now delete `sent`, `lost-1` and `lost-2`.
    assert_eq!(outbox.value("SELECT countersign.remove_old('0 s', 100)").await, "3");
}

/// No check sees the slot missing.
/// The new slot starts after the connector's last offset, which reveals the gap.
#[tokio::test(flavor = "multi_thread")]
async fn detects_a_slot_that_was_recreated_between_two_checks() {
    let outbox = CdcOutbox::new(ALLOW).await;
    let name = outbox.switch_to_cdc().await;
    outbox.start_connector().await;
    outbox.stop().await;

    // A backfill resends 500 events per batch, so these take three.
    outbox.app.append(0..1_200).await;
    outbox.sql(&format!("SELECT pg_drop_replication_slot('{name}')")).await;
    outbox.sql(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")).await;
    assert_eq!(wait_for_gap(&outbox).await, GapCause::SlotAhead);

    // Put all 1,200 events past their requeue horizon, so that the backfill needs an approval.
    outbox.switch("POLLING_V2", "").await.unwrap();
    outbox.sql("SET session_replication_role = replica; UPDATE countersign.outbox_contract SET requeue_horizon = '0 s'").await;
    assert!(outbox.run_expecting_exit(EXIT_FAILURE, BACKFILL).contains("--approval"));
    assert_eq!(outbox.json(EXIT_SUCCESS, &format!("{BACKFILL} --approval CHG-1"))["resent"], 1_200);
    assert_eq!(outbox.value("SELECT count(*) FROM countersign.outbox_waiting").await, "1200");
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_an_event_that_a_running_connector_skipped() {
    let outbox = CdcOutbox::new(ALLOW).await;
    let name = outbox.switch_to_cdc().await;
    outbox.start_connector().await;

    // A record that an earlier comparison passed over is found again, and is no gap.
    outbox.append(&["overlooked"]).await;
    outbox.await_caught_up().await;

    // Move the comparison's saved offsets past that record.
    let ends = outbox.cdc.topics.end_offsets(&outbox.app.topic).await.unwrap();
    outbox
        .sql(&format!("UPDATE countersign.outbox_cdc_topic SET offsets = '{}'", json!(ends)))
        .await;
    outbox.until("the event is overdue", |status| status.connector.overdue.is_some()).await;
    assert_eq!(outbox.cdc.confirm(Production).await.unwrap().missing, 0);
    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc verify");

    // For one event, the publication's row filter matches nothing.
    let filter = |rows| {
        format!(
            "ALTER PUBLICATION {name} SET TABLE ONLY countersign.outbox_event WHERE (dispatch_authority = '{rows}')"
        )
    };

    outbox.sql(&filter("none")).await;
    outbox.append(&["skipped"]).await;
    outbox.sql(&filter("CDC")).await;
    outbox.append(&["after"]).await;
    assert_eq!(wait_for_gap(&outbox).await, GapCause::EventsMissing);
    assert_eq!(outbox.published(2).await, ["after", "overlooked"]);

    outbox.switch("POLLING_V2", "").await.unwrap();
    assert!(outbox.run_expecting_exit(EXIT_FAILURE, BACKFILL).contains("still streaming"));
    outbox.stop().await;
    assert_eq!(outbox.json(EXIT_SUCCESS, BACKFILL), json!({"matched": 2, "resent": 1, "lost": 0}));
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_lag_and_retained_wal_and_then_its_loss() {
    let mut server = Server::start("postgres", &["-c", "max_slot_wal_keep_size=48MB"]);
    let outbox = on_server(&mut server, "maximum-lag = '1s'\nmaximum-retained-wal = 1000000").await;
    outbox.switch_to_cdc().await;
    outbox.append(&["waiting"]).await;
    let next_segment = "SELECT pg_logical_emit_message(false, 'filler', ''), pg_switch_wal()";
    outbox.sql(next_segment).await;
    outbox.sql(next_segment).await;

    let report = eventually("the lag passes its limit", async || {
        Some(outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify"))
            .filter(|report| report.contains("CDC_LAG"))
    })
    .await;
    assert!(report.contains("CDC_WAL_RETAINED") && !report.contains("DATA_GAP"), "{report}");

    // More segments of 16 MB than `max_slot_wal_keep_size` allows, so the checkpoint invalidates
    // the slot.
    for _ in 0..4 {
        outbox.sql(next_segment).await;
    }

    outbox.sql("CHECKPOINT").await;
    assert_eq!(wait_for_gap(&outbox).await, GapCause::WalLost);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_is_a_gap_even_if_the_slot_survives() {
    let mut server = Server::start("postgres", &[]);
    let outbox = on_server(&mut server, "").await;
    let name = outbox.switch_to_cdc().await;
    outbox.append(&["unsent"]).await;
    server.stop().await;
    server.start_again().await;
    assert!(
        outbox.json(EXIT_PROBLEM_FOUND, "cdc verify")["gap"].is_null(),
        "a restart is no failover"
    );

    // Ending archive recovery starts a new timeline, as a standby's promotion does.
    outbox.sql("ALTER SYSTEM SET restore_command = 'false'").await;
    server.stop().await;
    std::fs::write(server.folder().join("data/recovery.signal"), "").unwrap();
    server.start_again().await;
    assert_eq!(outbox.value("SELECT slot_name FROM pg_replication_slots").await, name);

    let _relay = outbox.serve();
    outbox.wait_until_unready("DATA_GAP_SUSPECTED").await;
    assert_eq!(outbox.json(EXIT_PROBLEM_FOUND, "cdc verify")["gap"], "FAILOVER");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_without_cdc_settings_is_not_ready_under_cdc() {
    let outbox = CdcOutbox::new(ALLOW).await;
    outbox.switch_to_cdc().await;
    let profile = std::fs::read_to_string(outbox.app.path().join("countersign.toml")).unwrap();
    let table = &profile[profile.find("[cdc]").unwrap()..profile.find("[kafka]").unwrap()];
    outbox.app.edit(table, "");
    let _relay = outbox.serve();
    outbox.wait_until_unready("without a [cdc] section").await;
}
