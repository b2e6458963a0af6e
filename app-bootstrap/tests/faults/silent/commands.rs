//! Tests `countersign prepare`, which migrates, checks and publishes contracts, while a dependency
//! stops answering. The outage may fail the command, but it must end by itself and succeed when it
//! is repeated. A `Site` is one test case's app, with a proxy in front of that dependency.

use super::scenario::{Plan, RECOVERY_LIMIT};
use super::site::{Dependency, Site};
use crate::app::{LIMIT, TestApp, within};
use crate::{Random, pass};
use std::process::Output;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// The longest that `prepare` may wait on a silent connection. It is the sum of PostgreSQL's idle
/// timeout for a migration, the interval between the client's probes, and their grace period.
const LONGEST_DEADLINE: Duration = Duration::from_secs(60 + 5 + 10);

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;
const EXIT_PROBLEM_FOUND: i32 = 7;

/// Repeats `prepare` until a random outage interrupts one run, and checks how that run ends.
pub(super) async fn exercise_prepare(site: &Site, mut random: Random) {
    // The outage starts within this many messages to the dependency.
    let messages = match site.dependency {
        Dependency::Postgres => {
            site.execute("DROP SCHEMA countersign CASCADE").await;
            // About as many as a first installation takes.
            2_000
        }
        Dependency::Registry => {
            add_avro_contract(&site.app).await;
            // A published contract needs the registry no more.
            2
        }
        other => other.messages(),
    };
    let outage = Plan::draw(&mut random, messages);
    outage.arm(site);

    let condition = format!("{}: the outage starts", site.case);
    let interrupted = within(2 * LIMIT, &condition, async || {
        let mut run = prepare(&site.app, &site.database);
        tokio::select! {
            biased;
            () = site.proxy.outage_started() => Some(run),
            output = &mut run => {
                assert_success(site, &output.unwrap());
                None
            }
        }
    })
    .await;

    pass(outage.length).await;
    site.proxy.end_outage();

    let recovered = Instant::now();
    let ended = timeout(LONGEST_DEADLINE + RECOVERY_LIMIT, interrupted).await;
    let output = ended.expect(&site.case).unwrap();
    println!("{}: {} after {:.1?}", site.case, output.status, recovered.elapsed());
    assert!(
        matches!(output.status.code(), Some(EXIT_SUCCESS | EXIT_FAILURE | EXIT_PROBLEM_FOUND)),
        "{output:?}"
    );

    let repeated = prepare(&site.app, &site.database).await.unwrap();
    assert_success(site, &repeated);
}

/// Starts `countersign prepare` with this database URL.
fn prepare(app: &TestApp, database: &str) -> JoinHandle<Output> {
    let mut command = app.command(&["prepare"]);
    command.env("DATABASE_URL", database);
    spawn_blocking(move || testkit::wait::output(3 * LIMIT, &mut command))
}

fn assert_success(site: &Site, output: &Output) {
    assert!(output.status.success(), "{}: {output:?}", site.case);
}

/// Adds an Avro destination and contract, so that publishing has to call the schema registry.
/// `Site::new` has written the schema file.
async fn add_avro_contract(app: &TestApp) {
    let topic = format!("{}.avro", app.topic);
    app.create_topic(&topic, 1).await;
    let table = format!("[destinations.avro]\ntopic = '{topic}'\nformat = 'avro'\n[kafka]");
    app.edit("[kafka]", &table);

    let add = "contracts add --name shop.avro --to avro --aggregate order --avro order1.avsc";
    app.run(&Vec::from_iter(add.split(' ')));
}

mod release_tier {
    use super::super::site::proxy_database;
    use super::*;
    use crate::tcp_proxy::Outage;

    #[tokio::test(flavor = "multi_thread")]
    async fn prepare_reports_an_unconfirmed_publication() {
        let app = TestApp::migrated().await;
        let (proxy, url) = proxy_database(&app.url).await;

        // The database goes silent at the commit of the transaction that publishes a contract.
        let mut is_publishing = false;
        proxy.start_outage_at(Outage::Silent, move |message| {
            let message = String::from_utf8_lossy(message);
            is_publishing |= message.contains("SELECT countersign.publish_contract_as(");
            is_publishing && message.contains("COMMIT\0")
        });

        let output = prepare(&app, &url).await.unwrap();

        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(EXIT_FAILURE), "{error}");
        assert!(error.contains("run the command again"), "{error}");
    }
}
