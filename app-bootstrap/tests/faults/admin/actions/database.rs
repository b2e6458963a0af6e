//! Backups, restores, failover and the database's clock.

use crate::admin::database::Sql;
use crate::admin::oracle::{assert_no_page, settle};
use crate::admin::world::World;
use crate::pass;
use crate::scene::eventually;
use std::time::Duration;

/// Takes a base backup, or a parallel dump if `pick` is odd.
pub(super) async fn back_up(world: &mut World, pick: usize) {
    let backup = match pick % 2 {
        0 => world.database.base_backup(&[]).await,
        _ => world.database.dump(&world.database_name),
    };
    world.backup = Some((backup, world.losses.repaired));
}

/// Takes parallel dumps of a healthy deployment whose relays are trying to truncate a partition that a long reader pins.
pub(super) async fn dump_in_parallel(world: &mut World, _: usize) {
    settle(world).await;
    let mut reader = world.sql.0.begin().await.unwrap();
    let pin = sqlx::raw_sql("LOCK countersign.outbox_waiting IN ACCESS SHARE MODE");
    pin.execute(&mut *reader).await.unwrap();
    let next_partition =
        "SELECT count(nextval('countersign.outbox_position')) FROM generate_series(1, 65536)";
    for _ in 0..3 {
        world.sql.execute(next_partition).await;
        world.database.dump(&world.database_name);
        assert_no_page(world);
    }
    reader.commit().await.unwrap();
}

/// Restores the backup under running processes, or while they are stopped if `pick` is odd.
pub(super) async fn restore(world: &mut World, pick: usize) {
    match pick % 2 {
        0 => restore_now(world).await,
        _ => world.while_stopped(restore_now).await,
    }
}

async fn restore_now(world: &mut World) {
    let (backup, repaired) = world.backup.take().unwrap();
    let before = world.committed().await;
    world.database.restore(backup, &world.database_name).await;
    assert!(!before.is_subset(&world.committed().await));
    // The backup may have a handover that has ended since.
    world.is_handing_over = world.books.topic_has_changed;
    // The restore also undoes the repairs that were made after the backup.
    if world.losses.caused > repaired {
        world.expect_loss().await;
    }
}

/// Promotes a standby that lacks commits whose events are already in the topic.
pub(super) async fn promote_standby(world: &mut World, _: usize) {
    let backup = world.database.base_backup(&["--write-recovery-conf"]).await;
    let mut standby = world.database.start_copy(backup).await;
    let sql = Sql::to(&standby.url().await);
    let is_streaming = "EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')";
    sql.wait_until(is_streaming).await;
    sql.execute("ALTER SYSTEM SET primary_conninfo = ''").await;
    sql.execute("SELECT pg_reload_conf()").await;
    sql.wait_until("NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")
        .await;

    let replicated = world.writers.submitted();
    let lost = eventually("an unreplicated event is in the topic", async || {
        let mut ids = world.kafka.event_ids(&world.scene.topic).await.into_iter();
        ids.find(|id| !replicated.contains(id))
    })
    .await;
    // Clients find a read-only server at first, as in a real failover.
    world.database.fail_over_to(standby).await;
    assert!(world.sql.is_true("pg_promote()").await);
    assert!(!world.committed().await.contains(&lost));
}

/// Sets the database's clock ten minutes ahead, or corrects it.
pub(super) async fn step_clock(world: &mut World, _: usize) {
    let offset = 600 - world.database.clock_offset;
    // Unlike a real clock, libfaketime's stays cached in each backend for up to two seconds. Lease renewals wait for that,
    // or a backend could store a deadline by the old clock after a relay has corrected them all.
    let mut transaction = world.sql.0.begin().await.unwrap();
    let lock = sqlx::raw_sql("LOCK countersign.outbox_worker IN EXCLUSIVE MODE");
    lock.execute(&mut *transaction).await.unwrap();
    tokio::join!(
        world.database.set_clock(offset),
        pass(Duration::from_millis(2100))
    );
    transaction.commit().await.unwrap();
}
