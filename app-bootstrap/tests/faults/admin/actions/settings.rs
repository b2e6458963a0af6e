//! Server and topic settings that are wrong for a while.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use crate::admin::application::LEDGER;
use crate::admin::kafka::positions;
use crate::admin::oracle::{assert_no_page, settle};
use crate::admin::system::SystemUnderTest;
use crate::app::eventually;
use std::ops::Range;

// Values of the topic's `retention.ms`. The first two are too short, and must be reported.
const ONE_MINUTE: &str = "60000";
const TWO_HOURS: &str = "7200000";
const ONE_WEEK: &str = "604800000";

/// Makes the server read-only by default, as a provider does when the disk fills up, and writable
/// again.
pub(super) async fn make_read_only(system: &mut SystemUnderTest, _: usize) {
    for (value, is_reported) in [("on", true), ("DEFAULT", false)] {
        let set = format!("ALTER SYSTEM SET default_transaction_read_only = {value}");
        system.sql.execute(&set).await;
        system.sql.execute("SELECT pg_reload_conf()").await;
        await_reports(system, "DATABASE_READ_ONLY", is_reported).await;
    }
}

/// Lowers the retention to a minute, expires the consumed records, and raises it again.
/// None of that may raise a finding that pages an operator. `settle` waits until every event so far
/// has been delivered.
pub(super) async fn shorten_retention(system: &mut SystemUnderTest, _: usize) {
    settle(system).await;

    // Note each partition's offsets, and wait until every consumer has passed them.
    let logs = system.kafka.offsets(&system.app.topic).await;
    settle(system).await;
    await_checkpoints(system, &logs).await;
    let consumed = positions(&system.app.topic, logs.iter().map(|log| log.end));

    // After the database's clock was set back, earlier batches (`outbox_window`) look too young to
    // have expired.
    let can_expire = "(SELECT max(written_at) FROM countersign.outbox_window) <= clock_timestamp()";
    let can_expire = system.sql.is_true(can_expire).await;
    let short = if can_expire { ONE_MINUTE } else { TWO_HOURS };
    let topic = system.app.kafka();
    system.await_startup().await;

    for (millis, is_reported) in [(short, true), (ONE_WEEK, false)] {
        topic.configure(&[("retention.ms", millis)]).await;
        // A reload checks the topics at once, instead of within a minute.
        for process in &system.processes {
            process.signal("-HUP");
        }

        await_reports(system, "TOPIC_NOT_DURABLE", is_reported).await;
        if is_reported && can_expire {
            // Once the product has noted the short retention, the test deletes the records, because
            // Kafka itself looks for expired ones only every five minutes.
            let is_seen = "EXISTS (SELECT FROM countersign.outbox_cleanup_rule WHERE setting = 60000 AND in_force)";
            system.sql.wait_until(is_seen).await;
            topic.delete_records(&consumed).await;
        }
        assert_no_page(system);
    }

    // Verification must count the deleted records as expired, not as missing.
    let report = system.query("outbox verify --destination shop-events").pop().unwrap();
    assert!(report["missing"] == 0 && (report["expired"] != 0 || !can_expire), "{report}");
    assert_no_page(system);

    system.oracle_state.topic_has_changed = true;
    // Consumers that a restore rewinds would find their records gone.
    system.backup = None;
}

/// Waits until every consumer has saved offsets past these records. One that has all its events may
/// still have duplicates or other contracts' records to read, and deleting those is a truncation.
async fn await_checkpoints(system: &SystemUnderTest, logs: &[Range<i64>]) {
    let webhooks = system.webhooks.iter().map(|webhook| webhook.name.as_str());
    for consumer in webhooks.chain([LEDGER]) {
        for (partition, log) in logs.iter().enumerate().filter(|(_, log)| !log.is_empty()) {
            let is_saved = format!(
                "EXISTS (SELECT FROM countersign.inbox_partition
                          WHERE (consumer_id, topic, partition) = ('{consumer}', '{}', {partition}) AND next_offset >= {})",
                system.app.topic, log.end
            );
            system.sql.wait_until(&is_saved).await;
        }
    }
}

/// Waits until every process reports a finding, or none does.
async fn await_reports(system: &SystemUnderTest, code: &str, is_reported: bool) {
    for process in &system.processes {
        eventually(&format!("{code} is reported: {is_reported}"), async || {
            let readiness = system.readiness(process)?;
            let mut reasons = readiness["reasons"].as_array()?.iter();
            (reasons.any(|reason| reason["code"] == code) == is_reported).then_some(())
        })
        .await;
    }
}
