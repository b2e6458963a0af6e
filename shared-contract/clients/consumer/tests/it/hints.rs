//! A consumer on a database that is not set up names the same command or role as the other
//! libraries' hints.
//!
//! Each `setup` vector of `golden/hints.json` has the statements that break the database
//! (`prepare`), the resulting `sqlstate`, and the other libraries' hint for a consumer (`receive`).

use crate::fixture::{ConsumerFixture, OrderPlaced, eventually};
use countersign_consumer::{Consumer, Received};
use serde_json::Value;
use sqlx::postgres::PgPool;
use sqlx::{AssertSqlSafe, Executor as _};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explains_a_database_that_is_not_set_up() {
    let golden: Value =
        serde_json::from_str(include_str!("../../../../golden/hints.json")).unwrap();

    for vector in golden["setup"].as_array().unwrap() {
        let fixture = ConsumerFixture::new().await;
        let mut options = (*fixture.pool.connect_options()).clone();
        for statement in vector["prepare"].as_array().unwrap() {
            // The consumer opens its own connections, which no transaction's setting reaches.
            let statement = statement.as_str().unwrap();
            match statement.strip_prefix("SET LOCAL ROLE ") {
                Some(role) => options = options.options([("role", role)]),
                None => drop(fixture.pool.execute(AssertSqlSafe(statement)).await.unwrap()),
            }
        }

        let remedy = match vector["sqlstate"].as_str() {
            // insufficient_privilege
            Some("42501") => "GRANT countersign_consumer",
            _ => "run `countersign migrate`",
        };
        assert!(vector["receive"].as_str().unwrap().contains(remedy));

        let consumer = Consumer::new("notes", &PgPool::connect_lazy_with(options))
            .handle(async |_, _: Received<OrderPlaced>| Ok(()))
            .subscribe(fixture.configuration())
            .unwrap();
        let status = consumer.status();
        let reported = eventually(remedy, async || {
            status.stall_reasons().iter().any(|reason| reason.contains(remedy)).then_some(())
        });
        if let Err(error) = consumer.run(reported).await {
            // `main` and `expect` print this form.
            assert!(format!("{error:?}").contains(remedy), "{error:?}");
        }
    }
}
