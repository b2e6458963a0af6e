//! The production binary delivers with each Kafka authentication method that can run locally, and
//! always verifies the broker's certificate. `preflight` names the cause of a rejected login.

use crate::authority::Authority;
use crate::deployment::Deployment;
use crate::services::{BROKER, SECRET};
use crate::wait_until;
use std::time::UNIX_EPOCH;

/// The exit code of `preflight` when a check fails.
const EXIT_UNHEALTHY: i32 = 7;

/// Asserts that events reach the subscriber with `kafka` as the profile's `[kafka]` table.
fn assert_end_to_end(deployment: &Deployment, kafka: &str) {
    deployment.configure(kafka, "");
    let relay = deployment.start();
    deployment.assert_delivers("order");
    // A build with the `qualification` feature reports QUALIFICATION_ONLY instead.
    wait_until("the relay is ready", || deployment.describe()["runtimeState"] == "ACTIVE_READY");
    relay.stop();
}

/// Each login must reject a broker with an untrusted CA, and one with another host name.
fn assert_broker_is_verified(deployment: &Deployment, logins: &[String]) {
    let mut profiles = Vec::new();
    for login in logins {
        let remove_ca = ("\nca =", "\n# ca =");
        let change_host_name = ("['localhost", "['127.0.0.1");
        for (from, to) in [remove_ca, change_host_name] {
            let (name, kafka) =
                (format!("unverified-{}.toml", profiles.len()), login.replace(from, to));
            deployment.configure(&kafka, "");
            std::fs::copy(deployment.path("countersign.toml"), deployment.path(&name)).unwrap();
            profiles.push((name, kafka));
        }
    }

    // Each check waits for the connection timeout, so they run concurrently.
    std::thread::scope(|scope| {
        for (name, kafka) in &profiles {
            scope.spawn(move || {
                let (code, text) = deployment.output(&format!("--profile {name} preflight"));
                let reported = |line: &str| {
                    line.starts_with("! topic rejected") && line.contains("TLS_FAILED")
                };
                assert!(
                    code == Some(EXIT_UNHEALTHY) && text.lines().any(reported),
                    "{kafka}\n{text}"
                );
            });
        }
    });
}

#[test]
fn delivers_over_plain() {
    let deployment = Deployment::new("plain");
    // Without `ca` in the profile, the broker is verified against the system's CAs.
    deployment.secret("system-cas", &format!("{}{}", deployment.https.ca, BROKER.ca.pem));
    let with_system_cas = deployment.plain("plain").replace("\nca =", "\n# ca =");
    assert_end_to_end(&deployment, &with_system_cas);
}

#[test]
fn delivers_over_scram_sha_256() {
    let deployment = Deployment::new("scram256");
    let kafka = deployment.listener(BROKER.sasl_port) + "mechanism = 'SCRAM-SHA-256'\n";
    assert_end_to_end(&deployment, &(kafka + &deployment.user("scram256")));
}

/// Without `mechanism`, as in profiles of the first release.
#[test]
fn delivers_over_scram_sha_512() {
    let deployment = Deployment::new("scram512");
    let kafka = deployment.listener(BROKER.sasl_port) + &deployment.user("scram512");
    assert_end_to_end(&deployment, &kafka);
}

#[test]
fn delivers_over_oauthbearer() {
    let deployment = Deployment::new("oauth");
    let kafka =
        deployment.oauth() + "oauth.extensions = ['logicalCluster=lkc-1', 'identityPoolId=pool-1']";
    assert_end_to_end(&deployment, &kafka);
}

#[test]
fn delivers_over_mutual_tls() {
    let deployment = Deployment::new("mutual");
    assert_end_to_end(&deployment, &deployment.mutual_tls(&BROKER.ca));
}

#[test]
fn preflight_names_each_rejected_login() {
    let deployment = Deployment::new("rejected");
    let assert_rejected = |kafka: &str, expected: &[&str]| {
        deployment.configure(kafka, "");
        deployment.assert_preflight_reports(&[&["! topic rejected"], expected].concat());
    };

    // The broker has no user `stranger`.
    let login = format!("the login to Kafka failed (address localhost:{}: ", BROKER.sasl_port);
    assert_rejected(&deployment.plain("stranger"), &["AUTHENTICATION_FAILED", &login]);

    let sasl = deployment.listener(BROKER.sasl_port);
    let iam = format!("{sasl}mechanism = 'AWS_MSK_IAM'\naws.region = 'eu-west-1'");
    let logins = [
        deployment.plain("plain"),
        format!("{sasl}mechanism = 'SCRAM-SHA-256'\n{}", deployment.user("scram256")),
        deployment.oauth(),
        iam.clone(),
        deployment.mutual_tls(&BROKER.ca),
    ];
    assert_broker_is_verified(&deployment, &logins);

    // The broker does not trust the client's certificate.
    assert_rejected(
        &deployment.mutual_tls(&Authority::create("unknown CA")),
        &["TLS_FAILED", "the TLS handshake with Kafka failed (address localhost:"],
    );

    // The token issuer rejects the OAuth client's secret.
    let oauth = deployment.oauth();
    deployment.secret("relay.secret", &format!("wrong-{SECRET}"));
    assert_rejected(
        &oauth,
        &[
            "AUTHENTICATION_FAILED",
            "invalid_client",
            "the login to the token issuer failed (address ",
        ],
    );

    // Apache Kafka cannot verify an MSK token, but its answer shows that one was signed and sent.
    assert_rejected(&iam, &["AUTHENTICATION_FAILED", "invalid_token"]);

    // The private key does not belong to the client's certificate.
    deployment.configure(&deployment.mutual_tls(&BROKER.ca), "");
    deployment.secret("key", &rcgen::KeyPair::generate().unwrap().serialize_pem());
    deployment.assert_preflight_reports(&["! brokers", "key values mismatch"]);
}

/// The broker closes a session when its token expires, so each delivery below needs a newly issued
/// token.
#[test]
fn reloads_rotated_client_secret() {
    let deployment = Deployment::new("rotation");
    deployment.configure(&deployment.oauth(), "");
    deployment.run("contracts publish");
    deployment.https.state().token_seconds = 6;
    let relay = deployment.serve();
    deployment.assert_delivers("first");

    let expiry = deployment.https.state().last_expiry;
    wait_until("the tokens in use have expired", || {
        UNIX_EPOCH.elapsed().unwrap().as_secs() > expiry
    });
    deployment.assert_delivers("refreshed");

    // The issuer changes the secret first, so the relay's next token request fails.
    let rotated = format!("new-{SECRET}");
    deployment.https.state().client_secret.clone_from(&rotated);
    relay.await_log(&["AUTHENTICATION_FAILED", "invalid_client"]);

    // The relay recovers once it has reloaded the new secret.
    deployment.https.state().token_seconds = 3_600;
    deployment.secret("relay.secret", &rotated);
    relay.reload();
    relay.await_log(&["secrets reloaded"]);
    deployment.assert_delivers("rotated");
    relay.stop();
}
