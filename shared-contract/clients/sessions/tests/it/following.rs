//! The session client applies each update once despite kills, lost responses and gaps, and stops if
//! the history has changed. The host is the service that runs the commands, and its `source` is its
//! identity. Each command here yields three updates: its admission, an application update and its
//! outcome. `Shop` is that service, and `order(cents, "")` is an input without a simulated fault.

use crate::client::order;
use crate::database::{DEADLINE, SessionDatabase, service_pool};
use crate::recovery::Process;
use crate::shop::{PROFILE, Shop, TOKEN, authenticator};
use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use countersign_sessions::Server;
use countersign_sessions::client::{
    Change, Client, ClientError, Cursor, Profile, Session, Status, Violation,
};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use tokio::time::timeout;

/// Turns a test into the host or the client.
/// Its value is `ROLE DATABASE HOST_ADDRESS SOURCE`.
const ROLE: &str = "COUNTERSIGN_TEST_SESSION_ROLE";
const COMMANDS: i64 = 12;
const UPDATES_PER_COMMAND: i64 = 3;

pub(crate) fn profile() -> Profile {
    Profile::new("orders", PROFILE, "1").update("order.added")
}

pub(crate) fn client(address: SocketAddr, source: &str) -> Client {
    Client::new(&format!("http://{address}"), source, || TOKEN.to_owned()).unwrap()
}

/// Reads the session's updates from its start through `sequence`, and returns the last cursor.
async fn read_to(session: &mut Session, sequence: u64) -> Cursor {
    let mut cursor = session.start();
    for expected in 1..=sequence {
        cursor = session.next(&cursor).await.unwrap().cursor;
        assert_eq!(cursor.sequence(), expected);
    }
    cursor
}

/// Expects the client to refuse the update after `cursor`, and returns the reason.
async fn violation(session: &mut Session, cursor: &Cursor) -> Violation {
    match timeout(DEADLINE, session.next(cursor)).await.unwrap() {
        Err(ClientError::Violation(violation)) => violation,
        other => panic!("{other:?}"),
    }
}

/// Submits each command after the outcome of the one before. It saves each update with its cursor
/// as a row of `applied`, from which a restarted client continues. Command N orders N cents.
async fn run_client(mut session: Session, database: &str) {
    let pool = service_pool(database);
    // The lock waits for the last statement of a client that was killed.
    let mut connection = pool.acquire().await.unwrap();
    sqlx::query("SELECT pg_advisory_lock(2)").execute(&mut *connection).await.unwrap();

    let saved = sqlx::query_scalar("SELECT cursor FROM applied ORDER BY number DESC LIMIT 1");
    let saved: Option<String> = saved.fetch_optional(&mut *connection).await.unwrap();
    let mut cursor = saved.map_or(session.start(), |text| serde_json::from_str(&text).unwrap());
    while cursor.sequence().cast_signed() < COMMANDS * UPDATES_PER_COMMAND {
        // The command is submitted again before each of its updates, which has no effect.
        let number = cursor.sequence().cast_signed() / UPDATES_PER_COMMAND + 1;
        session.submit(&format!("c{number}"), "place", order(number, "")).await.unwrap();
        let update = session.next(&cursor).await.unwrap();
        let cents = match update.change {
            Change::Application { data, .. } => data["cents"].as_i64(),
            _ => None,
        };
        cursor = update.cursor;
        let save = sqlx::query("INSERT INTO applied SELECT count(*) + 1, $1, $2, $3 FROM applied");
        let save = save.bind(update.command_id).bind(cents).bind(json!(cursor).to_string());
        save.execute(&mut *connection).await.unwrap();
    }
}

/// The part of a child process, whose [`ROLE`] has this value.
async fn run_child(settings: &str) {
    let [role, database, address, source] = Vec::from_iter(settings.split(' ')).try_into().unwrap();
    let address = address.parse().unwrap();
    if role == "client" {
        let session = client(address, source).session("s", profile());
        timeout(DEADLINE, run_client(session, database)).await.unwrap();
    } else {
        let shop = Shop::idle(database, |actor| actor).await.with_worker();
        let _server = shop.service.listen(address, authenticator("ada")).await.unwrap();
        testkit::wait::pass(DEADLINE).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_kills_of_both_sides() {
    if let Ok(settings) = std::env::var(ROLE) {
        return run_child(&settings).await;
    }

    let (database, [port]) = (SessionDatabase::create().await, testkit::ports::reserve());
    let table = "CREATE TABLE applied (number bigint, command_id text, cents bigint, cursor text); \
                 GRANT ALL ON applied TO countersign_business";
    database.execute(table).await;

    let source = Shop::idle(&database.name, |actor| actor).await.service.source().await.unwrap();
    let start = |role| {
        let role = format!("{role} {} 127.0.0.1:{port} {source}", database.name);
        Process::start("following::survives_kills_of_both_sides", ROLE, &role)
    };

    let (mut host, mut follower) = (start("host"), start("client"));
    // Three times during the 36 updates, kill the host, and five updates later the client.
    for number in [1, 10, 19] {
        database.wait_for(&format!("applied WHERE number >= {number}")).await;
        drop(host);
        database.expire_leases().await;
        host = start("host");
        database.wait_for(&format!("applied WHERE number >= {number} + 5")).await;
        drop(follower);
        follower = start("client");
    }

    database.wait_for(&format!("applied WHERE number = 3 * {COMMANDS}")).await;
    // The client has saved exactly the host's updates, and each command has had one effect.
    let matching = "applied a JOIN countersign.command_update u ON (u.sequence, u.command_id) = (a.number, a.command_id)";
    assert_eq!(database.count(matching).await, UPDATES_PER_COMMAND * COMMANDS);
    assert_eq!(database.count("applied JOIN orders USING (cents)").await, COMMANDS);
    assert_eq!(database.orders_and_events().await, (COMMANDS, COMMANDS));
    drop((host, follower));
    database.remove().await;
}

#[tokio::test]
async fn retries_a_lost_receipt_and_replays_a_gap() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let page_counter = Arc::new(AtomicU32::new(0));
    let pages_read = page_counter.clone();

    // The proxy loses the receipt of a new command, and removes update 2 from the first page.
    let proxy = axum::middleware::map_response(move |response: Response| {
        let page_counter = page_counter.clone();
        async move {
            let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
            let mut reply: Value = serde_json::from_slice(&body).unwrap();
            if reply["data"]["disposition"] == "accepted" {
                return StatusCode::BAD_GATEWAY.into_response();
            }
            if reply["type"] == "dasp.v1.updates" && page_counter.fetch_add(1, SeqCst) == 0 {
                reply["data"]["events"].as_array_mut().unwrap().remove(1);
            }
            Response::new(Body::from(reply.to_string()))
        }
    });
    let routes = shop.service.router(authenticator("ada")).layer(proxy);
    let server = Server::start(([127, 0, 0, 1], 0).into(), routes).await.unwrap();

    let mut session =
        client(server.address(), &shop.service.source().await.unwrap()).session("s", profile());
    let receipt = session.submit("c1", "place", order(5, "")).await.unwrap();
    assert_eq!((receipt.sequence, receipt.is_duplicate), (1, true));
    assert_eq!(session.outcome("c1").await.unwrap().status, Status::Completed);

    // The gap in the first page costs one more read.
    read_to(&mut session, 3).await;
    assert_eq!(pages_read.load(SeqCst), 2);
    // An application that failed to save an update gets it again.
    assert_eq!(read_to(&mut session, 1).await, read_to(&mut session, 1).await);
    assert_eq!(database.orders_and_events().await, (1, 1));

    database.remove().await;
}

#[tokio::test]
async fn stops_at_a_rejection_an_unknown_update_and_a_changed_history() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let (address, source) = (shop.server.address(), shop.service.source().await.unwrap());
    let client = client(address, &source);
    let mut session = client.session("s", profile());

    // The client does not retry a command id that is reused with another input, or a wrong token.
    session.submit("c1", "place", order(5, "")).await.unwrap();
    let conflict = session.submit("c1", "place", order(6, "")).await;
    assert!(matches!(conflict, Err(ClientError::Rejected(error)) if error.code == "conflict"));

    let stranger = Client::new(&format!("http://{address}"), &source, || "wrong".into()).unwrap();
    assert!(matches!(
        stranger.session("s", profile()).outcome("c1").await,
        Err(ClientError::Status(401))
    ));

    // A client whose profile lacks `order.added` stops at that update, however often it asks.
    let mut outdated = client.session("s", Profile::new("orders", PROFILE, "1"));
    let first = read_to(&mut outdated, 1).await;
    for _ in 0..2 {
        assert_eq!(
            violation(&mut outdated, &first).await,
            Violation::UnknownUpdate(2, "order.added".into())
        );
    }

    // A cursor is refused by another session.
    assert_eq!(
        violation(&mut client.session("t", profile()), &first).await,
        Violation::OtherSession
    );

    let last = read_to(&mut session, 3).await;
    // The client has applied update 3. Each change imitates a restore that alters the history.
    for (change, expected) in [
        (
            "UPDATE command_update SET data = '{}' WHERE sequence = 3",
            Violation::ChangedDuplicate(3),
        ),
        (
            "DELETE FROM command_update WHERE sequence = 3; UPDATE command_session SET head = 2",
            Violation::HistoryLost(3),
        ),
        (
            "DELETE FROM command_update WHERE sequence = 2; UPDATE command_session SET head = 1",
            Violation::HistoryLost(3),
        ),
        ("UPDATE command_host SET id = DEFAULT", Violation::OtherHost),
    ] {
        // The replica role disables the tables' triggers.
        let as_restore =
            "SET LOCAL session_replication_role = replica; SET LOCAL search_path = countersign";
        database.execute(&format!("{as_restore}; {change}")).await;
        assert_eq!(violation(&mut session, &last).await, expected, "{change}");
    }
    database.remove().await;
}
