//! An operator other than the local user, for actions that need two people.

use crate::service::app::TestApp;
use application_core::history::History;
use application_core::history::ports::erasure::ErasureStepCommand;
use application_core::operator::ports::OperatorAction;
use application_core::operator::{ActionRequest, Justification, Operators, Principal};
use domain_core::bulk::BulkStep;
use domain_core::erasure::ErasureStep;
use outbound_persistence_postgres::PostgresStore;
use std::sync::Arc;

/// The product's operator actions, on the app's database.
pub fn operators(app: &TestApp) -> Operators {
    let store = Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1));
    Operators::new(&store)
}

/// The product's actions on stored events, such as erasure, on the app's database.
pub fn history(app: &TestApp) -> History {
    let store = Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1));
    History::new(Operators::new(&store), &store)
}

/// The reason that every action must give for the audit log.
pub fn why() -> Justification {
    Justification {
        reason_code: "TEST".parse().unwrap(),
        reason: "a test".parse().unwrap(),
        reference: "INC-1".parse().unwrap(),
        approval: None,
    }
}

/// Approves a requested erasure (a permanent deletion of events) as the operator `second`.
pub async fn approve_erasure(app: &TestApp, id: &str) {
    let approve = ErasureStepCommand {
        erasure: id.parse().unwrap(),
        step: ErasureStep::Approve,
        discard_undelivered: false,
    };
    let second = Principal::owner("second".parse().unwrap());
    let command_id = format!("{id}-approve").parse().unwrap();
    let outcome = history(app).step_erasure(&second, &command_id, why(), &approve).await;
    outcome.unwrap().unwrap();
}

/// Approves an action on many events as the operator `second`.
pub async fn approve_bulk(app: &TestApp, id: &str) {
    let request = ActionRequest {
        id: format!("{id}-approve").parse().unwrap(),
        why: why(),
        action: OperatorAction::Bulk { bulk: id.parse().unwrap(), step: BulkStep::Approve },
    };
    let second = Principal::owner("second".parse().unwrap());
    operators(app).act(&second, request).await.unwrap();
}
