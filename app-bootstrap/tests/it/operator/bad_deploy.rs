//! An operator can resolve a deploy that appended invalid payloads with only `countersign status`
//! and its runbook. The tests run the runbook's own commands, which compensate or skip the failed
//! events in bulk. An event's id is `e-SEQUENCE-N`, where its aggregate is `order-N`.

use super::actions::operator_api;
use crate::EXIT_REJECTED;
use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::wire::sql;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::{Command, Output};
use testkit::service::billing::Billing;

const RUNBOOK: &str = include_str!("../../../../runbooks/failed-events.md");
const VALID: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;
/// The schema does not declare `coupon`. Its value must not appear in any diagnostic.
const INVALID: &str = r#"{"customer": "Ada", "total": "1", "lines": [], "coupon": "SECRET"}"#;

/// A terminal with the runbook's variables.
struct Shell<'s> {
    app: &'s TestApp,
    /// The server and token of the second operator.
    second: [(String, String); 2],
    variables: BTreeMap<&'static str, String>,
}

impl Shell<'_> {
    fn output(&self, line: &str) -> Output {
        let script = format!("countersign() {{ \"$0\" \"$@\"; }}; {line}");
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &script])
            .arg(testkit::built("countersign"))
            .current_dir(self.app.path())
            .env("DATABASE_URL", &self.app.url)
            .env("INCIDENT", "INC-1")
            .envs(&self.variables);

        if line.ends_with("# the second operator") {
            shell.envs(self.second.clone());
        }
        shell.output().unwrap()
    }

    /// Runs the commands of a section, approves and applies its bulk action, and returns their
    /// output.
    fn follow(&mut self, heading: &str) -> String {
        let mut printed = String::new();
        for line in [heading, "Approve and apply"].map(commands).concat() {
            let output = self.output(line);
            let text = String::from_utf8(output.stdout.clone()).unwrap();
            println!("$ {line}\n{text}");

            // A bulk skip only saves its preview, because it needs a second operator's approval.
            let expected = if line.contains("skip --all") { EXIT_REJECTED } else { 0 };
            assert_eq!(output.status.code(), Some(expected), "{line}: {output:?}");
            if let Some((id, _)) = text.split_once("  PREVIEWED") {
                self.variables.insert("BULK", id.to_owned());
            }
            printed += &text;
        }
        printed
    }

    async fn verify_recovery(&self) {
        for line in commands("Verify recovery") {
            eventually(line, async || self.output(line).status.success().then_some(())).await;
        }
        assert_eq!(self.app.run(&["events", "list"]), "");
    }
}

/// The `countersign` command lines in a section of the runbook.
fn commands(heading: &str) -> Vec<&'static str> {
    let (_, section) = RUNBOOK.split_once(&format!("\n## {heading}\n")).unwrap();
    let lines = section.lines().take_while(|line| !line.starts_with("## "));
    let commands: Vec<_> = lines
        .filter(|line| line.starts_with("countersign "))
        .map(|line| line.trim_end_matches(" &&"))
        .collect();
    assert!(!commands.is_empty(), "{heading}");
    commands
}

/// Appends one event to each of 25 aggregates.
async fn append(app: &TestApp, sequence: u32, payload: &str) {
    let append = format!(
        "SELECT countersign.append('shop.order.placed', 'order-' || n, '{payload}', {sequence}, event_id => 'e-{sequence}-' || n)
           FROM generate_series(1, 25) AS n"
    );
    sql(app, &append).await;
}

/// Waits until `status` reports the deploy, and returns that problem.
async fn await_contract_failing(app: &TestApp, failed: u64) -> Value {
    eventually("status reports the failing contract", async || {
        let output = app.output(&["status", "--json"]);
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut problems = status["problems"].as_array()?.iter();
        let problem = problems.find(|one| one["code"] == "CONTRACT_FAILING")?;
        assert!(!output.status.success());
        (status["destinations"][0]["failed"] == failed).then(|| problem.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn resolves_a_bad_deploy_from_status_and_the_runbook() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    let relay = app.serve_fast();
    let mut shell =
        Shell { app: &app, second: operator_api(&relay).await, variables: BTreeMap::new() };

    // During the rollout, old and new instances take turns.
    for (sequence, payload) in (1..).zip([VALID, INVALID, VALID, INVALID, VALID]) {
        append(&app, sequence, payload).await;
    }

    // Only each aggregate's first event arrives, because its second one blocks the rest.
    billing.receives(25).await;

    // `status` suggests a command that names the cause, and a requeue is refused.
    let problem = await_contract_failing(&app, 50).await;
    assert_eq!(problem["runbook"], "runbooks/CONTRACT_FAILING.md");
    let causes = shell.output(problem["next"][0]["command"].as_str().unwrap());
    let causes = String::from_utf8(causes.stdout).unwrap();
    assert!(
        causes.contains("/coupon is not declared in 50 events")
            && causes.contains("run `countersign bulk compensate`"),
        "{causes}"
    );

    let mut words = causes.split_whitespace();
    let contract = words.find(|word| word.starts_with("shop.")).unwrap();
    let requeue = shell.output("countersign events requeue e-2-1 --reference INC-1 --reason hope");
    let refusal = String::from_utf8(requeue.stderr).unwrap();
    assert!(!requeue.status.success() && refusal.contains("cannot help"), "{refusal}");

    // The owning team's part: a schema with the field that the cause names.
    let file = format!("messaging/contracts/{contract}.v1.schema.json");
    let schema = std::fs::read(app.path().join(file)).unwrap();
    let mut schema: Value = serde_json::from_slice(&schema).unwrap();
    schema["properties"]["coupon"] = json!({ "type": "string" });
    std::fs::write(app.path().join("v2.json"), schema.to_string()).unwrap();

    // The runbook's commands replace the 50 invalid events with events of version 2.
    let known = [("SCHEMA", "v2.json"), ("CONTRACT", contract), ("VERSION", "2")];
    shell.variables.extend(known.map(|(name, value)| (name, value.to_owned())));
    let printed = shell.follow("CONTRACT_FAILING");
    assert!(printed.contains("50 compensated, 0 changed since the preview, 0 rejected"));
    assert!(!(printed + &problem.to_string() + &relay.log()).contains("SECRET"));

    billing.receives(125).await;
    billing.assert_order();
    shell.verify_recovery().await;

    assert_republish_keeps_the_order(&app, &shell).await;
    discard_the_next_bad_deploy(&app, &mut shell).await;

    billing.receives(150).await;
    shell.verify_recovery().await;
}

/// Republishes `order-1`, whose replacement events must be in the same places as the first time.
async fn assert_republish_keeps_the_order(app: &TestApp, shell: &Shell<'_>) {
    let republish = "countersign events republish --aggregate order-1 --no-input --reference INC-1 --reason check";
    assert!(shell.output(republish).status.success());

    // The 125 events, and the five of `order-1` again.
    let mut records = app.records(130).await;
    records.retain(|record| record["aggregate"]["id"] == "order-1");
    let sent: Vec<_> = records.iter().map(summary).collect();
    let once = ["1.0 v1", "2.1 v2 e-2-1 SECRET", "3.0 v1", "4.1 v2 e-4-1 SECRET", "5.0 v1"];
    assert_eq!(sent, [once, once].concat());

    let verified = shell.output("countersign outbox verify --destination shop-events");
    assert!(verified.status.success(), "{verified:?}");
}

/// Appends an invalid and a valid event to each aggregate. The invalid payloads cannot be saved, so
/// the runbook exports and skips those events.
async fn discard_the_next_bad_deploy(app: &TestApp, shell: &mut Shell<'_>) {
    append(app, 6, "{}").await;
    append(app, 7, VALID).await;
    await_contract_failing(app, 25).await;
    shell.follow("Discard invalid events");
    let exported = std::fs::read_to_string(app.path().join("events.jsonl")).unwrap();
    assert_eq!(exported.lines().filter(|line| line.contains(r#"\"eventId\":\"e-6-"#)).count(), 25);
}

/// Events past their requeue horizon (the period in which they may be sent, here seven days) are
/// replaced by new events with the same sequence and the next event index. A replacement has a new
/// id, which inboxes cannot deduplicate, so `sent` is left out because it may have reached Kafka.
#[tokio::test(flavor = "multi_thread")]
async fn re_appends_expired_events_unless_a_relay_began_to_send_them() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let sent = format!(
        "SELECT countersign.append('shop.order.placed', 'sent', '{VALID}', event_id => 'sent')"
    );
    sql(&app, &sent).await;

    let relay = app.serve_fast();
    app.records(1).await;
    relay.stop().await;

    // The relay died before it recorded the acknowledgement, and none ran for nine days. Remove
    // the batch's result from `outbox_window`, and put the event back in the queue. The queue
    // row's first column selects one of the queue table's eight partitions by the position.
    let unacknowledged = "
        DELETE FROM countersign.outbox_window WHERE phase <> 'OPENED';
        DELETE FROM countersign.outbox_waiting;
        INSERT INTO countersign.outbox_waiting SELECT position >> 16 & 7, lane, 1, position FROM countersign.outbox_event";
    sql(&app, unacknowledged).await;
    for sequence in 1..=2 {
        append(&app, sequence, VALID).await;
    }

    sql(&app, "UPDATE countersign.outbox_event SET created_at = created_at - interval '9 days'")
        .await;
    append(&app, 3, VALID).await;

    let relay = app.serve_fast();
    eventually("every event is failed or parked", async || {
        let pending = "SELECT count(*) FROM countersign.outbox_waiting";
        let pending =
            sqlx::query_scalar::<_, i64>(pending).fetch_one(&mut app.connect().await).await;
        (pending.unwrap() == 0).then_some(())
    })
    .await;

    let mut shell = Shell {
        app: &app,
        second: operator_api(&relay).await,
        variables: [("CONTRACT", "shop.order.placed".to_owned())].into(),
    };
    let printed = shell.follow("Re-append expired events");
    assert!(
        printed.contains(
            "1 of the events, because consumers may already have them (starting with sent)"
        )
    );
    assert!(printed.contains("50 compensated, 0 changed since the preview, 0 rejected"));
    assert_eq!(app.run(&["events", "list", "--json"]).lines().count(), 1);

    // `sent`, and three events for each of the 25 aggregates.
    let mut records = app.records(76).await;
    records.retain(|record| record["aggregate"]["id"] == "order-1");
    let sent: Vec<_> = records.iter().map(summary).collect();
    assert_eq!(sent, ["1.1 v1 e-1-1", "2.1 v1 e-2-1", "3.0 v1"]);
}

/// Formats a record as `SEQUENCE.INDEX vVERSION`, followed by its causation id and its coupon if it
/// has them. A replacement has index 1, and the id of the replaced event as its cause.
fn summary(record: &Value) -> String {
    let (aggregate, version) = (&record["aggregate"], &record["payloadVersion"]);
    let mut text = format!("{}.{} v{version}", aggregate["sequence"], aggregate["eventIndex"]);
    for field in [&record["causationId"], &record["payload"]["coupon"]] {
        if let Some(value) = field.as_str() {
            text += &format!(" {value}");
        }
    }
    text
}
