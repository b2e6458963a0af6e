//! Credentials and addresses that stop working before the profile gets their replacements.
//! No process restarts.
//!
//! Invariant: each action ends with the original values, which backups and later profiles assume.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use crate::admin::system::SystemUnderTest;
use crate::app::{eventually, seen_by};
use crate::tcp_proxy::TcpProxy;
use std::time::Duration;
use testkit::service::receiver::Receiver;

/// Follows the runbook for a leaked password, for the relay's and the operators' database users.
pub(super) async fn revoke_database_passwords(system: &mut SystemUnderTest, _: usize) {
    for (old, new) in [("test", "rotated"), ("rotated", "test")] {
        let revoke = format!(
            "SET scram_iterations = 1; ALTER ROLE relay PASSWORD '{new}'; ALTER ROLE operator PASSWORD '{new}'"
        );
        system.sql.execute(&revoke).await;
        let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename IN ('relay', 'operator')";
        system.sql.execute(terminate).await;
        reload(system, &format!(":{old}@"), &format!(":{new}@")).await;
    }
}

/// Gives the brokers another bootstrap address, which then stops answering.
pub(super) async fn move_brokers(system: &mut SystemUnderTest, _: usize) {
    let original = system.app.brokers.clone();
    let mut proxy = TcpProxy::to(original.parse().unwrap()).await;
    let moved = proxy.address.to_string();
    reload(system, &original, &moved).await;
    proxy.cut().await;
    reload(system, &moved, &original).await;
}

/// Moves a receiver to another URL, where an old server answers 503 on open connections after it
/// was replaced.
pub(super) async fn replace_receiver(system: &mut SystemUnderTest, pick: usize) {
    let receiver = system.webhooks[pick % system.webhooks.len()].receiver.address;
    let old = Receiver::start(Duration::ZERO);
    old.answer(|_, _| "503 Service Unavailable");

    let mut proxy = TcpProxy::to(old.address).await;
    let (original, moved) = (format!("//{receiver}/"), format!("//{}/", proxy.address));
    system.await_startup().await;
    system.app.edit(&original, &moved);
    eventually("the old server refuses a request", async || {
        (!old.requests().is_empty()).then_some(())
    })
    .await;

    proxy.redirect(receiver);
    system.await_delivery().await;
    proxy.cut().await;
    system.app.edit(&moved, &original);
    system.await_delivery().await;
}

/// Edits the profile, and waits until every process has reloaded it and events arrive.
async fn reload(system: &mut SystemUnderTest, from: &str, to: &str) {
    system.await_startup().await;
    seen_by(&system.processes, "secrets reloaded", || system.app.edit(from, to)).await;
    system.await_delivery().await;
}
