//! The product as its users meet it: the binary, a folder, a real PostgreSQL and a real Kafka.
//! `cargo xtask test` starts both and sets the environment.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod background;
mod bounds;
mod commands;
mod demo;
mod dev;
mod dev_frameworks;
mod erasure;
mod formats;
mod formats_consumers;
mod formats_sdks;
mod history;
mod journal;
mod operator_tokens;
mod operators;
mod outage;
mod poller;
mod releases;
mod republish;
mod runbooks;
mod scale;
mod serve;
mod subscriptions;
#[cfg(feature = "qualification")]
mod supervision;
mod topics;
mod verify;
mod vouched;
mod watched;
mod webhooks;

use testkit::line;
use testkit::service::{receiver, scene, second_operator};
