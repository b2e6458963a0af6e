//! Actions that add, rename or remove a webhook subscription, or make its receiver fail.
//! A subscription need not receive its `excused` events, and may receive its `late` ones out of
//! order. A *handover* follows a change of partitions or topic: the relay may hold new events back
//! until the consumers have read the earlier ones.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.
//!
//! `await_delivery` waits until every consumer has received a new event. `while_stopped` stops all
//! processes, makes a change, and starts them again with the current `webhooks`. `retire` removes a
//! subscription from the database. The table `written` lists every committed event.

use crate::admin::application::{Ids, PAID, PLACED, aggregate};
use crate::admin::operator::retire;
use crate::admin::system::SystemUnderTest;
use crate::admin::webhook::{Behaviour, SECRET_FILE, Webhook};
use crate::app::eventually;

/// The index in `webhooks` of the subscription that holds the records which it cannot deliver.
const HOLDING: usize = 0;
/// The index in `webhooks` of the subscription that has a dead-letter topic.
const DEAD_LETTERING: usize = 1;
/// The index in `webhooks` of the subscription that `add_subscription` adds.
const ADDED: usize = 2;

/// Adds a subscription to both contracts, or only to `PAID` if `pick` is odd.
pub(super) async fn add_subscription(system: &mut SystemUnderTest, pick: usize) {
    let contracts: &'static [&'static str] =
        if pick.is_multiple_of(2) { &[PLACED, PAID] } else { &[PAID] };
    let webhook = Webhook::new(&system.unique_name("added"), contracts);
    system.while_stopped(async |system| system.webhooks.push(webhook)).await;
    system.await_delivery().await;

    // After a change of the topic, a new reader may not find the earlier events there.
    if system.oracle_state.topic_has_changed {
        system.webhooks[ADDED].excused = system.writers.submitted();
    }
}

/// Renames the subscription that holds failed records. Its receiver stays the same.
pub(super) async fn rename_subscription(system: &mut SystemUnderTest, _: usize) {
    system.await_delivery().await;
    let name = system.unique_name("billing");
    let old = std::mem::replace(&mut system.webhooks[HOLDING].name, name.clone());

    // `former_names` maps each old name to the current one, or to `None` after a removal.
    for successor in system.former_names.values_mut().flatten() {
        successor.clone_from(&name);
    }

    system.former_names.insert(old.clone(), Some(name.clone()));
    assert_refused_without_start(system);
    system.while_stopped(async |_| {}).await;
    if system.oracle_state.topic_has_changed {
        // The new name cannot find the stored records in the topic, so they wait for their
        // transfer.
        let received = Ids::from_iter(system.webhooks[HOLDING].received());
        let unreceived = &system.writers.submitted() - &received;
        system.webhooks[HOLDING].late.extend(unreceived);
    }

    let has_applied =
        format!("EXISTS (SELECT FROM countersign.inbox_consumption WHERE consumer_id = '{name}')");
    system.sql.wait_until(&has_applied).await;
    system.await_delivery().await;
    assert!(retire(system, &old).await);
}

/// A rename must be refused unless the profile says where the new name starts.
fn assert_refused_without_start(system: &SystemUnderTest) {
    let file = "renamed.toml";
    system.write_profile(file, &system.site());
    let path = system.app.path().join(file);
    let profile = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, profile.replace(r#"start = "earliest""#, "")).unwrap();

    let preflight = system.app.output(&["--profile", file, "preflight"]);
    let report = String::from_utf8_lossy(&preflight.stdout);
    assert!(!preflight.status.success() && report.contains("If you have renamed it"), "{report}");
}

pub(super) async fn remove_subscription(system: &mut SystemUnderTest, _: usize) {
    // A pending handover would wait for its group.
    system.await_delivery().await;
    let removed = system.webhooks.remove(ADDED);
    system.while_stopped(async |_| {}).await;
    let requests = removed.receiver.requests().len();
    system.await_delivery().await;
    assert_eq!(removed.receiver.requests().len(), requests);
    system.former_names.insert(removed.name.clone(), None);
    assert!(retire(system, &removed.name).await);
}

/// Whether the added subscription is working, and has this many contracts.
pub(super) fn can_redeploy(system: &SystemUnderTest, contracts: usize) -> bool {
    let is_ready = |added: &Webhook| {
        added.contracts.len() == contracts && *added.behaviour() == Behaviour::Accept
    };
    system.is_delivering() && system.webhooks.get(ADDED).is_some_and(is_ready)
}

/// Adds a contract in a rolling deploy.
/// The subscription must receive its events from the start of the first new process on.
pub(super) async fn add_contract(system: &mut SystemUnderTest, _: usize) {
    start_replica(system, &[PLACED, PAID]).await;
    let paid = format!("SELECT event_id FROM written WHERE contract = '{PAID}'");
    let paid: Ids = system.sql.texts(&paid).await;
    system.webhooks[ADDED].excused.extend(&system.writers.submitted() - &paid);
    stop_old_replicas(system).await;
}

/// Removes a contract in a rolling deploy.
pub(super) async fn remove_contract(system: &mut SystemUnderTest, _: usize) {
    // A stored record of a removed contract is held for an operator, and a restore could bring one
    // back.
    system.backup = None;

    let own_rows = format!("WHERE consumer_id = '{}'", system.webhooks[ADDED].name);
    let is_drained = format!("NOT EXISTS (SELECT FROM countersign.inbox_hold {own_rows})");
    system.sql.wait_until(&is_drained).await;
    start_replica(system, &[PAID]).await;
    stop_old_replicas(system).await;

    // Only the events so far may still arrive under the removed contract.
    system.webhooks[ADDED].before_removal = system.writers.submitted();

    let former_contracts = [PLACED, PAID].len();
    let is_closed = format!("NOT {}", has_open_filter(system, former_contracts));
    system.sql.wait_until(&is_closed).await;
    system.await_delivery().await;
}

/// Starts a process in which the added subscription has these contracts, beside the running ones.
async fn start_replica(system: &mut SystemUnderTest, contracts: &'static [&'static str]) {
    system.await_startup().await;
    system.webhooks[ADDED].contracts = contracts;
    system.write_profiles();
    system.start_process();
    system.await_startup().await;
    system.sql.wait_until(&has_open_filter(system, contracts.len())).await;
}

async fn stop_old_replicas(system: &mut SystemUnderTest) {
    // The old and the new processes run side by side for this many transactions.
    system.writers.commit(20).await;
    while system.processes.len() > 1 {
        assert_eq!(system.processes.remove(0).stop().await, Some(0));
    }
}

/// The SQL condition that the added subscription has an open filter with this many contracts on its
/// current topic. A filter is the stored set of contracts for a range of offsets, and it is open
/// until that range has an end.
fn has_open_filter(system: &SystemUnderTest, contracts: usize) -> String {
    format!(
        "EXISTS (SELECT FROM countersign.inbox_filter JOIN countersign.inbox_subscription USING (consumer_id, topic, topic_id)
                  WHERE (consumer_id, topic, cardinality(contracts)) = ('{}', '{}', {contracts}) AND until_offsets IS NULL)",
        system.webhooks[ADDED].name, system.app.topic
    )
}

/// Replaces the credentials that webhook requests carry, without a restart.
pub(super) async fn rotate_secret(system: &mut SystemUnderTest, _: usize) {
    let header = format!("x-token: {}\r\n", system.unique_name("token"));
    testkit::replace_file(system.app.path().join(SECRET_FILE), &header);
    eventually("a request has the new secret", async || {
        let requests = system.webhooks[HOLDING].receiver.requests();
        requests.last()?.head.contains(&header).then_some(())
    })
    .await;
}

pub(super) async fn fail_receiver(system: &mut SystemUnderTest, pick: usize) {
    misbehave(system, pick % system.webhooks.len(), Behaviour::Fail).await;
}

pub(super) async fn throttle_receiver(system: &mut SystemUnderTest, pick: usize) {
    misbehave(system, pick % system.webhooks.len(), Behaviour::Throttle).await;
}

/// Rejects an aggregate's events until one is held, or dead-lettered if `pick` is odd.
pub(super) async fn reject_aggregate(system: &mut SystemUnderTest, pick: usize) {
    let index = if pick.is_multiple_of(2) { HOLDING } else { DEAD_LETTERING };
    let poison = Behaviour::Reject(aggregate(pick / 2));
    let Some(topic) = system.webhooks[index].dead_letter_topic.clone() else {
        system.webhooks[index].behave(poison);
        held_record(system).await;
        return;
    };

    let before = system.kafka.written(&topic).await;
    system.webhooks[index].behave(poison);
    eventually("a dead letter", async || {
        (system.kafka.written(&topic).await > before).then_some(())
    })
    .await;
}

pub(super) async fn heal_receivers(system: &mut SystemUnderTest, _: usize) {
    for webhook in &mut system.webhooks {
        webhook.behave(Behaviour::Accept);
    }
    if system.is_delivering() {
        system.await_delivery().await;
    }
}

/// Waits until the first subscription holds a record: it has failed (`trouble`), and no operator
/// has asked for a retry (`released`). Returns the ids of the record and of its event.
pub(super) async fn held_record(system: &SystemUnderTest) -> (String, String) {
    let query = format!(
        "SELECT concat_ws(':', consumer_id, topic, partition, record_offset), event_id FROM countersign.inbox_hold
          WHERE consumer_id = '{}' AND trouble IS NOT NULL AND NOT released",
        system.webhooks[HOLDING].name
    );
    eventually("a held record", async || system.sql.rows(&query).await.pop()).await
}

/// Changes a receiver's behaviour, and waits until it has refused a request.
async fn misbehave(system: &mut SystemUnderTest, index: usize, behaviour: Behaviour) {
    let webhook = &mut system.webhooks[index];
    let before = webhook.refusals();
    webhook.behave(behaviour);
    eventually("the receiver refuses a request", async || {
        (webhook.refusals() > before).then_some(())
    })
    .await;
}
