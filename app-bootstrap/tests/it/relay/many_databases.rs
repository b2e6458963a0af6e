//! One profile can prepare, relay and monitor a database per tenant. The test runs the sharding
//! guide's three shell loops on two databases.

use crate::app::{TestApp, eventually};
use std::process::{Command, Output};

const GUIDE: &str = include_str!("../../../../docs/guides/sharding.md");

/// The guide's code blocks that start with this language line.
fn blocks(language: &str) -> Vec<&'static str> {
    Vec::from_iter(GUIDE.split("```").filter_map(|block| block.strip_prefix(language)))
}

/// Runs a script in the app's folder, with the binary on its `PATH`.
fn shell(app: &TestApp, script: &str) -> Output {
    let binary = testkit::built("countersign");
    let path = std::env::var("PATH").unwrap();
    let path = format!("{}:{path}", binary.parent().unwrap().display());
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("PATH", path);
    command.current_dir(app.path()).output().unwrap()
}

/// Ends the relays that the guide's loop started.
struct Relays<'a>(&'a TestApp);

impl Drop for Relays<'_> {
    fn drop(&mut self) {
        shell(self.0, "kill -KILL $(cat relays.pid)");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_profile_prepares_relays_and_monitors_every_database() {
    let (ada, bob) = (TestApp::migrated().await, TestApp::migrated().await);
    let write = |name: &str, text: &str| std::fs::write(ada.path().join(name), text).unwrap();
    let profile = blocks("toml\n")[0].replace("localhost:9092", &ada.brokers);
    write("countersign.toml", &profile.replace("shop.events", &ada.topic));
    let [prepare, serve, monitor] = blocks("sh\n")[..] else {
        panic!("the guide has three loops");
    };

    // Each line has a tenant and its URL. The invalid `cyd` must not stop the other two.
    let databases = format!("ada {}\nbob {}\n", ada.url, bob.url);
    write("databases.txt", &format!("cyd not-a-url\n{databases}"));
    let prepared = shell(&ada, prepare);
    assert!(!prepared.status.success() && prepared.stdout.ends_with(b"failed: cyd\n"));

    write("databases.txt", &databases);
    ada.append(0..2).await;
    bob.append(2..5).await;

    // No relay runs yet.
    assert_eq!(shell(&ada, monitor).stdout, b"unhealthy: ada bob\n");

    let _relays = Relays(&ada);
    shell(&ada, serve);
    assert_eq!(ada.records(5).await.len(), 5);

    let is_healthy = async || shell(&ada, monitor).status.success().then_some(());
    eventually("every database is healthy", is_healthy).await;
}
