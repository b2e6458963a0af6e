//! Cases for appending events. The golden vectors cover the syntax of each argument.
//!
//! `subject` is the store under test, and `Append::order("a")` is a valid event of the order `a`.

use super::helpers::{Worker, commit, commit_one, find, positions};
use super::{Append, AppendError, StoreSubject};
use domain_core::envelope::Envelope;
use domain_core::identity::{EventId, TenantMode};

/// The error names every invalid argument, and the transaction cannot commit afterwards.
pub async fn invalid_append_lists_every_error_and_aborts_the_transaction(
    subject: &dyn StoreSubject,
) {
    // Ids must not be blank, the payload must be an object, numbers must not be negative, and the
    // tenant `system` is reserved.
    let mut wrong = Append::order(" ").with_id("");
    wrong.payload = "[]".to_owned();
    wrong.sequence = Some(-1);
    wrong.event_index = -1;
    wrong.tenant_id = Some("system".to_owned());

    let mut transaction = subject.begin().await;
    let valid = transaction.append(&Append::order("a").with_id("innocent")).await;
    valid.expect("it is valid");
    let Err(AppendError::Refused(mut arguments)) = transaction.append(&wrong).await else {
        panic!("expected six invalid arguments");
    };

    arguments.sort();
    let expected = ["aggregate_id", "event_id", "event_index", "payload", "sequence", "tenant_id"];
    assert_eq!(arguments, expected);
    assert!(
        transaction.commit().await.is_err(),
        "the commit must fail even if the caller ignores the error"
    );

    // The valid event was rolled back too.
    let valid_id = EventId::parse("innocent").expect("valid");
    let details = subject.view().event_details(&valid_id).await;
    assert_eq!(details.expect("store call"), None);

    // Neither `shop.order.lost` nor a third version of `shop.order.placed` is published.
    for (contract, version, field) in
        [("shop.order.lost", 1, "contract"), ("shop.order.placed", 3, "version")]
    {
        let mut unknown = Append::order("a");
        (unknown.contract, unknown.version) = (contract.to_owned(), version);
        let mut transaction = subject.begin().await;
        let refused = transaction.append(&unknown).await;
        assert_eq!(refused, Err(AppendError::Refused(vec![field.to_owned()])));
        transaction.rollback().await;
    }
}

/// A duplicate event id is rejected, and so is a duplicate sequence and index within an aggregate.
pub async fn rejects_a_duplicate_id_or_sequence(subject: &dyn StoreSubject) {
    let mut first = Append::order("a").with_id("first");
    first.sequence = Some(7);
    commit_one(subject, first.clone()).await;

    let mut same_sequence = first.clone().with_id("second");
    for duplicate in [Append::order("b").with_id("first"), same_sequence.clone()] {
        let mut transaction = subject.begin().await;
        let refused = transaction.append(&duplicate).await;
        assert_eq!(refused, Err(AppendError::Duplicate));
        assert!(transaction.commit().await.is_err());
    }

    // One version of an aggregate can have several events, if their indexes differ.
    same_sequence.event_index = 1;
    commit_one(subject, same_sequence).await;
}

/// An event without a sequence uses its position. Events of one transaction keep their order.
pub async fn sequence_defaults_to_the_position(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 3].map(Append::order)).await;
    let read = Worker::alone(subject).await.read(events[0].lane).await;
    let appended: Vec<_> = events.iter().map(|event| event.position).collect();
    assert_eq!(positions(&read), appended);

    for pending in &read.events {
        let document = std::str::from_utf8(&pending.event.envelope).expect("UTF-8");
        let envelope = Envelope::read(document).expect("a valid envelope");
        assert_eq!(envelope.sequence, pending.event.position);
        assert_eq!(envelope.event_id, pending.event.event_id);
        assert_eq!(find(subject, envelope.event_id).await.position, pending.event.position);
    }
}

/// A missing tenant is rejected where tenants are required, and a tenant where they are forbidden.
/// The error lists it with any other invalid arguments.
pub async fn enforces_the_published_tenant_mode(subject: &dyn StoreSubject) {
    let without_tenant = Append::order("a");
    let mut with_tenant = Append::order("a");
    with_tenant.tenant_id = Some("acme".to_owned());

    for (mode, accepted, refused) in [
        (TenantMode::Required, &with_tenant, Some(&without_tenant)),
        (TenantMode::Forbidden, &without_tenant, Some(&with_tenant)),
        (TenantMode::Optional, &without_tenant, None),
        (TenantMode::Optional, &with_tenant, None),
    ] {
        subject.publish(mode).await;
        commit_one(subject, accepted.clone()).await;

        let Some(refused) = refused else { continue };
        // The blank aggregate id is a second invalid argument.
        for (aggregate, expected) in
            [("a", vec!["tenant_id"]), (" ", vec!["aggregate_id", "tenant_id"])]
        {
            let mut wrong = refused.clone();
            aggregate.clone_into(&mut wrong.aggregate_id);
            let mut transaction = subject.begin().await;
            let Err(AppendError::Refused(mut arguments)) = transaction.append(&wrong).await else {
                panic!("tenants are {mode}");
            };
            arguments.sort();
            assert_eq!(arguments, expected, "{mode}");
            transaction.rollback().await;
        }
    }
}
