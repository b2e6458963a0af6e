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

/// Whether the added subscription is working, and has this many contracts.
pub(super) fn can_redeploy(world: &World, contracts: usize) -> bool {
    let is_ready = |added: &Webhook| {
        added.contracts.len() == contracts && *added.behaviour() == Behaviour::Accept
    };
    world.is_delivering() && world.webhooks.get(2).is_some_and(is_ready)
}

/// Adds a contract in a rolling deploy. Its events are owed from the start of the first new process.
pub(super) async fn add_contract(world: &mut World, _: usize) {
    start_replica(world, &[PLACED, PAID]).await;
    let paid = format!("SELECT event_id FROM written WHERE contract = '{PAID}'");
    let paid: Ids = world.sql.texts(&paid).await;
    world.webhooks[2]
        .excused
        .extend(&world.writers.submitted() - &paid);
    stop_old_replicas(world).await;
}

/// Removes a contract in a rolling deploy.
pub(super) async fn remove_contract(world: &mut World, _: usize) {
    // A stored record of a removed contract is held for an operator, and a restore could bring one back.
    world.backup = None;
    let own_rows = format!("WHERE consumer_id = '{}'", world.webhooks[2].name);
    let is_drained = format!("NOT EXISTS (SELECT FROM countersign.inbox_hold {own_rows})");
    world.sql.wait_until(&is_drained).await;
    start_replica(world, &[PAID]).await;
    stop_old_replicas(world).await;
    world.webhooks[2].before_removal = world.writers.submitted();
    let is_closed = format!("NOT {}", has_open_filter(world, 2));
    world.sql.wait_until(&is_closed).await;
    world.await_delivery().await;
}

/// Starts a process in which the added subscription has these contracts, beside the running ones.
async fn start_replica(world: &mut World, contracts: &'static [&'static str]) {
    world.await_startup().await;
    world.webhooks[2].contracts = contracts;
    world.write_profiles();
    world.start_process();
    world.await_startup().await;
    world
        .sql
        .wait_until(&has_open_filter(world, contracts.len()))
        .await;
}

async fn stop_old_replicas(world: &mut World) {
    world.writers.commit(20).await;
    while world.processes.len() > 1 {
        assert_eq!(world.processes.remove(0).stop().await, Some(0));
    }
}

/// The SQL condition that the added subscription has an open filter with this many contracts on its current topic.
fn has_open_filter(world: &World, contracts: usize) -> String {
    format!(
        "EXISTS (SELECT FROM countersign.inbox_filter JOIN countersign.inbox_subscription USING (consumer_id, topic, topic_id)
                  WHERE (consumer_id, topic, cardinality(contracts)) = ('{}', '{}', {contracts}) AND until_offsets IS NULL)",
        world.webhooks[2].name, world.scene.topic
    )
}

/// Replaces the credentials that webhook requests carry, without a restart.
pub(super) async fn rotate_secret(world: &mut World, _: usize) {
    let header = format!("x-token: {}\r\n", world.unique_name("token"));
    testkit::replace_file(world.scene.path().join(SECRET_FILE), &header);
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
