//! A consumer reports a wrong password or a missing ACL, and needs no restart once the ACL is
//! granted.

use crate::brokers::{Brokers, Listener, USERS};
use crate::fixture::{ConsumerFixture, PARTITIONS};
use crate::kafka_process;
use application_core::inbox::ports::GroupStore as _;
use countersign_consumer::{Authorities, Configuration, Connection, Credentials, Security};
use domain_core::instant::DatabaseInstant;
use inbound_messaging_kafka::GroupSurvey;
use std::time::UNIX_EPOCH;

// Parts of the expected error messages. They omit the first letter, which may be a capital.
const AUTHENTICATION_ERROR: &str = "uthentication";
const AUTHORIZATION_ERROR: &str = "uthoriz";

/// Runs Kafka's ACL tool for one user and topic, with further `arguments`.
async fn run_acl_command(brokers: &Brokers, user: &str, topic: &str, arguments: &[&str]) {
    let server = brokers.controller().to_string();
    let principal = format!("User:{user}");
    let target = ["--bootstrap-server", &server, "--topic", topic, "--allow-principal", &principal];
    let arguments: Vec<String> = target.iter().chain(arguments).map(ToString::to_string).collect();

    let run = move || {
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let class = match std::env::var("COUNTERSIGN_TEST_KAFKA_VERSION").as_deref() {
            Ok("3.9") => "kafka.admin.AclCommand",
            _ => "org.apache.kafka.tools.AclCommand",
        };
        kafka_process::tool(class, &arguments)
    };
    tokio::task::spawn_blocking(run).await.unwrap();
}

/// The fixture's configuration, for the brokers' listener with TLS and SCRAM.
fn scram_configuration(
    fixture: &ConsumerFixture,
    brokers: &Brokers,
    user: &str,
    password: &str,
) -> Configuration {
    let micros = UNIX_EPOCH.elapsed().unwrap().as_micros();
    let now = DatabaseInstant::from_epoch_micros(i64::try_from(micros).unwrap());
    let authorities = Authorities::parse(&brokers.authority.pem, now).unwrap();
    let credentials = Credentials::new(user.into(), password.into(), authorities).unwrap();
    let mut configuration = fixture.configuration();
    configuration.connection = Connection {
        brokers: brokers.addresses(Listener::Safe),
        security: Security::Scram(credentials),
        timeout: Connection::TIMEOUT,
    };
    configuration
}

/// With a wrong password or missing ACLs, a consumer reads nothing and reports the cause. It
/// resumes automatically once the ACLs are granted.
#[tokio::test(flavor = "multi_thread")]
async fn reports_authentication_and_acl_failures_and_recovers() {
    let (brokers, _lock) = Brokers::exclusive().await;
    let fixture = ConsumerFixture::at(brokers.addresses(Listener::Plain).join(",")).await;
    fixture.order("a", 1);
    fixture.flush();

    // Both users can log in, and neither has an ACL for the new topic.
    let [(user, password), stranger] = USERS;
    let wrong_password = fixture.consume(scram_configuration(&fixture, brokers, user, "guessed"));
    wrong_password.await_problem(AUTHENTICATION_ERROR).await;
    wrong_password.stop().await;

    let consumer = fixture.consume(scram_configuration(&fixture, brokers, user, password));
    consumer.await_problem(AUTHORIZATION_ERROR).await;
    assert_eq!(fixture.count().await, 0);

    // Granting the ACLs is enough for it to apply the event. The group has the topic's name.
    let topic = fixture.topic.clone();
    let change_acl =
        async |arguments: &[&str]| run_acl_command(brokers, user, &topic, arguments).await;
    change_acl(&["--add", "--consumer", "--group", &topic]).await;

    fixture.await_applied(1).await;
    consumer.await_partitions(usize::try_from(PARTITIONS).unwrap()).await;

    // A `GroupSurvey` protects against copies of a database: it records a refusal in a database
    // whose consumer group has a member from another database. `copy` is such a second database.
    // The consumer's ACLs are enough to see the running member, so that survey refuses the copy.
    // The stranger has no ACLs and sees nothing, but must not conclude that the group is empty.
    // In both cases the group stays unchecked.
    let copy = ConsumerFixture::at(fixture.brokers.clone()).await;
    let group = [topic.clone()];
    for ((user, password), is_refused) in [(stranger, false), ((user, password), true)] {
        let login = |_: &str| Ok(scram_configuration(&fixture, brokers, user, password).connection);
        let mut survey = GroupSurvey::new(&topic);
        survey.run(&copy.store, &group, &login).await.unwrap();
        assert_eq!(copy.store.refusal().await.unwrap().is_some(), is_refused);
        assert_eq!(copy.store.unchecked_groups(&group).await.unwrap(), group);
    }

    // The consumer reports both the loss of read access and its return, even on an idle topic.
    consumer.await_healthy().await;
    change_acl(&["--remove", "--force", "--operation", "Read"]).await;
    consumer.await_problem(AUTHORIZATION_ERROR).await;
    change_acl(&["--add", "--operation", "Read"]).await;
    consumer.await_healthy().await;
    consumer.stop().await;
}
