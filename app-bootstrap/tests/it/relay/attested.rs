//! `kafka.evidence` names a signed file that states how the cluster was provisioned. The relay
//! delivers only if the cluster matches it.

use crate::app::{LIMIT, PARTITIONS, TestApp, eventually};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

/// The DER prefix before the 32 bytes of an Ed25519 key in `openssl pkey -pubout`.
const DER_PREFIX: [u8; 12] = [48, 42, 48, 5, 6, 3, 43, 101, 112, 3, 33, 0];

#[tokio::test(flavor = "multi_thread")]
async fn delivers_only_if_the_signed_evidence_matches_the_cluster() {
    let app = TestApp::ready().await;
    let signing_key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
    let signing_key = Ed25519KeyPair::from_pkcs8(signing_key.as_ref()).unwrap();
    let key = STANDARD.encode([&DER_PREFIX, signing_key.public_key().as_ref()].concat());

    let cluster = tokio::task::block_in_place(|| app.admin().inner().fetch_cluster_id(LIMIT));
    // Writes the evidence for this partition count, and its signature.
    let sign = |partitions: i32| {
        let evidence = json!({
            "environment": "development",
            "clusterId": cluster,
            "issuer": "a test",
            "expiresAt": "2100-01-01T00:00:00Z",
            "autoCreateTopics": false,
            "refused": ["CREATE", "ALTER", "DELETE", "WRITE_OTHER_TOPIC"],
            "topics": { &app.topic: { "partitions": partitions, "replicationFactor": 1, "settings": {} } },
        });
        let evidence = evidence.to_string();
        // The signature covers the file's bytes, including a Windows editor's byte order mark.
        let evidence = format!("\u{feff}{evidence}");
        let signature = signing_key.sign(evidence.as_bytes());
        testkit::replace_file(app.path().join("kafka.json.sig"), signature);
        testkit::replace_file(app.path().join("kafka.json"), evidence);
    };

    let settings = format!("[kafka]\nevidence = \"kafka.json\"\nevidence-keys = [\"{key}\"]");
    app.edit("[kafka]", &settings);
    let preflight_reports = |expected: &str| {
        let output = app.output(&["preflight"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(printed.contains(expected), "{expected}\n{printed}");
    };
    preflight_reports("! brokers: kafka.evidence: ");

    // The file was missing at first. Now it states a wrong partition count.
    sign(PARTITIONS + 1);
    preflight_reports("partitions is 7 in the evidence, but 6 in the cluster");

    app.append(0..3).await;
    let relay = app.serve_fast();
    relay.logged("EVIDENCE_REFUSED").await;

    // The evidence file is reloaded like a secret.
    sign(PARTITIONS);
    assert_eq!(app.records(3).await.len(), 3);

    eventually("the relay is ready", async || {
        let described = app.described();
        described.iter().any(|process| process["ready"] == true).then_some(())
    })
    .await;
    assert_eq!(relay.stop().await, Some(0));
}
