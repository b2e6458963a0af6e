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

fn secure(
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
    let [(user, password), stranger] = USERS;
    let guessed = fixture.consume(secure(&fixture, brokers, user, "guessed"));
    guessed.await_problem("uthentication").await;
    guessed.stop().await;

    let consumer = fixture.consume(secure(&fixture, brokers, user, password));
    consumer.await_problem("uthoriz").await;
    assert_eq!(fixture.count().await, 0);

    let (server, topic) = (brokers.controller().to_string(), fixture.topic.clone());
    let principal = format!("User:{user}");
    let change = async |how: &[&str]| {
        let to = ["--bootstrap-server", &server, "--topic", &topic];
        let all = [&to[..], &["--allow-principal", &principal], how].concat();
        let all: Vec<_> = all.into_iter().map(str::to_owned).collect();
        let change = move || {
            let all: Vec<_> = all.iter().map(String::as_str).collect();
            let class = match std::env::var("COUNTERSIGN_TEST_KAFKA_VERSION").as_deref() {
                Ok("3.9") => "kafka.admin.AclCommand",
                _ => "org.apache.kafka.tools.AclCommand",
            };
            kafka_process::tool(class, &all)
        };
        tokio::task::spawn_blocking(change).await.unwrap();
    };
    change(&["--add", "--consumer", "--group", &topic]).await;

    fixture.await_applied(1).await;
    consumer.await_partitions(usize::try_from(PARTITIONS).unwrap()).await;

    // Another database sees this member with the group's ACLs alone.
    // Without them, it does not take the group for empty.
    let copy = ConsumerFixture::at(fixture.brokers.clone()).await;
    let group = [topic.clone()];
    for ((user, password), is_refused) in [(stranger, false), ((user, password), true)] {
        let login = |_: &str| Ok(secure(&fixture, brokers, user, password).connection);
        let mut survey = GroupSurvey::new(&topic);
        survey.run(&copy.store, &group, &login).await.unwrap();
        assert_eq!(copy.store.refusal().await.unwrap().is_some(), is_refused);
        assert_eq!(copy.store.unchecked_groups(&group).await.unwrap(), group);
    }

    // It reports both the loss of read access and its return, even on an idle topic.
    consumer.await_healthy().await;
    change(&["--remove", "--force", "--operation", "Read"]).await;
    consumer.await_problem("uthoriz").await;
    change(&["--add", "--operation", "Read"]).await;
    consumer.await_healthy().await;
    consumer.stop().await;
}
