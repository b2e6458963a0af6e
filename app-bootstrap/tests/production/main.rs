//! The deployable binary with `environment = "production"`, from append to a consumer.
//!
//! Invariant: in production the binary reaches PostgreSQL, Kafka and its subscribers only over TLS
//! and never as a superuser.
#![expect(clippy::unwrap_used, reason = "a failed step fails the test")]

mod deployment;
mod helm;
mod https;
mod jetstream;
mod listeners;
mod log;
mod logins;
mod principals;
mod proxy;
mod services;
mod sso;
mod topics;

use testkit::authority;
use testkit::kafka::{acls, kafka_process};
use testkit::wait::LIMIT as DEADLINE;

/// Polls until `condition` holds.
#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    testkit::wait::until(what, || condition().then_some(()));
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
