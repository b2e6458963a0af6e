//! The shipped alert rules and dashboard on a real Prometheus, under real faults.
//!
//! Only the rules' durations and thresholds are reduced. Each alert must fire during its fault and
//! clear afterwards, and each dashboard query must return data at some point.

use crate::app::{Serving, TestApp, environment, eventually, get, within};
use crate::server::{Server, resume, stop};
use sqlx::PgConnection;
use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(3);
const RULES: &str = include_str!("../../../config/deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../config/deploy/grafana/countersign.json");
/// Metrics without a value here: there is no consumer, CDC connector, client certificate or NATS
/// executor, and the whole backlog is counted.
const METRICS_WITHOUT_VALUES: [&str; 7] = [
    "countersign_cdc_",
    "countersign_client_certificate_",
    "countersign_nats_",
    "countersign_consumer_",
    "messaging_client_consumed_",
    "messaging_process_duration_",
    "countersign_outbox_uncounted_",
];
/// Replacements that make the rules fire within seconds.
const FASTER_RULES: [(&str, &str); 7] = [
    ("> 3600", "> 1"),
    ("> 60", "> 1"),
    ("for: 10m", "for: 1s"),
    ("for: 1m", "for: 1s"),
    ("[5m]", "[1m]"),
    ("[15m]", "[1m]"),
    ("> 3\n", "> 0\n"),
];

#[tokio::test(flavor = "multi_thread")]
async fn each_alert_fires_on_its_fault_and_is_silent_without_it() {
    let mut kafka = Server::start("kafka", &[]);
    let app = TestApp::on(environment("COUNTERSIGN_TEST_POSTGRES_URL"), kafka.url().await).await;
    app.prepare();

    let (relay_address, prometheus_address) = (free_address(), free_address());
    // The short limits let the backlog, the lease and a send expire within seconds.
    let settings = format!(
        "[metrics]\nlisten = \"{relay_address}\"\n\n[backlog]\nmaximum-age = \"1s\"\n\n[relay]\nlease = \"1s\"\n\n[kafka]\ntimeout = \"4s\""
    );
    app.edit("[kafka]", &settings);
    let prometheus = Prometheus::start(&app, &relay_address, &prometheus_address);
    prometheus.wait_for_alert("CountersignDown", "DOWN").await;

    let relay = app.serve_fast();
    app.append(0..10).await;
    app.records(10).await;
    prometheus.wait_for_no_alerts().await;

    // A payload that violates its contract's schema becomes a failed event (code `TROUBLE`).
    let append = "SELECT countersign.append('shop.order.placed', 'order-1', '{\"nonsense\": \"x\"}', event_id => 'bad')";
    sqlx::query(append).execute(&mut app.connect().await).await.unwrap();
    prometheus.wait_for_alert("CountersignTrouble", "TROUBLE").await;
    run_operator_command(&app, &["events", "skip", "bad", "--approval", "CHG-1"]);
    prometheus.wait_for_no_alerts().await;

    // A pause has the code `FENCED`. An event that is appended during it ages into a backlog.
    run_operator_command(&app, &["outbox", "pause", "--all"]);
    prometheus.wait_for_alert("CountersignHeldBack", "FENCED").await;
    app.append(0..1).await;
    prometheus.wait_for_alert("CountersignBacklog", "BACKLOG_AGE").await;
    run_operator_command(&app, &["outbox", "unpause", "--all"]);
    prometheus.wait_for_no_alerts().await;

    // A relay that was suspended for longer than its lease has its next write rejected.
    let other = suspend_past_the_lease(&app, &relay, &kafka).await;
    prometheus.wait_for_alert("CountersignLeaseLapsed", "LEASE_LAPSED").await;
    drop(other);
    prometheus.wait_for_no_alerts().await;

    // A broker that stops responding makes deliveries indeterminate: Kafka may or may not have
    // stored them. One occurrence does not fire the alert.
    for _ in 0..2 {
        let before = indeterminate_count(&relay_address).unwrap();
        let mut session = send_to_hung_broker(&app, &kafka).await;
        within(TIMEOUT, "a batch times out", async || {
            (indeterminate_count(&relay_address)? > before).then_some(())
        })
        .await;
        resume(kafka.id());
        await_drained(&mut session).await;
    }
    prometheus.wait_for_alert("CountersignIndeterminate", "INDETERMINATE").await;

    // A dead broker stalls delivery.
    kafka.kill().await;
    app.append(0..10).await;
    prometheus.wait_for_alert("CountersignStandsStill", "BROKER_UNAVAILABLE").await;
    kafka.start_again().await;
    prometheus.wait_for_no_alerts().await;

    // Dropping the relay kills its process.
    drop(relay);
    prometheus.wait_for_alert("CountersignDown", "DOWN").await;
    prometheus.assert_dashboard_has_data();
}

/// The relay's count of events with an indeterminate outcome.
fn indeterminate_count(relay: &str) -> Option<u32> {
    let page = get(relay, "/metrics")?;
    let counts = page.lines().filter(|line| line.contains("outcome=\"INDETERMINATE\""));
    Some(counts.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u32>().ok()).sum())
}

/// Runs an operator command with the audit flags.
fn run_operator_command(app: &TestApp, arguments: &[&str]) {
    app.run(&[arguments, &["--reference", "INC-1", "--reason", "a test"]].concat());
}

/// Suspends the relay before it can settle a batch, until a second relay has taken over.
/// Returns the second relay.
async fn suspend_past_the_lease(app: &TestApp, relay: &Serving, kafka: &Server) -> Serving {
    let mut session = send_to_hung_broker(app, kafka).await;
    stop(relay.id()).await;
    resume(kafka.id());
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();

    // The second relay's profile lacks the tables from `[metrics]` up to `[relay]`, so that it does
    // not use the same port.
    let (head, _) = profile.split_once("[metrics]").unwrap();
    let (_, tail) = profile.split_once("[relay]").unwrap();
    std::fs::write(app.path().join("other.toml"), format!("{head}[relay]{tail}")).unwrap();
    let other = app.serve_profile("other.toml");

    // It takes over the suspended relay's partitions, and redelivers the batch in flight.
    await_drained(&mut session).await;
    resume(relay.id());
    other
}

/// Suspends the broker, appends events, and waits until a batch is in flight. Returns a database
/// connection for further checks.
async fn send_to_hung_broker(app: &TestApp, kafka: &Server) -> PgConnection {
    stop(kafka.id()).await;
    app.append(0..10).await;
    let mut session = app.connect().await;

    // A batch has an `OPENED` row before it is sent, and a `SETTLED` row with its result.
    let open = "SELECT count(*) FROM countersign.outbox_window o WHERE phase = 'OPENED'
        AND NOT EXISTS (SELECT FROM countersign.outbox_window s WHERE s.phase = 'SETTLED' AND s.window_id = o.window_id)";
    eventually("a batch is in flight", async || {
        let open: i64 = sqlx::query_scalar(open).fetch_one(&mut session).await.unwrap();
        (open > 0).then_some(())
    })
    .await;
    session
}

async fn await_drained(session: &mut PgConnection) {
    within(TIMEOUT, "the outbox is drained", async || {
        let unsent = sqlx::query_scalar("SELECT count(*) FROM countersign.outbox_waiting");
        let unsent: i64 = unsent.fetch_one(&mut *session).await.unwrap();
        (unsent == 0).then_some(())
    })
    .await;
}

fn free_address() -> String {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    free.local_addr().unwrap().to_string()
}

/// A Prometheus process that is killed on drop.
struct Prometheus {
    child: Child,
    address: String,
}

impl Prometheus {
    fn start(app: &TestApp, relay: &str, address: &str) -> Self {
        let rules = FASTER_RULES.iter().fold(RULES.to_owned(), |rules, (slow, quick)| {
            assert!(rules.contains(slow), "{slow}");
            rules.replace(slow, quick)
        });
        let config = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [alerts.yml]\n\
             scrape_configs: [{{job_name: countersign, static_configs: [{{targets: ['{relay}']}}]}}]\n"
        );
        std::fs::write(app.path().join("alerts.yml"), rules).unwrap();
        std::fs::write(app.path().join("prometheus.yml"), config).unwrap();

        let log = File::create(app.path().join("prometheus.log")).unwrap();
        let child = Command::new("prometheus")
            .current_dir(app.path())
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=metrics"])
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("prometheus is installed");
        Self { child, address: address.to_owned() }
    }

    /// The alerts that fire, each with its code.
    fn alerts(&self) -> Option<BTreeSet<(String, String)>> {
        let response = get(&self.address, "/api/v1/alerts")?;
        let response: serde_json::Value =
            serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
        let alerts = response["data"]["alerts"].as_array()?.iter();
        let alerts = alerts.filter(|alert| alert["state"] == "firing").map(|alert| {
            let label = |name: &str| alert["labels"][name].as_str().unwrap().to_owned();
            (label("alertname"), label("code"))
        });
        Some(alerts.collect())
    }

    fn assert_dashboard_has_data(&self) {
        let dashboard: serde_json::Value = serde_json::from_str(DASHBOARD).unwrap();
        let panels = dashboard["panels"].as_array().unwrap().iter();
        let targets = panels.filter_map(|panel| panel["targets"].as_array());
        let expressions = targets.flatten().map(|target| target["expr"].as_str().unwrap());
        let empty: Vec<_> = expressions
            .filter(|expression| {
                !METRICS_WITHOUT_VALUES.iter().any(|name| expression.contains(name))
            })
            .filter(|expression| !self.has_seen(expression))
            .collect();
        assert!(empty.is_empty(), "never shown: {empty:#?}");
    }

    /// Whether an expression had a value at any time of the last hour.
    fn has_seen(&self, expression: &str) -> bool {
        let query = format!("count_over_time(({expression})[1h:1s])");
        let query: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let response = get(&self.address, &format!("/api/v1/query?query={query}")).unwrap();
        let response = response.split_once("\r\n\r\n").unwrap().1;
        let response: serde_json::Value = serde_json::from_str(response).unwrap();
        let values = response["data"]["result"].as_array();
        !values.unwrap_or_else(|| panic!("{expression}: {response}")).is_empty()
    }

    async fn wait_for_alert(&self, alert: &str, code: &str) {
        let wanted = (alert.to_owned(), code.to_owned());
        within(TIMEOUT, alert, async || self.alerts()?.contains(&wanted).then_some(())).await;
    }

    async fn wait_for_no_alerts(&self) {
        within(TIMEOUT, "no alert fires", async || self.alerts()?.is_empty().then_some(())).await;
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("alerts: {:?}", self.alerts());
        }
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}
