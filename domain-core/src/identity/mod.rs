//! Identities of events, contracts, destinations, aggregates, tenants and commands.
//!
//! Invariant: a value of one of these types has passed its grammar; there are no setters, so it
//! stays that way. No error names the refused text, since a refused identity may hold anything.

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
