//! Released paths and signatures. The crate root re-exports them, and no other module imports them.

#[doc(hidden)]
pub mod operate;
#[doc(hidden)]
pub mod ports;

#[doc(hidden)]
pub use crate::{
    debezium::{adopt, cdc, cutover},
    history::reconcile,
    inbox::{consume, replay},
    jobs as maintenance, nats as interaction,
    relay::best_effort,
    sessions as session,
};

/// Like [`advice`](crate::advice()), and also recognizes throttling and JetStream, whose reasons
/// start with `stream `.
pub fn advice_for(failure: &domain_core::failure::Failure) -> &'static str {
    if failure.reason.starts_with("stream ") {
        crate::BrokerKind::JetStream.advice(failure)
    } else {
        crate::BrokerKind::Kafka.advice(failure)
    }
}
