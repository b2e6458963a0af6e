//! A cutover changes the outbox's publisher between the relay and Debezium. With
//! `--connector-principal`, only one of them may have Kafka's Write ACL: the cutover waits for an
//! operator to revoke it and then to grant it, while appends continue.

use crate::EXIT_REJECTED;
use crate::app::{TestApp, eventually, within};
use crate::connect::{CONNECT_LIMIT, Connect, start_worker};
use crate::cutover::start_writers;
use crate::cutover_fixture::{Outbox, sentinel_topic};
use acls::Operation::{Describe, DescribeConfigs, Read, Write};
use std::fs;
use std::net::SocketAddr;
use testkit::authority::Authority;
pub(crate) use testkit::kafka::acls;
use testkit::kafka::kafka_process;
use testkit::shared::Shared;

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

const RELAY: &str = "relay";
/// Kafka Connect uses the plaintext listener.
const CONNECTOR: &str = "ANONYMOUS";

/// A shared broker without super users, on which topics without ACLs are open. Returns its
/// plaintext address, and the profile's keys for the relay's login.
pub(crate) async fn broker() -> (Shared, SocketAddr, String) {
    let open = || {
        let shared = Shared::open("acls", start_broker);
        (shared.url("kafka").parse().unwrap(), shared)
    };

    let (address, shared) = tokio::task::spawn_blocking(open).await.unwrap();
    let ([_, _, sasl], folder) = (shared.ports(), shared.path(""));
    let path = folder.display();
    let login = format!(
        "brokers = ['localhost:{sasl}']\nmechanism = 'PLAIN'\nca = 'secret://file{path}ca.pem'\n\
         username = 'secret://file{path}user'\npassword = 'secret://file{path}password'"
    );
    (shared, address, login)
}

fn start_broker(shared: &Shared) {
    shared.write("kafka/keys.pem", &Authority::shared(shared).broker());
    shared.write("user", RELAY);
    shared.write("password", "secret");

    let ([controller, plain, sasl], folder) = (shared.ports(), shared.path("kafka"));
    let path = folder.display();

    let properties = format!(
        r#"process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://127.0.0.1:{plain},SASL://127.0.0.1:{sasl},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{plain},SASL://localhost:{sasl}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL:SASL_SSL,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
ssl.keystore.type=PEM
ssl.keystore.location={path}/keys.pem
sasl.enabled.mechanisms=PLAIN
listener.name.sasl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_{RELAY}="secret";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
log.dirs={path}/data
log.cleaner.dedupe.buffer.size=2097152
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
"#
    );
    kafka_process::start(shared, "kafka", plain, &properties, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_principal_may_write_and_acl_changes_do_not_freeze_appends() {
    let (_broker, address, login) = broker().await;
    let mut worker = start_worker(&address.to_string());
    let app = TestApp::at(address.to_string()).await;
    let connect = Connect::at(&app, format!("http://{}", worker.url().await));
    Outbox::set_up(&app, &connect).await;
    app.edit(&format!("brokers = [\"{address}\"]"), &login);

    // A cutover also sends test events, to a topic of their own. At first both may write
    // everywhere.
    let topics = [app.topic.clone(), sentinel_topic(&app)];
    for topic in &topics {
        for user in [RELAY, CONNECTOR] {
            acls::grant(address, user, topic, &[Describe, DescribeConfigs, Read, Write]);
        }
    }

    let grant = |user| topics.iter().for_each(|topic| acls::grant(address, user, topic, &[Write]));
    let revoke =
        |user| topics.iter().for_each(|topic| acls::revoke(address, user, topic, &[Write]));
    let outbox = Outbox::start(app, connect).await;
    let load = start_writers(&outbox).await;
    let principal = format!("--connector-principal User:{CONNECTOR}");
    let output =
        outbox.run_expecting_exit(EXIT_REJECTED, &format!("cutover plan --to cdc {principal}"));
    assert!(output.contains("both publishers may write"), "{output}");

    revoke(CONNECTOR);
    // Metadata is applied in order, so the revocation is in force once this topic exists.
    outbox.app.create_topic("revoked", 1).await;

    // Each cutover has its target, and the principals that lose and gain the Write ACL.
    for (to, old, new) in [("cdc", RELAY, CONNECTOR), ("polling", CONNECTOR, RELAY)] {
        outbox.approved(&format!("--to {to} {principal}"));
        let log = outbox.app.path().join("cutover.log");
        let mut runner = outbox.command("cutover run");
        let mut runner = runner.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
        let mut wait_for_instruction = async |instruction: &str| {
            within(CONNECT_LIMIT, instruction, async || {
                let text = fs::read_to_string(&log).unwrap();
                assert_eq!(runner.try_wait().unwrap(), None, "{text}");
                text.contains(instruction).then_some(text)
            })
            .await
        };

        // `load.advance()` waits for more commits, which shows that appends are not frozen. The
        // cutover asks for the grant only after the revocation.
        wait_for_instruction("ACTION REQUIRED: revoke Write").await;
        load.advance().await;
        assert!(!wait_for_instruction("revoke Write").await.contains("grant Write"));

        revoke(old);
        wait_for_instruction("ACTION REQUIRED: grant Write").await;
        load.advance().await;
        grant(new);
        let exit =
            within(CONNECT_LIMIT, "the cutover ends", async || runner.try_wait().unwrap()).await;
        assert!(exit.success(), "{}", fs::read_to_string(&log).unwrap());

        load.advance().await;
        // A relay without Write is healthy while the connector is the publisher.
        eventually("the relay is ready", async || {
            (outbox.app.described().first()?["ready"] == true).then_some(())
        })
        .await;

        if to == "cdc" {
            within(CONNECT_LIMIT, "the relay sees the connector advance", async || {
                outbox.app.described().first()?["secondsSinceSuccess"]["connectorProgress"].as_u64()
            })
            .await;

            // Without `--connector-principal`, no step would give the relay its ACL back.
            let output = outbox.run_expecting_exit(EXIT_REJECTED, "cutover plan --to polling");
            assert!(output.contains("the relay may not write"), "{output}");
        }
    }
    outbox.assert_delivered(&load.finish().await).await;

    // The topic has records of both publishers.
    let verify = "outbox verify --destination shop-events";
    outbox.run_expecting_exit(EXIT_SUCCESS, verify);

    // Without the Read ACL, verification fails and names it. The new topic again waits for the ACL.
    acls::revoke(address, RELAY, &topics[0], &[Read]);
    outbox.app.create_topic("unreadable", 1).await;
    let output = outbox.run_expecting_exit(EXIT_FAILURE, verify);
    assert!(output.contains("Read"), "{output}");
}
