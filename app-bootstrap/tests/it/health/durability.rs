//! A topic's short retention is only a warning. A topic below the profile's `minimum-retention` or
//! `minimum-replication-factor` fails `preflight`, and the relay is not ready until that is fixed.

use super::enable_metrics;
use crate::EXIT_UNHEALTHY;
use crate::app::{TestApp, eventually, get};
use crate::wire::{alter_topic, configure};

#[tokio::test(flavor = "multi_thread")]
async fn warns_of_short_retention_and_stalls_below_a_minimum() {
    let app = TestApp::ready().await;
    alter_topic(&app, &[("retention.ms", "600000")]).await;
    let preflight = |code: i32, expected: &str| {
        let output = app.output(&["preflight"]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{text}");
    };
    let topic = &app.topic;
    preflight(0, &format!("? durability of topic {topic}: retention.ms is 600000,"));

    let address = enable_metrics(&app);
    let relay = app.serve_fast();
    let await_readiness = async |status: &str, codes: [bool; 2]| {
        eventually(&format!("/readyz answers {status} with {codes:?}"), async || {
            let answer = get(&address, "/readyz")?;
            let found =
                ["TOPIC_NOT_DURABLE", "DESTINATION_CHANGED"].map(|code| answer.contains(code));
            (answer.starts_with(&format!("HTTP/1.0 {status}")) && found == codes).then_some(())
        })
        .await;
    };
    await_readiness("200", [true, false]).await;
    app.append(0..1).await;
    app.records(1).await;

    configure(&app, "minimum-retention = \"1h\"\nminimum-replication-factor = 2");
    preflight(
        EXIT_UNHEALTHY,
        "retention.ms is 600000, but must be at least 3600000 (minimum-retention); the replication factor is 1, but must be at least 2",
    );
    relay.signal("-HUP");
    await_readiness("503", [false, true]).await;
    app.append(1..2).await;

    alter_topic(&app, &[("retention.ms", "3600000")]).await;
    app.edit("minimum-replication-factor = 2", "minimum-replication-factor = 1");
    relay.signal("-HUP");
    await_readiness("200", [false, false]).await;
    app.records(2).await;
}
