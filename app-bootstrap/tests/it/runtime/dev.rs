//! A developer can work without Kafka. `countersign dev` publishes to the database and reloads
//! edited contracts, and `contracts publish --offline` and `migrate --sql` need no broker. `dev`
//! marks its database with a row in `outbox_development`, which production refuses.
//!
//! `receiver::append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates.

use crate::app::{PARTITIONS, TestApp, eventually, signal};
use crate::receiver::{self, Receiver};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Executor as _};
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

const SCHEMA: &str = "messaging/contracts/shop.order.placed.v1.schema.json";

/// A running `countersign dev`; it does not outlive its test.
pub(crate) struct Dev {
    child: Child,
    directory: PathBuf,
}

impl Dev {
    pub(crate) async fn spawn(mut command: Command, directory: &Path) -> Self {
        command.stdout(File::create(directory.join("dev.out")).unwrap());
        command.stderr(File::create(directory.join("dev.err")).unwrap());
        let dev = Self { child: command.spawn().unwrap(), directory: directory.to_owned() };
        dev.await_log("waiting for events", 1).await;
        dev
    }

    async fn start(app: &TestApp) -> Self {
        Self::spawn(app.command(&["dev", "--port", "0"]), app.path()).await
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.directory.join(file)).unwrap()
    }

    /// Waits until standard error has the text this many times.
    async fn await_log(&self, text: &str, times: usize) {
        let found = || self.read("dev.err").matches(text).count() >= times;
        eventually(text, async || found().then_some(())).await;
    }

    /// Waits until standard output has the text and ends with a whole line, and returns all of it.
    pub(crate) async fn await_output(&self, text: &str) -> String {
        let output =
            || Some(self.read("dev.out")).filter(|out| out.contains(text) && out.ends_with('\n'));
        eventually(text, async || output()).await
    }

    /// Follows the first printed event's link as a signed-in browser, until the page shows the
    /// delivery.
    pub(crate) async fn console_page(&self) -> String {
        let (output, log) = (self.await_output("/console/events/").await, self.read("dev.err"));
        let link = output.lines().find_map(|line| line.strip_prefix("  http://"));
        let (address, page) = link.unwrap().split_once('/').unwrap();
        assert!(address.starts_with("127.0.0.1:"), "{address}");

        let (_, after_marker) = log.split_once("sign-in?token=").unwrap();
        let token = after_marker.lines().next().unwrap();
        let get = |page: &str, cookie: &str| {
            let mut stream = TcpStream::connect(address).unwrap();
            write!(stream, "GET /{page} HTTP/1.0\r\nHost: {address}\r\nCookie: {cookie}\r\n\r\n")
                .unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            response
        };
        assert!(!get(page, "").contains("shop.order.placed"));

        let signed_in = get(&format!("console/sign-in?token={token}"), "");
        let (_, set_cookie) = signed_in.split_once("set-cookie: ").unwrap();
        let cookie = set_cookie.split(';').next().unwrap();
        let delivered =
            || Some(get(page, cookie)).filter(|page| page.contains("DELIVERY_RECORDED"));
        eventually("the console shows the delivery", async || delivered()).await
    }

    async fn stop(mut self) {
        signal(self.child.id(), "-INT");
        let status = eventually("dev exits", async || self.child.try_wait().unwrap()).await;
        assert_eq!(status.code(), Some(0));
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.read("dev.err"));
        }
    }
}

/// Points the profile at a port of our own that no client may connect to.
fn replace_kafka(app: &TestApp) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    app.edit(&app.brokers.replace(',', "\", \""), &address);
    listener
}

async fn append(app: &TestApp, aggregate: &str, payload: &str) {
    let append = sqlx::query("SELECT countersign.append('shop.order.placed', $1, $2::text)");
    let append = append.bind(aggregate).bind(payload);
    append.execute(&mut app.connect().await).await.unwrap();
}

fn order(customer: &str) -> String {
    json!({"customer": customer, "total": "1", "lines": []}).to_string()
}

fn edit_schema(app: &TestApp, edit: impl FnOnce(&mut Value)) {
    let file = app.path().join(SCHEMA);
    let mut schema = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    edit(&mut schema);
    testkit::replace_file(file, schema.to_string());
}

pub(crate) async fn execute(app: &TestApp, sql: &str) -> sqlx::Result<()> {
    app.connect().await.execute(AssertSqlSafe(sql)).await.map(drop)
}

pub(crate) async fn count(app: &TestApp, rows: &str) -> i64 {
    let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
    query.fetch_one(&mut app.connect().await).await.unwrap()
}

/// Everything that a failing command prints.
fn failure(app: &TestApp, arguments: &[&str]) -> String {
    let output = app.output(arguments);
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

pub(crate) fn assert_migrate_changes_nothing(app: &TestApp) {
    let output = app.run(&["migrate"]);
    assert!(output.starts_with("Schema `countersign` is up to date"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_binary_shows_an_event_without_kafka_or_the_checkout() {
    let app = TestApp::new().await;
    let directory = tempfile::tempdir().unwrap();
    let (binary, project) = (directory.path().join("countersign"), directory.path().join("shop"));

    // Copy with `cp`, because a file cannot be executed while it is open for writing. If this
    // process wrote it, another test's child process could inherit the open descriptor.
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_countersign")).arg(&binary).status();
    assert!(copied.unwrap().success());

    fs::create_dir(&project).unwrap();
    let command = |arguments: &[&str]| {
        let mut command = Command::new(&binary);
        command.args(arguments).current_dir(&project).env_clear().env("DATABASE_URL", &app.url);
        command
    };
    for step in ["init", "migrate"] {
        let output = command(&[step]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    let dev = Dev::spawn(command(&["dev", "--port", "0"]), &project).await;
    execute(&app, &fs::read_to_string(project.join("append.sql")).unwrap()).await.unwrap();
    assert!(dev.console_page().await.contains("order-1"));

    dev.stop().await;
}

/// `dev` applies an edited schema to the same contract version, so a payload without the new
/// required field is no longer delivered. If the file becomes invalid, the last valid schema stays
/// in use.
#[tokio::test(flavor = "multi_thread")]
async fn reloads_an_edited_version_and_locks_nothing() {
    let app = TestApp::new().await;
    let kafka = replace_kafka(&app);
    let dev = Dev::start(&app).await;
    let log = dev.read("dev.err");

    // The migrations are summarized in one line.
    assert_eq!(log.matches("migrat").count(), 1, "{log}");

    append(&app, "before", &order("Ada")).await;
    dev.await_output("v1 before").await;

    edit_schema(&app, |schema| {
        schema["properties"]["note"] = json!({"type": "string"});
        schema["required"] = json!(["note"]);
    });

    dev.await_log("loaded contracts", 2).await;
    append(&app, "outdated", &order("Ada")).await;

    // `dev` prints a payload on one line, with its terminal control characters escaped.
    append(&app, "edited", "{\n\"note\": \"a\u{9b}2J\u{202e}\\u001b\"}").await;
    dev.await_output(r#"v1 edited { "note": "a\u009b2J\u202e\u001b"}"#).await;
    dev.await_log("/note", 1).await;
    assert!(!dev.read("dev.out").contains("outdated"));

    // A client that has validated against the edited schema passes its hash, which must be
    // accepted.
    let schema = fs::read_to_string(app.path().join(SCHEMA)).unwrap();
    let prevalidated = "SELECT countersign.append('shop.order.placed', 'client', '{\"note\": \"\"}', \
                        schema_sha256 => countersign.json_sha256($1::jsonb))";
    sqlx::query(prevalidated).bind(&schema).execute(&mut app.connect().await).await.unwrap();

    testkit::replace_file(app.path().join(SCHEMA), "{");
    dev.await_log("cannot load the contracts", 1).await;
    append(&app, "meanwhile", r#"{"note": ""}"#).await;
    dev.await_output("v1 meanwhile").await;
    testkit::replace_file(app.path().join(SCHEMA), schema);

    // A new destination and contract are picked up too.
    app.edit("[kafka]", "[destinations.billing]\ntopic = \"billing\"\n[kafka]");

    let add =
        "contracts add --sample order.json --name shop.bill.sent --to billing --aggregate bill";
    app.run(&add.split(' ').collect::<Vec<_>>());
    dev.await_log("loaded contracts: shop.bill.sent.v1", 1).await;
    dev.stop().await;

    assert!(!app.path().join("messaging/contracts/contracts.lock").exists());
    assert!(kafka.accept().is_err());
    // Published contracts are still protected from deletion.
    // SQLSTATE 23001 is a restrict violation.
    let immutable = execute(&app, "DELETE FROM countersign.outbox_contract").await;
    let error = immutable.unwrap_err().into_database_error().unwrap();
    assert_eq!(error.code().unwrap(), "23001");
}

#[tokio::test(flavor = "multi_thread")]
async fn prints_parked_events_with_commands_that_free_them() {
    let app = TestApp::migrated().await;
    let dev = Dev::start(&app).await;

    // Appends an invalid event, and a valid one that is parked behind it.
    let block_aggregate = async |aggregate: &str| {
        append(&app, aggregate, r#"{"customer": "Wrong", "total": 19.90, "lines": []}"#).await;
        dev.await_log(&format!("order {aggregate} is blocked"), 1).await;
        append(&app, aggregate, &order("Ada")).await;
        dev.await_log(&format!("shop.order.placed {aggregate} (event"), 1).await;
    };

    // The arguments of the last command with this verb that `dev` has suggested.
    let suggested_command = |verb: &str| -> Vec<String> {
        let (log, start) = (dev.read("dev.err"), format!("  countersign events {verb}"));
        let line = log.lines().rfind(|line| line.starts_with(&start)).unwrap();
        line.split_whitespace().skip(1).map(str::to_owned).collect()
    };
    let run = |words: &[String]| app.output(&Vec::from_iter(words.iter().map(String::as_str)));

    block_aggregate("skipped").await;
    assert!(run(&suggested_command("skip")).status.success());
    assert!(!dev.await_output("v1 skipped").await.contains("Wrong"));

    block_aggregate("requeued").await;
    let requeue = suggested_command("requeue");
    let event_id = &requeue[2];
    let shown = app.run(&["events", "show", event_id]);
    assert!(shown.contains("events requeue") && !shown.contains("compensate"), "{shown}");

    dev.await_log("edit the schema while", 2).await;
    edit_schema(&app, |schema| schema["properties"]["total"] = json!(true));
    dev.await_log("loaded contracts", 2).await;

    // Only a development database allows the requeue of an invalid payload.
    execute(&app, "DELETE FROM countersign.outbox_development").await.unwrap();
    let why = testkit::service::billing::REASON.map(str::to_owned);
    let refusal = String::from_utf8(run(&[&requeue[..], &why].concat()).stderr).unwrap();
    assert!(refusal.contains("would fail again"), "{refusal}");

    execute(&app, "INSERT INTO countersign.outbox_development DEFAULT VALUES").await.unwrap();
    assert!(run(&requeue).status.success());
    let output = dev.await_output(&format!("v1 requeued {}", order("Ada"))).await;
    assert!(output.contains(r#"v1 requeued {"customer": "Wrong""#), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_webhooks_of_any_size_across_restarts() {
    let app = TestApp::new().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    edit_schema(&app, |schema| schema["properties"]["customer"] = json!({"type": "string"}));

    let dev = Dev::start(&app).await;
    receiver::append(&app, "small", 30, 3).await;
    let large = "é".repeat(50_000);
    append(&app, "large", &order(&large)).await;
    dev.await_output(&large).await;

    let await_recorded = async |expected| {
        let all =
            async || (count(&app, "countersign.inbox_consumption").await == expected).then_some(());
        eventually("the deliveries are recorded", all).await;
    };
    await_recorded(31).await;

    let ids = sqlx::query_scalar::<_, String>("SELECT event_id FROM countersign.inbox_consumption");
    for id in ids.fetch_all(&mut app.connect().await).await.unwrap() {
        dev.await_log(&format!("billing: delivered shop.order.placed v1, event {id}"), 1).await;
    }

    receiver.answer(|_, _| "503 Service Unavailable");
    append(&app, "late", &order(&large)).await;
    dev.await_output("v1 late").await;
    dev.stop().await;

    receiver.answer(|_, _| "200 OK");
    let _dev = Dev::start(&app).await;
    await_recorded(32).await;
    receiver.assert_each_once_in_order();
}

/// `dev` would deliver a real outbox's events to its log instead of Kafka. It therefore refuses
/// a database that has a running relay or events but no development mark, and does so before it
/// migrates anything.
#[tokio::test(flavor = "multi_thread")]
async fn leaves_an_unmarked_outbox_in_use_alone() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    let running = async || (count(&app, "countersign.outbox_worker").await > 0).then_some(());
    eventually("the relay runs", running).await;
    assert!(failure(&app, &["dev", "--port", "0"]).contains("has a running relay"));

    relay.stop().await;
    app.append(0..1).await;
    execute(&app, "DELETE FROM countersign.installation").await.unwrap();
    assert!(failure(&app, &["dev", "--port", "0"]).contains("already has events"));

    for table in ["outbox_development", "installation"] {
        assert_eq!(count(&app, &format!("countersign.{table}")).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn production_rejects_the_mark_until_it_is_removed() {
    let mut app = TestApp::new().await;
    // Production permits this on loopback.
    app.url += "?sslmode=disable";
    Dev::start(&app).await.stop().await;
    app.run(&["contracts", "lock"]);

    let authority = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let mut login = "[kafka]".to_owned();
    for (key, value) in
        [("username", "relay"), ("password", "secret"), ("ca", &authority.cert.pem())]
    {
        let file = app.path().join(key);
        fs::write(&file, value).unwrap();
        login += &format!("\n{key} = \"secret://file{}\"", file.display());
    }

    app.edit("[kafka]", &login);
    app.edit("\"development\"", "\"production\"");
    assert!(failure(&app, &["dev"]).contains("is a production profile"));

    let remedy = "DELETE FROM countersign.outbox_development";
    let publish = ["contracts", "publish", "--offline"];
    for command in [&["serve"][..], &["preflight"], &publish[..2], &publish] {
        let output = failure(&app, command);
        assert!(output.contains(remedy), "{command:?}: {output}");
    }

    execute(&app, remedy).await.unwrap();
    app.run(&publish);
}

/// An offline publish assumes one partition. A later publish with Kafka reassigns the pending
/// events to the real partitions, and another offline publish keeps that count.
#[tokio::test(flavor = "multi_thread")]
async fn events_appended_after_an_offline_publish_reach_their_kafka_partitions() {
    let app = TestApp::new().await;
    Receiver::start(Duration::ZERO).subscribe(&app, "billing", "");
    let profile = fs::read(app.path().join("countersign.toml")).unwrap();
    let kafka = replace_kafka(&app);
    app.run(&["migrate"]);
    let offline = ["contracts", "publish", "--offline"];
    assert!(app.run(&offline).contains("with 1 partitions"));

    receiver::append(&app, "order", 60, 20).await;
    assert!(kafka.accept().is_err());

    testkit::replace_file(app.path().join("countersign.toml"), profile);
    for command in [&offline[..2], &offline] {
        assert!(app.run(command).contains(&format!("with {PARTITIONS} partitions")));
    }

    receiver::append(&app, "order", 60, 20).await;
    let _relay = app.serve();
    // Only the order within a partition is defined, so this fails if an aggregate is spread over
    // two.
    let mut last = std::collections::BTreeMap::new();
    for record in app.records(120).await {
        let (id, sequence) = (&record["aggregate"]["id"], record["aggregate"]["sequence"].as_u64());
        assert!(last.insert(id.to_string(), sequence).flatten() < sequence);
    }

    // No batch was sent on the single lane that the offline publish assumed.
    let on_assumed_lane = "countersign.outbox_window JOIN countersign.outbox_lane USING (lane) WHERE binding_revision = 1";
    assert_eq!(count(&app, on_assumed_lane).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_delivers_after_only_an_offline_publish() {
    let app = TestApp::new().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    app.run(&["migrate"]);
    app.run(&["contracts", "publish", "--offline"]);

    let _relay = app.serve();
    receiver::append(&app, "order", 20, 10).await;
    receiver.accepts(20).await;
    app.run(&["contracts", "publish"]);
    receiver::append(&app, "order", 20, 10).await;
    receiver.accepts(40).await;
    receiver.assert_each_once_in_order();
}

/// The script applies only the missing migrations, so it can run repeatedly. It leaves a later
/// release's installation alone, and fails if an applied migration has another checksum.
#[tokio::test(flavor = "multi_thread")]
async fn the_migration_script_installs_upgrades_and_repeats() {
    let app = TestApp::new().await;
    let script = app.run(&["--profile", "missing.toml", "migrate", "--sql"]);
    execute(&app, &script).await.unwrap();
    assert_migrate_changes_nothing(&app);

    let downgrade = "DROP TABLE countersign.outbox_development; DELETE FROM countersign.migration WHERE description = 'development'";
    for sql in [downgrade, &script, &script] {
        execute(&app, sql).await.unwrap();
    }
    assert_migrate_changes_nothing(&app);

    let later_release = "INSERT INTO countersign.migration VALUES (9999, 'later', now(), true, '', 0); \
                         UPDATE countersign.installation SET source_digest = 'later'";
    for sql in [later_release, &script] {
        execute(&app, sql).await.unwrap();
    }
    assert_eq!(count(&app, "countersign.installation WHERE source_digest = 'later'").await, 1);

    execute(&app, "UPDATE countersign.migration SET checksum = ''").await.unwrap();
    assert!(execute(&app, &script).await.unwrap_err().to_string().contains("different content"));
    assert!(failure(&app, &["migrate", "--sql", "django", "--after", "0001"]).contains("APP.NAME"));

    // `--after` names the application's last migration, from which the new one's name is derived.
    let java = ["migrate", "--sql", "flyway-java", "--after"];
    assert!(failure(&app, &[&java[..], &["7 {"]].concat()).contains("a Flyway version"));
    let class = app.run(&[&java[..], &["2.1"]].concat());
    assert!(class.contains("class V2_1_1__Countersign "), "{class}");
}

/// The event that `dev` sent to its log counts as `otherTopic`, so neither verification nor
/// reconciliation reports it as missing from Kafka.
#[tokio::test(flavor = "multi_thread")]
async fn kafka_does_not_owe_the_events_that_dev_delivered() {
    let app = TestApp::migrated().await;
    let dev = Dev::start(&app).await;
    append(&app, "order-1", &order("Ada")).await;
    dev.console_page().await;
    dev.stop().await;

    app.run(&["contracts", "publish"]);
    let billing = testkit::service::billing::Billing::subscribe(&app, "").await;
    app.append(0..12).await;
    let _serving = app.serve_fast();
    billing.receives(12).await;
    let report = app.run(&["--json", "outbox", "verify", "--destination", "shop-events"]);
    assert!(report.contains("\"otherTopic\":1"), "{report}");

    let checked = "(SELECT count(*) = 2 FROM countersign.reconciliation_status() \
                    WHERE not_checked IS NULL AND behind IS NULL AND in_transit = 0)";
    crate::wire::wait_for(&app, checked).await;
    crate::status::await_status_problems(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gives_way_to_serve_but_not_to_its_own_killed_process() {
    let app = TestApp::ready().await;
    let killed = Dev::start(&app).await;
    append(&app, "first", &order("Ada")).await;
    killed.await_output("Ada").await;
    drop(killed);

    let mut dev = Dev::start(&app).await;
    let serving = app.serve();
    let status = eventually("dev exits", async || dev.child.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(1));
    dev.await_log("`countersign dev` has stopped", 1).await;
    assert!(failure(&app, &["dev", "--port", "0"]).contains("is running on this database"));

    app.append(1..=60).await;
    assert_eq!(app.records(60).await.len(), 60);

    serving.stop().await;
    Dev::start(&app).await.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gives_way_to_a_serve_that_cannot_reach_kafka() {
    let app = TestApp::ready().await;
    let mut dev = Dev::start(&app).await;
    let [port] = testkit::ports::reserve();
    app.edit(&app.brokers, &format!("127.0.0.1:{port}"));

    let _serving = app.serve();
    eventually("dev exits", async || dev.child.try_wait().unwrap()).await;
    dev.await_log("`countersign dev` has stopped", 1).await;
}
