//! *Admission* is the transaction that saves a new command. It leases the command directly to the
//! worker in the same process, and it checks what that process has cached about the session.
//!
//! No failure may leave such a lease without a worker. The tests use the command `ship`, whose
//! effect is a row in the table `external`. It has no recovery hook, so an expired lease would make
//! its outcome `uncertain`. `order(1, "")` is an input of one cent without a simulated fault.
//!
//! `Shop` is the service under test, and its callers are the user `ada`. `Shop::start` includes a
//! worker, whereas `Shop::idle` and `Shop::of` get one from `with_worker`. `command_pending` is the
//! queue, in which `owner` holds the lease. `database.wait_for(rows)` polls `FROM rows` for a row.

use crate::client::{Client, order};
use crate::database::{SessionDatabase, service_pool};
use crate::following::{client, profile};
use crate::shop::{Shop, listen, orders};
use countersign_sessions::client::{ClientError, Session, Status};
use countersign_sessions::{Builder, Service};
use serde_json::json;
use sqlx::postgres::PgConnectOptions;
use sqlx::{PgPool, Postgres, Transaction};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use testkit::tcp_proxy::TcpProxy;
use tokio::sync::oneshot;

/// Makes the commit of an admission that leases its command wait for advisory lock 7.
const SLOW_COMMIT: &str = "
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER INSERT ON countersign.command_pending INITIALLY DEFERRED
       FOR EACH ROW WHEN (NEW.owner IS NOT NULL) EXECUTE FUNCTION wait_for_test()";
/// The backends that are waiting for a lock.
const BLOCKED: &str =
    "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";

/// An admission that is still committing, and whose client has disconnected.
struct Committing {
    session: Session,
    command: String,
    lock: Transaction<'static, Postgres>,
}

impl Committing {
    /// Submits commands until the commit of one is blocked.
    async fn start(database: &SessionDatabase, shop: &Shop) -> Self {
        database.execute(SLOW_COMMIT).await;
        let mut lock = database.owner.begin().await.unwrap();
        sqlx::query("SELECT pg_advisory_xact_lock(7)").execute(&mut *lock).await.unwrap();

        // An admission does not lease its command while the worker is polling the queue. Such a
        // command simply completes, and the next one is tried.
        let mut session = session(shop).await;
        for number in 0..100 {
            let command = format!("c{number}");
            let blocked = format!("{BLOCKED} AND wait_event = 'advisory'");
            tokio::select! {
                outcome = session.call(&command, "ship", order(1, "")) => drop(outcome.unwrap()),
                () = database.wait_for(&blocked) => {
                    return Self { session, command, lock };
                }
            }
        }
        panic!("no command was leased during its admission");
    }

    /// Lets the admission commit. Returns its session and its command's id.
    async fn commit(self) -> (Session, String) {
        self.lock.commit().await.unwrap();
        (self.session, self.command)
    }
}

async fn session(shop: &Shop) -> Session {
    client(shop.server.address(), &shop.service.source().await.unwrap()).session("s", profile())
}

fn builder(database: &SessionDatabase) -> Builder {
    let pool = service_pool(&database.name);
    Service::builder(&pool).actor(orders(&pool))
}

/// Asserts that the command completes, with exactly one effect.
async fn assert_runs_once(database: &SessionDatabase, (mut session, command): (Session, String)) {
    database.wait_for(&format!("countersign.command_update WHERE command_id = '{command}'")).await;
    assert_eq!(session.outcome(&command).await.unwrap().status, Status::Completed);
    assert_eq!(database.count(&format!("external WHERE command = '{command}'")).await, 1);
}

#[tokio::test]
async fn a_disconnect_strands_no_lease_and_no_handler_starts_before_the_commit() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let admission = Committing::start(&database, &shop).await;

    testkit::wait::pass(Duration::from_millis(300)).await;
    let effects = format!("external WHERE command = '{}'", admission.command);
    assert_eq!(database.count(&effects).await, 0);

    assert_runs_once(&database, admission.commit().await).await;
    database.remove().await;
}

#[tokio::test]
async fn a_lost_commit_reply_undoes_the_lease() {
    let database = SessionDatabase::create().await;
    let direct = service_pool(&database.name);
    let options = PgConnectOptions::clone(&direct.connect_options());
    let mut server = tokio::net::lookup_host((options.get_host(), options.get_port())).await;
    let mut proxy = TcpProxy::to(server.as_mut().unwrap().next().unwrap()).await;

    let proxied = options.clone().host("127.0.0.1").port(proxy.address.port());
    let service = Service::builder(&PgPool::connect_lazy_with(proxied)).actor(orders(&direct));
    let shop = Shop::of(service.build().unwrap()).await.with_worker();
    let admission = Committing::start(&database, &shop).await;

    // The commit succeeds only after the service has begun to undo the lease.
    proxy.cut().await;
    proxy.restore().await;
    database.wait_for(&format!("{BLOCKED} AND query LIKE '%unlease_command%'")).await;

    assert_runs_once(&database, admission.commit().await).await;
    database.remove().await;
}

#[tokio::test]
async fn a_shutdown_runs_a_command_that_is_being_admitted() {
    let database = SessionDatabase::create().await;
    let service = builder(&database).drain_timeout(Duration::from_mins(1)).build().unwrap();
    let shop = Shop::of(service.clone()).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = tokio::spawn(async move { service.run(async { drop(stopped.await) }).await });

    let admission = Committing::start(&database, &shop).await;
    drop(stop);
    testkit::wait::pass(Duration::from_millis(300)).await;
    assert!(!worker.is_finished());

    let admitted = admission.commit().await;
    worker.await.unwrap();
    assert_eq!(database.count("countersign.command_pending").await, 0);
    assert_runs_once(&database, admitted).await;
    database.remove().await;
}

#[tokio::test]
async fn an_admission_that_outlasts_a_shutdown_undoes_its_lease() {
    let database = SessionDatabase::create().await;
    let service = builder(&database).drain_timeout(Duration::from_millis(100)).build().unwrap();
    let shop = Shop::of(service.clone()).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = tokio::spawn(async move { service.run(async { drop(stopped.await) }).await });

    let admission = Committing::start(&database, &shop).await;
    drop(stop);
    worker.await.unwrap();
    let admitted = admission.commit().await;
    database.wait_for("countersign.command_pending WHERE owner IS NULL AND attempts = 0").await;

    let _next = Shop::start(&database).await;
    assert_runs_once(&database, admitted).await;
    database.remove().await;
}

#[tokio::test]
async fn revoked_access_ends_admissions_waits_and_streams() {
    let database = SessionDatabase::create().await;
    let is_revoked = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_revoked);
    let authorizer = move |access: countersign_sessions::Access| {
        let is_allowed = access.principal.name.as_str() == "grace" || !flag.load(SeqCst);
        async move { Ok(is_allowed) }
    };
    let shop = Shop::idle(&database.name, |actor| actor.authorize(authorizer)).await;

    // Ada submits a command, which no worker runs yet. She waits for its outcome, and streams the
    // session's updates.
    let mut ada = session(&shop).await;
    ada.submit("first", "place", order(1, "")).await.unwrap();
    let mut stream = crate::waiting::event_stream(&shop, "s").await;
    let mut waiter = ada.clone();
    let waiting = tokio::spawn(async move { waiter.outcome("first").await });
    testkit::wait::pass(Duration::from_millis(100)).await;

    // After the revocation, her wait and her next command are both denied.
    is_revoked.store(true, SeqCst);
    let shop = shop.with_worker();
    let is_denied =
        |error| matches!(error, ClientError::Rejected(reply) if reply.code == "not_found");
    assert!(is_denied(waiting.await.unwrap().unwrap_err()));
    assert!(is_denied(ada.submit("second", "place", order(1, "")).await.unwrap_err()));

    // Grace still has access, and the rejected command's id is still free.
    let server = listen(&shop.service, "grace").await;
    let mut grace = Client::connect(server.address()).await;
    grace.open("s").await;
    assert_eq!(grace.submit("s", "second", "place", order(1, "")).await, "accepted");

    // Ada's stream ends without anything that happened after the revocation.
    while let Some(line) = stream.next_line().await.unwrap() {
        assert!(!line.contains("command.outcome") && !line.contains("second"), "{line}");
    }
    database.remove().await;
}

#[tokio::test]
async fn a_replaced_database_is_not_answered_from_memory() {
    let database = SessionDatabase::create().await;
    let shop = Shop::idle(&database.name, |actor| actor).await;
    let mut before = Client::connect(shop.server.address()).await;
    for session in ["taken", "given", "kept"] {
        before.open(session).await;
    }

    // Only a session's creator may use it. The service has cached that Ada may use these three.
    // Make it cache a denial for `given`.
    let give_to_grace = "UPDATE countersign.command_session SET creator = 'grace' WHERE session IN";
    database.execute(&format!("{give_to_grace} ('given')")).await;
    assert_eq!(before.view("given").await["error"]["code"], "not_found");

    // Imitate a replaced database: it has a new identity, Ada has lost `taken` and owns `given`.
    database
        .execute(&format!(
            "{give_to_grace} ('taken'); UPDATE countersign.command_host SET id = DEFAULT;
             UPDATE countersign.command_session SET creator = 'ada' WHERE session = 'given'"
        ))
        .await;

    // The service must answer from the new database, and not from its cache.
    let mut after = Client::connect(shop.server.address()).await;
    after.source = Some(json!(shop.service.source().await.unwrap()));
    for (session, result) in [("kept", "accepted"), ("taken", "not_found"), ("given", "accepted")] {
        assert_eq!(after.submit(session, session, "place", order(1, "")).await, result);
    }

    // A request that expects another service is refused, even if that service's identity (its
    // source) has another form than ours. Only the two accepted commands are saved.
    let foreign = json!({
        "session_id": "kept", "command_id": "foreign", "name": "place", "input": order(1, ""),
    });
    let mut request = crate::waiting::message("command", &foreign);
    request["expectedsource"] = json!("urn:example:another");
    let (reply, _) = crate::waiting::post(&shop, &request, &[]).await;
    assert_eq!(reply["data"]["error"]["code"], "other_host");
    assert_eq!(database.count("countersign.command_pending").await, 2);
    database.remove().await;
}
