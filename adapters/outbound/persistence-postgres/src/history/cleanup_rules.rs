//! Records a topic's retention and compaction settings over time, so that a record that Kafka
//! deleted under them is not reported as lost. The SQL functions are in
//! `R__07_history_reconciliation_rules.sql`.
//!
//! Reconciliation and verifications read those settings. A *rule* has a kind and a setting: `AGE`
//! the retention, `SIZE` the size limit, and `COMPACTION` how long tombstones are kept. Times are
//! in milliseconds. In a call's JSON settings, null means that the topic has no such rule, and an
//! absent kind stays as it was.

use crate::columns::Columns;
use crate::store::Statement;
use application_core::history::ports::reconciliation::{LogBounds, WatchedTopic};
use application_core::operator::ports::rows::Decoded;
use domain_core::topic::TopicIdentity;
use domain_core::verification::{Cleanup, CleanupRule, TopicFacts};
use serde_json::json;

/// A century. A longer retention stands for no limit, and may not fit an interval.
const UNLIMITED_MILLIS: i64 = 36_500 * 86_400_000;

pub(super) fn retention_millis(cleanup: Cleanup) -> Option<i64> {
    cleanup.retention_millis.filter(|millis| *millis < UNLIMITED_MILLIS)
}

/// Saves the cleanup rules that reconciliation has read.
/// Compaction explains a missing record only if the configuration allows it (`topic.compacted`).
pub(super) fn record_watched<'q>(
    destination: &str,
    topic: &WatchedTopic<'_>,
    bounds: &LogBounds,
) -> Statement<'q> {
    let cleanup = bounds.cleanup;
    let settings = json!({
        "AGE": retention_millis(cleanup),
        "SIZE": bounds.size_limit,
        "COMPACTION": (cleanup.compacts && topic.compacted).then_some(cleanup.tombstone_millis.unwrap_or(UNLIMITED_MILLIS)),
    });

    let partitions = (0_i32..).zip(bounds.starts.iter().zip(&bounds.ends));
    let nonempty_partitions =
        partitions.filter_map(|(partition, (start, end))| (start < end).then_some(partition));

    sqlx::query("SELECT countersign.record_cleanup_rules($1, $2, $3, $4, $5::jsonb, $6, $7, $8)")
        .bind(destination)
        .bind(topic.name)
        .bind(&bounds.identity.cluster_id)
        .bind(&bounds.identity.topic_id)
        .bind(settings.to_string())
        .bind(&bounds.starts)
        .bind(Vec::from_iter(nonempty_partitions))
        .bind(cleanup.limits_size)
}

/// Saves the cleanup rules that a verification has read. It knows neither whether compaction is
/// allowed nor a size limit's value, so it sets only `AGE`.
pub(super) fn record_verified<'q>(
    report: &str,
    facts: &TopicFacts,
    nonempty_partitions: &[i32],
) -> Statement<'q> {
    let record = "SELECT countersign.record_cleanup_rules(destination, topic, $2, $3, $4::jsonb, $5, $6, $7) \
                    FROM countersign.outbox_verification WHERE report_id = $1";
    sqlx::query(record)
        .bind(report)
        .bind(&facts.identity.cluster_id)
        .bind(&facts.identity.topic_id)
        .bind(json!({ "AGE": retention_millis(facts.cleanup) }).to_string())
        .bind(Vec::from_iter(facts.start_offsets.values().copied()))
        .bind(nonempty_partitions)
        .bind(facts.cleanup.limits_size)
}

/// Selects the rules of a report's destination, for [`decode`].
pub(super) fn select<'q>(report: &str) -> Statement<'q> {
    let rules = "SELECT r.* FROM countersign.outbox_verification v, countersign.cleanup_rules(v.destination) AS r WHERE v.report_id = $1";
    sqlx::query(rules).bind(report)
}

/// Decodes one rule. `starts` are the partitions' start offsets under it, and `until` is the time
/// up to which it explains deletions.
pub(super) fn decode(row: Columns<'_>) -> Decoded<CleanupRule> {
    let kind: &str = row.get("kind")?;
    let setting: i64 = row.get("setting")?;
    let cleanup = (kind != "UNKNOWN").then_some(Cleanup {
        retention_millis: (kind == "AGE").then_some(setting),
        limits_size: kind == "SIZE",
        compacts: kind == "COMPACTION",
        tombstone_millis: (kind == "COMPACTION").then_some(setting),
    });
    let identity =
        TopicIdentity { cluster_id: row.get("cluster_id")?, topic_id: row.get("topic_id")? };
    Ok(CleanupRule::new(identity, cleanup, row.get("starts")?, row.get("until")?))
}
