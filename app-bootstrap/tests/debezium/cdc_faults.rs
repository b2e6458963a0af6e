//! While a Debezium connector publishes the outbox (CDC), no event is lost if the connector lacks
//! the Write ACL, or if its worker crashes before it commits its offset. The crash only repeats a
//! record.
//!
//! `outbox.published(n)` waits for `n` records, and returns the topic's sorted event ids.
//! `outbox.serve()` starts a relay, which under CDC only monitors the connector.

use crate::EXIT_PROBLEM_FOUND;
use crate::app::{TestApp, within};
use crate::cdc_fixture::{ALLOW, CdcOutbox};
use crate::connect::{CONNECT_LIMIT, Connect, read, records, start_worker};
use crate::cutover_acls::acls::Operation::{Describe, DescribeConfigs, Read, Write};
use crate::cutover_acls::{acls, broker};
use application_core::history::ports::topic_reader::ReadFrom;
use domain_core::cdc::ConnectorRole::Production;
use std::path::Path;

const EXIT_SUCCESS: i32 = 0;

/// The broker's only SASL user.
/// The relay uses the plaintext listener here, so that this user is the connector's.
const USER: &str = "relay";

/// The bytes of the producer id in the header of a Kafka record batch.
const PRODUCER_ID_BYTES: std::ops::Range<usize> = 43..51;
/// Kafka's default for `max.message.bytes`.
const DEFAULT_MAX_MESSAGE_BYTES: &str = "1048588";

/// One test, because a broker and a worker take long to start.
#[tokio::test(flavor = "multi_thread")]
async fn an_acl_failure_and_a_crash_before_the_offset_commit_lose_nothing() {
    // A broker with ACLs, and a Connect worker of this test's own. `login` has the SASL settings.
    let (_broker, address, login) = broker().await;
    let login: toml::Table = login.parse().unwrap();
    let ca = login["ca"].as_str().unwrap().strip_prefix("secret://file").unwrap();

    let mut worker = start_worker(&address.to_string());
    let app = TestApp::at(address.to_string()).await;
    let connect = Connect::at(&app, format!("http://{}", worker.url().await));
    let mut outbox = CdcOutbox::on(app, connect, ALLOW).await;

    // The connector's producer logs in as `USER`.
    let jaas = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"{USER}\" password=\"secret\";"
    );

    for (key, value) in [
        ("bootstrap.servers", login["brokers"][0].as_str().unwrap()),
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", &jaas),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", ca),
    ] {
        let source = outbox.cdc.settings.source.as_mut().unwrap();
        source.0.insert(format!("producer.override.{key}"), value.to_owned());
    }

    // The relay (`ANONYMOUS`) may read the topic, and at first the connector may not write to it.
    let (app, topic) = (&outbox.app, &outbox.app.topic);
    acls::grant(address, "ANONYMOUS", topic, &[Describe, DescribeConfigs, Read]);
    acls::grant(address, USER, topic, &[Describe]);

    // Metadata is applied in order, so the ACLs are in force once this topic exists.
    app.create_topic("after-acls", 1).await;
    assert!(
        outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "preflight").contains("lacks the Write ACL")
    );

    // Once the connector is the publisher, the relay only needs to read.
    outbox.switch_to_cdc().await;
    let checks = outbox.run_expecting_exit(EXIT_SUCCESS, "preflight");
    assert!(checks.contains(&format!("  reading topic {topic}")), "{checks}");

    // The stored configuration must not contain the connector's Kafka login.
    outbox.start_connector().await;
    assert!(
        !outbox
            .value("SELECT config FROM countersign.outbox_cdc_connector")
            .await
            .contains("PlainLoginModule")
    );
    outbox.run_expecting_exit(EXIT_SUCCESS, "contracts publish");

    outbox.append(&["denied"]).await;
    let status = outbox.until("the ACL fails the task", |status| status.failure().is_some()).await;
    assert!(status.failure().unwrap().contains("TopicAuthorizationException"), "{status:?}");

    acls::grant(address, USER, topic, &[Write]);
    // The relay restarts the task, and is ready although it may not write itself.
    let relay = outbox.serve();
    let partition = records(app, topic, 1).await[0].partition;
    outbox.await_caught_up().await;
    outbox.wait_until_ready().await;
    relay.stop().await;

    // Only an idempotent producer has an id; any other writes -1. This reads the first segment.
    let segment =
        Path::new(ca).with_file_name(format!("kafka/data/{topic}-{partition}/{:020}.log", 0));
    let batch = std::fs::read(segment).unwrap();
    assert!(i64::from_be_bytes(batch[PRODUCER_ID_BYTES].try_into().unwrap()) >= 0);

    // The second fault: a crash between publishing a record and committing its offset.
    let offsets = format!("connect-{}-offsets", worker.address().port());
    let limit_offset_size = async |bytes: &str| {
        let settings = [("cleanup.policy", "compact"), ("max.message.bytes", bytes)];
        app.topic_named(&offsets).configure(&settings).await;
    };

    // No offset record fits in 64 bytes, so the connector still publishes but cannot commit.
    limit_offset_size("64").await;
    within(CONNECT_LIMIT, "an offset commit fails", async || {
        let log = std::fs::read_to_string(worker.folder().join("log")).unwrap();
        log.contains("RecordTooLargeException").then_some(())
    })
    .await;

    // The event is found in the topic, although the connector's offset does not cover it.
    outbox.append(&["twice"]).await;
    let lsn = outbox.cdc.current_lsn().await.unwrap();
    assert_eq!(outbox.published(2).await, ["denied", "twice"]);
    assert_eq!(outbox.cdc.confirm(Production).await.unwrap().missing, 0);
    assert!(!outbox.cdc.verify(Production).await.unwrap().unwrap().covers(lsn));

    // The restarted worker resumes at the last committed offset, and sends `twice` again.
    worker.kill().await;
    let report = outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify");
    limit_offset_size(DEFAULT_MAX_MESSAGE_BYTES).await;
    worker.start_again().await;
    assert!(report.contains("Kafka Connect is unavailable"), "{report}");
    assert_eq!(outbox.published(3).await, ["denied", "twice", "twice"]);

    let mut copies = read(app, topic, ReadFrom::Beginning).await;
    copies.retain(|record| record.header("id") == Some("twice"));
    assert_eq!((&copies[0].key, &copies[0].value), (&copies[1].key, &copies[1].value));

    outbox.await_caught_up().await;
    let status = outbox.until("the connector is ready", |status| status.is_ready()).await;
    assert_eq!(status.connector.comparison.matched, 2);
}
