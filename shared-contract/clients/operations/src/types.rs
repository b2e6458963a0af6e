//! The further types that appear in this crate's signatures.

pub use application_core::Cause;
pub use application_core::clock::Timer;
pub use application_core::store::StoreError;
pub use nats_core::interaction::{CompletionMode, Quorum, Rule, Tally, Unit};
pub use nats_core::subject::{Alphabet, Domain, DomainError, First, Shape};
pub use nats_core::{Directory, Identity};
pub use outbound_contract_asyncapi::code::Code;
pub use outbound_contract_asyncapi::runtime::Error as BundleError;
pub use outbound_contract_asyncapi::{Finding, Refused};
pub use outbound_messaging_nats::Error as NatsError;
