//! Actions that recreate, purge, grow or replace the topic, or change a consumer group's offsets.
//! `expect_loss` allows the product to report the events so far as missing. `is_handing_over`
//! notes that the relay may hold new events back until the consumers have read the earlier ones.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use crate::admin::kafka::positions;
use crate::admin::system::{PROFILE, SystemUnderTest};
use crate::app::eventually;
use rdkafka::admin::AdminOptions;
use rdkafka::types::RDKafkaErrorCode;
use std::ops::Range;
use testkit::service::billing::{grow, recreate};

pub(super) async fn recreate_topic(system: &mut SystemUnderTest, _: usize) {
    recreate(&system.app, system.partitions.into()).await;
    system.oracle_state.topic_has_changed = true;
    system.expect_loss().await;
}

/// Purges the topic. The test's final check still expects every event in it, so the product must
/// report them for repair.
pub(super) async fn truncate_topic(system: &mut SystemUnderTest, _: usize) {
    let topic = &system.app.topic;
    let before = system.kafka.offsets(topic).await;
    let ends = positions(topic, before.iter().map(|range| range.end));
    system.app.kafka().delete_records(&ends).await;
    system.expect_loss().await;
}

/// Adds a partition, which must get a lane: its own part of the outbox.
pub(super) async fn grow_topic(system: &mut SystemUnderTest, _: usize) {
    system.partitions += 1;
    // This adds the partition in Kafka, and makes the outbox use it.
    grow(&system.app, system.partitions.into()).await;
    let partition = system.partitions - 1;
    let has_lane =
        format!("EXISTS (SELECT FROM countersign.outbox_lane WHERE partition = {partition})");
    assert!(system.sql.is_true(&has_lane).await);
    system.is_handing_over = true;
    system.oracle_state.topic_has_changed = true;
}

/// Moves the destination to a new topic, as the runbook `DESTINATION_CHANGED` says.
pub(super) async fn move_topic(system: &mut SystemUnderTest, _: usize) {
    let topic = system.create_topic(system.partitions).await;
    system.run_audited("outbox freeze");
    let is_drained = "NOT EXISTS (SELECT FROM countersign.outbox_waiting)";
    system.sql.wait_until(is_drained).await;

    system
        .while_stopped(async |system| {
            system.app.topic = topic;
            system.write_profiles();
            system.publish_move(PROFILE).await;
        })
        .await;
    system.run_audited("outbox unfreeze");

    // The relay may wait for the consumers to finish the old topic.
    system.is_handing_over = true;
    system.oracle_state.topic_has_changed = true;

    // A backup from before the move names the old topic, and cannot be served with this profile.
    system.backup = None;
    if system.is_publishing() {
        eventually("the new topic has records", async || {
            (system.kafka.written(&system.app.topic).await > 0).then_some(())
        })
        .await;
    }
}

pub(super) async fn rewind_group(system: &mut SystemUnderTest, pick: usize) {
    reset_group(system, pick, |range| range.start).await;
}

pub(super) async fn fast_forward_group(system: &mut SystemUnderTest, pick: usize) {
    reset_group(system, pick, |range| range.end).await;
    system.expect_loss().await;
}

/// Deletes a group with its offsets, as their expiry does.
pub(super) async fn delete_group(system: &mut SystemUnderTest, pick: usize) {
    let group = group(system, pick).await;
    let (admin, options) = (system.app.admin(), AdminOptions::new());
    let delete = async || {
        let results = admin.delete_groups(&[&group], &options).await.ok()?;
        // An earlier action may have deleted it.
        matches!(results[0], Ok(_) | Err((_, RDKafkaErrorCode::GroupIdNotFound))).then_some(())
    };
    system.while_stopped(async |_| eventually("the group is deleted", delete).await).await;
}

/// Commits `target` of each partition's offset range for a group, while all consumers are stopped.
async fn reset_group(system: &mut SystemUnderTest, pick: usize, target: fn(&Range<i64>) -> i64) {
    let group = group(system, pick).await;
    system
        .while_stopped(async |system| {
            let offsets = system.kafka.offsets(&system.app.topic).await;
            let offsets = positions(&system.app.topic, offsets.iter().map(target));
            system.kafka.commit(&group, &offsets).await;
        })
        .await;
}

/// The Kafka group of a webhook subscription or of the Rust consumer.
async fn group(system: &SystemUnderTest, pick: usize) -> String {
    let query = "SELECT DISTINCT group_id FROM countersign.inbox_subscription ORDER BY 1";
    let mut groups: Vec<_> = system.sql.texts(query).await;
    groups.swap_remove(pick % groups.len())
}
