//! Each login that can run locally.

use crate::authority::Authority;
use crate::deployment::Deployment;
use crate::services::{BROKER, SECRET};
use crate::wait_until;
use std::time::UNIX_EPOCH;

fn assert_end_to_end(deployment: &Deployment, kafka: &str) {
    deployment.configure(kafka, "");
    let relay = deployment.start();
    deployment.assert_delivers("order");
    // A build with the `qualification` feature reports QUALIFICATION_ONLY instead.
    wait_until("the relay is ready", || {
        deployment.describe()["runtimeState"] == "ACTIVE_READY"
    });
    relay.stop();
}

#[test]
fn delivers_over_plain() {
    let deployment = Deployment::new("plain");
    deployment.secret(
        "system-cas",
        &format!("{}{}", deployment.https.ca, BROKER.ca.pem),
    );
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
    let check = |kafka: &str, expected: &[&str]| {
        deployment.configure(kafka, "");
        deployment.assert_preflight_reports(&[&["! topic rejected"], expected].concat());
    };
    check(&deployment.plain("stranger"), &["AUTHENTICATION_FAILED"]);
    let sasl = deployment.listener(BROKER.sasl_port);
    let iam = format!("{sasl}mechanism = 'AWS_MSK_IAM'\naws.region = 'eu-west-1'");
    // Every mechanism rejects a broker with an untrusted CA or another host name.
    let verifies_broker = |kafka: &str| {
        check(&kafka.replace("\nca =", "\n# ca ="), &["TLS_FAILED"]);
        let host = "brokers = ['localhost";
        check(
            &kafka.replace(host, "brokers = ['127.0.0.1"),
            &["TLS_FAILED"],
        );
    };
    verifies_broker(&deployment.plain("plain"));
    let scram = deployment.user("scram256");
    verifies_broker(&format!("{sasl}mechanism = 'SCRAM-SHA-256'\n{scram}"));
    verifies_broker(&deployment.oauth());
    verifies_broker(&iam);
    verifies_broker(&deployment.mutual_tls(&BROKER.ca));
    check(
        &deployment.mutual_tls(&Authority::create("unknown CA")),
        &["TLS_FAILED"],
    );

    let oauth = deployment.oauth();
    deployment.secret("relay.secret", &format!("wrong-{SECRET}"));
    check(&oauth, &["AUTHENTICATION_FAILED", "invalid_client"]);

    // Apache Kafka cannot verify an MSK token, but its answer shows that one was signed and sent.
    check(&iam, &["AUTHENTICATION_FAILED", "invalid_token"]);

    deployment.configure(&deployment.mutual_tls(&BROKER.ca), "");
    deployment.secret("key", &rcgen::KeyPair::generate().unwrap().serialize_pem());
    deployment.assert_preflight_reports(&["! brokers", "key values mismatch"]);
}

/// The broker closes a session when its token expires, so each delivery below needs a newly issued token.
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

    let rotated = format!("new-{SECRET}");
    deployment.https.state().client_secret.clone_from(&rotated);
    relay.await_log(&["AUTHENTICATION_FAILED", "invalid_client"]);
    deployment.https.state().token_seconds = 3_600;
    deployment.secret("relay.secret", &rotated);
    relay.reload();
    relay.await_log(&["secrets reloaded"]);
    deployment.assert_delivers("rotated");
    relay.stop();
}
