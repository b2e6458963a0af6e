//! The relay, a subscription and its dead-letter producer can each use their own Kafka principal
//! with only the documented ACLs. A missing ACL is reported by name.

use crate::acls::Operation::{Describe, DescribeConfigs, Read};
use crate::acls::{PRODUCER, grant, grant_group};
use crate::deployment::Deployment;
use crate::services::{BROKER, POSTGRES, SECRET, execute};
use crate::wait_until;

#[test]
fn relay_consumer_and_dead_letters_use_separate_principals() {
    const DEAD_LETTERS: &str = "principals.dead";
    let deployment = Deployment::new("principals");
    grant(BROKER.admin, "relay", deployment.name, &PRODUCER);
    grant(BROKER.admin, "dead-letters", DEAD_LETTERS, &PRODUCER);
    for topic in [deployment.name, DEAD_LETTERS] {
        grant(BROKER.admin, "reader", topic, &[Describe, DescribeConfigs, Read]);
    }

    // Metadata is applied in order, so the ACLs are in force once the topic exists.
    BROKER.create_topic(DEAD_LETTERS, "delete");

    let kafka = deployment.oauth() + "compression = 'gzip'";
    let mut subscription = format!("dead-letter-topic = '{DEAD_LETTERS}'\n");
    deployment.configure(&kafka, &subscription);
    deployment.assert_preflight_reports(&["reading topic principals", "lacks the Read ACL"]);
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

    deployment.https.state().rejected = Some("poison-1");
    deployment.append("poison", 1);
    relay.await_log(&["DEAD_LETTER"]);
    assert_eq!(BROKER.batch_codecs(DEAD_LETTERS), [1], "one gzip batch");

    // A replay opens three more clients, and each needs a token.
    deployment.https.state().rejected = None;
    let why = "--reference INC-1 --reason fixed";
    let id = "replay-0001";
    deployment.run(&format!("replay count billing --topic {DEAD_LETTERS} {why} --key {id}"));
    wait_until("the replay is counted", || {
        deployment.output(&format!("replay begin {id} {why}")).0 == Some(0)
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

    // Each start runs both jobs at once, which saves waiting for their intervals. The SQL simulates
    // a database restart, after which reconciliation asks the relay to read and verify the topic.
    let restart = "SELECT countersign.reconcile('shop-events', false, 1); \
                   UPDATE countersign.outbox_account SET server = 'before'; \
                   SELECT countersign.reconcile('shop-events', false, 1)";
    execute(&POSTGRES.url("owner", deployment.name), restart);

    let relay = deployment.serve();
    wait_until("the verification has failed", || {
        deployment.output("status").1.contains("reconciliation acknowledge")
    });
    relay.stop();

    let relay = deployment.serve();
    relay.await_log(&["VERIFICATION_PENDING", "not authorized to read topic"]);
    let acknowledged = deployment.run(
        "reconciliation acknowledge --destination shop-events --reference INC-1 --reason restart",
    );
    assert!(acknowledged.contains("verification given up"), "{acknowledged}");

    wait_until("the deployment is healthy", || deployment.output("status").0 == Some(0));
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

    let printed = deployment.run("preflight");
    for line in [
        "  consumer group handover.allowed: ok",
        "? consumer group handover.denied: ",
        "Describe on the group",
    ] {
        assert!(printed.contains(line), "{printed}");
    }
}
