//! After a failed append, neither the event nor the business row can be committed.

use crate::database::{self, TestDatabase};
use crate::golden;
use countersign::{Contract, Error, Event, Outbox};
use serde::Serialize;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection as _, Executor as _, SqliteConnection, SqlitePool};
use std::time::Duration;

#[derive(Serialize)]
struct OrderPlaced {
    total: f64,
}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new(
            "shop.order.placed",
            2,
            include_str!(
                "../../../../../shared-contract/messaging/contracts/shop.order.placed.v2.schema.json"
            ),
        );
        &CONTRACT
    }
}

const VALID: OrderPlaced = OrderPlaced { total: 42.5 };
/// NaN is serialized as null, which violates the schema, so the append fails before it reaches the
/// database.
const INVALID: OrderPlaced = OrderPlaced { total: f64::NAN };

fn run<F: Future<Output = ()>>(test: impl FnOnce(TestDatabase) -> F) {
    database::run(&golden::contracts(), async |database| {
        database
            .business
            .execute("CREATE TABLE orders (id TEXT PRIMARY KEY)")
            .await
            .expect("a business table");
        test(database).await;
    });
}

async fn insert(connection: &mut SqliteConnection, id: &str) {
    let insert = sqlx::query("INSERT INTO orders VALUES ($1)").bind(id);
    insert.execute(connection).await.expect("inserted");
}

/// The ids of the committed business rows, and the number of events.
async fn committed_rows(pool: &SqlitePool) -> (Vec<String>, u32) {
    let orders = sqlx::query_scalar("SELECT id FROM orders ORDER BY id").fetch_all(pool);
    let events = sqlx::query_scalar("SELECT count(*) FROM outbox_event").fetch_one(pool);
    (orders.await.expect("orders"), events.await.expect("events"))
}

#[test]
fn ignoring_a_failed_append_aborts_the_commit() {
    run(async |database| {
        let (outbox, pool) = (Outbox::new(), &database.business);
        let mut tx = pool.begin().await.expect("begun");
        insert(&mut tx, "kept").await;
        let id = outbox.append(&mut tx, "kept", 1, &VALID).await.expect("appended");
        tx.commit().await.expect("committed");
        let committed_before = (vec!["kept".to_owned()], 1);

        // An invalid payload, a blank aggregate id, and an event id that is already stored.
        for (outbox, aggregate, event) in [
            (outbox.clone(), "a", &INVALID),
            (outbox.clone(), " ", &VALID),
            (outbox.event_id(id), "a", &VALID),
        ] {
            let mut tx = pool.begin().await.expect("begun");
            insert(&mut tx, "lost").await;
            outbox.append(&mut tx, aggregate, 1, event).await.expect_err("refused");
            insert(&mut tx, "lost too").await;
            assert!(tx.commit().await.is_err());
            assert_eq!(committed_rows(pool).await, committed_before);
        }
    });
}

/// A caller's timeout can cancel an append halfway.
#[test]
fn cancelled_append_never_commits_a_row_without_its_event() {
    run(async |database| {
        let (outbox, pool) = (Outbox::new(), &database.business);
        let mut appended = 0;
        // Each round drops the append's future after one more poll than the round before.
        for steps in 1..20 {
            let mut tx = pool.begin().await.expect("begun");
            let order = format!("order-{steps}");
            insert(&mut tx, &order).await;

            {
                let mut append = std::pin::pin!(outbox.append(&mut tx, &*order, 1, &VALID));
                for _ in 0..steps {
                    if futures_util::poll!(append.as_mut()).is_ready() {
                        break;
                    }
                    // Let the current step finish.
                    committed_rows(pool).await;
                }
            }

            if tx.commit().await.is_ok() {
                appended += 1;
            }
            let (orders, events) = committed_rows(pool).await;
            assert_eq!((orders.len(), events as usize), (appended, appended));
        }

        // Both outcomes must have occurred: a cancelled append, and a completed one.
        assert!((1..19).contains(&appended), "{appended} of 19 were not dropped");
    });
}

#[test]
fn savepoint_rollback_undoes_a_failed_append_with_its_row() {
    run(async |database| {
        let (outbox, pool) = (Outbox::new(), &database.business);
        let mut tx = pool.begin().await.expect("begun");
        insert(&mut tx, "before").await;

        let mut inner = tx.begin().await.expect("a savepoint");
        insert(&mut inner, "inside").await;
        outbox.append(&mut inner, "inside", 1, &INVALID).await.expect_err("refused");
        inner.rollback().await.expect("rolled back to the savepoint");
        outbox.append(&mut tx, "before", 1, &VALID).await.expect("appended");
        tx.commit().await.expect("nothing refused is left in it");
        let committed_before = (vec!["before".to_owned()], 1);
        assert_eq!(committed_rows(pool).await, committed_before);

        // If the savepoint is released instead, the failed append still prevents the commit.
        let mut tx = pool.begin().await.expect("begun");
        let mut inner = tx.begin().await.expect("a savepoint");
        insert(&mut inner, "released").await;
        outbox.append(&mut inner, "released", 1, &INVALID).await.expect_err("refused");
        inner.commit().await.expect("SQLite checks deferred constraints only at commit");
        assert!(tx.commit().await.is_err());
        assert_eq!(committed_rows(pool).await, committed_before);
    });
}

#[test]
fn append_waits_for_the_write_lock() {
    run(async |database| {
        let options = SqliteConnectOptions::clone(&database.business.connect_options());
        let mut without_busy_timeout =
            SqliteConnection::connect_with(&options.busy_timeout(Duration::ZERO))
                .await
                .expect("connected");
        let mut tx = without_busy_timeout.begin().await.expect("begun");
        let mut other = database.business.begin().await.expect("begun");
        insert(&mut other, "other").await;

        let append = Outbox::new();
        let append = append.append(&mut tx, "a", 1, &VALID);
        let release = async {
            // Long enough for the append to reach the lock.
            for _ in 0..100 {
                committed_rows(&database.business).await;
            }
            other.commit().await.expect("committed");
        };
        let (appended, ()) = futures_util::future::join(append, release).await;
        appended.expect("appended");

        insert(&mut tx, "mine").await;
        tx.commit().await.expect("committed");
        let both = ["mine", "other"].map(str::to_owned).to_vec();
        assert_eq!(committed_rows(&database.business).await, (both, 1));
    });
}

/// A failed append prevents the commit by violating a deferred foreign key, so those must be on.
#[test]
fn append_fails_without_foreign_keys() {
    run(async |database| {
        let options = SqliteConnectOptions::clone(&database.business.connect_options());
        let mut connection =
            SqliteConnection::connect_with(&options.foreign_keys(false)).await.expect("connected");
        let mut tx = connection.begin().await.expect("begun");
        let refused = Outbox::new().append(&mut tx, "a", 1, &VALID).await;
        assert!(
            matches!(&refused, Err(Error::Refused(found)) if found.to_string().contains("foreign keys")),
            "{refused:?}"
        );
    });
}
