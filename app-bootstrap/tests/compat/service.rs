//! Helpers that drive Countersign as its users do: the binary's commands, the operator API and a
//! webhook receiver. They serve both to record a release's fixtures and to test upgrades.

use crate::app::{Serving, TestApp, eventually};
use crate::release::run;
use application_core::operator::Principal;
use domain_core::identity::OperatorId;
use inbound_operator_http::{Caller, api::BASE};
use outbound_persistence_sqlite::SqliteStore;
use serde_json::{Value, json};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use testkit::http::{header, read_request, respond};

/// The receiver's address in recorded profiles. Tests replace it before they run anything.
pub(crate) const WEBHOOK_URL: &str = "http://localhost/events";
/// The schema registry's address in recorded profiles.
pub(crate) const REGISTRY_URL: &str = "http://localhost/registry";
/// A profile's subscription. Its secret protects nothing.
pub(crate) const SUBSCRIPTION: &str = r#"[subscriptions.billing]
destination = "shop-events"
contracts = ["shop.order.placed"]
url = "http://localhost/events"
secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
"#;

/// A webhook receiver that lists the IDs of the events it accepts.
pub(crate) struct Receiver {
    pub(crate) url: String,
    accepted: Arc<Mutex<Vec<Accepted>>>,
}

struct Accepted {
    id: String,
    head: String,
    body: Vec<u8>,
}

impl Receiver {
    /// Accepts every event, except that it answers 422 to the one with the ID `reject`.
    pub(crate) fn start(reject: Option<&'static str>) -> Self {
        Self::answering(move |id| if reject == Some(id) { 422 } else { 200 })
    }

    /// Responds with the status that `status` returns for an event ID.
    pub(crate) fn answering(status: impl Fn(&str) -> u16 + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/events", listener.local_addr().unwrap());

        let accepted = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&accepted);

        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some((head, body)) = read_request(&mut stream) else {
                    continue;
                };

                let id = header(&head, "webhook-id").unwrap_or_default();
                let status = status(id);
                if status == 200 {
                    let id = id.to_owned();
                    shared.lock().unwrap().push(Accepted { id, head, body });
                    respond(stream, status, "");
                } else {
                    respond(stream, status, &format!("cannot process {id}"));
                }
            }
        });
        Self { url, accepted }
    }

    /// Waits for all of `ids`; returns every accepted ID in arrival order.
    pub(crate) async fn wait_for(&self, ids: &[&str]) -> Vec<String> {
        eventually(&format!("the webhook accepts {ids:?}"), async || {
            let accepted = self.accepted.lock().unwrap();
            let accepted: Vec<_> = accepted.iter().map(|event| event.id.clone()).collect();
            ids.iter().all(|id| accepted.iter().any(|one| one == id)).then_some(accepted)
        })
        .await
    }

    /// The envelope of an accepted event.
    pub(crate) async fn envelope(&self, id: &str) -> Value {
        self.wait_for(&[id]).await;
        let accepted = self.accepted.lock().unwrap();
        let event = accepted.iter().find(|event| event.id == id).unwrap();
        serde_json::from_slice(&event.body).unwrap()
    }

    /// A request header of an event that has been accepted.
    pub(crate) fn header(&self, id: &str, name: &str) -> Option<String> {
        let accepted = self.accepted.lock().unwrap();
        let event = accepted.iter().find(|event| event.id == id).unwrap();
        header(&event.head, name).map(str::to_owned)
    }
}

/// The binary, run in `directory` with space-separated arguments.
pub(crate) fn countersign(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_countersign"));
    command.current_dir(directory).env_remove("COUNTERSIGN_PROFILE").args(arguments.split(' '));
    command
}

/// Runs a command with `--json`; returns the documents it prints.
#[track_caller]
pub(crate) fn documents(directory: &Path, arguments: &str) -> Vec<Value> {
    parse(&run(countersign(directory, arguments).arg("--json")))
}

pub(crate) fn parse(output: &str) -> Vec<Value> {
    let documents: Result<_, _> = serde_json::Deserializer::from_str(output).into_iter().collect();
    documents.unwrap_or_else(|error| panic!("{error}: {output}"))
}

/// Runs a command with space-separated arguments on the app's database.
pub(crate) fn run_command(app: &TestApp, arguments: &str) -> String {
    run(&mut app.command(&Vec::from_iter(arguments.split(' '))))
}

/// Like [`run_command`], with `--json`; returns the documents it prints.
pub(crate) fn query(app: &TestApp, arguments: &str) -> Vec<Value> {
    parse(&run_command(app, &format!("{arguments} --json")))
}

/// The address and token of a development relay's operator API.
pub(crate) async fn operator_api(relay: &Serving) -> (String, String) {
    eventually("the relay prints its token", async || {
        let log = relay.log();
        let (line, _) = log.split_once("COUNTERSIGN_SERVER=http://")?.1.split_once('\n')?;
        let (address, token) = line.split_once(" COUNTERSIGN_TOKEN=")?;
        Some((address.to_owned(), token.to_owned()))
    })
    .await
}

/// Runs an operator action on the app's database.
pub(crate) fn run_action(app: &TestApp, arguments: &str) -> Vec<Value> {
    query(app, &format!("{arguments} --reference INC-1 --reason compatibility"))
}

/// Applies a disposition (an operator's action, such as `HOLD`) to an event in SQLite, through the
/// operator API.
pub(crate) async fn dispose(store: &Arc<SqliteStore>, event: &str, disposition: &str) {
    let (api, path) = (embedded_api(store), format!("{BASE}/outbox/{event}"));
    let current: Value = api.see(&path).await.unwrap();
    let request = json!({
        "disposition": disposition, "deliveryGeneration": current["deliveryGeneration"], "rowVersion": current["rowVersion"],
        "reasonCode": "TEST", "reason": "compatibility", "reference": "INC-1",
    });
    api.act(&format!("{path}/dispositions"), &format!("{disposition}-{event}"), &request)
        .await
        .unwrap();
}

/// An in-process client of the operator API, as the operator `ada`, who has every permission.
pub(crate) fn embedded_api(store: &Arc<SqliteStore>) -> Caller {
    let operators = inbound_operator_http::Api::of_outbox(store);
    let ada = Principal::owner(OperatorId::parse("ada").unwrap());
    Caller::Here(inbound_operator_http::local(operators, ada))
}

/// The audit log of a SQLite store, in the format of `audit export`.
pub(crate) async fn export_audit(store: &Arc<SqliteStore>) -> String {
    let page: Value = embedded_api(store).see(&format!("{BASE}/audit")).await.unwrap();
    page["rows"].as_array().unwrap().iter().map(|row| format!("{row}\n")).collect()
}
