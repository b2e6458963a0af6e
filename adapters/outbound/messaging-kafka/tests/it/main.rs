//! The Kafka adapter on real brokers, mostly driven by the production relay.
//!
//! Invariant: a test fails, and is never skipped, if a broker cannot start. Delivery is verified by
//! reading the topics with a separate consumer.
#![expect(clippy::disallowed_methods, reason = "tests sleep to prolong a fault and between polls")]

mod broker_suite;
mod drift;
mod faults;
mod harness;
mod rejections;
mod security;
mod sending;
mod shared_topic;

use testkit::kafka::{acls, brokers};
use testkit::{authority, log};
