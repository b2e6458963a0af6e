//! A service that only consumes can install and inspect its inbox with just a database URL. It
//! needs no relay, brokers or destinations in a profile.
//!
//! `Revenue` is a Rust consumer named `revenue`. It reads the producer's topic, and keeps its inbox
//! in the service's database.

use super::rust_consumer::{Revenue, configuration};
use crate::app::{TestApp, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn installs_and_inspects_an_inbox_with_only_a_database() {
    let (producer, service) = (TestApp::ready().await, TestApp::new().await);
    let profile = service.path().join("countersign.toml");
    std::fs::remove_file(&profile).unwrap();
    let database = "--database=secret://env/DATABASE_URL";
    service.run(&["migrate", database]);

    let _relay = producer.serve();
    producer.append(0..3).await;
    let revenue = Revenue::start(&service, configuration(&producer));
    revenue.await_applied(3).await;
    eventually("the status is healthy without a relay", async || {
        service.output(&["status", database]).status.success().then_some(())
    })
    .await;

    // Without `--database` a profile is needed, and a profile that is named must exist.
    let stderr_of =
        |arguments: &[&str]| String::from_utf8(service.output(arguments).stderr).unwrap();
    assert!(stderr_of(&["migrate"]).contains("cannot read the profile"));
    assert!(
        stderr_of(&["--profile=typo.toml", "migrate", database])
            .contains("cannot read the profile")
    );

    // A profile with only a database is enough for everything except `serve`.
    let minimal_profile = "environment = 'development'\ndatabase = 'secret://env/DATABASE_URL'\n";
    std::fs::write(&profile, minimal_profile).unwrap();
    service.run(&["migrate"]);
    assert!(service.run(&["subscriptions", "list"]).contains("revenue"));
    assert!(stderr_of(&["serve"]).contains("kafka.brokers: missing"));

    // Production still insists on TLS, which this server lacks.
    std::fs::write(&profile, minimal_profile.replace("development", "production")).unwrap();
    let refusal = stderr_of(&["migrate"]);
    assert!(refusal.contains("sslmode") && !refusal.contains("kafka"), "{refusal}");
}
