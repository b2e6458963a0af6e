//! `serve` authenticates operators with JWTs, verified against the JWKS that its profile names.

#[path = "../../compat/jwt.rs"]
mod jwt;

use crate::app::TestApp;
use jwt::{SigningKey, server_url, signing_input};
use serde_json::{Value, json};
use std::time::UNIX_EPOCH;

const PROFILE: &str = r#"[operators]
listen = "127.0.0.1:0"
issuer = "https://login.test/"
audience = "outbox"
keys = "jwks.json"
roles-claim = "realm_access.roles"

[operators.roles.on-call]
permissions = ["outbox:read", "outbox:disposition"]
destinations = ["shop-events"]

[operators.roles.viewer]
permissions = ["outbox:read"]

[kafka]"#;

#[tokio::test(flavor = "multi_thread")]
async fn accepts_only_valid_jwts_and_audits_their_subject() {
    let app = TestApp::ready().await;
    let key = SigningKey::generate();
    app.edit("[kafka]", PROFILE);
    let preflight = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    assert!(preflight.contains("! operators.keys: cannot load"), "{preflight}");

    std::fs::write(app.path().join("jwks.json"), key.jwks().to_string()).unwrap();
    let relay = app.serve();
    let server = server_url(&relay).await;
    let mut connection = app.connect().await;
    let invalid =
        "SELECT countersign.append('shop.order.placed', 'order-1', '{}', event_id => 'e-1')";
    sqlx::query(invalid).execute(&mut connection).await.unwrap();
    relay.logged("event e-1 failed (HOLD)").await;

    // An invalid payload cannot be requeued, so give the event a failure class that can.
    let refused = "UPDATE countersign.outbox_delivery SET failure_class = 'RECORD_REFUSED'";
    sqlx::query(refused).execute(&mut connection).await.unwrap();

    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let claims = json!({
        "iss": "https://login.test/", "aud": "outbox", "sub": "ada@example.com", "exp": now + 3_600,
        "realm_access": { "roles": ["on-call"] },
    });
    let token_with = |changes: Value| {
        let mut claims = claims.as_object().unwrap().clone();
        claims.extend(changes.as_object().unwrap().clone());
        key.sign(&claims.into())
    };

    let requeue = |token: &str| {
        let mut command = app.command(&["events", "requeue", "e-1", "--server", &server]);
        command.args(["--reference", "INC-1", "--reason", "a test"]);
        let output = command.env("COUNTERSIGN_TOKEN", token).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };

    // Each of these tokens has one defect. The log must name the reasons, which are listed below.
    let rejected = [
        ("expired", token_with(json!({ "exp": now - 1 }))),
        ("not yet valid", token_with(json!({ "nbf": now + 1_800 }))),
        ("other issuer", token_with(json!({ "iss": "https://other.test/" }))),
        ("default audience", token_with(json!({ "aud": "countersign" }))),
        ("reserved subject", token_with(json!({ "sub": "local:root" }))),
        ("unknown role", token_with(json!({ "realm_access": { "roles": ["baker"] } }))),
        ("other key", SigningKey::generate().sign(&claims)),
        ("unsigned", signing_input("none", &claims) + "."),
    ];

    for (case, token) in &rejected {
        let (succeeded, error) = requeue(token);
        assert!(!succeeded && error.contains("NO_TOKEN"), "{case}: {error}");
    }

    // A valid token whose role lacks the permission for operator actions, `outbox:disposition`.
    let viewer =
        token_with(json!({ "sub": "grace@example.com", "realm_access": { "roles": ["viewer"] } }));
    let (succeeded, error) = requeue(&viewer);
    assert!(!succeeded && error.contains("outbox:disposition"), "{error}");

    let valid = key.sign(&claims);
    let (succeeded, error) = requeue(&valid);
    assert!(succeeded, "{error}");

    let audit = "SELECT operator || ' ' || act FROM countersign.outbox_audit WHERE subject = 'e-1' ORDER BY number";
    let audit: Vec<String> = sqlx::query_scalar(audit).fetch_all(&mut connection).await.unwrap();
    assert_eq!(audit, ["grace@example.com denied", "ada@example.com remediate_and_requeue"]);

    for reason in [
        "expired",
        "not_yet_valid",
        "wrong_issuer",
        "wrong_audience",
        "invalid_subject",
        "missing_roles",
        "bad_signature",
        "malformed",
    ] {
        relay.logged(&format!("reason=\"{reason}\"")).await;
    }

    let log = relay.log();
    assert!(!log.contains("COUNTERSIGN_TOKEN="), "a development token was printed");
    for token in rejected.iter().map(|(_, token)| token).chain([&viewer, &valid]) {
        assert!(!log.contains(token), "a token was logged");
    }
}
