//! A server of its own that is killed: what was prepared before the crash still counts after it, and what was read does not.

use crate::connection::server::Server;
use crate::gate::freeze;
use crate::relay::Worker;
use crate::test_db::fill;
use application_core::operator::ports::Refusal;
use application_core::relay::ports::{LaneWrite, WriteOutcome};
use outbound_persistence_postgres::PostgresStore;
use sqlx::{ConnectOptions as _, Executor as _};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_append_outlives_a_crash() {
    const SHORT: Duration = Duration::from_millis(100);
    let mut server = Server::start("crash").await;
    let store = PostgresStore::new(server.options(), 4);
    fill(&store).await;
    let mut session = server.options().connect().await.expect("a session");
    for step in [
        "BEGIN",
        "SELECT countersign.append('shop.order.placed', 'a', '{}')",
        "PREPARE TRANSACTION 'first'",
        "SELECT countersign.append('shop.order.placed', 'a', '{}')",
    ] {
        session
            .execute(step)
            .await
            .unwrap_or_else(|error| panic!("{step}: {error}"));
    }
    let store = PostgresStore::new(server.options(), 4);
    assert_eq!(freeze(&store, true, SHORT).await, Err(Refusal::Busy));
    server.crash().await;

    let store = PostgresStore::new(server.options(), 4);
    let frozen = freeze(&store, true, SHORT).await;
    assert_eq!(frozen, Err(Refusal::Busy), "it has appended");
    let mut worker = Worker::new(store.clone());
    assert_eq!(worker.turn().await.concat(), [2]);
    let mut session = server.options().connect().await.expect("a session");
    session
        .execute("COMMIT PREPARED 'first'")
        .await
        .expect("committed");
    assert_eq!(
        worker.turn().await.concat(),
        [1],
        "older, later, and still there"
    );
    assert_eq!(freeze(&store, true, Duration::from_secs(20)).await, Ok(()));
}

/// A standby that took over may lack the trouble or the act that a reading met, with the same events and the same count of
/// acts. Events were then parked behind nothing, or sent past one that is held (L8).
#[tokio::test(flavor = "multi_thread")]
async fn nothing_follows_from_what_another_server_said() {
    let mut server = Server::start("another").await;
    fill(&PostgresStore::new(server.options(), 4)).await;
    let mut worker = Worker::new(PostgresStore::new(server.options(), 4));
    let mut session = server.options().connect().await.expect("a session");
    let append = "SELECT countersign.append('shop.order.placed', 'a', '{}')";
    session.execute(append).await.expect("appended");
    let lanes = worker.lanes().await;
    let read = worker.read(&lanes).await.expect("an answer").remove(0);
    server.crash().await;

    worker.store = PostgresStore::new(server.options(), 4);
    assert_eq!(worker.lanes().await, lanes);
    let [open, _] = worker.window(&read);
    let park = LaneWrite::Park {
        lane: read.lane,
        revision: read.revision,
        positions: vec![1],
    };
    let written = worker.write(&[open, park]).await.expect("an answer");
    assert_eq!(written, [WriteOutcome::Stale; 2]);
    assert_eq!(worker.turn().await, [[1]]);
}
