//! A subject gets a rule in a new version, after a contract version was pinned to an earlier one.
//! The relay runs no rules, so one that changes records stalls the destination. `confluent.rs`
//! names the sources of the mock's answers.

use super::confluent::rules;
use super::{PUBLISH, add_destination, add_version, use_mock_with, write_schema};
use crate::app::{Serving, TestApp, eventually};
use crate::inbox::topics::fixture::query_column;
use crate::wire::{append, assert_fails, sql, wait_for, wait_until_delivered};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use testkit::service::billing::run_audited;
use testkit::tcp_proxy::TcpProxy;

const RULE: &str = "rule conceal (ENCRYPT)";

/// An app with the contract `shop.avro`, whose schema is version 1 of its subject and has no rules.
struct Fixture {
    app: TestApp,
    subject: String,
    registry: TcpProxy,
    latest: Arc<Mutex<Latest>>,
}

/// The registry's answer for the subject's latest version.
#[derive(Default)]
struct Latest {
    answer: Option<Value>,
    requests: usize,
}

fn version_with(rule_set: &Value) -> Value {
    json!({"id": 2, "version": 2, "schema": r#""string""#, "ruleSet": rule_set})
}

fn encrypting() -> Value {
    version_with(&rules("TRANSFORM"))
}

impl Fixture {
    async fn unpublished() -> Self {
        let app = TestApp::migrated().await;
        let subject = format!("{}-value", add_destination(&app, "avro").await);
        let schema =
            std::fs::read_to_string(app.path().join(write_schema(&app, "avro", 1))).unwrap();

        let latest = Arc::new(Mutex::new(Latest::default()));
        let (shared, path) = (Arc::clone(&latest), format!("/subjects/{subject}/versions/latest"));
        let registry = use_mock_with(&app, move |target, _| {
            if target != path {
                return Some(json!({"id": 1, "version": 1, "schema": schema}));
            }
            let mut latest = shared.lock().unwrap();
            latest.requests += 1;
            latest.answer.clone()
        })
        .await;

        add_version(&app, "avro", 1);
        Self { app, subject, registry, latest }
    }

    async fn published() -> Self {
        let fixture = Self::unpublished().await;
        fixture.app.run(&PUBLISH);
        fixture
    }

    fn set_latest(&self, answer: Value) {
        *self.latest.lock().unwrap() = Latest { answer: Some(answer), requests: 0 };
    }

    /// Waits until the relay has asked twice, and so has acted on the first answer.
    async fn show_relay(&self, answer: Value) {
        self.set_latest(answer);
        let has_asked = async || (self.latest.lock().unwrap().requests >= 2).then_some(());
        eventually("the relay reads the latest version", has_asked).await;
    }

    /// Serves with the relay's role, and checks the registry every 100 ms.
    async fn serve(&self) -> Serving {
        let user = format!("{}_relay", self.app.topic);
        let create = format!(
            "DO $$ BEGIN CREATE ROLE {user} LOGIN PASSWORD 'test' IN ROLE countersign_relay; \
             EXCEPTION WHEN duplicate_object THEN END $$"
        );
        sql(&self.app, &create).await;

        let url = testkit::postgres::with_login(&self.app.url, &user, "test");
        let variables = [("DATABASE_URL", &*url), (TestApp::SHORT_INTERVALS.0, "100")];
        self.app.serve_with("countersign.toml", &variables)
    }

    async fn append(&self, id: &str) {
        append(&self.app, "shop.avro", id, id, r#"{"item": "tea"}"#).await;
    }

    async fn assert_delivers(&self, id: &str) {
        self.append(id).await;
        wait_until_delivered(&self.app).await;
        let state = format!("SELECT state FROM countersign.outbox_status WHERE event_id = '{id}'");
        assert_eq!(query_column(&self.app, &state).await, ["DELIVERY_RECORDED"]);
    }

    /// Asserts that the relay sends a later event of another destination, but not the 20.
    async fn assert_20_wait(&self) {
        self.app.append(0..1).await;
        let pending = "SELECT contract_id FROM countersign.outbox_waiting \
                       JOIN countersign.outbox_event USING (position)";
        wait_for(&self.app, &format!("'shop.order.placed' NOT IN ({pending})")).await;
        assert_eq!(query_column(&self.app, pending).await, ["shop.avro"; 20]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encryption_rule_stalls_its_destination_until_it_is_disabled() {
    let fixture = Fixture::published().await;
    let app = &fixture.app;
    for number in 0..20 {
        fixture.append(&format!("e-{number}")).await;
    }

    // A relay that starts after the change sends nothing before it has read the registry.
    fixture.set_latest(encrypting());
    let relay = app.serve();
    fixture.assert_20_wait().await;
    relay.logged("REGISTRY_RULE").await;
    drop(relay);

    let output = app.output(&["preflight"]);
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(!output.status.success() && report.contains(RULE), "{report}");

    // An outage does not end the stall.
    let _relay = fixture.serve().await;
    fixture.show_relay(encrypting()).await;
    fixture.show_relay(json!({"error_code": 500})).await;
    fixture.assert_20_wait().await;

    let status = eventually("the status shows the stall", async || {
        let status = String::from_utf8(app.output(&["status"]).stdout).unwrap();
        status.contains("REGISTRY_RULE").then_some(status)
    })
    .await;
    assert!(status.contains("registry rule"), "{status}");

    let mut disabled = encrypting();
    disabled["ruleSet"]["domainRules"][1]["disabled"] = json!(true);
    fixture.set_latest(disabled);
    wait_until_delivered(app).await;

    // With another format, no event needs the subject.
    fixture.show_relay(encrypting()).await;
    app.edit("format = 'avro'", "format = 'payload'");
    app.run(&PUBLISH);
    fixture.assert_delivers("as-json").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_relay_stalls_only_for_a_rule_that_changes_its_records() {
    let fixture = Fixture::published().await;
    let _relay = fixture.serve().await;

    let rule = |mode| json!([{"name": "r", "kind": "TRANSFORM", "mode": mode, "type": "CEL"}]);
    for (id, answer) in [
        ("validation", version_with(&rules("CONDITION"))),
        ("reading", version_with(&json!({"domainRules": rule("READ")}))),
        ("migration", version_with(&json!({"migrationRules": rule("UPGRADE")}))),
        ("no-rules", version_with(&Value::Null)),
        ("error", json!({"error_code": 500})),
        ("refusal", json!({"error_code": 403})),
        ("nonsense", json!({"hello": "world"})),
    ] {
        fixture.show_relay(answer).await;
        fixture.assert_delivers(id).await;
    }

    fixture.show_relay(version_with(&json!({"encodingRules": rule("WRITEREAD")}))).await;
    for number in 0..20 {
        fixture.append(&format!("e-{number}")).await;
    }
    fixture.assert_20_wait().await;
}

/// Slow tests, which run before a release.
mod release_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_relay_starts_although_the_registry_is_silent_or_its_secret_is_missing() {
        let fixture = Fixture::published().await;
        fixture.registry.start_silence();
        let relay = fixture.serve().await;
        fixture.assert_delivers("silent").await;
        assert_eq!(relay.stop().await, Some(0));

        fixture.app.edit("[registry]", "[registry]\nca = 'secret://env/NO_SUCH_VARIABLE'");
        let relay = fixture.serve().await;
        fixture.assert_delivers("no-secret").await;
        relay.logged("cannot check the schema registry's rules").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_commands_refuse_a_rule_in_a_later_version_unless_the_profile_ignores_it() {
        let fixture = Fixture::unpublished().await;
        let app = &fixture.app;
        fixture.set_latest(encrypting());
        assert_fails(app, &PUBLISH, RULE);

        fixture.set_latest(version_with(&rules("CONDITION")));
        app.run(&PUBLISH);
        assert!(app.run(&["preflight"]).contains("? schema registry: "));

        // The same name under another subject is another rule.
        fixture.set_latest(encrypting());
        app.edit("[registry]", "[registry]\nignored-rules = ['other-value/conceal']");
        for command in ["preflight", "prepare"] {
            let output = app.output(&[command]);
            let report = String::from_utf8(output.stdout).unwrap();
            assert!(!output.status.success() && report.contains(RULE), "{report}");
        }

        app.edit("other-value", &fixture.subject);
        app.run(&["preflight"]);
        let _relay = fixture.serve().await;
        fixture.show_relay(encrypting()).await;
        fixture.assert_delivers("ignored").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_subject_of_a_retired_version_stalls_nothing() {
        let fixture = Fixture::published().await;
        let app = &fixture.app;
        fixture.set_latest(encrypting());
        let relay = fixture.serve().await;
        relay.logged("REGISTRY_RULE").await;

        run_audited(app, "contracts retire shop.avro.v1");
        eventually("the relay is ready", async || {
            let process = app.described().pop()?;
            (process["ready"] == true && !process.to_string().contains("REGISTRY_RULE"))
                .then_some(())
        })
        .await;
    }
}
