//! A read-only session (an ordered history of commands) that lists operator actions.
//! The operator store adds them to it, together with their audit rows.

use super::{Profile, Session};
use application_core::operator::Principal;
use application_core::operator::ports::OperatorAction;
use domain_core::identity::{ActorId, SessionId};
use domain_core::permission::Permission;
use std::sync::Arc;

struct Operators;

impl Profile for Operators {
    /// The session shows actions on all destinations and tenants.
    fn lets_in(&self, principal: &Principal) -> bool {
        principal.may(Permission::Audit) && !principal.is_limited()
    }
}

/// The session that every store starts with, for principals that may read the whole audit log.
pub fn operators() -> (Session, Arc<dyn Profile>) {
    let session = Session {
        id: SessionId::parse(OperatorAction::SESSION).expect("a name of ours"),
        actor: ActorId::parse("outbox").expect("a name of ours"),
        profile: "urn:countersign:operators#1".to_owned(),
        capacity: Session::LARGEST,
    };
    (session, Arc::new(Operators))
}
