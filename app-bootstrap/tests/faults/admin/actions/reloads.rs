//! Credentials and addresses that stop working before the profile gets their replacements. No process restarts.
//!
//! Invariant: each action ends with the original values, which backups and later profiles assume.

use crate::admin::world::World;
use crate::line::Line;
use crate::scene::{eventually, seen_by};
use std::time::Duration;
use testkit::service::receiver::Receiver;

/// Follows the runbook for a leaked password, for the relay's and the operators' database users.
pub(super) async fn revoke_database_passwords(world: &mut World, _: usize) {
    for (old, new) in [("test", "rotated"), ("rotated", "test")] {
        let revoke = format!(
            "SET scram_iterations = 1; ALTER ROLE relay PASSWORD '{new}'; ALTER ROLE operator PASSWORD '{new}'"
        );
        world.sql.execute(&revoke).await;
        let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename IN ('relay', 'operator')";
        world.sql.execute(terminate).await;
        reload(world, &format!(":{old}@"), &format!(":{new}@")).await;
    }
}

/// Gives the brokers another bootstrap address, which then stops answering.
pub(super) async fn move_brokers(world: &mut World, _: usize) {
    let original = world.scene.brokers.clone();
    let mut line = Line::to(original.parse().unwrap()).await;
    let moved = line.address.to_string();
    reload(world, &original, &moved).await;
    line.cut().await;
    reload(world, &moved, &original).await;
}

/// Moves a receiver to another URL, where an old server answers 503 on open connections after it was replaced.
pub(super) async fn replace_receiver(world: &mut World, pick: usize) {
    let receiver = world.webhooks[pick % world.webhooks.len()].receiver.address;
    let old = Receiver::start(Duration::ZERO);
    old.answer(|_, _| "503 Service Unavailable");
    let mut line = Line::to(old.address).await;
    let (original, moved) = (format!("//{receiver}/"), format!("//{}/", line.address));
    world.await_startup().await;
    world.scene.edit(&original, &moved);
    eventually("the old server refuses a request", async || {
        (!old.requests().is_empty()).then_some(())
    })
    .await;
    line.redirect(receiver);
    world.await_delivery().await;
    line.cut().await;
    world.scene.edit(&moved, &original);
    world.await_delivery().await;
}

/// Edits the profile, and waits until every process has reloaded it and events arrive.
async fn reload(world: &mut World, from: &str, to: &str) {
    world.await_startup().await;
    seen_by(&world.processes, "secrets reloaded", || {
        world.scene.edit(from, to)
    })
    .await;
    world.await_delivery().await;
}
