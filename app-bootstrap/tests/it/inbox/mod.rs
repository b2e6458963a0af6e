//! End-to-end tests of consumers: webhook and worker subscriptions, Rust consumers, and the inbox
//! with which they discard duplicates.

/// Runs each `async fn(TestApp)` twice: with Kafka as the broker, and with PostgreSQL ("the log").
/// Each role has its own database user.
macro_rules! on_both_brokers {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread")]
            async fn on_kafka() {
                super::$test(crate::inbox::kafka_app().await).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn on_the_log() {
                super::$test(crate::inbox::log::app().await).await;
            }
        }
    )+};
}

mod advice;
mod consumer_only;
pub(crate) mod copies;
mod crashes;
mod decisions;
mod deploys;
mod detach;
mod erased;
pub(crate) mod external;
mod external_filters;
pub(crate) mod external_metadata;
mod external_records;
mod external_topics;
mod lag;
mod liveness;
mod log;
mod memory;
mod new_subscriptions;
mod renames;
mod replays;
mod restores;
mod retirement;
mod retry_now;
pub(crate) mod rust_consumer;
mod stalls;
mod start;
pub(crate) mod subscriptions;
pub(crate) mod topics;
mod twins;
mod webhooks;
mod workers;

use crate::app::TestApp;

async fn kafka_app() -> TestApp {
    let app = TestApp::ready().await;
    crate::history::verify::use_least_privilege(&app).await;
    app
}
