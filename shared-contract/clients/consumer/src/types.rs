//! The types of an event's metadata, of a consumer's status and of less common settings.

pub use application_core::Cause;
pub use application_core::inbox::ports::{ApplyError, Headers, Received as Event, Record};
pub use application_core::store::StoreError;
pub use application_core::wire::{Captured, Content, RawHeader};
pub use domain_core::failure::{Certainty, Failure, FailureClass};
pub use domain_core::hashing::{DigestError, Sha256Digest};
pub use domain_core::identity::{
    AggregateId, AggregateIdentity, AggregateOrder, AggregateSequence, AggregateType, CausationId,
    ContractId, CorrelationId, EventId, EventIndex, IdentityError, PayloadVersion, TenantId,
};
pub use domain_core::inbox::{Answer, Tries, Trouble, TroubleClass};
pub use domain_core::instant::{InstantError, OccurredAt};
pub use inbound_messaging_kafka::TopicIncident;
pub use library_kafka::{Access, AclError, MaterialError, Partition, Topic};
