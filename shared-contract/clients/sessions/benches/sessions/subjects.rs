//! The *subjects* of the benchmark: the ways to run a durable command, which is first saved
//! (*admitted*) and then inserts one row. A *session* is one caller's ordered history of commands.

use crate::database::{DEADLINE, SessionDatabase, service_pool};
use countersign_sessions::client::{Client, Profile, Session, Status};
use countersign_sessions::{Actor, Authenticator, Command, PATH, Principal, Server, Service};
use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use sqlx::PgPool;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use std::io::{BufRead as _, BufReader};
use std::process::{self, Child, Stdio};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::{WebSocketStream, client_async};

const TOKEN: &str = "token";
/// The URI that names the service's set of commands.
const PROFILE: &str = "https://example.org/orders";
const MAX_RESPONSE_BYTES: usize = 4_096;
const INSERT: &str = "INSERT INTO orders (command) VALUES ($1)";

type Socket = WebSocketStream<TcpStream>;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Subject {
    /// The service, through its WebSocket protocol.
    WebSocket,
    /// The service, through this crate's HTTP client.
    RustClient,
    /// The least that a durable admission and a durable effect can cost.
    TwoCommits,
    /// DBOS Transact, a durable workflow library, in a Go process.
    Dbos,
}

/// The running subjects, and the clients that reach them.
pub(crate) struct Servers {
    pool: PgPool,
    host: Server,
    client: Client,
    http: library_http::Client,
    /// The process, which exits when its input is closed, and its address.
    dbos: Option<(Child, String)>,
}

/// One sequential sender of commands to a subject.
pub(crate) enum Caller {
    WebSocket { socket: Box<Socket>, session: String },
    RustClient(Box<Session>),
    TwoCommits(PgPool),
    Dbos { http: library_http::Client, address: String },
}

impl Servers {
    pub(crate) async fn start(database: &SessionDatabase) -> Self {
        let options = PgConnectOptions::clone(&service_pool(&database.name).connect_options());
        let pool = PgPoolOptions::new().connect_lazy_with(options);
        let orders = Actor::new("orders", PROFILE, "1").handle(
            "place",
            async |tx, command: Command<Value>| {
                sqlx::query(INSERT).bind(command.id()).execute(&mut **tx).await?;
                Ok(json!({}))
            },
        );
        let service = Service::with_pool(&pool).actor(orders).requests_per_second(1_000_000);
        let service = service.build().unwrap();

        let backend = Principal::with_roles("backend".parse().unwrap(), []);
        let authenticator = Authenticator::for_one(TOKEN, backend);
        let host = service.listen(([127, 0, 0, 1], 0).into(), authenticator).await.unwrap();

        let url = format!("http://{}", host.address());
        let client = Client::new(&url, &service.source().await.unwrap(), || TOKEN.into()).unwrap();
        tokio::spawn(async move { service.run(std::future::pending()).await });

        let http = library_http::Client::from_environment().unwrap();
        Self { pool, host, client, http, dbos: None }
    }

    pub(crate) fn start_dbos(&mut self, database: &SessionDatabase) {
        let mut url = url::Url::parse(&testkit::postgres::server()).unwrap();
        url.set_path(&database.name);
        let mut process = process::Command::new("go")
            .args(["run", "."])
            .env("DATABASE_URL", url.as_str())
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/benches/sessions/dbos"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Go is installed");

        let address = BufReader::new(process.stdout.as_mut().unwrap()).lines().next();
        self.dbos = Some((process, address.expect("DBOS has started").unwrap()));
    }

    pub(crate) async fn caller(&self, subject: Subject) -> Caller {
        match subject {
            Subject::WebSocket => self.open_websocket().await,
            Subject::RustClient => {
                let profile = Profile::new("orders", PROFILE, "1");
                Caller::RustClient(Box::new(self.client.session(&new_id(), profile)))
            }
            Subject::TwoCommits => Caller::TwoCommits(self.pool.clone()),
            Subject::Dbos => {
                let (_, address) = self.dbos.as_ref().unwrap();
                Caller::Dbos { http: self.http.clone(), address: address.clone() }
            }
        }
    }

    async fn open_websocket(&self) -> Caller {
        let address = self.host.address();
        let mut request = format!("ws://{address}{PATH}").into_client_request().unwrap();
        request.headers_mut().insert("authorization", format!("Bearer {TOKEN}").parse().unwrap());
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (mut socket, _) = client_async(request, stream).await.unwrap();

        let session = new_id();
        let profile = json!({ "id": PROFILE, "version": "1" });
        let open = json!({ "session_id": session, "actor_id": "orders", "profile": profile });
        send(&mut socket, "session.open", open).await;
        receive(&mut socket).await;
        Caller::WebSocket { socket: Box::new(socket), session }
    }
}

impl Caller {
    /// Returns when the command's row is committed.
    pub(crate) async fn run_command(&mut self) {
        let id = new_id();
        match self {
            Self::WebSocket { socket, session } => {
                let command = json!({
                    "session_id": session, "command_id": id, "name": "place", "input": {},
                });
                send(socket, "command", command).await;
                while receive(socket).await["kind"] != "command.outcome" {}
            }
            Self::RustClient(session) => {
                let outcome = session.call(&id, "place", json!({})).await.unwrap();
                assert_eq!(outcome.status, Status::Completed);
            }
            Self::TwoCommits(pool) => {
                // The first insert stands for the admission, and the second for the effect.
                for insert in ["INSERT INTO external (command) VALUES ($1)", INSERT] {
                    sqlx::query(insert).bind(&id).execute(&*pool).await.unwrap();
                }
            }
            Self::Dbos { http, address } => {
                let request = library_http::Request::post(format!("http://{address}/{id}"));
                let response =
                    http.fetch(request.body(String::new()).unwrap(), MAX_RESPONSE_BYTES, DEADLINE);
                assert_eq!(response.await.unwrap().status(), 200);
            }
        }
    }
}

/// Sends a request of the session protocol, DASP, as a CloudEvent.
async fn send(socket: &mut Socket, kind: &str, data: Value) {
    let request = json!({
        "specversion": "1.0", "id": "1", "requestid": "1", "source": "urn:benchmark",
        "type": format!("dasp.v1.{kind}"), "datacontenttype": "application/json", "data": data,
    });
    socket.send(Message::text(request.to_string())).await.unwrap();
}

/// Returns the data of the next message.
async fn receive(socket: &mut Socket) -> Value {
    let frame = socket.next().await.unwrap().unwrap();
    let mut message: Value = serde_json::from_str(frame.to_text().unwrap()).unwrap();
    assert!(message["data"]["error"].is_null(), "{message}");
    message["data"].take()
}

fn new_id() -> String {
    uuid::Uuid::new_v4().to_string()
}
