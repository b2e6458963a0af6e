//! Removes a test application's database and topics from the shared servers.
//! A test's own servers are deleted whole.

use crate::kafka::client_config;
use crate::wait::LIMIT;
use rdkafka::admin::{AdminClient, AdminOptions};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::sync::Mutex;

pub(super) struct Cleanup {
    database: Option<String>,
    topics: Mutex<Vec<String>>,
}

impl Cleanup {
    pub(super) fn new(server: &str, database: &str) -> Self {
        Self {
            database: (server == crate::postgres::server()).then(|| database.to_owned()),
            topics: Mutex::default(),
        }
    }

    pub(super) fn add_topic(&self, brokers: &str, topic: &str) {
        let mut topics = self.topics.lock().unwrap();
        if brokers == shared_brokers() && !topics.iter().any(|known| known == topic) {
            topics.push(topic.to_owned());
        }
    }

    async fn run(&mut self) -> anyhow::Result<()> {
        let topics = self.topics.get_mut().unwrap();
        if !topics.is_empty() {
            let admin: AdminClient<_> = client_config(&shared_brokers()).create()?;
            let topics: Vec<_> = topics.iter().map(String::as_str).collect();
            admin.delete_topics(&topics, &AdminOptions::new()).await?;
        }

        if let Some(database) = &self.database {
            let mut connection = PgConnection::connect(&crate::postgres::server()).await?;
            let drop = format!("DROP DATABASE IF EXISTS {database} WITH (FORCE)");
            connection.execute(AssertSqlSafe(drop)).await?;
        }
        Ok(())
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // A failed test leaves its data for inspection.
        if !std::thread::panicking() {
            clean_up("database and topics", async || self.run().await);
        }
    }
}

/// Runs a destructor's work on another thread, because the test's runtime cannot be blocked on.
/// A failure is only printed.
pub(crate) fn clean_up(what: &str, work: impl AsyncFnOnce() -> anyhow::Result<()> + Send) {
    let run = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build()?;
        runtime.block_on(async { tokio::time::timeout(LIMIT, work()).await? })
    };
    if let Ok(Err(error)) = std::thread::scope(|scope| scope.spawn(run).join()) {
        eprintln!("cannot remove the test's {what}: {error}");
    }
}

fn shared_brokers() -> String {
    crate::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")
}
