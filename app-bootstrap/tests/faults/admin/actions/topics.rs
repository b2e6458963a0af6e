//! Changes to the topic and to consumer groups.

use crate::admin::kafka::positions;
use crate::admin::world::{PROFILE, World};
use crate::scene::eventually;
use rdkafka::admin::AdminOptions;
use rdkafka::types::RDKafkaErrorCode;
use std::ops::Range;
use testkit::service::billing::{grow, recreate};

pub(super) async fn recreate_topic(world: &mut World, _: usize) {
    recreate(&world.scene, world.partitions.into()).await;
    world.books.topic_has_changed = true;
    world.expect_loss().await;
}

/// Purges the topic. The oracle still expects every event in it, so the product must report them for repair.
pub(super) async fn truncate_topic(world: &mut World, _: usize) {
    let topic = &world.scene.topic;
    let before = world.kafka.offsets(topic).await;
    let ends = positions(topic, before.iter().map(|range| range.end));
    world.scene.kafka().delete_records(&ends).await;
    world.expect_loss().await;
}

pub(super) async fn grow_topic(world: &mut World, _: usize) {
    world.partitions += 1;
    grow(&world.scene, world.partitions.into()).await;
    let partition = world.partitions - 1;
    let has_lane =
        format!("EXISTS (SELECT FROM countersign.outbox_lane WHERE partition = {partition})");
    assert!(world.sql.is_true(&has_lane).await);
    world.is_handing_over = true;
    world.books.topic_has_changed = true;
}

/// Moves the destination to a new topic, as the runbook `DESTINATION_CHANGED` says.
pub(super) async fn move_topic(world: &mut World, _: usize) {
    let topic = world.create_topic(world.partitions).await;
    world.operate("outbox freeze");
    let is_drained = "NOT EXISTS (SELECT FROM countersign.outbox_waiting)";
    world.sql.wait_until(is_drained).await;
    world
        .while_stopped(async |world| {
            world.scene.topic = topic;
            world.write_profiles();
            world.publish_move(PROFILE).await;
        })
        .await;
    world.operate("outbox unfreeze");
    // The relay may wait for the consumers to finish the old topic.
    world.is_handing_over = true;
    world.books.topic_has_changed = true;
    // A backup from before the move names the old topic, and cannot be served with this profile.
    world.backup = None;
    if world.is_publishing() {
        eventually("the new topic has records", async || {
            (world.kafka.written(&world.scene.topic).await > 0).then_some(())
        })
        .await;
    }
}

pub(super) async fn rewind_group(world: &mut World, pick: usize) {
    reset_group(world, pick, |range| range.start).await;
}

pub(super) async fn fast_forward_group(world: &mut World, pick: usize) {
    reset_group(world, pick, |range| range.end).await;
    world.expect_loss().await;
}

/// Deletes a group with its offsets, as their expiry does.
pub(super) async fn delete_group(world: &mut World, pick: usize) {
    let group = group(world, pick).await;
    let (admin, options) = (world.scene.admin(), AdminOptions::new());
    let delete = async || {
        let results = admin.delete_groups(&[&group], &options).await.ok()?;
        // An earlier action may have deleted it.
        matches!(
            results[0],
            Ok(_) | Err((_, RDKafkaErrorCode::GroupIdNotFound))
        )
        .then_some(())
    };
    world
        .while_stopped(async |_| eventually("the group is deleted", delete).await)
        .await;
}

async fn reset_group(world: &mut World, pick: usize, target: fn(&Range<i64>) -> i64) {
    let group = group(world, pick).await;
    world
        .while_stopped(async |world| {
            let offsets = world.kafka.offsets(&world.scene.topic).await;
            let offsets = positions(&world.scene.topic, offsets.iter().map(target));
            world.kafka.commit(&group, &offsets).await;
        })
        .await;
}

/// The Kafka group of a webhook subscription or of the Rust consumer.
async fn group(world: &World, pick: usize) -> String {
    let query = "SELECT DISTINCT group_id FROM countersign.inbox_subscription ORDER BY 1";
    let mut groups: Vec<_> = world.sql.texts(query).await;
    groups.swap_remove(pick % groups.len())
}
