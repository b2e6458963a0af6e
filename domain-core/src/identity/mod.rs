//! Identities of events, contracts, destinations, aggregates, tenants and commands.
//!
//! Invariant: these types are validated on construction and immutable. Errors never quote the
//! rejected text, which could contain anything.

mod aggregate;
mod command;
mod contract;
mod destination;
mod event;
mod operator;
mod tenant;
mod text;
mod work;

pub use aggregate::{
    AggregateId, AggregateIdentity, AggregateOrder, AggregateSequence, AggregateType, EventIndex,
    MAXIMUM_SAFE_INTEGER,
};
pub use command::{ActorId, CommandId, CommandName, SessionId};
pub use contract::{ContractId, PayloadVersion};
pub use destination::LogicalDestinationId;
pub use event::{CausationId, ConsumerId, CorrelationId, EventId};
pub use operator::{ActReference, OperatorId, ReasonCode, ReasonText, is_same_person};
pub use tenant::{SYSTEM_SCOPE, TenantId, TenantMode, TenantScope};
pub use text::IdentityError;
pub use work::ClaimToken;
