//! A session's commands are idempotent by id, and must stay so across an upgrade of either store.
//! [`admit`] runs on the release, and leaves one completed and one pending command; [`resume`] runs
//! on the current code. The numbers are sequence numbers in the session, which count admissions and
//! completions alike.

use application_core::operator::ports::{CommandStore, Receipt, Report, Reported};
use domain_core::command::{Command, Session, UpdateKind};
use domain_core::identity::{ActorId, ClaimToken, CommandId, CommandName, SessionId};
use std::time::Duration;

pub(crate) async fn admit(store: &dyn CommandStore) {
    let session = Session {
        id: command("completed").session,
        actor: ActorId::parse("printer").unwrap(),
        profile: "https://example.org/printing#1".to_owned(),
        capacity: 100,
    };
    store.open(&session).await.unwrap();
    for (id, sequence) in [("completed", 1), ("pending", 2)] {
        assert_eq!(store.admit(None, &command(id)).await.unwrap(), Receipt::Accepted(sequence));
    }
    assert_eq!(complete(store, "completed").await, Reported::Saved(3));
}

/// Both commands are still deduplicated, and only the pending one runs.
pub(crate) async fn resume(store: &dyn CommandStore) {
    for (id, sequence) in [("completed", 1), ("pending", 2)] {
        assert_eq!(store.admit(None, &command(id)).await.unwrap(), Receipt::Duplicate(sequence));
    }
    assert_eq!(complete(store, "pending").await, Reported::Saved(4));
}

fn command(id: &str) -> Command {
    Command {
        id: CommandId::parse(id).unwrap(),
        session: SessionId::parse("printing").unwrap(),
        name: CommandName::parse("print").unwrap(),
        input: r#"{"text":"Hello"}"#.to_owned(),
    }
}

async fn complete(store: &dyn CommandStore, id: &str) -> Reported {
    let (expected, worker) = (command(id), ClaimToken::from_random([1; 16]));
    let next = store.dispatch(&expected.session, worker, Duration::from_secs(60)).await;
    assert_eq!(next.unwrap().unwrap().command, expected);
    let report = Report { kind: UpdateKind::Completed, name: None, data: "{}".to_owned() };
    store.report(worker, &expected.id, &report).await.unwrap()
}
