//! TLS, SASL and ACL failures, and credential rotation under a running relay.
//!
//! `Brokers` is a real cluster with the nodes 1 to 3. Its `topic` takes a partition count and each
//! partition's replicas, and `reissue` gives the brokers new certificates from a CA. `RelayHarness`
//! runs the relay, which sends the events that a test appends. `probe_until(kafka, None)` waits
//! until the adapter can use its topic.

use crate::acls::{self, Operation, PRODUCER};
use crate::authority::Authority;
use crate::brokers::{BROKER_TIMEOUT, Brokers, Listener, USERS};
use crate::harness::{PARTITIONS, RelayHarness, TIMEOUT, configuration};
use crate::log;
use crate::shared_topic::probe_until;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::instant::DatabaseInstant;
use outbound_messaging_kafka::{
    Authorities, Configuration, Credentials, Kafka, Options, Security, TopicBinding,
};
use std::time::Instant;

fn now() -> DatabaseInstant {
    let micros = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_micros();
    DatabaseInstant::from_epoch_micros(i64::try_from(micros).expect("fits in i64"))
}

/// An adapter configuration with TLS and SCRAM. `authorities` is the PEM text of the trusted CAs.
fn secure(
    brokers: &Brokers,
    topic: &str,
    user: &str,
    password: &str,
    authorities: &str,
) -> Configuration {
    let authorities = Authorities::parse(authorities, now()).expect("authorities");
    let credentials = Credentials::new(user.into(), password.into(), authorities);
    let security = Security::Scram(credentials.expect("credentials"));
    let topics = [("shop-events", topic, TopicBinding::MESSAGE_BYTES)];
    configuration(brokers.addresses(Listener::Safe), security, &topics)
}

/// Retries while the failure is `BrokerUnavailable`, because a busy machine can time out before the
/// broker rejects.
async fn rejection(attempt: impl AsyncFn() -> Failure) -> Failure {
    for _ in 0..9 {
        let failure = attempt().await;
        if failure.class != FailureClass::BrokerUnavailable {
            return failure;
        }
    }
    attempt().await
}

/// Each wrong setting has its own failure class. Only the first of the `USERS` has ACLs on `topic`.
async fn assert_wrong_settings_are_classified(
    brokers: &Brokers,
    topic: &str,
    other_ca: &Authority,
) {
    let [(user, password), (other_user, other_password)] = USERS;
    let trusted = brokers.authority.pem.as_str();

    // The certificates do not name the IP address.
    let mut by_address = secure(brokers, topic, user, password, trusted);
    for broker in &mut by_address.connection.brokers {
        *broker = broker.replace("localhost", "127.0.0.1");
    }

    for (case, wrong, class) in [
        (
            "password",
            secure(brokers, topic, user, "guessed", trusted),
            FailureClass::AuthenticationFailed,
        ),
        (
            "authority",
            secure(brokers, topic, user, password, &other_ca.pem),
            FailureClass::TlsFailed,
        ),
        ("host name", by_address, FailureClass::TlsFailed),
        (
            "rights",
            secure(brokers, topic, other_user, other_password, trusted),
            FailureClass::Unauthorized,
        ),
    ] {
        let kafka = Kafka::start(wrong, Options::default()).expect("a configuration");
        let failure = rejection(async || kafka.probe().await.expect_err(case)).await;
        assert_eq!(failure.class, class, "{case}: {failure}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn classifies_access_failures_and_rotates_secrets_under_load() {
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers
        .topic(PARTITIONS, |partition| vec![partition % 3 + 1, (partition + 1) % 3 + 1])
        .await;
    let [(user, password), (_, other_password)] = USERS;
    let trusted = brokers.authority.pem.as_str();
    let other_ca = Authority::create("another authority");
    acls::grant(brokers.controller(), user, &topic, &PRODUCER);

    assert_wrong_settings_are_classified(brokers, &topic, &other_ca).await;

    let mut harness = RelayHarness::with(secure(brokers, &topic, user, password, trusted));
    harness.append(1_000);
    harness.settled().await;

    // Revoke the write ACL, and grant it again.
    acls::revoke(brokers.controller(), user, &topic, &[Operation::Write]);
    harness.append(500);
    harness.becomes_unready(0, FailureClass::Unauthorized).await;
    acls::grant(brokers.controller(), user, &topic, &[Operation::Write]);
    harness.settled().await;

    // A reload with a wrong password is rejected.
    let guessed = secure(brokers, &topic, user, "guessed", trusted);

    // A reload accepts the wrong password if validation times out.
    // In that case, restore the correct one and retry.
    let renew = async || match harness.kafka.renew(guessed.clone(), Options::default()).await {
        Err(refusal) => refusal,
        Ok(()) => {
            let correct = secure(brokers, &topic, user, password, trusted);
            let renewed = harness.kafka.renew(correct, Options::default()).await;
            renewed.expect("the correct password is accepted");
            Failure::new(Certainty::NotAccepted, FailureClass::BrokerUnavailable, "")
        }
    };
    assert_eq!(rejection(renew).await.class, FailureClass::AuthenticationFailed);

    // Rotate the password and the CA while events are appended.
    const NEW_PASSWORD: &str = "pa55-of-the-next-month-c0de";
    let old_and_new_ca = format!("{trusted}{}", other_ca.pem);
    harness
        .append_during(async {
            brokers.set_password(user, NEW_PASSWORD).await;
            brokers.reissue("other.pem", &other_ca).await;
        })
        .await;

    let renewed = harness
        .kafka
        .renew(secure(brokers, &topic, user, NEW_PASSWORD, &old_and_new_ca), Options::default())
        .await;
    renewed.expect("the new password and CA are accepted");
    // Restarting a broker forces new connections, which need the new password and the new CA.
    harness.append(500);
    brokers.kill(2);
    harness.append_for(TIMEOUT).await;
    brokers.resume(2);
    harness.assert_delivered(brokers, &[]).await;
    brokers.set_password(user, password).await;
    restore_certificates(brokers, &topic).await;

    assert!(log::count("kafka client") > 0, "the Kafka client's messages are logged");
    // Neither passwords nor payloads, which consist of the letter x, may be logged.
    for secret in [password, other_password, NEW_PASSWORD, "guessed", "xxxxxxxx"] {
        assert_eq!(log::count(secret), 0, "{secret} was logged");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_an_expired_broker_certificate_until_it_is_renewed() {
    assert_refused_until_renewed("expired", Authority::expired_broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_broker_certificate_that_is_not_valid_yet() {
    assert_refused_until_renewed("future", Authority::future_broker).await;
}

/// Installs the invalid broker certificate that `certificate` issues, and asserts that TLS fails
/// with it and works again once it is renewed. The cluster is restored before the final assertion.
async fn assert_refused_until_renewed(name: &str, certificate: fn(&Authority) -> String) {
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers.topic(1, |_| vec![1]).await;
    let [(user, password), _] = USERS;
    acls::grant(brokers.controller(), user, &topic, &PRODUCER);

    // Both CAs are trusted and the two certificates differ only in their dates, so those are the
    // only possible cause.
    let authority = Authority::create("the renewing authority");
    let trusted = format!("{}{}", brokers.authority.pem, authority.pem);
    let configuration = secure(brokers, &topic, user, password, &trusted);

    brokers.install(&format!("{name}.pem"), &certificate(&authority)).await;
    let deadline = Instant::now() + BROKER_TIMEOUT;
    // An established connection outlives the change, so each attempt needs a new client.
    let kafka = loop {
        let kafka =
            Kafka::start(configuration.clone(), Options::default()).expect("a configuration");
        let failure = kafka.probe().await.err();
        if failure.is_some_and(|failure| failure.class == FailureClass::TlsFailed) {
            break Some(kafka);
        }
        if Instant::now() >= deadline {
            break None;
        }
    };

    brokers.reissue("renewed.pem", &authority).await;
    if let Some(kafka) = &kafka {
        probe_until(kafka, None).await;
    }

    restore_certificates(brokers, &topic).await;
    assert!(kafka.is_some(), "the {name} certificate was accepted");
}

/// Returns the cluster to its own CA for the next test.
async fn restore_certificates(brokers: &Brokers, topic: &str) {
    brokers.reissue("restored.pem", &brokers.authority).await;
    let [(user, password), _] = USERS;
    let original = secure(brokers, topic, user, password, &brokers.authority.pem);
    probe_until(&Kafka::start(original, Options::default()).expect("a configuration"), None).await;
}
