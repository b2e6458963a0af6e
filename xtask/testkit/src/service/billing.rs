//! A webhook subscription named `billing`, its receiver, and changes to its topic.
//!
//! A subscription is a consumer in the application's configuration file (its *profile*), for which
//! the service posts each event to a URL.

mod workers;

use crate::service::app::{TestApp, eventually};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The profile without the subscription.
pub const RELAY_ONLY: &str = "relay.toml";
/// The flags that every audited command requires.
pub const REASON: [&str; 4] = ["--reference", "INC-1", "--reason", "a test"];

/// The receiver: its state, and whether it is withholding its responses.
#[derive(Clone)]
pub struct Billing(Arc<Mutex<State>>, watch::Sender<bool>);

/// Chooses the HTTP status for an event and its metadata headers.
type Script = Box<dyn FnMut(&Value, &Value) -> u16 + Send>;

struct State {
    status: Script,
    accepted: Vec<Value>,
}

impl Billing {
    /// Adds the subscription, with `settings`, to the profile. The receiver accepts every event.
    pub async fn subscribe(app: &TestApp, settings: &str) -> Self {
        std::fs::copy(app.path().join("countersign.toml"), app.path().join(RELAY_ONLY)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let table = format!(
            "[subscriptions.billing]\ndestination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]\n\
             url = \"http://{}/\"\nsecret = \"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n{settings}\n[destinations.shop-events]",
            listener.local_addr().unwrap()
        );
        app.edit("[destinations.shop-events]", &table);

        let billing = Self(
            Arc::new(Mutex::new(State { status: Box::new(|_, _| 200), accepted: Vec::new() })),
            watch::Sender::new(false),
        );
        let receiver = billing.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(receiver.clone().serve(BufReader::new(stream)));
            }
        });
        billing
    }

    /// Answers the HTTP requests of one connection, until the client closes it.
    async fn serve(self, mut stream: BufReader<TcpStream>) -> Option<()> {
        loop {
            let (mut line, mut body) = (String::new(), Vec::new());
            let mut metadata = Value::Null;
            while line != "\r\n" {
                line.clear();
                stream.read_line(&mut line).await.ok().filter(|read| *read > 0)?;
                if let Some(length) = line.strip_prefix("content-length:") {
                    body.resize(length.trim().parse().unwrap(), 0);
                } else if let Some((name, value)) = line.split_once(':')
                    && workers::is_metadata(name)
                {
                    metadata[name] = value.trim().into();
                }
            }

            stream.read_exact(&mut body).await.ok()?;
            let status = self.handle(serde_json::from_slice(&body).unwrap(), &metadata);
            self.withholding().subscribe().wait_for(|is_withheld| !is_withheld).await.ok()?;
            let response =
                format!("HTTP/1.1 {status} Any\r\ncontent-length: 12\r\n\r\nbilling body");
            stream.write_all(response.as_bytes()).await.ok()?;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// True while responses are withheld.
    fn withholding(&self) -> &watch::Sender<bool> {
        &self.1
    }

    /// Asks the script for an event's status, and records the event if it is accepted.
    fn handle(&self, event: Value, metadata: &Value) -> u16 {
        let mut state = self.state();
        let status = (state.status)(&event, metadata);
        if status == 200 {
            state.accepted.push(event);
        }
        status
    }

    pub fn withhold_responses(&self) {
        self.withholding().send_replace(true);
    }

    /// Sends the withheld responses, and later ones at once.
    pub fn release_responses(&self) {
        self.withholding().send_replace(false);
    }

    /// Chooses the HTTP status for each later event. Only 200 counts as accepted.
    pub fn respond(&self, mut status: impl FnMut(&Value) -> u16 + Send + 'static) {
        self.respond_with_metadata(move |body, _| status(body));
    }

    /// `status` also gets the request's trace and metadata headers as an object, or null if there
    /// are none.
    pub fn respond_with_metadata(
        &self,
        status: impl FnMut(&Value, &Value) -> u16 + Send + 'static,
    ) {
        self.state().status = Box::new(status);
    }

    /// The ids of the accepted events.
    pub fn ids(&self) -> BTreeSet<String> {
        let state = self.state();
        state.accepted.iter().map(|event| event["eventId"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until this many distinct events were accepted, and asserts that there are no more.
    pub async fn receives(&self, events: usize) {
        eventually(&format!("{events} events"), async || {
            (self.ids().len() >= events).then_some(())
        })
        .await;
        assert_eq!(self.ids().len(), events);
    }

    /// Asserts that each aggregate's events were first accepted in sequence order.
    pub fn assert_order(&self) {
        let accepted = self.state().accepted.clone();
        let (mut seen, mut last) = (BTreeSet::new(), BTreeMap::new());
        for event in accepted.iter().filter(|event| seen.insert(event["eventId"].as_str())) {
            let (aggregate, sequence) =
                (event["aggregate"]["id"].as_str(), event["aggregate"]["sequence"].as_i64());
            let before = last.insert(aggregate, sequence).flatten();
            assert!(before < sequence, "{aggregate:?}: {sequence:?} after {before:?}");
        }
    }
}

/// Deletes the app's topic and creates it again, empty.
pub async fn recreate(app: &TestApp, partitions: i32) {
    app.kafka().delete().await;
    app.create_topic(&app.topic, partitions).await;
}

/// Adds partitions to the topic, and makes the relay use them without waiting for consumer groups
/// that a test has left behind.
pub async fn grow(app: &TestApp, partitions: usize) {
    app.kafka().grow(partitions).await;
    app.run(&["contracts", "publish", "--use-added-partitions", "--ignore-lagging-groups"]);
}

/// Runs an audited command.
pub fn run_audited(app: &TestApp, command: &str) -> String {
    app.run(&command.split(' ').chain(REASON).collect::<Vec<_>>())
}

/// Waits until the subscription's JSON listing has the fields of `wanted`, and returns it.
pub async fn await_subscription(app: &TestApp, wanted: Value) -> Value {
    eventually(&wanted.to_string(), async || {
        let line: Value =
            serde_json::from_str(&app.run(&["--json", "subscriptions", "list"])).ok()?;
        wanted.as_object()?.iter().all(|(name, value)| line[name] == *value).then_some(line)
    })
    .await
}

/// Runs a query and returns its first column.
pub async fn query_column(app: &TestApp, query: &str) -> Vec<String> {
    sqlx::query_scalar(sqlx::AssertSqlSafe(query))
        .fetch_all(&mut app.connect().await)
        .await
        .unwrap()
}

/// Waits until a table or filtered table in the product's schema has this many rows.
pub async fn await_row_count(app: &TestApp, from: &str, count: usize) {
    let query = format!("SELECT '' FROM countersign.{from}");
    eventually(&format!("{count} rows in {from}"), async || {
        (query_column(app, &query).await.len() == count).then_some(())
    })
    .await;
}

/// The details of an action's audit rows.
pub async fn audit_details(app: &TestApp, action: &str) -> Vec<Value> {
    let query = format!(
        "SELECT details FROM countersign.outbox_audit WHERE act = '{action}' ORDER BY number"
    );
    query_column(app, &query)
        .await
        .iter()
        .map(|details| serde_json::from_str(details).unwrap())
        .collect()
}

/// The events that were sent to a topic that has since been replaced, and that the subscription has
/// not applied. `inbox_consumption` has the ids of the applied ones.
pub async fn missed_events(app: &TestApp) -> BTreeSet<String> {
    let missed = "SELECT event_id FROM countersign.outbox_acknowledgement \
                    JOIN countersign.outbox_event USING (position) WHERE replaced \
                  EXCEPT SELECT event_id FROM countersign.inbox_consumption";
    BTreeSet::from_iter(query_column(app, missed).await)
}

/// Resends missing events until the subscription has every event of its replaced topics. The
/// service's reconciliation job finds them, and lists them in `outbox_discrepancy`.
pub async fn resend_missed(app: &TestApp) {
    let unsent = "SELECT event_id FROM countersign.outbox_discrepancy WHERE consumer_id = 'billing' AND resent_at IS NULL";
    eventually("the missed events are repaired", async || {
        if !query_column(app, unsent).await.is_empty() {
            // It is rejected if the events have arrived meanwhile.
            app.output(
                &[&["reconciliation", "repair", "--subscription", "billing", "--out-of-order"][..], &REASON].concat(),
            );
        }
        missed_events(app).await.is_empty().then_some(())
    })
    .await;
}
