//! The relay, a subscription and its dead-letter producer can each use their own Kafka principal
//! with only the documented ACLs. A missing ACL is reported by name.
//!
//! `Deployment::oauth` logs in as the principal `relay`, and `oauth_client` as the given one.
//! Kafka applies metadata in order, so ACLs are in force once a topic that was created after them
//! exists. The topics named `*.barrier` serve only that purpose.

use crate::acls::Operation::{Describe, DescribeConfigs, Read};
use crate::acls::{PRODUCER, grant, grant_group};
use crate::deployment::Deployment;
use crate::services::{BROKER, POSTGRES, SECRET, execute};
use crate::wait_until;

#[test]
fn relay_consumer_and_dead_letters_use_separate_principals() {
    const DEAD_LETTERS: &str = "principals.dead";
    const GZIP_CODEC: u8 = 1;
    let deployment = Deployment::new("principals");
    grant(BROKER.admin, "relay", deployment.name, &PRODUCER);
    grant(BROKER.admin, "dead-letters", DEAD_LETTERS, &PRODUCER);
    for topic in [deployment.name, DEAD_LETTERS] {
        grant(BROKER.admin, "reader", topic, &[Describe, DescribeConfigs, Read]);
    }

    // This also waits for the ACLs.
    BROKER.create_topic(DEAD_LETTERS, "delete");

    // The subscription inherits the relay's principal, which may not read the topic.
    let kafka = deployment.oauth() + "compression = 'gzip'";
    let mut subscription = format!("dead-letter-topic = '{DEAD_LETTERS}'\n");
    deployment.configure(&kafka, &subscription);
    deployment.assert_preflight_reports(&["reading topic principals", "lacks the Read ACL"]);

    // The dead-letter producer inherits the reader's principal, which may not write.
    subscription +=
        &format!("[subscriptions.billing.kafka]\n{}", deployment.oauth_client("reader"));
    deployment.configure(&kafka, &subscription);
    deployment.assert_preflight_reports(&[
        "dead-letter topic",
        "as subscriptions.billing.kafka",
        "UNAUTHORIZED",
    ]);

    subscription += &format!(
        "[subscriptions.billing.dead-letter-kafka]\n{}",
        deployment.oauth_client("dead-letters")
    );
    deployment.configure(&kafka, &subscription);
    let relay = deployment.start();
    deployment.assert_delivers("order");

    // A wrong new secret is rejected, and the old login produces the dead letter.
    deployment.secret("dead-letters.secret", &format!("wrong-{SECRET}"));
    relay.reload();
    relay.await_log(&[
        "SECRETS_REFUSED",
        "subscriptions.billing.dead-letter-kafka",
        "invalid_client",
    ]);

    // The receiver rejects the next event, whose customer is `poison-1`.
    deployment.https.state().rejected = Some("poison-1");
    deployment.append("poison", 1);
    relay.await_log(&["DEAD_LETTER"]);
    assert_eq!(BROKER.batch_codecs(DEAD_LETTERS), [GZIP_CODEC], "one gzip batch");

    // Replay the dead letter. A replay opens three more clients, and each needs a token.
    deployment.https.state().rejected = None;
    let audit_flags = "--reference INC-1 --reason fixed";
    let id = "replay-0001";
    deployment
        .run(&format!("replay count billing --topic {DEAD_LETTERS} {audit_flags} --key {id}"));
    wait_until("the replay is counted", || {
        let (exit_code, _) = deployment.output(&format!("replay begin {id} {audit_flags}"));
        exit_code == Some(0)
    });

    deployment.await_received("poison", 1);
    wait_until("the replay is done", || {
        deployment.run(&format!("replay show {id}")).contains("DONE")
    });
    relay.stop();
}

#[test]
fn reports_a_verification_without_the_read_acl_until_it_is_acknowledged() {
    let deployment = Deployment::new("unreadable");
    grant(BROKER.admin, "relay", deployment.name, &PRODUCER);
    grant(BROKER.admin, "reader", deployment.name, &[Describe, DescribeConfigs, Read]);
    BROKER.create_topic("unreadable.barrier", "delete");

    let reader = format!("[subscriptions.billing.kafka]\n{}", deployment.oauth_client("reader"));
    deployment.configure(&deployment.oauth(), &reader);
    let relay = deployment.start();
    let preflight = deployment.run("preflight");
    assert!(preflight.contains("verification of topic unreadable"), "{preflight}");

    deployment.assert_delivers("order");
    relay.stop();

    // Simulate a database restart, after which reconciliation (the search for lost events) asks the
    // relay to read and verify the topic. The relay runs reconciliation and verification when it
    // starts, so the test restarts it instead of waiting for their intervals.
    let restart = "SELECT countersign.reconcile('shop-events', false, 1); \
                   UPDATE countersign.outbox_account SET server = 'before'; \
                   SELECT countersign.reconcile('shop-events', false, 1)";
    execute(&POSTGRES.url("owner", deployment.name), restart);

    let relay = deployment.serve();
    wait_until("the verification has failed", || {
        let (_, status) = deployment.output("status");
        status.contains("reconciliation acknowledge")
    });
    relay.stop();

    let relay = deployment.serve();
    relay.await_log(&["VERIFICATION_PENDING", "not authorized to read topic"]);
    let acknowledged = deployment.run(
        "reconciliation acknowledge --destination shop-events --reference INC-1 --reason restart",
    );
    assert!(acknowledged.contains("Gave up the verification"), "{acknowledged}");

    wait_until("the deployment is healthy", || {
        let (exit_code, _) = deployment.output("status");
        exit_code == Some(0)
    });
    relay.stop();
}

#[test]
fn preflight_warns_of_a_consumer_group_that_the_relay_cannot_describe() {
    let deployment = Deployment::new("handover");
    grant_group(BROKER.admin, "reader", "handover.denied");
    grant_group(BROKER.admin, "relay", "handover.allowed");
    BROKER.create_topic("handover.barrier", "delete");
    deployment.configure(&deployment.oauth(), "");
    let groups = "topic = 'handover'\nconsumer-groups = ['handover.allowed', 'handover.denied']";
    deployment.edit_profile("topic = 'handover'", groups);
    deployment.run("contracts publish");

    // `preflight` marks a warning with `?`.
    let printed = deployment.run("preflight");
    for line in [
        "  consumer group handover.allowed: ok",
        "? consumer group handover.denied: ",
        "Describe on the group",
    ] {
        assert!(printed.contains(line), "{printed}");
    }
}
