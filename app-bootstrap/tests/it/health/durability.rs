//! A topic's short retention is only a warning. A topic below the profile's `minimum-retention` or
//! `minimum-replication-factor` fails `preflight`, and the relay is not ready until that is fixed.

use super::enable_metrics;
use crate::EXIT_UNHEALTHY;
use crate::app::{TestApp, eventually, get};
use crate::wire::{alter_topic, configure};

// The codes that `/readyz` shows for the two conditions.
const WARNING: &str = "TOPIC_NOT_DURABLE";
const BELOW_MINIMUM: &str = "DESTINATION_CHANGED";

#[tokio::test(flavor = "multi_thread")]
async fn warns_of_short_retention_and_stalls_below_a_minimum() {
    let app = TestApp::ready().await;
    // Ten minutes of retention is a warning, which `preflight` marks with `?`.
    alter_topic(&app, &[("retention.ms", "600000")]).await;
    let assert_preflight = |code: i32, expected: &str| {
        let output = app.output(&["preflight"]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{text}");
    };
    let topic = &app.topic;
    assert_preflight(0, &format!("? durability of topic {topic}: retention.ms is 600000,"));

    let address = enable_metrics(&app);
    let relay = app.serve_fast();
    let await_readiness = async |status: &str, codes: &[&str]| {
        eventually(&format!("/readyz answers {status} with {codes:?}"), async || {
            let answer = get(&address, "/readyz")?;
            let has_only_these_codes = [WARNING, BELOW_MINIMUM]
                .iter()
                .all(|code| answer.contains(*code) == codes.contains(code));
            (answer.starts_with(&format!("HTTP/1.0 {status}")) && has_only_these_codes)
                .then_some(())
        })
        .await;
    };
    await_readiness("200", &[WARNING]).await;
    app.append(0..1).await;
    app.records(1).await;

    // The topic is now below both minimums. SIGHUP makes the relay reload its profile.
    configure(&app, "minimum-retention = \"1h\"\nminimum-replication-factor = 2");
    assert_preflight(
        EXIT_UNHEALTHY,
        "retention.ms is 600000, but must be at least 3600000 (minimum-retention); the replication factor is 1, but must be at least 2",
    );
    relay.signal("-HUP");
    await_readiness("503", &[BELOW_MINIMUM]).await;
    app.append(1..2).await;

    // Once the topic meets them, the second event is delivered too.
    alter_topic(&app, &[("retention.ms", "3600000")]).await;
    app.edit("minimum-replication-factor = 2", "minimum-replication-factor = 1");
    relay.signal("-HUP");
    await_readiness("200", &[]).await;
    app.records(2).await;
}
