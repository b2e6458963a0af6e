//! A print service with its own sessions, on a real store, behind a real listener.
//!
//! Printed commands are recorded in a file that outlives the service. Calls to the store can be
//! blocked, so that a test can place a race or a crash exactly.

use crate::harness::TOKEN;
use application_core::clock::Timer;
use application_core::operator::ports::{OperatorStore, OperatorView};
use application_core::operator::{Principal, Reach};
use application_core::store::StoreError;
use domain_core::command::{Command, Receipt, Update};
use domain_core::identity::{ActorId, ClaimToken, CommandId, OperatorId, SessionId};
use domain_core::permission::Permission;
use inbound_operator_http::{Authenticator, OperatorServer, surface};
use outbound_persistence_postgres::PostgresStore;
use outbound_persistence_sqlite::SqliteStore;
use sessions_core::ports::{CommandStatus, CommandStore, Dispatched, Report, Reported};
use sessions_core::{Host, Outcome, Profile, Refusal, Session};
use sqlx::ConnectOptions as _;
use sqlx::postgres::PgConnectOptions;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The timeout of every wait in these tests, and the duration of a worker's lease.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// The state that outlives a service.
/// If `database` is empty, the sessions are in a SQLite file in `folder`.
#[derive(Debug, Clone)]
pub(crate) struct ServiceStorage {
    pub(crate) folder: PathBuf,
    pub(crate) database: String,
}

/// Runs a case on PostgreSQL and on SQLite.
pub(crate) async fn on_both_stores(case: impl AsyncFn(&ServiceStorage)) {
    let database = testkit::unique_name("sessions");
    testkit::postgres::create_empty(&database).await;
    for database in [database.clone(), String::new()] {
        let folder = tempfile::tempdir().unwrap();
        let storage = ServiceStorage { folder: folder.path().to_owned(), database };
        println!("{storage:?}");
        case(&storage).await;
    }
    testkit::postgres::drop_database(&database).await;
}

fn server() -> PgConnectOptions {
    let url = testkit::postgres::server();
    let server: PgConnectOptions = url.parse().unwrap();
    server.disable_statement_logging()
}

impl ServiceStorage {
    async fn store(&self) -> (Arc<dyn CommandStore>, inbound_operator_http::Api) {
        fn parts(
            store: impl CommandStore + OperatorStore + OperatorView + 'static,
        ) -> (Arc<dyn CommandStore>, inbound_operator_http::Api) {
            let store = Arc::new(store);
            let operators = inbound_operator_http::Api::of_outbox(&store);
            (store, operators)
        }

        if self.database.is_empty() {
            let file = self.folder.join("sessions.db");
            return parts(SqliteStore::open(file).await.unwrap());
        }

        // A long deadline, because fifty concurrent commands share eight connections.
        let options = server().database(&self.database);
        let store = PostgresStore::with_deadline(options, 8, Duration::from_mins(1));
        store.migrate().await.unwrap();
        parts(store)
    }

    /// How often a command was printed.
    pub(crate) fn printed(&self, command: &str) -> usize {
        let paper = std::fs::read_to_string(self.folder.join("paper")).unwrap_or_default();
        paper.lines().filter(|line| *line == command).count()
    }
}

/// Runs the commands `print` and `copy` by appending their ids to the file `paper`. It declines new
/// commands while a file named `empty` exists.
struct Printer {
    storage: ServiceStorage,
    closed: Arc<AtomicBool>,
}

#[async_trait::async_trait]
impl Profile for Printer {
    fn lets_in(&self, principal: &Principal) -> bool {
        principal.may(Permission::Read) && !self.closed.load(Ordering::Relaxed)
    }

    fn judge(&self, _: &Principal, command: &Command) -> Result<(), Refusal> {
        match (command.name.as_str(), command.input.as_str()) {
            ("print" | "copy", "{}") => Err(Refusal::Declined {
                code: "no_pages",
                message: "there is nothing to print".to_owned(),
            }),
            ("print" | "copy", _) if self.storage.folder.join("empty").exists() => {
                Err(Refusal::Declined {
                    code: "no_paper",
                    message: "there is nothing to print on".to_owned(),
                })
            }
            ("print" | "copy", _) => Ok(()),
            _ => Err(Refusal::UnsupportedCommand),
        }
    }

    async fn perform(&self, command: &Command) -> Outcome {
        // Tests select a failure or an unusual output by the number of pages.
        match command.input.as_str() {
            r#"{"pages":0}"# => return Outcome::failed("jammed", "the paper is jammed"),
            r#"{"pages":13}"# => panic!("on fire"),
            r#"{"pages":14}"# => std::future::pending().await,
            r#"{"pages":15}"# => return Outcome::Completed(r#"{"price":1.50}"#.to_owned()),
            r#"{"pages":16}"# => return Outcome::Completed("[]".to_owned()),
            _ => {}
        }

        let mut paper = std::fs::OpenOptions::new();
        let paper = paper.create(true).append(true);
        let mut paper = paper.open(self.storage.folder.join("paper")).unwrap();
        writeln!(paper, "{}", command.id).unwrap();
        Outcome::Completed(command.input.clone())
    }
}

/// A store wrapper that blocks every call that reaches the closed step. The steps are:
///
/// - `admission` and `admitted`: before and after a command is stored;
/// - `dispatched`: after a worker has claimed a command;
/// - `printed` and `ended`: before and after its outcome is stored.
pub(crate) struct Gate {
    store: Arc<dyn CommandStore>,
    closed: watch::Sender<String>,
    waiting: watch::Sender<usize>,
}

impl Gate {
    pub(crate) fn close(&self, step: &str) {
        self.closed.send_replace(step.to_owned());
    }

    /// Waits until `count` calls are blocked.
    pub(crate) async fn reached(&self, count: usize) {
        let mut waiting = self.waiting.subscribe();
        let reached = waiting.wait_for(|waiting| *waiting >= count);
        timeout(LIMIT, reached).await.unwrap().unwrap();
    }

    pub(crate) fn open(&self) {
        self.waiting.send_replace(0);
        self.closed.send_replace(String::new());
    }

    async fn pass(&self, step: &str) {
        let mut closed = self.closed.subscribe();
        if *closed.borrow() == step {
            self.waiting.send_modify(|waiting| *waiting += 1);
        }
        closed.wait_for(|closed| closed != step).await.unwrap();
    }
}

#[async_trait::async_trait]
impl CommandStore for Gate {
    async fn identity(&self) -> Result<Option<String>, StoreError> {
        self.store.identity().await
    }

    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError> {
        self.store.open(session).await
    }

    async fn admit(&self, _: Option<&str>, command: &Command) -> Result<Receipt, StoreError> {
        self.pass("admission").await;
        let receipt = self.store.admit(None, command).await;
        self.pass("admitted").await;
        receipt
    }

    async fn dispatch(
        &self,
        session: &SessionId,
        worker: ClaimToken,
        lease: Duration,
    ) -> Result<Option<Dispatched>, StoreError> {
        let next = self.store.dispatch(session, worker, lease).await?;
        if next.is_some() {
            self.pass("dispatched").await;
        }
        Ok(next)
    }

    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError> {
        self.pass("printed").await;
        let reported = self.store.report(worker, command, report).await;
        self.pass("ended").await;
        reported
    }

    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError> {
        self.store.updates(session, after, limit).await
    }

    async fn command_status(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<CommandStatus>, StoreError> {
        self.store.command_status(session, command).await
    }
}

struct UnusedTimer;

#[async_trait::async_trait]
impl Timer for UnusedTimer {
    async fn sleep(&self, _: Duration) {
        panic!("unexpected retry of a store call");
    }
}

pub(crate) struct Service {
    pub(crate) gate: Arc<Gate>,
    pub(crate) host: Host,
    /// When set, every principal is denied access to the printer's sessions.
    pub(crate) closed: Arc<AtomicBool>,
    operators: inbound_operator_http::Api,
    server: OperatorServer,
}

impl Service {
    /// Its sessions are `printing`, and `copies` with room for two commands.
    pub(crate) async fn start(storage: &ServiceStorage) -> Self {
        let (store, operators) = storage.store().await;
        let gate = Arc::new(Gate {
            store,
            closed: watch::Sender::default(),
            waiting: watch::Sender::default(),
        });

        let closed = Arc::new(AtomicBool::new(false));
        // Capacity counts updates, and each command has two: its admission and its outcome.
        let own = [("printing", Session::LARGEST), ("copies", 4)].map(|(id, capacity)| {
            let session = Session {
                id: SessionId::parse(id).unwrap(),
                actor: ActorId::parse("printer").unwrap(),
                profile: "https://example.org/printing#1".to_owned(),
                capacity,
            };
            let printer = Printer { storage: storage.clone(), closed: closed.clone() };
            (session, Arc::new(printer) as Arc<dyn Profile>)
        });

        let followed = [sessions_core::operators()];
        let host = Host::new(gate.clone(), own.into_iter().chain(followed));
        let ada = Principal::owner(OperatorId::parse("ada").unwrap());
        Self { server: serve(&operators, &host, ada).await, gate, host, closed, operators }
    }

    /// Starts another listener for this service, whose token has only this permission.
    pub(crate) async fn listener_with(&self, permission: Permission) -> OperatorServer {
        let grace = Principal {
            name: OperatorId::parse("grace").unwrap(),
            permissions: [permission].into(),
            destinations: Reach::All,
            tenants: Reach::All,
        };
        serve(&self.operators, &self.host, grace).await
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Waits for the next command and executes it.
    pub(crate) async fn work(&self) {
        let worker = ClaimToken::from_random([7; 16]);
        let work = async { while !self.host.work(worker, LIMIT, &UnusedTimer).await.unwrap() {} };
        timeout(LIMIT, work).await.unwrap();
    }
}

async fn serve(
    operators: &inbound_operator_http::Api,
    host: &Host,
    principal: Principal,
) -> OperatorServer {
    let paths = surface(
        operators.clone(),
        host.clone(),
        Authenticator::for_one(TOKEN, principal),
        Arc::new(Vec::new),
    );
    let server = OperatorServer::start(([127, 0, 0, 1], 0).into(), paths).await;
    server.unwrap()
}
