//! Stops, kills and starts processes.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use crate::admin::system::SystemUnderTest;

/// Kills a `serve` process and starts a replacement.
pub(super) async fn kill_process(system: &mut SystemUnderTest, pick: usize) {
    system.await_startup().await;
    system.processes.remove(pick % system.processes.len()).kill();
    system.start_process();
    system.await_startup().await;
}

/// Starts a second `serve` process, or stops the older of two.
pub(super) async fn scale(system: &mut SystemUnderTest, _: usize) {
    if system.processes.len() == 1 {
        system.start_process();
        return system.await_startup().await;
    }
    system.await_startup().await;
    assert_eq!(system.processes.remove(0).stop().await, Some(0));
}

/// Leaves only the relay running, so that records stay unread.
pub(super) async fn stop_consumers(system: &mut SystemUnderTest, _: usize) {
    let (processes, _) = system.stop_all().await;
    let with_consumers = false;
    system.start_all(processes, with_consumers);
    system.await_startup().await;
    system.writers.commit(10).await;
}

/// Restarts the processes with their subscriptions, and the Rust consumer.
pub(super) async fn start_consumers(system: &mut SystemUnderTest, _: usize) {
    let (processes, _) = system.stop_all().await;
    let with_consumers = true;
    system.start_all(processes, with_consumers);
    system.await_startup().await;
}
