//! Operator actions on events and stored records.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use super::consumers::{held_record, reject_aggregate};
use crate::admin::application::{Ids, aggregate};
use crate::admin::operator::{self, dead_letter_topic, replay_dead_letters};
use crate::admin::oracle;
use crate::admin::system::SystemUnderTest;
use crate::admin::webhook::Behaviour;
use crate::app::eventually;
use testkit::service::second_operator::approve_erasure;

/// The index in `webhooks` of the subscription that holds the records which it cannot deliver.
const HOLDING: usize = 0;
/// The index in `webhooks` of the subscription that has a dead-letter topic.
const DEAD_LETTERING: usize = 1;

/// Erases an aggregate, and asserts that neither the outbox nor an inbox still stores its events.
/// The application's table `written` lists them.
pub(super) async fn erase(system: &mut SystemUnderTest, pick: usize) {
    let (aggregate, id) = (aggregate(pick), system.unique_name("erasure"));
    let events = format!("SELECT event_id FROM written WHERE aggregate = '{aggregate}'");
    let before: Ids = system.sql.texts(&events).await;
    system.run_audited(&format!("events erase --aggregate {aggregate} --key {id}"));
    approve_erasure(&system.app, &id).await;
    system.run_audited(&format!("erasures apply {id} --discard-undelivered"));

    let stored = "SELECT event_id FROM countersign.outbox_event
                  UNION SELECT event_id FROM countersign.inbox_hold WHERE event_id IS NOT NULL";
    assert_eq!(&before & &system.sql.texts(stored).await, Ids::new());

    // Events that were appended until the erasure started are erased too.
    let erased: Ids = system.sql.texts(&events).await;
    system.oracle_state.erased.extend(erased);
}

/// Erases an event that was dead-lettered. A replay must not post it.
pub(super) async fn erase_dead_letter(system: &mut SystemUnderTest, pick: usize) {
    let topic = dead_letter_topic(system);
    let earlier = Ids::from_iter(system.kafka.event_ids(&topic).await);

    // `reject_aggregate` uses the dead-lettering subscription for an odd number, and half of that
    // number as the aggregate.
    reject_aggregate(system, 2 * pick + 1).await;
    system.webhooks[DEAD_LETTERING].behave(Behaviour::Accept);
    system.await_delivery().await;
    erase(system, pick).await;

    let received =
        |system: &SystemUnderTest| Ids::from_iter(system.webhooks[DEAD_LETTERING].received());
    let dead = &Ids::from_iter(system.kafka.event_ids(&topic).await) - &earlier;
    let erased = &dead & &system.oracle_state.erased;
    assert!(!erased.is_empty(), "no dead letter was erased");

    // A rebalance can deliver it again from the topic, which an erasure does not prevent.
    let erased = &erased - &received(system);
    replay_dead_letters(system).await;
    let posted = &erased & &received(system);
    assert!(posted.is_empty(), "erased events were posted: {posted:?}");
}

/// Sends an aggregate's delivered events again, and waits for another copy of one in the topic.
pub(super) async fn republish(system: &mut SystemUnderTest, pick: usize) {
    let aggregate = aggregate(pick);
    let delivered = format!(
        "SELECT event_id FROM written JOIN countersign.outbox_status USING (event_id)
          WHERE written.aggregate = '{aggregate}' AND state = 'DELIVERY_RECORDED' LIMIT 1"
    );

    let (event,): (String,) =
        eventually("a delivered event", async || system.sql.rows(&delivered).await.pop()).await;
    let copies = async || {
        let ids = system.kafka.event_ids(&system.app.topic).await;
        ids.iter().filter(|id| **id == event).count()
    };
    let before = copies().await;

    // A subscription that was added later lacks the aggregate's first events.
    let republish = format!("events republish --aggregate {aggregate} --out-of-order --no-input");
    system.run_audited(&republish);
    eventually("the event is in the topic again", async || (copies().await > before).then_some(()))
        .await;
}

/// Replays an event that the receiver already has.
pub(super) async fn replay(system: &mut SystemUnderTest, _: usize) {
    system.await_delivery().await;
    let records = Ids::from_iter(system.kafka.event_ids(&system.app.topic).await);
    let (webhook, topic) = (&system.webhooks[HOLDING], &system.app.topic);
    let mut received = webhook.received().into_iter();
    let event = received.rfind(|id| records.contains(id)).unwrap();
    let selection = format!("{} --topic {topic} --event {event}", webhook.name);
    let id = operator::replay(system, &selection).await;
    let matched =
        format!("SELECT matched > 0 FROM countersign.inbox_replay WHERE replay_id = '{id}'");
    assert!(system.sql.is_true(&matched).await);
}

/// Skips a held record, after its receiver has stopped rejecting the later ones.
pub(super) async fn skip(system: &mut SystemUnderTest, _: usize) {
    let (record, event) = held_record(system).await;
    system.webhooks[HOLDING].behave(Behaviour::Accept);
    system.run_audited(&format!("inbox skip {record} --approval CHG-1"));
    let is_stored = format!(
        "EXISTS (SELECT FROM countersign.inbox_hold
                  WHERE concat_ws(':', consumer_id, topic, partition, record_offset) = '{record}')"
    );
    assert!(!system.sql.is_true(&is_stored).await);
    system.webhooks[HOLDING].excused.insert(event);
}

/// Ends all faults, repairs what the product reports, and checks every event so far.
pub(super) async fn settle(system: &mut SystemUnderTest, _: usize) {
    oracle::settle(system).await;
}

/// The same as [`settle`], with a weight of its own for the time after a loss.
pub(super) async fn repair(system: &mut SystemUnderTest, _: usize) {
    oracle::settle(system).await;
}
