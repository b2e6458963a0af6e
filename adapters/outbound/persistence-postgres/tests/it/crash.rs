//! A PostgreSQL crash: prepared transactions survive it, and earlier fetches become stale.
//!
//! A *freeze* stops appends, and is refused as `Busy` while one is uncommitted. `deliver_once`
//! sends one batch from each lane, and returns the positions by lane.

use crate::connection::server::Server;
use crate::gate::freeze;
use crate::relay::Worker;
use crate::test_db::migrate_and_publish;
use application_core::operator::ports::Refusal;
use application_core::relay::ports::{LaneWrite, WriteOutcome};
use outbound_persistence_postgres::PostgresStore;
use sqlx::{ConnectOptions as _, Executor as _};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_append_outlives_a_crash() {
    const SHORT_WAIT: Duration = Duration::from_millis(100);
    let mut server = Server::start("crash").await;
    let store = PostgresStore::new(server.options(), 4);
    migrate_and_publish(&store).await;

    let mut session = server.options().connect().await.expect("a session");
    for step in [
        // The second append shares the first one's lane, and must not wait for it.
        "SELECT countersign.set_aggregate_lock('shop.order.placed', 1, false)",
        "BEGIN",
        "SELECT countersign.append('shop.order.placed', 'a', '{}')",
        "PREPARE TRANSACTION 'first'",
        "SELECT countersign.append('shop.order.placed', 'a', '{}')",
    ] {
        session.execute(step).await.unwrap_or_else(|error| panic!("{step}: {error}"));
    }

    let store = PostgresStore::new(server.options(), 4);
    assert_eq!(freeze(&store, SHORT_WAIT).await, Err(Refusal::Busy));
    server.crash().await;

    let store = PostgresStore::new(server.options(), 4);
    let frozen = freeze(&store, SHORT_WAIT).await;
    assert_eq!(frozen, Err(Refusal::Busy), "the prepared append still blocks a freeze");

    // Only the committed append is delivered, until the prepared one commits too.
    let mut worker = Worker::new(store.clone());
    assert_eq!(worker.deliver_once().await.concat(), [2]);
    let mut session = server.options().connect().await.expect("a session");
    session.execute("COMMIT PREPARED 'first'").await.expect("committed");
    assert_eq!(
        worker.deliver_once().await.concat(),
        [1],
        "the earlier position is delivered after its late commit"
    );
    assert_eq!(freeze(&store, Duration::from_secs(20)).await, Ok(()));
}

/// A promoted standby can have the same events and lane revision, yet lack a failure or operator
/// action that a fetch saw. Using that fetch could park events behind nothing, or send them past a
/// held event.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_from_before_a_server_restart_is_stale() {
    let mut server = Server::start("another").await;
    migrate_and_publish(&PostgresStore::new(server.options(), 4)).await;
    let mut worker = Worker::new(PostgresStore::new(server.options(), 4));
    let mut session = server.options().connect().await.expect("a session");
    let append = "SELECT countersign.append('shop.order.placed', 'a', '{}')";
    session.execute(append).await.expect("appended");

    let lanes = worker.lanes().await;
    let read = worker.read(&lanes).await.expect("a database response").remove(0);
    server.crash().await;

    // The worker keeps its lanes, but may neither start to send (`open`) the event that it fetched
    // before, nor set it aside (`park`). A new fetch delivers it.
    worker.store = PostgresStore::new(server.options(), 4);
    assert_eq!(worker.lanes().await, lanes);
    let [open, _] = worker.batch_writes(&read);
    let park = LaneWrite::Park { lane: read.lane, revision: read.revision, positions: vec![1] };
    let written = worker.write(&[open, park]).await.expect("a database response");
    assert_eq!(written, [WriteOutcome::Stale; 2]);
    assert_eq!(worker.deliver_once().await, [[1]]);
}
