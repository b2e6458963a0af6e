//! With `broker = "postgresql"`, `serve` delivers webhooks from a log in the outbox's database.

mod availability;
mod clock;
mod copies;
mod failover;
mod moving;
mod release_tier;
mod retention;
mod start;

use super::topics::fixture::{Billing, await_row_count};
use crate::app::TestApp;
use crate::history::verify::use_least_privilege;

/// A published application whose broker is PostgreSQL, with a user for each role.
pub(super) async fn app() -> TestApp {
    let app = TestApp::migrated().await;
    app.use_log();
    app.run(&["contracts", "publish"]);
    use_least_privilege(&app).await;
    app
}

async fn subscribed(settings: &str) -> (TestApp, Billing) {
    let app = app().await;
    let billing = Billing::subscribe(&app, settings).await;
    (app, billing)
}

/// Waits until the subscription has saved that it has passed this many of the log's events.
async fn await_checkpoint(app: &TestApp, subscription: &str, events: usize) {
    let rows =
        format!("inbox_partition WHERE consumer_id = '{subscription}' AND next_offset = {events}");
    await_row_count(app, &rows, 1).await;
}
