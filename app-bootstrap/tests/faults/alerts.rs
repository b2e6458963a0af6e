//! Real faults, and what a real Prometheus makes of them.
//!
//! Invariant: the rules are those that are shipped; only their times are shorter. Each alert is silent before its fault,
//! and after it, and the shipped dashboard has shown something in each of its panels.

use crate::app::{Serving, TestApp, environment, eventually, get, within};
use crate::server::{Server, go_on, stop};
use sqlx::PgConnection;
use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_mins(3);
const RULES: &str = include_str!("../../../config/deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../config/deploy/grafana/countersign.json");
/// Metrics without a value here: there is no consumer, CDC connector or NATS executor, and the whole backlog is counted.
const EMPTY: [&str; 5] = [
    "countersign_cdc_",
    "countersign_nats_",
    "countersign_consumer_",
    "messaging_client_consumed_",
    "countersign_outbox_uncounted_",
];
/// What would take minutes or hours takes seconds.
const HURRY: [(&str, &str); 7] = [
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
    let app = TestApp::on(
        environment("COUNTERSIGN_TEST_POSTGRES_URL"),
        kafka.url().await,
    )
    .await;
    app.prepare();
    let (relay_at, watch_at) = (free_address(), free_address());
    let listen = format!(
        "[metrics]\nlisten = \"{relay_at}\"\n\n[backlog]\nmaximum-age = \"1s\"\n\n[relay]\nlease = \"1s\"\n\n[kafka]\ntimeout = \"4s\""
    );
    app.edit("[kafka]", &listen);
    let watch = Prometheus::start(&app, &relay_at, &watch_at);
    watch.fires("CountersignDown", "DOWN").await;

    let relay = app.serve_fast();
    app.append(0..10).await;
    app.records(10).await;
    watch.is_silent().await;

    let append = "SELECT countersign.append('shop.order.placed', 'order-1', '{\"nonsense\": \"x\"}', event_id => 'bad')";
    sqlx::query(append)
        .execute(&mut app.connect().await)
        .await
        .unwrap();
    watch.fires("CountersignTrouble", "TROUBLE").await;
    decide(&app, &["events", "skip", "bad", "--approval", "CHG-1"]);
    watch.is_silent().await;

    decide(&app, &["outbox", "fence", "--everything"]);
    watch.fires("CountersignHeldBack", "FENCED").await;
    app.append(0..1).await;
    watch.fires("CountersignBacklog", "BACKLOG_AGE").await;
    decide(&app, &["outbox", "lift", "--everything"]);
    watch.is_silent().await;

    // A relay that was stopped for longer than its lease writes too late, once it goes on.
    let other = hang_while_it_sends(&app, &relay, &kafka).await;
    watch.fires("CountersignLeaseLapsed", "LEASE_LAPSED").await;
    drop(other);
    watch.is_silent().await;

    // Nobody knows what became of events whose broker fell silent; once is no alert.
    for _ in 0..2 {
        let before = unanswered(&relay_at).unwrap();
        let mut session = hand_over(&app, &kafka).await;
        within(PATIENCE, "the deadline of a window", async || {
            (unanswered(&relay_at)? > before).then_some(())
        })
        .await;
        go_on(kafka.id());
        all_are_sent(&mut session).await;
    }
    watch
        .fires("CountersignIndeterminate", "INDETERMINATE")
        .await;
    kafka.kill().await;
    app.append(0..10).await;
    watch
        .fires("CountersignStandsStill", "BROKER_UNAVAILABLE")
        .await;
    kafka.start_again().await;
    watch.is_silent().await;

    drop(relay);
    watch.fires("CountersignDown", "DOWN").await;
    watch.has_filled_the_dashboard();
}

/// Events of which nobody knows whether the broker has them.
fn unanswered(relay: &str) -> Option<u32> {
    let page = get(relay, "/metrics")?;
    let counts = page
        .lines()
        .filter(|line| line.contains("outcome=\"INDETERMINATE\""));
    Some(
        counts
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<u32>().ok())
            .sum(),
    )
}

/// Decides as a runbook says.
fn decide(app: &TestApp, what: &[&str]) {
    app.run(&[what, &["--reference", "INC-1", "--reason", "a test"]].concat());
}

/// The relay is stopped before it can write down what became of a window.
async fn hang_while_it_sends(app: &TestApp, relay: &Serving, kafka: &Server) -> Serving {
    let mut session = hand_over(app, kafka).await;
    stop(relay.id()).await;
    go_on(kafka.id());
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
    let (quiet, _) = profile.split_once("[metrics]").unwrap();
    let (_, kafka) = profile.split_once("[relay]").unwrap();
    std::fs::write(
        app.path().join("other.toml"),
        format!("{quiet}[relay]{kafka}"),
    )
    .unwrap();
    let other = app.serve_profile("other.toml");
    // It has the lanes of the one that is not heard of, and sends anew what nobody recorded.
    all_are_sent(&mut session).await;
    go_on(relay.id());
    other
}

/// The relay sends events to a broker that is stopped and does not answer.
async fn hand_over(app: &TestApp, kafka: &Server) -> PgConnection {
    stop(kafka.id()).await;
    app.append(0..10).await;
    let mut session = app.connect().await;
    let open = "SELECT count(*) FROM countersign.outbox_window o WHERE phase = 'OPENED'
        AND NOT EXISTS (SELECT FROM countersign.outbox_window s WHERE s.phase = 'SETTLED' AND s.window_id = o.window_id)";
    eventually("a window is open", async || {
        let open: i64 = sqlx::query_scalar(open)
            .fetch_one(&mut session)
            .await
            .unwrap();
        (open > 0).then_some(())
    })
    .await;
    session
}

async fn all_are_sent(session: &mut PgConnection) {
    within(PATIENCE, "nothing waits", async || {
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

/// Ends with its test.
struct Prometheus {
    child: Child,
    address: String,
}

impl Prometheus {
    fn start(app: &TestApp, relay: &str, address: &str) -> Self {
        let rules = HURRY.iter().fold(RULES.to_owned(), |rules, (slow, quick)| {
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
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=metrics",
            ])
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("prometheus is installed");
        Self {
            child,
            address: address.to_owned(),
        }
    }

    /// The alerts that fire, each with its code.
    fn alerts(&self) -> Option<BTreeSet<(String, String)>> {
        let answer = get(&self.address, "/api/v1/alerts")?;
        let answer: serde_json::Value =
            serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        let alerts = answer["data"]["alerts"].as_array()?.iter();
        let alerts = alerts
            .filter(|alert| alert["state"] == "firing")
            .map(|alert| {
                let word = |name: &str| alert["labels"][name].as_str().unwrap().to_owned();
                (word("alertname"), word("code"))
            });
        Some(alerts.collect())
    }

    fn has_filled_the_dashboard(&self) {
        let dashboard: serde_json::Value = serde_json::from_str(DASHBOARD).unwrap();
        let panels = dashboard["panels"].as_array().unwrap().iter();
        let targets = panels.filter_map(|panel| panel["targets"].as_array());
        let shown = targets
            .flatten()
            .map(|target| target["expr"].as_str().unwrap());
        let empty: Vec<_> = shown
            .filter(|shown| !EMPTY.iter().any(|name| shown.contains(name)))
            .filter(|shown| !self.has_seen(shown))
            .collect();
        assert!(empty.is_empty(), "never shown: {empty:#?}");
    }

    /// Whether an expression had a value at any time of the last hour.
    fn has_seen(&self, expression: &str) -> bool {
        let query = format!("count_over_time(({expression})[1h:1s])");
        let query: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let answer = get(&self.address, &format!("/api/v1/query?query={query}")).unwrap();
        let answer = answer.split_once("\r\n\r\n").unwrap().1;
        let answer: serde_json::Value = serde_json::from_str(answer).unwrap();
        let values = answer["data"]["result"].as_array();
        !values
            .unwrap_or_else(|| panic!("{expression}: {answer}"))
            .is_empty()
    }

    async fn fires(&self, alert: &str, code: &str) {
        let wanted = (alert.to_owned(), code.to_owned());
        within(PATIENCE, alert, async || {
            self.alerts()?.contains(&wanted).then_some(())
        })
        .await;
    }

    async fn is_silent(&self) {
        within(PATIENCE, "no alert fires", async || {
            self.alerts()?.is_empty().then_some(())
        })
        .await;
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
