//! Stops, kills and starts processes.

use crate::admin::world::World;

/// Kills a `serve` process and starts a replacement.
pub(super) async fn kill_process(world: &mut World, pick: usize) {
    world.await_startup().await;
    world.processes.remove(pick % world.processes.len()).kill();
    world.start_process();
    world.await_startup().await;
}

/// Starts a second `serve` process, or stops the older of two.
pub(super) async fn scale(world: &mut World, _: usize) {
    if world.processes.len() == 1 {
        world.start_process();
        return world.await_startup().await;
    }
    world.await_startup().await;
    assert_eq!(world.processes.remove(0).stop().await, Some(0));
}

/// Leaves only the relay running, so that records stay unread.
pub(super) async fn stop_consumers(world: &mut World, _: usize) {
    let (processes, _) = world.stop_all().await;
    world.start_all(processes, false);
    world.await_startup().await;
    world.writers.commit(10).await;
}

pub(super) async fn start_consumers(world: &mut World, _: usize) {
    let (processes, _) = world.stop_all().await;
    world.start_all(processes, true);
    world.await_startup().await;
}
