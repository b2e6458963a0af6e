//! Store cases: a repeated operator action takes effect once, and actions and payload reads are
//! audited.
//!
//! `subject` is the store under test, and `subject.acts()` counts its audit rows. Every action has
//! a command id, and its answer says `again` if that id was performed before. The helpers act as
//! the operator `ada`, with the reason "it is a test" and the approval `approval-1`.

use super::event_in;
use crate::suite::helpers::{action_context, command, commit_one, dispose, event_details, request};
use crate::suite::{Append, StoreSubject};
use application_core::operator::ports::{AuditFilter, OperatorAction, Refusal};
use domain_core::audit::{AuditCheck, AuditEntry};
use domain_core::delivery::{Disposition, State};
use domain_core::envelope::Envelope;
use domain_core::identity::{EventId, OperatorId};
use domain_core::permission::Permission;
use serde_json::json;

/// Fifty identical concurrent commands act once and all get the same outcome. Reusing the id for
/// another command is a conflict, but a rejected command does not use up its id.
pub async fn concurrent_identical_commands_act_once(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let (id, context, acts) = (command(), action_context(), subject.acts().await);

    // A request with a wrong row version is rejected, which leaves the id available.
    let mut stale = request(subject, &event, Disposition::Requeue).await;
    stale.row_version += 1;
    let stale = OperatorAction::Dispose(stale);
    let refused = subject.operator().perform(&id, &context, &stale).await;
    assert!(matches!(refused, Ok(Err(Refusal::Changed(_)))));

    let action = OperatorAction::Dispose(request(subject, &event, Disposition::Requeue).await);
    let identical = (0..50).map(|_| subject.operator().perform(&id, &context, &action));
    let answers = futures_util::future::join_all(identical).await;
    let answers = answers
        .into_iter()
        .map(|answer| answer.expect("store call").expect("the event can be requeued"));
    let answers: Vec<_> = answers.collect();
    assert_eq!(answers.iter().filter(|answer| !answer.again).count(), 1);
    assert!(answers.iter().all(|answer| answer.outcome == answers[0].outcome));
    assert_eq!(subject.acts().await, acts + 1);
    assert_eq!(event_details(subject, &event.id).await.delivery.generation, 2, "one requeue");

    // The id cannot be reused by another operator, or for another request.
    let mut other = context.clone();
    other.operator = OperatorId::parse("grace").expect("valid");
    for (context, action) in [(&other, &action), (&context, &stale)] {
        let conflict = subject.operator().perform(&id, context, action).await;
        assert_eq!(conflict.expect("store call"), Err(Refusal::Conflict));
    }
    assert_eq!(subject.acts().await, acts + 1);
}

/// The audit log records the operator, action and reason in an unbroken hash chain, which extends
/// its earlier exports.
pub async fn audit_log_is_an_unbroken_chain(subject: &dyn StoreSubject) {
    // The log grows to 21 rows, which take two pages.
    const PAGE_SIZE: u32 = 15;

    let event = event_in(subject, 1, State::Exhausted).await;
    let all = AuditFilter::default();
    let read_page = async |filter: &AuditFilter, from| {
        let rows = subject.view().audit(filter, from, PAGE_SIZE).await;
        rows.expect("store call")
    };

    let read_whole_log = async || {
        let mut rows = read_page(&all, None).await;
        if let Some(last) = rows.last().map(|last| last.number) {
            rows.extend(read_page(&all, Some(last)).await);
        }
        rows
    };

    dispose(subject, &event, Disposition::Skip).await.expect("the event has failed");
    let older = read_whole_log().await;

    // Twenty concurrent writers add a row each. The details have characters that need escaping.
    let denied = AuditEntry {
        operator: "mallory".to_owned(),
        act: "denied".to_owned(),
        subject: event.id.to_string(),
        details: r#"{"permission":"outbox:disposition","reason":"é\\\""}"#.to_owned(),
        ..AuditEntry::default()
    };
    let notes = (0..20).map(|_| subject.operator().note(&denied));
    for noted in futures_util::future::join_all(notes).await {
        noted.expect("store call");
    }

    let newer = read_whole_log().await;
    assert_eq!((older.len(), newer.len()), (1, 21));

    // Rows are numbered from 1, so the page before row 20 has the rows 19 down to 5.
    let latest = AuditFilter { newest_first: true, ..all.clone() };
    let backwards = read_page(&latest, Some(20)).await;
    assert!(backwards.iter().eq(newer[4..19].iter().rev()));

    let by_ada = AuditFilter {
        subject: Some(event.id.to_string()),
        operator: Some("ada".to_owned()),
        ..latest
    };
    assert_eq!(read_page(&by_ada, None).await, newer[..1]);
    assert_eq!(newer[20].entry, denied);

    let skipped = &newer[0].entry;
    assert_eq!(
        (skipped.act.as_str(), skipped.subject.as_str()),
        ("skip_with_gap", event.id.as_str())
    );
    assert_eq!(skipped.reason.as_deref(), Some("it is a test"));
    assert_eq!(skipped.approval.as_deref(), Some("approval-1"));

    // All 21 rows form a chain, which starts with the earlier export.
    let mut older = older.iter();
    let mut check = AuditCheck::default();
    for row in &newer {
        check.next(row, older.next()).expect("unbroken");
    }
    assert_eq!(check.end(older.next()), Ok(21));
}

/// Reading a payload returns the exact envelope, and is audited each time.
pub async fn audits_every_payload_read(subject: &dyn StoreSubject) {
    let mut append = Append::order("a");
    // Parsing and rewriting the JSON would change the space, the trailing zero and the escape.
    append.payload = r#"{"total": 1.50,"customer":"Zo\u00eb"}"#.to_owned();
    let event = commit_one(subject, append.clone()).await;
    let mut context = action_context();
    context.permission = Permission::Payload.as_str();

    let acts = subject.acts().await;
    let read = async |event: &EventId| {
        let entry = context.entry("read_payload", event.as_str(), &json!({}));
        let document = subject.operator().document(event, &entry).await;
        document.expect("store call")
    };

    for times in 1..=2 {
        let document = read(&event.id).await.expect("it is there");
        let document = std::str::from_utf8(&document).expect("UTF-8");
        let envelope = Envelope::read(document).expect("a valid envelope");
        assert_eq!(envelope.payload, append.payload);
        assert_eq!(subject.acts().await, acts + times);
    }

    let unknown = EventId::parse("nobody").expect("valid");
    assert_eq!(read(&unknown).await, None);
    assert_eq!(subject.acts().await, acts + 2);

    let history = subject.view().history(&event.id).await;
    let decisions = history.expect("store call").decisions;
    assert_eq!(decisions.len(), 2);
    assert!(!decisions[0].entry.details.contains("Zo"), "the audit log must not quote the payload");
}
