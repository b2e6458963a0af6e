//! Actions that back up, restore or fail over the database, or change its clock.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.
//!
//! `settle` ends all faults, and checks every event so far. `assert_no_page` checks that the
//! product reports nothing that would page an operator. `expect_loss` allows it to report missing
//! events, and `losses` counts the losses that were caused and repaired.

use crate::admin::database::Sql;
use crate::admin::oracle::{assert_no_page, settle};
use crate::admin::system::SystemUnderTest;
use crate::app::eventually;
use crate::pass;
use std::time::Duration;

/// How far [`step_clock`] sets the database's clock ahead.
const CLOCK_STEP_SECONDS: u32 = 600;

/// Takes a base backup, or a parallel dump if `pick` is odd.
pub(super) async fn back_up(system: &mut SystemUnderTest, pick: usize) {
    let backup = match pick % 2 {
        0 => system.database.base_backup(&[]).await,
        _ => system.database.dump(&system.database_name),
    };
    system.backup = Some((backup, system.losses.repaired));
}

/// Takes parallel dumps while the relays are trying to truncate a used-up partition of the queue
/// table, which a long reader has locked. That must raise no alert.
pub(super) async fn dump_in_parallel(system: &mut SystemUnderTest, _: usize) {
    settle(system).await;
    let mut reader = system.sql.0.begin().await.unwrap();
    let pin = sqlx::raw_sql("LOCK countersign.outbox_waiting IN ACCESS SHARE MODE");
    pin.execute(&mut *reader).await.unwrap();

    // Uses up positions, so that the queue moves on to its next partition.
    let next_partition =
        "SELECT count(nextval('countersign.outbox_position')) FROM generate_series(1, 65536)";
    for _ in 0..3 {
        system.sql.execute(next_partition).await;
        system.database.dump(&system.database_name);
        assert_no_page(system);
    }
    reader.commit().await.unwrap();
}

/// Restores the backup under running processes, or while they are stopped if `pick` is odd.
pub(super) async fn restore(system: &mut SystemUnderTest, pick: usize) {
    match pick % 2 {
        0 => restore_now(system).await,
        _ => system.while_stopped(restore_now).await,
    }
}

async fn restore_now(system: &mut SystemUnderTest) {
    let (backup, repaired) = system.backup.take().unwrap();
    let before = system.committed().await;
    let is_dump = backup.is_dump();
    system.database.restore(backup, &system.database_name).await;

    // A restored dump looks like a copy of the database, even to a process that it has registered.
    if is_dump {
        for process in &system.processes {
            system.await_finding(process, "DATABASE_COPY").await;
        }
        system.run_audited("outbox claim --approval CHG-1");
    }

    // The restore must have lost commits.
    assert!(!before.is_subset(&system.committed().await));
    // The backup may have a handover that has ended since: after a change of partitions or topic,
    // the relay waits for the consumers.
    system.is_handing_over = system.oracle_state.topic_has_changed;
    // The restore also undoes the repairs that were made after the backup.
    if system.losses.caused > repaired {
        system.expect_loss().await;
    }
}

/// Promotes a standby that lacks commits whose events are already in the topic.
pub(super) async fn promote_standby(system: &mut SystemUnderTest, _: usize) {
    let backup = system.database.base_backup(&["--write-recovery-conf"]).await;
    let mut standby = system.database.start_copy(backup).await;
    let sql = Sql::to(&standby.url().await);

    // Let the standby stream, and then cut it off, so that it falls behind.
    let is_streaming = "EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')";
    sql.wait_until(is_streaming).await;
    sql.execute("ALTER SYSTEM SET primary_conninfo = ''").await;
    sql.execute("SELECT pg_reload_conf()").await;
    sql.wait_until("NOT EXISTS (SELECT FROM pg_stat_wal_receiver)").await;

    let replicated = system.writers.submitted();
    let lost = eventually("an unreplicated event is in the topic", async || {
        let mut ids = system.kafka.event_ids(&system.app.topic).await.into_iter();
        ids.find(|id| !replicated.contains(id))
    })
    .await;

    // Clients find a read-only server at first, as in a real failover.
    system.database.fail_over_to(standby).await;
    assert!(system.sql.is_true("pg_promote()").await);
    assert!(!system.committed().await.contains(&lost));
}

/// Sets the database's clock ten minutes ahead, or corrects it.
pub(super) async fn step_clock(system: &mut SystemUnderTest, _: usize) {
    // Alternates between the step and zero.
    let offset = CLOCK_STEP_SECONDS - system.database.clock_offset;
    // Unlike a real clock, libfaketime's stays cached in each backend for up to two seconds. Lease
    // renewals wait for that, or a backend could store a deadline by the old clock after a relay
    // has corrected them all.
    let mut transaction = system.sql.0.begin().await.unwrap();
    let lock = sqlx::raw_sql("LOCK countersign.outbox_worker IN EXCLUSIVE MODE");
    lock.execute(&mut *transaction).await.unwrap();
    tokio::join!(system.database.set_clock(offset), pass(Duration::from_millis(2100)));
    transaction.commit().await.unwrap();
}
