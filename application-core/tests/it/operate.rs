//! An operator action that is denied or fails is audited, and is never retried on the operator's
//! behalf.

use crate::{outcome_unknown, unavailable};
use application_core::operator::actions::Invocation;
use application_core::operator::actions::Rejection;
use application_core::operator::ports::RetentionStep;
use application_core::operator::ports::export::ExportPage;
use application_core::operator::ports::identity::OperatorIdentity;
use application_core::operator::ports::listed::ListedSelection;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, OperatorAction, OperatorStore, Refusal, Retention,
};
use application_core::operator::{ActionRequest, Denial, Justification, Operators, Principal};
use application_core::store::StoreError;
use async_trait::async_trait;
use conformance::store::FakeStore;
use conformance::time::ManualTime;
use domain_core::audit::AuditEntry;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{ActReference, CommandId, EventId, OperatorId, ReasonCode, ReasonText};
use domain_core::permission::Permission;
use futures_executor::block_on;
use mockall::mock;
use std::sync::Arc;
use std::time::Duration;

mock! {
    pub(crate) Store {}
    #[async_trait]
    impl OperatorStore for Store {
        async fn perform(&self, id: &CommandId, act: &ActionContext, action: &OperatorAction) -> Result<Result<ActionOutcome, Refusal>, StoreError>;
        async fn advance(&self, most: u32) -> Result<u32, StoreError>;
        async fn end_session(&self, session: Sha256Digest, remaining: Duration) -> Result<(), StoreError>;
        async fn has_session_ended(&self, session: Sha256Digest) -> Result<bool, StoreError>;
        async fn note(&self, entry: &AuditEntry) -> Result<(), StoreError>;
        async fn document(&self, event_id: &EventId, entry: &AuditEntry) -> Result<Option<Vec<u8>>, StoreError>;
        async fn retention_step(&self, retention: &Retention) -> Result<RetentionStep, StoreError>;
        async fn select_listed(&self, id: &CommandId, context: &ActionContext, selection: &ListedSelection) -> Result<Result<ActionOutcome, Rejection>, StoreError>;
        async fn invoke(&self, id: &CommandId, context: &ActionContext, invocation: &Invocation) -> Result<Result<ActionOutcome, Rejection>, StoreError>;
        async fn record_identity(&self, identity: &OperatorIdentity) -> Result<(), StoreError>;
        async fn share_identity(&self, one: &str, other: &str) -> Result<bool, StoreError>;
        async fn export_bulk(&self, bulk: &CommandId, after: i64, entry: &AuditEntry) -> Result<ExportPage, StoreError>;
    }
}

/// Asks to freeze appends, as an operator with one permission.
fn freeze(store: MockStore, permission: Permission) -> Result<ActionOutcome, Denial> {
    let operators = Operators {
        store: Arc::new(store),
        view: FakeStore::new(Arc::new(ManualTime::default()), None),
        subscriptions: None,
        schedule: None,
    };

    let mut operator = Principal::owner(OperatorId::parse("ada").expect("valid"));
    operator.permissions = [permission].into();
    let request = ActionRequest {
        id: CommandId::parse("command-1").expect("valid"),
        why: Justification {
            reason_code: ReasonCode::parse("maintenance").expect("valid"),
            reason: ReasonText::parse("database upgrade").expect("valid"),
            reference: ActReference::parse("change-1").expect("valid"),
            approval: None,
        },
        action: OperatorAction::Admission { frozen: true, wait: Duration::from_secs(1) },
    };
    block_on(operators.act(&operator, request))
}

#[test]
fn audits_a_denied_action_without_performing_it() {
    let mut store = MockStore::new();
    store.expect_perform().never();
    store
        .expect_note()
        .withf(|entry| {
            let details = r#"{"act":"freeze","why":"the permission outbox:control is missing"}"#;
            entry.operator == "ada" && entry.act == "denied" && entry.details == details
        })
        .once()
        .returning(|_| Ok(()));

    let result = freeze(store, Permission::Read);
    assert!(matches!(result, Err(Denial::Missing(Permission::Control))));
}

#[test]
fn reports_a_failure_to_audit_a_denial() {
    let mut store = MockStore::new();
    store.expect_perform().never();
    store.expect_note().once().returning(|_| Err(unavailable()));
    let result = freeze(store, Permission::Read);
    assert!(matches!(result, Err(Denial::Store(StoreError::Unavailable(_)))));
}

#[test]
fn reports_an_unknown_outcome_without_retrying() {
    let mut store = MockStore::new();
    store.expect_note().never();
    store.expect_perform().once().returning(|_, _, _| Err(outcome_unknown()));
    let result = freeze(store, Permission::Control);
    assert!(matches!(result, Err(Denial::Store(StoreError::OutcomeUnknown(_)))));
}
