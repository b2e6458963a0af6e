//! A service whose subscription `billing` delivers to workers, with PostgreSQL as its broker.

use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::postgres;
use testkit::server::Server;
use testkit::service::app::{Serving, TestApp};
use testkit::service::billing::{query_column, run_audited};
use testkit::wait::{eventually, within};

/// Its payloads are objects of strings and numbers.
pub(crate) const CONTRACT: &str = "shop.work.requested";
/// With these settings, an event that fails or times out is not applied during a test.
pub(crate) const NO_SECOND_CHANCE: &str = "timeout = '15m'\nretry-schedule = ['1h']";

/// `number` also counts the handlers that were rolled back.
const EFFECTS: &str = "
    CREATE TABLE effect (number serial, aggregate text, sequence bigint,
                         isolation text DEFAULT current_setting('transaction_isolation'))";

pub(crate) struct Shop {
    /// Dropped before the app, which owns its log.
    serving: Option<Serving>,
    pub(crate) app: TestApp,
}

impl Shop {
    /// `settings` are those of the subscription.
    pub(crate) async fn open(settings: &str) -> Self {
        Self::closed(TestApp::migrated().await, settings).await.opened().await
    }

    pub(crate) async fn open_on(server: &mut Server, settings: &str) -> Self {
        let brokers = testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        Self::closed(TestApp::on(server.url().await, brokers).await, settings).await.opened().await
    }

    /// A shop that has neither migrated its database nor started `serve`.
    pub(crate) async fn closed(app: TestApp, settings: &str) -> Self {
        app.use_log();
        let subscription = format!(
            "[subscriptions.billing]\ndestination = 'shop-events'\ncontracts = ['{CONTRACT}']\n\
             delivery = 'worker'\n{settings}\n[destinations.shop-events]"
        );
        app.edit("[destinations.shop-events]", &subscription);

        postgres::execute(&app.url, EFFECTS).await;
        let shop = Self { serving: None, app };
        shop.write_contract(CONTRACT);
        shop
    }

    /// The directory of the contracts.
    pub(crate) fn contracts(&self) -> PathBuf {
        self.app.path().join("messaging/contracts")
    }

    pub(crate) fn write_contract(&self, name: &str) {
        let contract = self.contracts().join(format!("{name}.v1"));
        let schema = r#"{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object",
                         "additionalProperties": {"type": ["string", "number"]}}"#;
        fs::write(contract.with_added_extension("schema.json"), schema).unwrap();
        let terms = "destination = 'shop-events'\naggregate = 'order'";
        fs::write(contract.with_added_extension("toml"), terms).unwrap();
    }

    pub(crate) async fn opened(mut self) -> Self {
        self.app.prepare();
        self.serving = Some(self.app.serve_fast());
        let has_started = "SELECT consumer_id FROM countersign.inbox_partition";
        eventually("the subscription runs", async || self.column(has_started).await.pop()).await;
        self
    }

    pub(crate) async fn restart(&mut self) {
        assert_eq!(self.serving.take().unwrap().stop().await, Some(0));
        self.serving = Some(self.app.serve_fast());
    }

    pub(crate) fn url(&self) -> &str {
        &self.app.url
    }

    pub(crate) async fn execute(&self, sql: &str) {
        postgres::execute(self.url(), sql).await;
    }

    pub(crate) async fn column(&self, query: &str) -> Vec<String> {
        query_column(&self.app, query).await
    }

    /// Appends one event to each of the aggregates `PREFIX-1` to `PREFIX-count`.
    pub(crate) async fn append(&self, prefix: &str, count: i32, payload: Value) {
        let append =
            "SELECT countersign.append($1, $2 || '-' || n, $3) FROM generate_series(1, $4) AS n";
        let append = sqlx::query(append).bind(CONTRACT).bind(prefix).bind(payload.to_string());
        append.bind(count).execute(&mut self.app.connect().await).await.unwrap();
    }

    /// Waits for this many effects, and asserts that each event has one, in its aggregate's order.
    pub(crate) async fn applies(&self, count: usize) {
        self.applies_within(testkit::service::app::LIMIT, count).await;
    }

    pub(crate) async fn applies_within(&self, limit: Duration, count: usize) {
        let started = Instant::now();
        let applied = within(limit, "the events are applied", async || {
            Some(self.effects().await).filter(|effects| *effects >= count)
        });
        assert_eq!(applied.await, count);
        println!("{count} events were applied after {:.1?}", started.elapsed());

        let misplaced = "
            SELECT aggregate FROM (SELECT *, lag(sequence) OVER (PARTITION BY aggregate ORDER BY number) AS previous
                                     FROM effect) AS effects
             WHERE sequence <= previous";
        assert_eq!(self.column(misplaced).await, [""; 0]);
    }

    pub(crate) async fn effects(&self) -> usize {
        self.column("SELECT aggregate FROM effect").await.len()
    }

    /// The database's time in Unix seconds.
    pub(crate) async fn now(&self) -> u64 {
        self.column("SELECT extract(epoch FROM now())::bigint::text").await[0].parse().unwrap()
    }

    /// Waits until an aggregate's event has failed, and returns what an operator reads about that.
    pub(crate) async fn attempts(&self, aggregate: &str) -> String {
        let record = eventually("the event has failed", async || {
            let listed =
                self.app.run(&["inbox", "list", "--retrying"]) + &self.app.run(&["inbox", "list"]);
            let line = listed.lines().find(|line| line.contains(&format!("order {aggregate}")))?;
            line.split(' ').next().map(str::to_owned)
        });
        run_audited(&self.app, &format!("inbox attempts {}", record.await))
    }

    /// The codes of the problems that `status` reports.
    pub(crate) fn problems(&self) -> Vec<String> {
        let status = self.app.output(&["status", "--json"]).stdout;
        let status: Value = serde_json::from_slice(&status).unwrap();
        let problems = status["problems"].as_array().unwrap();
        problems.iter().map(|problem| problem["code"].as_str().unwrap().to_owned()).collect()
    }

    pub(crate) async fn reports_within(&self, limit: Duration, codes: &[&str]) {
        let condition = format!("the status reports {codes:?}");
        within(limit, &condition, async || (self.problems() == codes).then_some(())).await;
    }
}

pub(crate) const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
