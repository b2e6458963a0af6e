//! Actions that lose events on purpose, to prove that reconciliation alone reports the loss. Each
//! replaces the SQL function of a safeguard with a stub, or deletes a row by hand.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.
//!
//! Reconciliation is the product's background check that every event has arrived. `expect_loss`
//! allows it to report the events so far as missing. The application lists its events in the table
//! `written`, and its Rust consumer, `LEDGER`, adds a row to `effect` for each.

use super::neighbours::{Staging, start_stray_relay};
use super::{database, processes, topics};
use crate::admin::application::{LEDGER, PAYLOAD, PLACED};
use crate::admin::oracle;
use crate::admin::system::SystemUnderTest;
use crate::app::eventually;

/// The random argument for an action that ignores it, or whose first variant is wanted.
const DEFAULT_PICK: usize = 0;
/// Makes `restore` stop the processes first.
const WHILE_STOPPED: usize = 1;
/// Makes [`append`] commit only its event.
const NO_STATEMENTS: &str = "";

/// Takes a backup with unread events, lets the consumers apply them, and restores it. Normally the
/// checkpoints, which are offsets saved in the database, make consumers read those events again.
/// Here they continue at Kafka's committed offsets instead.
pub(super) async fn restore_without_checkpoints(system: &mut SystemUnderTest, _: usize) {
    disable(system, "inbox_lost_progress", "SELECT false").await;
    processes::stop_consumers(system, DEFAULT_PICK).await;
    database::back_up(system, DEFAULT_PICK).await;
    processes::start_consumers(system, DEFAULT_PICK).await;
    oracle::settle(system).await;
    database::restore(system, WHILE_STOPPED).await;
    system.expect_loss().await;
}

/// Lets a clone consume in production's groups.
/// Checkpoints are disabled too, or production would read its records again.
pub(super) async fn clone_without_detection(system: &mut SystemUnderTest, _: usize) {
    disable(system, "is_rival", "SELECT false").await;
    disable(system, "inbox_lost_progress", "SELECT false").await;
    let staging = Staging::start(system).await;
    staging.receiver.accepts(20).await;
    assert_eq!(staging.process.stop().await, Some(0));
    system.expect_loss().await;
}

/// Lets a second relay send events to another cluster.
pub(super) async fn split_without_cluster_check(system: &mut SystemUnderTest, _: usize) {
    disable(system, "admit_cluster", "SELECT true").await;
    let (stray, other) = start_stray_relay(system).await;
    eventually("the other cluster has records", async || {
        (other.written(&system.app.topic).await >= 5).then_some(())
    })
    .await;
    assert_eq!(stray.stop().await, Some(0));
    system.expect_loss().await;
}

/// Moves the destination while consumers leave the old topic unread.
pub(super) async fn move_without_following(system: &mut SystemUnderTest, _: usize) {
    // This function lists the topics that a consumer must finish first.
    disable(system, "previous_topics", "SELECT '', false WHERE false").await;
    processes::stop_consumers(system, DEFAULT_PICK).await;
    topics::move_topic(system, DEFAULT_PICK).await;
    system.expect_loss().await;
    processes::start_consumers(system, DEFAULT_PICK).await;
}

/// Deletes the Rust consumer's next inbox row and effect, before reconciliation can have seen them.
pub(super) async fn delete_inbox_row(system: &mut SystemUnderTest, _: usize) {
    let event = system.unique_name("unlucky");
    let trigger = format!(
        "CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
         BEGIN
             DELETE FROM countersign.inbox_consumption WHERE (consumer_id, event_id) = ('{LEDGER}', new.event_id);
             DELETE FROM public.effect WHERE event_id = new.event_id;
             RETURN NULL;
         END $$;
         CREATE CONSTRAINT TRIGGER forget AFTER INSERT ON effect INITIALLY DEFERRED
             FOR EACH ROW WHEN (new.event_id = '{event}') EXECUTE FUNCTION forget()"
    );
    system.sql.execute(&trigger).await;
    append(system, &event, NO_STATEMENTS).await;

    // An aggregate's events are applied in order, so the next one shows that the trigger has fired.
    let next = system.unique_name("unlucky");
    append(system, &next, NO_STATEMENTS).await;
    let is_applied = format!("EXISTS (SELECT FROM effect WHERE event_id = '{next}')");
    system.sql.wait_until(&is_applied).await;
    system.sql.execute("DROP FUNCTION forget CASCADE").await;
    system.expect_loss().await;
}

/// Deletes an event's queue row before the relay can see it.
pub(super) async fn delete_queue_row(system: &mut SystemUnderTest, _: usize) {
    let event = system.unique_name("unlucky");
    let delete = format!(
        "DELETE FROM countersign.outbox_waiting
          WHERE position = (SELECT position FROM countersign.outbox_event WHERE event_id = '{event}')"
    );
    append(system, &event, &delete).await;
    system.expect_loss().await;
}

/// Waits until reconciliation lists every lost event.
pub(super) async fn await_report(system: &mut SystemUnderTest, _: usize) {
    oracle::await_report(system).await;
}

/// Restores the functions that [`disable`] has replaced.
pub(super) async fn enable_rules(system: &mut SystemUnderTest, _: usize) {
    for definition in std::mem::take(&mut system.disabled_rules) {
        system.sql.execute(&definition).await;
    }
}

/// Replaces the body of a safeguard's SQL function, and saves its definition for [`enable_rules`].
async fn disable(system: &mut SystemUnderTest, function: &str, body: &str) {
    let original = format!("SELECT pg_get_functiondef('countersign.{function}'::regproc)");
    system.disabled_rules.push(system.sql.texts(&original).await);
    let header = format!(
        "SELECT format('countersign.{function}(%s) RETURNS %s', pg_get_function_arguments(f), pg_get_function_result(f))
           FROM CAST('countersign.{function}' AS regproc) AS f"
    );
    let header: String = system.sql.texts(&header).await;
    let replace = format!("CREATE OR REPLACE FUNCTION {header} LANGUAGE sql AS $$ {body} $$");
    system.sql.execute(&replace).await;
}

/// Appends an event of an aggregate that the writers do not use, in one transaction with other
/// statements.
async fn append(system: &SystemUnderTest, event: &str, statements: &str) {
    system.writers.note(event);
    let append = format!(
        "INSERT INTO written
         SELECT countersign.append('{PLACED}', 'unlucky', '{PAYLOAD}', next, event_id => '{event}'), '{PLACED}', 'unlucky', next
           FROM (SELECT count(*) + 1 AS next FROM written WHERE aggregate = 'unlucky') AS sequence;
         {statements}"
    );
    system.sql.execute(&append).await;
}
