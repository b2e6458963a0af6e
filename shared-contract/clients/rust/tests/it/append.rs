//! An event is appended in the caller's own transaction, so it commits together with the business
//! row or not at all.
//!
//! `append` takes the transaction, the aggregate's id, the aggregate's version and the event.
//! `with_outbox` runs a test on a new database that has the outbox and a table `orders`.

use crate::database::with_outbox;
use countersign::{AppendError, Appender, Error, Event, Outbox};
use serde::Serialize;
use sqlx::{Connection, Executor as _, PgConnection, PgPool, Postgres, Transaction};
use testkit::cancellation::at_each_message;

#[derive(Serialize, Event)]
#[event("shop.order.placed", version = 2, to = "shop-events", aggregate = "order")]
struct OrderPlaced {
    customer: Option<String>,
    total: f64,
}

const GOOD: OrderPlaced = OrderPlaced { customer: None, total: 42.5 };
/// Serializes to null, which the schema rejects.
const BAD: OrderPlaced = OrderPlaced { customer: None, total: f64::NAN };

async fn insert_order(connection: &mut PgConnection, id: &str) {
    let query = sqlx::query("INSERT INTO orders VALUES ($1)").bind(id);
    query.execute(connection).await.expect("inserted");
}

/// The ids of the committed orders, and the number of committed events.
async fn orders_and_events(pool: &PgPool) -> (Vec<String>, i64) {
    let orders = sqlx::query_scalar("SELECT id FROM orders ORDER BY id").fetch_all(pool);
    let events =
        sqlx::query_scalar("SELECT count(*) FROM countersign.outbox_event").fetch_one(pool);
    (orders.await.expect("orders"), events.await.expect("events"))
}

#[test]
fn a_batch_is_stored_as_single_appends_are() {
    with_outbox("batch", |pool| async move {
        let stored = "SELECT (to_jsonb(e) - 'position' - 'created_at')::text FROM countersign.outbox_event e ORDER BY position";
        // The time has nanoseconds and an aggregate id needs escaping, because the two paths encode
        // their arguments differently. The event ids descend, to show that the order is kept.
        let instant = std::time::UNIX_EPOCH + std::time::Duration::from_nanos(1_999_999_999);
        let outbox = Outbox::new().occurred_at(instant).tenant_id("acme");
        let (first, second) = (outbox.event_id("e-2").index(3), outbox.event_id("e-1"));

        // Append the two events singly, and keep their rows for comparison.
        let mut tx = pool.begin().await.expect("begun");
        first.append(&mut tx, "a\"é", 2, &GOOD).await.expect("appended");
        second.append(&mut tx, "b", 1, &GOOD).await.expect("appended");
        let singles = sqlx::query_scalar::<_, String>(stored).fetch_all(&mut *tx);
        let singles = singles.await.expect("read");
        tx.rollback().await.expect("rolled back");

        let mut tx = pool.begin().await.expect("begun");
        let none = outbox.append_many(&mut tx, &[]).await;
        assert!(none.expect("appended").is_empty());

        // The same two events as a batch must give the same rows.
        let events = [first.event("a\"é", 2, &GOOD), second.event("b", 1, &GOOD)];
        let ids = outbox.append_many(&mut tx, &events).await;
        assert_eq!(ids.expect("appended"), ["e-2", "e-1"]);

        let batch = sqlx::query_scalar::<_, String>(stored).fetch_all(&mut *tx);
        assert_eq!(batch.await.expect("read"), singles);
    });
}

#[test]
fn a_rejected_batch_names_the_event_and_commits_nothing() {
    with_outbox("rejected_batch", |pool| async move {
        let outbox = Outbox::new();
        // The client rejects the payload, and the database rejects the id's leading space.
        for (id, payload, field) in [("b", &BAD, "total"), (" b", &GOOD, "aggregate_id")] {
            let mut tx = pool.begin().await.expect("begun");
            insert_order(&mut tx, "a").await;
            let events = [outbox.event("a", 1, &GOOD), outbox.event(id, 1, payload)];
            let Err(Error::Refused(findings)) = outbox.append_many(&mut tx, &events).await else {
                panic!("{id} is not rejected");
            };
            assert_eq!(findings.0[0], "the event at index 1 was rejected");
            assert!(findings.0[1].contains(field), "{findings}");
            tx.commit().await.expect("answered with a rollback");
            assert_eq!(orders_and_events(&pool).await, (vec![], 0));
        }
    });
}

#[test]
fn the_port_appends_in_the_transaction_and_its_errors_abort_it() {
    with_outbox("port", |pool| async move {
        let place = async |id: &str, sequence, event: &OrderPlaced| {
            let mut tx = pool.begin().await.expect("begun");
            let outbox = Outbox::new().event_id(id);
            let mut port = outbox.appender(&mut tx);
            insert_order(port.writer(), id).await;
            let appended = port.append("order-1", Some(sequence), event).await;
            tx.commit().await.expect("answered, with a rollback after an error");
            appended
        };
        assert_eq!(place("a", 1, &GOOD).await.expect("appended"), "a");

        let invalid = place("b", 2, &BAD).await;
        assert!(matches!(invalid, Err(AppendError::Refused { hint: Some(_), .. })), "{invalid:?}");
        let repeated = place("c", 1, &GOOD).await;
        assert!(matches!(repeated, Err(AppendError::Exists(_))), "{repeated:?}");

        // A command session recognizes a freeze by the error's source, and retries.
        pool.execute("UPDATE countersign.outbox_gate SET admission = 'FROZEN'").await.expect("set");
        let frozen = place("d", 2, &GOOD).await.expect_err("frozen");
        assert!(matches!(frozen, AppendError::Frozen(_)) && Error::is_frozen(&frozen), "{frozen}");

        assert_eq!(orders_and_events(&pool).await, (vec!["a".to_owned()], 1));
    });
}

#[test]
fn a_row_and_its_event_commit_together() {
    with_outbox("together", |pool| async move {
        let outbox = Outbox::new();
        let mut tx = pool.begin().await.expect("begun");
        insert_order(&mut tx, "a").await;
        outbox.append(&mut tx, "a", 1, &GOOD).await.expect("appended");
        tx.rollback().await.expect("rolled back");
        assert_eq!(orders_and_events(&pool).await, (vec![], 0));

        let mut tx = pool.begin().await.expect("begun");
        // A service needs only the privilege to call the function.
        let role = sqlx::query("SET LOCAL ROLE countersign_business").execute(&mut *tx);
        role.await.expect("a role");
        insert_order(&mut tx, "a").await;
        let id = outbox.append(&mut tx, "a", 1, &GOOD).await.expect("appended");

        // A second event of the same change.
        let caused = outbox.index(1).causation_id(&id);
        caused.append(&mut tx, "a", 1_u64, &GOOD).await.expect("appended");
        assert_eq!(orders_and_events(&pool).await, (vec![], 0));

        tx.commit().await.expect("committed");
        assert_eq!(orders_and_events(&pool).await, (vec!["a".to_owned()], 2));
        assert_eq!(uuid::Uuid::parse_str(&id).expect("a UUID").get_version_num(), 7);

        // Pooled and standalone connections can append too.
        let mut pooled = pool.acquire().await.expect("a connection");
        pooled.execute("BEGIN").await.expect("begun");
        outbox.append(&mut pooled, "b", None, &GOOD).await.expect("appended");
        pooled.execute("COMMIT").await.expect("committed");

        let mut own = PgConnection::connect_with(&pool.connect_options()).await.expect("connected");
        own.execute("BEGIN").await.expect("begun");
        outbox.append(&mut own, 7, None, &GOOD).await.expect("appended");
        own.execute("COMMIT").await.expect("committed");
        own.close().await.expect("closed");
        let (_, events) = orders_and_events(&pool).await;
        assert_eq!(events, 4);
    });
}

#[test]
fn ignoring_a_rejected_append_commits_nothing() {
    with_outbox("ignored", |pool| async move {
        let outbox = Outbox::new();
        // The client rejects this one before it reaches the database.
        let mut tx = pool.begin().await.expect("begun");
        insert_order(&mut tx, "a").await;

        let refused = outbox.append(&mut tx, "a", 1, &BAD).await.expect_err("refused");
        assert_eq!(
            refused.to_string(),
            "the event is refused: /total: value is not of type \"number\""
        );

        let _ignored = tx.commit().await;
        assert_eq!(orders_and_events(&pool).await, (vec![], 0));

        // The database rejects this one, and lists all three invalid fields without their values:
        // a reserved tenant, an aggregate id with a leading space, and a negative version.
        let mut tx = pool.begin().await.expect("begun");
        insert_order(&mut tx, "a").await;

        let refused = outbox.tenant_id("system").append(&mut tx, " hunter2", -1, &GOOD).await;
        let Err(Error::Refused(findings)) = refused else {
            panic!("{refused:?}");
        };
        assert_eq!(findings.0.len(), 3, "{findings:?}");
        assert!(!findings.to_string().contains("hunter2"));

        let _ignored = tx.commit().await;
        assert_eq!(orders_and_events(&pool).await, (vec![], 0));
    });
}

#[test]
fn a_rejected_append_rolls_back_its_savepoint() {
    with_outbox("savepoints", |pool| async move {
        let outbox = Outbox::new();
        let mut tx = pool.begin().await.expect("begun");
        insert_order(&mut tx, "before").await;
        outbox.append(&mut tx, "before", 1, &GOOD).await.expect("appended");
        let mut inner: Transaction<'_, Postgres> = tx.begin().await.expect("a savepoint");
        insert_order(&mut inner, "inside").await;
        assert!(outbox.append(&mut inner, "inside", 1, &BAD).await.is_err());
        assert!(inner.commit().await.is_err(), "a savepoint after a refusal cannot be released");

        insert_order(&mut tx, "after").await;
        outbox.append(&mut tx, "after", 1, &GOOD).await.expect("appended");
        tx.commit().await.expect("committed");
        assert_eq!(
            orders_and_events(&pool).await,
            (vec!["after".to_owned(), "before".to_owned()], 2)
        );

        // An earlier, released savepoint does not protect the transaction from a later rejection.
        let mut tx = pool.begin().await.expect("begun");
        let mut inner = tx.begin().await.expect("a savepoint");
        insert_order(&mut inner, "released").await;
        inner.commit().await.expect("released");
        assert!(outbox.append(&mut tx, "released", 1, &BAD).await.is_err());

        let _ignored = tx.commit().await;
        let (orders, _) = orders_and_events(&pool).await;
        assert_eq!(orders.len(), 2, "only `before` and `after` are committed");
    });
}

#[test]
fn a_lock_timeout_names_its_cause() {
    with_outbox("lock", |pool| async move {
        let outbox = Outbox::new();
        // An append locks its aggregate until the transaction ends.
        let mut holder = pool.begin().await.expect("begun");
        outbox.append(&mut holder, "a", 1, &GOOD).await.expect("appended");

        let mut waiter = pool.begin().await.expect("begun");
        sqlx::query("SET LOCAL lock_timeout = '50ms'").execute(&mut *waiter).await.expect("set");
        let result = outbox.append(&mut waiter, "a", 2, &GOOD).await;

        let Err(Error::Database(sqlx::Error::Database(error))) = result else {
            panic!("{result:?}");
        };
        // lock_not_available
        assert_eq!(error.code().as_deref(), Some("55P03"));
        assert!(error.message().contains("has appended an event for this aggregate"), "{error}");
    });
}

#[test]
fn a_freeze_and_a_duplicate_have_different_errors() {
    with_outbox("errors", |pool| async move {
        let outbox = Outbox::new();
        let begin = async || pool.begin().await.expect("begun");
        let mut tx = begin().await;
        let id = outbox.append(&mut tx, "a", 1, &GOOD).await.expect("appended");
        tx.commit().await.expect("committed");

        let same_id = outbox.event_id(id).append(&mut begin().await, "a", 2, &GOOD).await;
        assert!(matches!(same_id, Err(Error::Exists(_))), "{same_id:?}");

        let same_version = outbox.append(&mut begin().await, "a", 1, &GOOD).await;
        assert!(matches!(same_version, Err(Error::Exists(_))), "{same_version:?}");

        // An operator's freeze makes every append fail.
        let freeze =
            sqlx::query("UPDATE countersign.outbox_gate SET admission = 'FROZEN'").execute(&pool);
        freeze.await.expect("frozen");
        let frozen = outbox.append(&mut begin().await, "a", 2, &GOOD).await;
        assert!(matches!(frozen, Err(Error::Frozen)), "{frozen:?}");
    });
}

#[test]
fn a_cancelled_append_leaves_the_pool_clean() {
    with_outbox("interrupted", |owner| async move {
        // `at_each_message` runs the transaction repeatedly, and cancels it at a later protocol
        // message each time. It asserts that the pool stays usable, and returns the number of
        // cancellations.
        let cancelled = at_each_message(&owner.connect_options(), async |pool, attempt| {
            let id = format!("order-{attempt}");
            let mut tx = pool.begin().await.expect("begun");
            insert_order(&mut tx, &id).await;
            Outbox::new().append(&mut tx, &id, 1, &GOOD).await.expect("appended");
            tx.commit().await.expect("committed");
        })
        .await;
        // Guards against a helper that cancels nothing.
        assert!(cancelled >= 12, "{cancelled}");

        let (orders, events) = orders_and_events(&owner).await;
        assert_eq!(i64::try_from(orders.len()), Ok(events));
    });
}
