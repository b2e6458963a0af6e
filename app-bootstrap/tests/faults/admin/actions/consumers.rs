//! Changes to subscriptions and to their receivers.

use crate::admin::application::{Ids, PAID, PLACED, aggregate};
use crate::admin::operator::retire;
use crate::admin::webhook::{Behaviour, SECRET_FILE, Webhook};
use crate::admin::world::World;
use crate::scene::eventually;

pub(super) async fn add_subscription(world: &mut World, pick: usize) {
    let contracts: &[_] = [&[PLACED, PAID][..], &[PAID]][pick % 2];
    let webhook = Webhook::new(&world.unique_name("added"), contracts);
    world
        .while_stopped(async |world| world.webhooks.push(webhook))
        .await;
    world.await_delivery().await;
    if world.books.topic_has_changed {
        world.webhooks[2].excused = world.writers.submitted();
    }
}

/// Renames the subscription that holds failed records. Its receiver stays the same.
pub(super) async fn rename_subscription(world: &mut World, _: usize) {
    world.await_delivery().await;
    let name = world.unique_name("billing");
    let old = std::mem::replace(&mut world.webhooks[0].name, name.clone());
    for successor in world.former_names.values_mut().flatten() {
        successor.clone_from(&name);
    }
    world.former_names.insert(old.clone(), Some(name.clone()));
    world.while_stopped(async |_| {}).await;
    if world.books.topic_has_changed {
        // The new name cannot find the stored records in the topic, so they wait for their transfer.
        let received = Ids::from_iter(world.webhooks[0].received());
        let unreceived = &world.writers.submitted() - &received;
        world.webhooks[0].late.extend(unreceived);
    }
    let has_applied =
        format!("EXISTS (SELECT FROM countersign.inbox_consumption WHERE consumer_id = '{name}')");
    world.sql.wait_until(&has_applied).await;
    world.await_delivery().await;
    assert!(retire(world, &old).await);
}

pub(super) async fn remove_subscription(world: &mut World, _: usize) {
    // A pending handover would wait for its group.
    world.await_delivery().await;
    let removed = world.webhooks.remove(2);
    world.while_stopped(async |_| {}).await;
    let requests = removed.receiver.requests().len();
    world.await_delivery().await;
    assert_eq!(removed.receiver.requests().len(), requests);
    world.former_names.insert(removed.name.clone(), None);
    assert!(retire(world, &removed.name).await);
}

/// Replaces the credentials that webhook requests carry, without a restart.
pub(super) async fn rotate_secret(world: &mut World, _: usize) {
    let header = format!("x-token: {}\r\n", world.unique_name("token"));
    let draft = world.scene.path().join("draft");
    std::fs::write(&draft, &header).unwrap();
    std::fs::rename(draft, world.scene.path().join(SECRET_FILE)).unwrap();
    eventually("a request has the new secret", async || {
        let requests = world.webhooks[0].receiver.requests();
        requests.last()?.head.contains(&header).then_some(())
    })
    .await;
}

pub(super) async fn fail_receiver(world: &mut World, pick: usize) {
    misbehave(world, pick % world.webhooks.len(), Behaviour::Fail).await;
}

pub(super) async fn throttle_receiver(world: &mut World, pick: usize) {
    misbehave(world, pick % world.webhooks.len(), Behaviour::Throttle).await;
}

/// Rejects an aggregate's events until one is held, or dead-lettered if `pick` is odd.
pub(super) async fn reject_aggregate(world: &mut World, pick: usize) {
    let (index, poison) = (pick % 2, Behaviour::Reject(aggregate(pick / 2)));
    let Some(topic) = world.webhooks[index].dead_letter_topic.clone() else {
        world.webhooks[index].behave(poison);
        held_record(world).await;
        return;
    };
    let before = world.kafka.written(&topic).await;
    world.webhooks[index].behave(poison);
    eventually("a dead letter", async || {
        (world.kafka.written(&topic).await > before).then_some(())
    })
    .await;
}

pub(super) async fn heal_receivers(world: &mut World, _: usize) {
    for webhook in &mut world.webhooks {
        webhook.behave(Behaviour::Accept);
    }
    if world.is_delivering() {
        world.await_delivery().await;
    }
}

/// Waits until the first subscription holds a record. Returns the ids of the record and of its event.
pub(super) async fn held_record(world: &World) -> (String, String) {
    let query = format!(
        "SELECT concat_ws(':', consumer_id, topic, partition, record_offset), event_id FROM countersign.inbox_hold
          WHERE consumer_id = '{}' AND trouble IS NOT NULL AND NOT released",
        world.webhooks[0].name
    );
    eventually("a held record", async || world.sql.rows(&query).await.pop()).await
}

async fn misbehave(world: &mut World, index: usize, behaviour: Behaviour) {
    let webhook = &mut world.webhooks[index];
    let before = webhook.refusals();
    webhook.behave(behaviour);
    eventually("the receiver refuses a request", async || {
        (webhook.refusals() > before).then_some(())
    })
    .await;
}
