//! The types of a [`Host`](crate::Host), which serves a fixed set of sessions without transactions.

pub use application_core::clock::Timer;
pub use domain_core::command::{Command, Receipt, Update, UpdateKind};
pub use domain_core::identity::{ActorId, ClaimToken, CommandId, CommandName, SessionId};
pub use domain_core::instant::DatabaseInstant;
pub use sessions_core::ports::{CommandStatus, CommandStore, Dispatched, Report, Reported};
pub use sessions_core::{Admitted, Outcome, Profile, Refusal, Session, View};
