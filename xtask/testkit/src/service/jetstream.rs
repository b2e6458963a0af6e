//! A service whose destination is a JetStream stream.

use super::app::{TestApp, eventually};
use crate::nats::{Nats, VERSIONS};
use crate::stream::Stream;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const GUIDE: &str = "docs/guides/jetstream.md";

pub struct JetStreamApp {
    pub app: TestApp,
    pub nats: Nats,
}

impl JetStreamApp {
    /// A migrated database, `nodes` servers without streams, and the guide's profile with their
    /// addresses.
    pub async fn new(nodes: usize) -> Self {
        let (app, nats) = (TestApp::without_broker().await, Nats::start(VERSIONS[1], nodes));
        let file = app.path().join("countersign.toml");
        std::fs::write(file, guide_block("toml")).unwrap();
        // The address is inside a quoted TOML list, so the others are joined with quotes.
        app.edit("nats://localhost:4222", &nats.urls().join("\", \""));
        Self { app, nats }
    }

    /// Like [`Self::new`], with a stream on every server and published contracts, ready for
    /// `serve`.
    pub async fn ready(nodes: usize) -> Self {
        let this = Self::new(nodes).await;
        this.create_stream();
        this.app.run(&["contracts", "publish"]);
        this
    }

    /// The stream that the guide's profile names.
    pub fn stream(&self) -> Stream<'_> {
        Stream(&self.nats, "SHOP")
    }

    pub fn create_stream(&self) {
        let replicas = self.nats.urls().len();
        (self.stream()).create("shop.events", json!({"num_replicas": replicas}));
    }

    /// Appends the events `e-N` in one transaction.
    /// Event N belongs to the aggregate `order-(N % aggregates)`.
    pub async fn append(&self, numbers: RangeInclusive<u32>, aggregates: u32) {
        let (first, last) = numbers.into_inner();
        let sql = format!(
            "SELECT countersign.append('shop.order.placed', 'order-' || n % {aggregates}, \
             '{{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}}', event_id => 'e-' || n) \
             FROM generate_series({first}, {last}) AS n"
        );
        crate::postgres::execute(&self.app.url, &sql).await;
    }

    /// Waits until an SQL condition is true.
    pub async fn wait_for(&self, condition: &str) {
        let mut connection = self.app.connect().await;
        eventually(condition, async || {
            let query = sqlx::AssertSqlSafe(format!("SELECT {condition}"));
            let holds = sqlx::query_scalar::<_, Option<bool>>(query).fetch_one(&mut connection);
            holds.await.unwrap().filter(|holds| *holds)
        })
        .await;
    }

    /// Waits until the outbox has no pending event.
    pub async fn wait_until_delivered(&self) {
        self.wait_for("NOT EXISTS (SELECT FROM countersign.outbox_waiting)").await;
    }

    /// The first JSON line of a command, whatever its exit code.
    pub fn query(&self, command: &str) -> Value {
        let arguments: Vec<_> = command.split(' ').chain(["--json"]).collect();
        let output = self.app.output(&arguments);
        let stdout = String::from_utf8(output.stdout).unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        serde_json::from_str(stdout.lines().next().expect(&stderr)).unwrap()
    }

    /// Runs an operator action that must succeed.
    pub fn run_audited(&self, command: &str) {
        super::billing::run_audited(&self.app, command);
    }

    /// Asserts that the stream has each aggregate's first deliveries once and in order.
    /// Returns how many there are.
    pub fn assert_ordered(&self) -> usize {
        let (mut latest, mut count) = (BTreeMap::new(), 0);
        for message in self.stream().messages() {
            // The id of a resent event's message has a suffix after a dot.
            let is_resent = message.headers["Nats-Msg-Id"].contains('.');
            if !is_resent {
                let number: u32 = message.headers["id"]["e-".len()..].parse().unwrap();
                let previous = latest.insert(message.headers["ordering-key"].clone(), number);
                assert!(previous < Some(number), "e-{number} after {previous:?}");
                count += 1;
            }
        }
        count
    }
}

/// The guide's first code block in this language.
pub fn guide_block(language: &str) -> String {
    let guide = std::fs::read_to_string(crate::root().join(GUIDE)).unwrap();
    let (_, rest) = guide.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}
