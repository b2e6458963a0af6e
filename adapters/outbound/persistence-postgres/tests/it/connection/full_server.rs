//! When the server has no free connection slot (SQLSTATE 53300), concurrent callers must share the
//! connections that are already open. That holds for both pools: the store's own, which `store_id`
//! uses, and that of a consumer's inbox, on which `apply` runs the handler for one event id.

use super::{apply, inbox};
use crate::test_db::{Login, run};
use outbound_persistence_postgres::PostgresStore;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Executor as _};
use tokio::task::JoinSet;

#[test]
fn callers_share_the_open_connections_if_no_other_can_be_opened() {
    run(async |test_db| {
        let store = PostgresStore::new(test_db.options(Login::Relay), 8);
        let inbox =
            std::sync::Arc::new(inbox(&PostgresStore::new(test_db.options(Login::Consumer), 8)));

        // Each pool opens one connection, and the server then refuses any more.
        store.store_id().await.expect("the first connection");
        apply(&inbox, "first").await.expect("the first connection");
        let mut owner = test_db.options(Login::Owner).connect().await.expect("a session");
        let limit = format!("ALTER DATABASE {} CONNECTION LIMIT 0", store.database());
        owner.execute(AssertSqlSafe(limit)).await.expect("limited");

        let mut callers = JoinSet::new();
        for number in 0..5 {
            let (store, inbox) = (store.clone(), inbox.clone());
            callers.spawn(async move { drop(store.store_id().await.expect("a transaction")) });
            callers.spawn(async move {
                apply(&inbox, &format!("e-{number}")).await.expect("a handler");
            });
        }
        callers.join_all().await;
    });
}
