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

pub fn operators(app: &TestApp) -> Operators {
    let store = Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1));
    Operators::new(&store)
}

/// The use cases for history, on the app's database.
pub fn history(app: &TestApp) -> History {
    let store = Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1));
    History::new(Operators::new(&store), &store)
}

pub fn why() -> Justification {
    Justification {
        reason_code: "TEST".parse().unwrap(),
        reason: "a test".parse().unwrap(),
        reference: "INC-1".parse().unwrap(),
        approval: None,
    }
}

pub async fn approve_erasure(app: &TestApp, id: &str) {
    let approve = ErasureStepCommand {
        erasure: id.parse().unwrap(),
        step: ErasureStep::Approve,
        discard_undelivered: false,
    };
    let (second, key) =
        (Principal::owner("second".parse().unwrap()), format!("{id}-approve").parse().unwrap());
    let outcome = history(app).step_erasure(&second, &key, why(), &approve).await;
    outcome.unwrap().unwrap();
}

pub async fn approve_bulk(app: &TestApp, id: &str) {
    let request = ActionRequest {
        id: format!("{id}-approve").parse().unwrap(),
        why: why(),
        action: OperatorAction::Bulk { bulk: id.parse().unwrap(), step: BulkStep::Approve },
    };
    let second = Principal::owner("second".parse().unwrap());
    operators(app).act(&second, request).await.unwrap();
}
