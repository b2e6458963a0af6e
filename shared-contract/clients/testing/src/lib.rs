//! Test helpers for services that append or consume events. None of them needs Kafka.
//!
//! | To test | Use | Needs |
//! |---|---|---|
//! | That a type matches its contract | [`assert_matches_contract`] | Nothing |
//! | Which events a function appends | [`RecordingWriter`] | Nothing |
//! | That rows and events commit together | [`prepare_database`] and [`appended`] | PostgreSQL |
//! | A consumer's handlers | [`prepare_database`] and `countersign_consumer::testing` | PostgreSQL |
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod database;
mod recording;

pub use database::{DatabaseError, appended, prepare_database};
pub use recording::{RecordedEvent, RecordingWriter};

use countersign::Event;

/// Asserts that a value serializes to a payload that its contract's schema accepts. It checks only
/// this value, so set every optional field, and call it once for each variant of an enum.
///
/// ```
/// # #[derive(serde::Serialize, serde::Deserialize, countersign::Event)]
/// # #[event("shop.order.paid")]
/// # struct OrderPaid { total: rust_decimal::Decimal }
/// countersign_testing::assert_matches_contract(&OrderPaid { total: 42.into() });
/// ```
///
/// # Panics
/// If the schema rejects the payload. The message names each field and its rule.
#[track_caller]
pub fn assert_matches_contract<E: Event>(event: &E) {
    let contract = E::contract();
    if let Err(findings) = contract.payload(event) {
        panic!(
            "{} does not match {}.v{}.schema.json: {findings}",
            std::any::type_name::<E>(),
            contract.id(),
            contract.version()
        );
    }
}
