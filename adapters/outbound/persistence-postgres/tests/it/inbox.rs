//! Tests the inbox, which runs a consumer's handler in the transaction that records the event, so
//! that a duplicate has no effect. This file runs the conformance suite that every store shares,
//! and tests behaviour specific to PostgreSQL. Handlers record their work in the table `effect`.
//!
//! `event(id, key, offset)` builds a consumed event. The two numbers of `store.inbox` are its
//! connections and its limit of stored records; `webhook_inbox` has only the limit.

use crate::test_db::{Login, TestDatabase};
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, Consumer, FailedAttempt, Handler, Inbox, Received, Webhook,
};
use application_core::operator::ports::{OperatorStore, OperatorView};
use application_core::store::StoreError;
use conformance::suite::inbox::{consumer, event};
use conformance::suite::{InboxCase, InboxSubject};
use domain_core::inbox::{Answer, TroubleClass};
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use sqlx::{Executor as _, Postgres, Transaction};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

type Tx = Transaction<'static, Postgres>;

struct Subject<'p> {
    test_db: &'p TestDatabase,
    operator: PostgresStore,
    /// Until this is set, the suite's handler fails the event with the id `bad`.
    is_handler_fixed: Arc<AtomicBool>,
}

impl<'p> Subject<'p> {
    async fn new(test_db: &'p TestDatabase) -> Self {
        let table = "CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY, event_id text UNIQUE DEFERRABLE INITIALLY DEFERRED); \
                     GRANT ALL ON effect TO countersign_consumer";
        test_db.session(Login::Owner).await.execute(table).await.expect("a table");
        Self { test_db, operator: test_db.store(Login::Operator), is_handler_fixed: Arc::default() }
    }

    fn inbox_with(&self, handler: Handler<Tx>) -> PostgresInbox {
        self.test_db.store(Login::Consumer).inbox(consumer("a"), handler, 4, 100)
    }
}

#[async_trait::async_trait]
impl InboxSubject for Subject<'_> {
    fn inbox(&self, consumer: &Consumer, most_stored: u32) -> Arc<dyn Inbox> {
        let is_handler_fixed = Arc::clone(&self.is_handler_fixed);
        let consumer_and_generation = format!("{}{}", consumer.id, consumer.effect_generation);
        let handler: Handler<Tx> = Arc::new(move |mut tx, event| {
            let (is_handler_fixed, consumer_and_generation) =
                (Arc::clone(&is_handler_fixed), consumer_and_generation.clone());
            Box::pin(async move {
                // Unique here, so that an effect which is applied twice is an error.
                let note =
                    format!("{consumer_and_generation}{} {}", event.tenant_scope(), event.event_id);
                let insert = sqlx::query("INSERT INTO effect (event_id) VALUES ($1)").bind(note);
                insert.execute(&mut *tx).await?;
                if event.event_id.as_str() == "bad" && !is_handler_fixed.load(Ordering::Relaxed) {
                    return Err("it is bad".into());
                }
                Ok(tx)
            })
        });

        let store = self.test_db.store(Login::Consumer);
        Arc::new(store.inbox(consumer.clone(), handler, 4, most_stored))
    }

    fn operator(&self) -> &dyn OperatorStore {
        &self.operator
    }

    fn view(&self) -> &dyn OperatorView {
        &self.operator
    }

    fn mend(&self) {
        self.is_handler_fixed.store(true, Ordering::Relaxed);
    }

    async fn effects(&self) -> Vec<String> {
        let mut session = self.test_db.session(Login::Owner).await;
        let effects = "SELECT split_part(event_id, ' ', 2) FROM effect ORDER BY number";
        let effects = sqlx::query_scalar(effects).fetch_all(&mut session);
        effects.await.expect("read")
    }

    async fn pass(&self, time: Duration) {
        let backdate = "UPDATE countersign.inbox_consumption SET applied_at = applied_at - $1 * interval '1 second'";
        let backdate = sqlx::query(backdate).bind(time.as_secs_f64());
        let mut session = self.test_db.session(Login::Owner).await;
        backdate.execute(&mut session).await.expect("backdated");
    }

    async fn acts(&self) -> u64 {
        let mut session = self.test_db.session(Login::Reader).await;
        let acts = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM countersign.outbox_audit");
        acts.fetch_one(&mut session).await.expect("audited").unsigned_abs()
    }
}

fn run(_: &str, case: InboxCase) {
    crate::test_db::run(async |test_db| case(&Subject::new(test_db).await).await);
}

conformance::inbox!(run);

#[test]
fn retry_store_conforms_with_a_handler_and_with_an_endpoint() {
    /// Needs the store's only connection while it handles a request.
    struct AcceptingEndpoint(PostgresStore);

    #[async_trait::async_trait]
    impl Webhook for AcceptingEndpoint {
        async fn send(&self, _: &Received, _: AttemptInfo) -> Result<(), FailedAttempt> {
            Ok(self.0.store_id().await.map(drop)?)
        }
    }

    crate::test_db::run(async |test_db| {
        let store = PostgresStore::with_deadline(
            test_db.options(Login::Consumer),
            1,
            Duration::from_mins(1),
        );

        let handler: Handler<Tx> = Arc::new(|tx, _| Box::pin(async { Ok(tx) }));
        for inbox in [
            store.inbox(consumer("a"), handler, 1, 3),
            store.webhook_inbox(consumer("b"), Arc::new(AcceptingEndpoint(store.clone())), 3),
        ] {
            conformance::suite::retries::keeps_backoff_and_order_per_key(&inbox).await;
        }
    });
}

#[test]
fn reports_a_collision_if_two_processes_deliver_one_id_at_once() {
    /// Responds only when both requests have arrived.
    struct BarrierEndpoint(tokio::sync::Barrier);

    #[async_trait::async_trait]
    impl Webhook for BarrierEndpoint {
        async fn send(&self, _: &Received, _: AttemptInfo) -> Result<(), FailedAttempt> {
            self.0.wait().await;
            Ok(())
        }
    }

    crate::test_db::run(async |test_db| {
        let store = PostgresStore::with_deadline(
            test_db.options(Login::Consumer),
            2,
            Duration::from_mins(1),
        );

        let webhook = Arc::new(BarrierEndpoint(tokio::sync::Barrier::new(2)));
        // Delivers through a new inbox, as another process would, and returns the failure, if any.
        // The key is part of the content, so one id with two keys is a collision.
        let deliver = async |id, key| {
            let process = store.webhook_inbox(consumer("a"), webhook.clone(), 3);
            let event = Arc::new(event(id, key, 0));
            match process.attempt(&event, AttemptInfo::first(&event)).await {
                Ok(_) => None,
                Err(FailedAttempt { error: ApplyError::Failed(cause), .. }) => Some(cause.class),
                Err(failure) => panic!("{:?}", failure.error),
            }
        };
        let (one, other) = tokio::join!(deliver("e-1", "a"), deliver("e-1", "b"));
        assert_eq!(one.xor(other), Some(TroubleClass::IdentityCollision), "exactly one fails");

        let duplicates = tokio::join!(deliver("e-2", "a"), deliver("e-2", "a"));
        assert_eq!(duplicates, (None, None));
    });
}

/// After a failed statement, COMMIT silently rolls back.
/// A deferred constraint fails only at COMMIT.
#[test]
fn a_handler_that_ignores_an_error_commits_nothing() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let one = [Arc::new(event("e-1", "k", 1))];
        let ignores: Handler<Tx> = Arc::new(|mut tx, _| {
            Box::pin(async move {
                let _ = tx.execute("SELECT 1 / 0").await;
                Ok(tx)
            })
        });

        let breaks_at_commit: Handler<Tx> = Arc::new(|mut tx, _| {
            Box::pin(async move {
                tx.execute("INSERT INTO effect (event_id) VALUES ('x'), ('x')").await?;
                Ok(tx)
            })
        });

        let misspells: Handler<Tx> = Arc::new(|mut tx, _| {
            Box::pin(async move {
                tx.execute("SELECT FROM efect").await?;
                Ok(tx)
            })
        });

        // A table that the handler lacks must not be blamed on Countersign's schema.
        for handler in [Arc::clone(&ignores), breaks_at_commit, misspells] {
            let refused = subject.inbox_with(handler).apply(&one).await.expect_err("refused");
            assert!(
                matches!(&refused, ApplyError::Failed(failure) if failure.class == TroubleClass::HandlerFailed
                    && !failure.reason.contains("countersign migrate")),
                "{refused:?}"
            );
        }

        let good: Handler<Tx> = Arc::new(|tx, _| Box::pin(async move { Ok(tx) }));
        let good = subject.inbox_with(good);
        let applied = good.apply(&one).await.expect("applied");
        assert_eq!(applied, [Answer::Applied], "the failed attempts left no receipt");

        // Here the next statement is the inbox's own lookup of a duplicate. Its error must count as
        // a handler failure, because a database error would make the batch retry forever.
        let batch = [Arc::new(event("e-2", "k", 2)), Arc::clone(&one[0])];
        let refused = subject.inbox_with(ignores).apply(&batch).await;
        let refused = refused.expect_err("refused");
        assert!(matches!(refused, ApplyError::Failed(_)), "{refused:?}");
    });
}

/// A freeze makes appends fail, so it may have caused the failure of a handler that appends.
/// Also checks that a failure's reason omits the offending value.
#[test]
fn a_handler_failure_during_a_freeze_counts_as_an_outage() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let fails: Handler<Tx> = Arc::new(|mut tx, _| {
            Box::pin(async move {
                tx.execute("SELECT 'hunter2'::integer").await?;
                Ok(tx)
            })
        });
        let inbox = subject.inbox_with(fails);
        let one = [Arc::new(event("e-1", "k", 1))];
        let reason = inbox.apply(&one).await.expect_err("refused").to_string();
        assert!(reason.contains("22P02") && !reason.contains("hunter2"), "{reason}");

        let operator = test_db.store(Login::Operator);
        let frozen = crate::gate::freeze(&operator, Duration::from_secs(5)).await;
        assert_eq!(frozen, Ok(()));

        let error = inbox.apply(&one).await.expect_err("refused");
        assert!(matches!(error, ApplyError::Store(StoreError::Unavailable(_))), "{error:?}");
    });
}

/// An uncaught panic would end the task and silently stall its partition.
#[test]
fn a_handler_that_panics_has_failed() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let inbox = subject.inbox_with(Arc::new(|_, event| panic!("{} is bad", event.event_id)));
        let failed = inbox.apply(&[Arc::new(event("bad", "k", 1))]).await;
        assert!(
            matches!(&failed, Err(ApplyError::Failed(failure)) if failure.class == TroubleClass::HandlerFailed),
            "{failed:?}"
        );
        assert!(subject.effects().await.is_empty());
    });
}

/// A batch stops starting handlers after a quarter of the handler timeout. That moment comes during
/// the second of these 4-second calls, so the third event is left to the next batch.
#[test]
fn slow_handlers_shorten_the_batch() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let inbox = subject.inbox_with(Arc::new(|mut tx, _| {
            Box::pin(async {
                tx.execute("SELECT pg_sleep(4)").await?;
                Ok(tx)
            })
        }));
        let inbox = inbox.with_drain_timeout(Duration::from_mins(1));
        let events = [1, 2, 3].map(|number| Arc::new(event(&format!("e-{number}"), "k", number)));
        let outcomes = inbox.apply(&events).await.expect("a database response");
        assert_eq!(outcomes, [Answer::Applied; 2]);

        let outcomes = inbox.apply(&events[1..]).await.expect("a database response");
        assert_eq!(outcomes, [Answer::Duplicate, Answer::Applied]);
    });
}

/// A handler that sleeps outside the database. The event id is the time in milliseconds.
#[expect(clippy::disallowed_methods, reason = "the handler is slow on purpose")]
fn sleeper() -> Handler<Tx> {
    Arc::new(|tx, event| {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(event.event_id.as_str().parse()?)).await;
            Ok(tx)
        })
    })
}

#[test]
fn each_handler_gets_its_whole_timeout() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let inbox = subject.inbox_with(sleeper());
        let inbox = inbox.with_handler_timeout(Duration::from_secs(3));

        // Together they take longer than the limit.
        // A slow machine may end the batch after the first.
        let events = [("300", 1), ("2990", 2)].map(|(id, offset)| Arc::new(event(id, "k", offset)));
        let mut outcomes = Vec::new();
        while outcomes.len() < events.len() {
            outcomes.extend(inbox.apply(&events[outcomes.len()..]).await.expect("applied"));
        }
        assert_eq!(outcomes, [Answer::Applied; 2]);

        let slow = inbox.apply(&[Arc::new(event("60000", "k", 3))]).await;
        assert!(
            matches!(&slow, Err(ApplyError::Failed(failure)) if failure.reason == "the handler timed out after 3s"),
            "{slow:?}"
        );

        // The server's own timeouts must not undercut the default handler timeout of 30 seconds.
        let checks_limits = subject.inbox_with(Arc::new(|mut tx, _| {
            Box::pin(async {
                let limits = "SELECT current_setting('statement_timeout')::interval \
                              BETWEEN '30s' AND '4min' \
                              AND current_setting('idle_in_transaction_session_timeout')::interval > '30s'";
                let are_enough: bool = sqlx::query_scalar(limits).fetch_one(&mut *tx).await?;
                are_enough.then_some(tx).ok_or_else(|| "the server would end a handler early".into())
            })
        }));
        let applied = checks_limits.apply(&[Arc::new(event("e-1", "k", 4))]).await;
        assert_eq!(applied.expect("applied"), [Answer::Applied]);
    });
}

#[test]
fn a_cleanup_after_a_serializable_snapshot_repeats_no_effect() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let serializable = [("default_transaction_isolation", "serializable")];
        let pool =
            sqlx::PgPool::connect_lazy_with(test_db.options(Login::Consumer).options(serializable));

        let handler: Handler<Tx> = Arc::new(|mut tx, _| {
            Box::pin(async move {
                tx.execute("INSERT INTO effect (event_id) VALUES ('a ' || random())").await?;
                Ok(tx)
            })
        });
        let inbox = PostgresStore::beside(&pool, 2, true).inbox(consumer("a"), handler, 1, 100);
        let events = [Arc::new(event("e-1", "k", 1))];
        inbox.apply(&events).await.expect("applied");

        // The lock stops the batch between its snapshot and its insert.
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute("BEGIN; LOCK countersign.inbox_hold").await.expect("locked");

        let clean_up = async {
            test_db.await_lock_wait().await;
            let cleanup = "DELETE FROM countersign.inbox_consumption; COMMIT";
            owner.execute(cleanup).await.expect("deleted");
        };
        let (outcomes, ()) = tokio::join!(inbox.apply(&events), clean_up);
        assert_eq!(outcomes.expect("answered"), [Answer::Duplicate]);
        assert_eq!(subject.effects().await.len(), 1);
    });
}

/// The handler of `x` sends ROLLBACK as SQL, which undoes `a` and leaves the connection in
/// autocommit mode. That shows only when `d` opens a savepoint, after its effect has committed. So
/// `x` and `d` are held (`Stored`) instead of retried, while `a` is applied again, and `e` follows.
#[test]
fn holds_the_events_that_ran_before_a_savepoint_revealed_autocommit() {
    crate::test_db::run(async |test_db| {
        let subject = Subject::new(test_db).await;
        let inbox = subject.inbox_with(Arc::new(|mut tx, event| {
            Box::pin(async move {
                let insert = sqlx::query("INSERT INTO effect (event_id) VALUES ('a ' || $1)");
                insert.bind(event.event_id.as_str()).execute(&mut *tx).await?;
                match event.event_id.as_str() {
                    "x" => tx.execute("ROLLBACK").await.map(|_| ())?,
                    _ => sqlx::Acquire::begin(&mut tx).await?.commit().await?,
                }
                Ok(tx)
            })
        }));

        let ids = ["a", "x", "d", "e"];
        let events =
            Vec::from_iter(ids.iter().zip(0..).map(|(id, at)| Arc::new(event(id, id, at))));

        let mut outcomes = Vec::new();
        while outcomes.len() < events.len() {
            outcomes.extend(inbox.apply(&events[outcomes.len()..]).await.expect("answered"));
        }
        assert_eq!(outcomes, [Answer::Applied, Answer::Stored, Answer::Stored, Answer::Applied]);
        assert_eq!(subject.effects().await, ["d", "a", "e"]);
    });
}
