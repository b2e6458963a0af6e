//! Whom the brokers let in.

use crate::brokers::{Brokers, Door, USERS};
use crate::kafka_process;
use crate::scene::{PARTITIONS, Scene};
use application_core::inbox::ports::GroupStore as _;
use countersign_consumer::{Authorities, Configuration, Connection, Credentials, Security};
use domain_core::instant::DatabaseInstant;
use inbound_messaging_kafka::GroupSurvey;
use std::time::UNIX_EPOCH;

fn secure(scene: &Scene, brokers: &Brokers, user: &str, password: &str) -> Configuration {
    let micros = UNIX_EPOCH.elapsed().unwrap().as_micros();
    let now = DatabaseInstant::from_epoch_micros(i64::try_from(micros).unwrap());
    let authorities = Authorities::parse(&brokers.authority.pem, now).unwrap();
    let credentials = Credentials::new(user.into(), password.into(), authorities).unwrap();
    let mut configuration = scene.configuration();
    configuration.connection = Connection {
        brokers: brokers.addresses(Door::Safe),
        security: Security::Scram(credentials),
        timeout: Connection::TIMEOUT,
    };
    configuration
}

/// Without its password or its rights a consumer takes nothing and says why; once it has them it goes on by itself.
#[tokio::test(flavor = "multi_thread")]
async fn who_is_not_let_in_consumes_nothing_and_says_why() {
    let (brokers, _turn) = Brokers::exclusive().await;
    let scene = Scene::at(brokers.addresses(Door::Plain).join(",")).await;
    scene.order("a", 1);
    scene.flush();
    let [(user, password), stranger] = USERS;
    let guessed = scene.consume(secure(&scene, brokers, user, "guessed"));
    guessed.says("uthentication").await;
    guessed.stop().await;

    let consumer = scene.consume(secure(&scene, brokers, user, password));
    consumer.says("uthoriz").await;
    assert_eq!(scene.count().await, 0);
    let (server, topic) = (brokers.controller().to_string(), scene.topic.clone());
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
    scene.applied(1).await;
    consumer.owns(usize::try_from(PARTITIONS).unwrap()).await;
    // Another database sees this member with the group's ACLs alone. Without them, it does not take the group for empty.
    let copy = Scene::at(scene.brokers.clone()).await;
    let group = [topic.clone()];
    for ((user, password), is_refused) in [(stranger, false), ((user, password), true)] {
        let login = |_: &str| Ok(secure(&scene, brokers, user, password).connection);
        let mut survey = GroupSurvey::new(&topic);
        survey.run(&copy.store, &group, &login).await.unwrap();
        assert_eq!(copy.store.refusal().await.unwrap().is_some(), is_refused);
        assert_eq!(copy.store.unchecked_groups(&group).await.unwrap(), group);
    }
    // It says so when it may read no more, and when it may again, though nothing comes.
    consumer.is_well().await;
    change(&["--remove", "--force", "--operation", "Read"]).await;
    consumer.says("uthoriz").await;
    change(&["--add", "--operation", "Read"]).await;
    consumer.is_well().await;
    consumer.stop().await;
}
