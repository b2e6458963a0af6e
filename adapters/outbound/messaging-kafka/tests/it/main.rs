//! The adapter on real brokers, most of it under the shipped relay.
//!
//! Invariant: a broker that cannot be started fails the case, never skips it. What innocent events went
//! through is judged by what lies in the topics, read by a client that is not ours.
#![expect(
    clippy::disallowed_methods,
    reason = "a fault lasts for a while, and there is a pause between two looks at a condition"
)]

mod broker_suite;
mod drift;
mod faults;
mod harness;
mod rejections;
mod security;
mod sending;
mod shared_topic;

use testkit::kafka::{brokers, rights};
use testkit::{authority, log};
