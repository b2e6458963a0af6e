//! An operator pauses a subscription, or holds or skips a record that is retrying.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use super::processes::kill_process;
use crate::admin::application::aggregate;
use crate::admin::system::SystemUnderTest;
use crate::admin::webhook::Behaviour;
use crate::app::eventually;
use testkit::service::billing::REASON;

/// The index in `webhooks` of the subscription that holds the records which it cannot deliver.
const HOLDING: usize = 0;

/// Pauses a webhook or the Rust consumer, kills a process if `pick` is odd, and unpauses once
/// records are waiting.
pub(super) async fn pause_subscription(system: &mut SystemUnderTest, pick: usize) {
    // After a change of partitions or topic, the relay may be waiting for this consumer.
    system.await_delivery().await;

    // The index after the last webhook stands for the Rust consumer, `ledger`.
    let index = pick % (system.webhooks.len() + 1);
    let name = system.webhooks.get(index).map_or("ledger", |one| &one.name).to_owned();
    let delivered = async |system: &SystemUnderTest| match system.webhooks.get(index) {
        Some(webhook) => webhook.receiver.requests().len(),
        None => system.effects().await.len(),
    };
    system.run_audited(&format!("subscriptions pause {name}"));

    let unread = wait_until_paused(system, &name, 0).await;
    let before = delivered(system).await;
    if pick % 2 == 1 {
        kill_process(system, pick / 2).await;
    }

    // Twenty more records arrive during the pause, and none may be delivered.
    wait_until_paused(system, &name, unread + 20).await;
    assert_eq!(delivered(system).await, before, "{name} delivered while paused");
    system.run_audited(&format!("subscriptions unpause {name}"));
    system.await_delivery().await;
}

/// Waits until the subscription is paused with at least this many unread records, and returns their
/// number.
async fn wait_until_paused(system: &SystemUnderTest, name: &str, least: u64) -> u64 {
    eventually(&format!("{name} is paused"), async || {
        let mut lines = system.query("subscriptions list").into_iter();
        let line = lines.find(|line| line["name"] == name && line["state"] == "PAUSED")?;
        line["unread"].as_u64().filter(|unread| *unread >= least)
    })
    .await
}

/// Holds a record that is retrying. It stays held until the test next repairs what is reported.
pub(super) async fn hold_retrying(system: &mut SystemUnderTest, pick: usize) {
    resolve_retrying(system, pick, &["inbox", "hold"]).await;
}

/// Skips a record that is retrying. The subscription then need not receive its event.
pub(super) async fn skip_retrying(system: &mut SystemUnderTest, pick: usize) {
    let event = resolve_retrying(system, pick, &["inbox", "skip", "--approval", "CHG-1"]).await;
    system.webhooks[HOLDING].excused.insert(event);
}

/// Makes an aggregate fail at the first subscription, runs a command on its retrying record, and
/// returns the event's id.
async fn resolve_retrying(system: &mut SystemUnderTest, pick: usize, command: &[&str]) -> String {
    system.webhooks[HOLDING].behave(Behaviour::FailOn(aggregate(pick)));
    let name = &system.webhooks[HOLDING].name;

    // The receiver answers 500 for that aggregate. `failures` lists the attempts, the latest last.
    let retrying = format!(
        "SELECT concat_ws(':', consumer_id, topic, partition, record_offset), event_id FROM countersign.inbox_hold
          WHERE consumer_id = '{name}' AND retry_at IS NOT NULL AND failures -> -1 ->> 'status' = '500'"
    );

    // A record is held once it has failed for good (`trouble`), until a retry is requested.
    let holds = format!(
        "EXISTS (SELECT FROM countersign.inbox_hold WHERE consumer_id = '{name}' AND trouble IS NOT NULL AND NOT released)"
    );

    let run = |words: &[&str]| system.app.output(&[words, &REASON].concat()).status.success();
    let event = eventually("a retrying record is resolved", async || {
        // The aggregate may be held already, and its retries can end before the command runs.
        if system.sql.is_true(&holds).await {
            run(&["inbox", "retry", "--all", "--no-input", "--subscription", name]);
        }
        let (record, event): (String, String) = system.sql.rows(&retrying).await.pop()?;
        run(&[command, &[&record]].concat()).then_some(event)
    })
    .await;

    system.webhooks[HOLDING].behave(Behaviour::Accept);
    event
}
