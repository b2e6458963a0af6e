//! Runs the outage test for each pair of a component and a dependency, with five seeds. The
//! dependency stops answering without closing its connections, and the component must recover by
//! itself. A `Site` is one case's app, with a proxy in front of that dependency.

use super::commands;
use super::consumer::RustConsumer;
use super::executor::Executor;
use super::scenario::exercise;
use super::serve::{ExternalSubscription, JetStreamRelay, Serve};
use super::sessions::Sessions;
use super::site::Dependency::{self, Kafka, Nats, Postgres, Registry, TokenKeys};
use super::site::{Site, start_postgres};
use super::token_keys::TokenApi;
use crate::{Random, RunSettings};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// The cases mostly wait.
const CONCURRENT_CASES: usize = 16;

/// The component under test.
#[derive(Debug, Clone, Copy)]
enum Subject {
    Serve,
    ServeWithoutKafka,
    JetStreamRelay,
    ExternalSubscription,
    BatchConsumer,
    KeyConsumer,
    Sessions,
    Executor,
    OperatorApi,
    SessionApi,
    Prepare,
}

const MATRIX: [(Dependency, Subject); 17] = [
    (Postgres, Subject::Serve),
    (Postgres, Subject::BatchConsumer),
    (Postgres, Subject::KeyConsumer),
    (Postgres, Subject::Sessions),
    (Postgres, Subject::Executor),
    (Postgres, Subject::Prepare),
    (Kafka, Subject::Serve),
    (Kafka, Subject::BatchConsumer),
    (Kafka, Subject::Prepare),
    (Nats, Subject::JetStreamRelay),
    (Nats, Subject::Executor),
    (Registry, Subject::ExternalSubscription),
    (Registry, Subject::BatchConsumer),
    (Registry, Subject::Prepare),
    (TokenKeys, Subject::OperatorApi),
    (TokenKeys, Subject::SessionApi),
    (Postgres, Subject::ServeWithoutKafka),
];

struct Case {
    /// `SEED/DEPENDENCY/SUBJECT`.
    name: String,
    dependency: Dependency,
    subject: Subject,
    random: Random,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_component_recovers_in_five_seeds() {
    // `RUST_LOG` shows the log of the libraries, which run in this process.
    let _ = tracing_subscriber::fmt::try_init();

    let first = RunSettings::from_environment().seed;
    let filter = std::env::var("COUNTERSIGN_SILENT_CASES").unwrap_or_default();
    let mut cases: Vec<_> = (first..first + 5).flat_map(cases_of).collect();
    cases.retain(|case| filter.split(',').any(|part| case.name.contains(part)));
    assert!(!cases.is_empty(), "no case matches {filter}");

    let (_server, url) = start_postgres().await;
    let queue = Mutex::new(cases.into_iter());
    let next = || queue.lock().unwrap().next();
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..CONCURRENT_CASES {
            scope.spawn(|| {
                while let Some(case) = next() {
                    if !case.passes(&url) {
                        println!("{}: FAILED", case.name);
                        failed.lock().unwrap().push(case.name);
                    }
                }
            });
        }
    });

    let failed = failed.into_inner().unwrap().join(",");
    assert!(
        failed.is_empty(),
        "repeat with COUNTERSIGN_FAULT_SEED={first} COUNTERSIGN_SILENT_CASES={failed}"
    );
}

fn cases_of(seed: u64) -> [Case; MATRIX.len()] {
    let mut random = Random(seed);
    MATRIX.map(|(dependency, subject)| Case {
        name: format!("{seed}/{dependency:?}/{subject:?}"),
        dependency,
        subject,
        random: random.branch(),
    })
}

impl Case {
    /// Each case has its own runtime, so that its proxy and its tasks end with it.
    fn passes(&self, postgres: &str) -> bool {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();

        let run = || runtime.block_on(Box::pin(self.run(postgres)));
        let result = catch_unwind(AssertUnwindSafe(run));
        runtime.shutdown_timeout(Duration::from_secs(1));
        result.is_ok()
    }

    async fn run(&self, postgres: &str) {
        let site = &Site::new(&self.name, postgres, self.dependency).await;
        let random = self.random.clone();

        match self.subject {
            Subject::Serve => exercise(site, random, Serve::start(site).await).await,
            Subject::ServeWithoutKafka => {
                site.app.use_log();
                exercise(site, random, Serve::start(site).await).await;
            }
            Subject::JetStreamRelay => exercise(site, random, JetStreamRelay::start(site)).await,
            Subject::ExternalSubscription => {
                exercise(site, random, ExternalSubscription::start(site).await).await;
            }
            Subject::BatchConsumer => exercise(site, random, RustConsumer::in_batches(site)).await,
            Subject::KeyConsumer => exercise(site, random, RustConsumer::by_key(site)).await,
            Subject::Sessions => exercise(site, random, Sessions::start(site).await).await,
            Subject::Executor => exercise(site, random, Executor::start(site).await).await,
            Subject::OperatorApi => exercise(site, random, TokenApi::of_operators(site)).await,
            Subject::SessionApi => exercise(site, random, TokenApi::of_sessions(site).await).await,
            Subject::Prepare => commands::exercise_prepare(site, random).await,
        }
    }
}
