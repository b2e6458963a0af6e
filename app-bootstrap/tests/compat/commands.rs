//! A session's commands are idempotent by id, and must stay so across an upgrade of the PostgreSQL
//! or SQLite store. [`admit`] runs on the release, and [`resume`] on the current code.

use domain_core::command::{Command, Receipt, UpdateKind};
use domain_core::identity::{ActorId, ClaimToken, CommandId, CommandName, SessionId};
use sessions_core::Session;
use sessions_core::ports::{CommandStore, Report, Reported};
use std::time::Duration;

/// Leaves one completed and one pending command.
pub(crate) async fn admit(store: &dyn CommandStore) {
    let session = Session {
        id: command("completed").session,
        actor: ActorId::parse("printer").unwrap(),
        profile: "https://example.org/printing#1".to_owned(),
        capacity: 100,
    };
    store.open(&session).await.unwrap();

    // A session numbers admissions and completions in one sequence, so the completion is third.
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

    // The sequence continues after the release's two admissions and one completion.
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

/// Claims the session's next command, which must have this id, and reports it as completed.
async fn complete(store: &dyn CommandStore, id: &str) -> Reported {
    let (expected, worker) = (command(id), ClaimToken::from_random([1; 16]));
    let next = store.dispatch(&expected.session, worker, Duration::from_secs(60)).await;
    assert_eq!(next.unwrap().unwrap().command, expected);
    let report = Report { kind: UpdateKind::Completed, name: None, data: "{}".to_owned() };
    store.report(worker, &expected.id, &report).await.unwrap()
}
