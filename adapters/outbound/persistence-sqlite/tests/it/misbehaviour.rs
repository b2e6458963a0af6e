//! The handler of event `x` misbehaves in each known way, such as committing the inbox's
//! transaction or ignoring an error. Every other event of the batch must have exactly one row in
//! `effect`. Event `x` must either be applied once, or be left for an operator (`Stored`) with at
//! most one row.

use application_core::inbox::ports::{ApplyError, Handler, Inbox as _};
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::Answer;
use outbound_persistence_sqlite::SqliteStore;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Executor as _, Sqlite, SqlitePool, Transaction};
use std::sync::Arc;
use std::time::Duration;
use testkit::misbehaviour::Misbehaviour::{self, *};

#[tokio::test(flavor = "multi_thread")]
async fn every_event_is_applied_once_or_not_acknowledged() {
    let mut violations = Vec::new();
    for misbehaviour in Misbehaviour::ALL {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("inbox.db");
        let store = SqliteStore::open(&file).await.expect("opened");
        let pool = SqlitePool::connect_lazy_with(SqliteConnectOptions::new().filename(&file));
        pool.execute("CREATE TABLE effect (event_id TEXT)").await.expect("a table");

        let other = pool.clone();
        let handler: Handler<Transaction<'static, Sqlite>> = Arc::new(move |mut tx, event| {
            let (pool, id) = (other.clone(), event.event_id.clone());
            let behaviour = if id.as_str() == "x" { misbehaviour } else { UsesSavepoint };
            let effect = format!("INSERT INTO effect VALUES ('{id}')");
            Box::pin(async move { behaviour.perform(&mut tx, &pool, effect).await.map(|()| tx) })
        });
        let inbox = store.inbox(consumer("a"), handler, 100);
        let inbox = inbox.with_handler_timeout(Duration::from_secs(2));

        // Like a consumer, apply events singly after a failure, and give an event up after its
        // second failure.
        let ids = ["a", "b", "c", "x", "d", "e", "f"];
        let events =
            Vec::from_iter(ids.iter().zip(0..).map(|(id, at)| Arc::new(event(id, id, at))));

        let (mut answers, mut batch_limit) = (Vec::new(), usize::MAX);
        while answers.len() < ids.len() {
            let batch = &events[answers.len()..];
            match inbox.apply(&batch[..batch_limit.min(batch.len())]).await {
                Ok(prefix) => answers.extend(prefix),
                Err(ApplyError::Failed(_)) if batch_limit == 1 => answers.push(Answer::Stored),
                Err(ApplyError::Failed(_)) => batch_limit = 1,
                Err(error) => panic!("{misbehaviour:?}: {error:?}"),
            }
        }

        // Whether `x` must count as applied: its handler committed, or left the transaction usable.
        // That includes `SwallowsError`, because SQLite continues after a failed statement.
        let is_applied = misbehaviour.commits()
            || matches!(misbehaviour, Nothing | UsesSavepoint | SwallowsError | BlocksThread);

        for (id, answer) in ids.into_iter().zip(answers) {
            let effects = sqlx::query_scalar("SELECT count(*) FROM effect WHERE event_id = $1");
            let effects: i64 = effects.bind(id).fetch_one(&pool).await.expect("counted");
            let is_right = if id == "x" && !is_applied {
                answer == Answer::Stored && effects <= 1
            } else {
                answer != Answer::Stored && effects == 1
            };
            if !is_right {
                violations.push(format!("{misbehaviour:?} {id}: {effects} effects, {answer:?}"));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
