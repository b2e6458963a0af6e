//! Tests the SQL functions of `inbox_request`, the table through which workers get their events.
//!
//! `serve` *offers* an event as a request with a token. A worker *claims* it, and then calls
//! `start_request` and `finish_request` in its handler's transaction. The tests play both parts,
//! for the subscription `billing` and the contract (event type) `a.b`.

use crate::app::TestApp;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};

// SQLSTATEs.
const REQUEST_WITHDRAWN: &str = "CS022";
const INVALID_TRANSACTION_STATE: &str = "25000";
const INSUFFICIENT_PRIVILEGE: &str = "42501";

struct Requests {
    _app: TestApp,
    database: PgConnection,
}

impl Requests {
    async fn new() -> Self {
        let app = TestApp::without_broker().await;
        Self { database: app.connect().await, _app: app }
    }

    /// Evaluates a scalar query. Returns its value as text, or the SQLSTATE of its error.
    async fn text(&mut self, query: &str) -> Result<Option<String>, String> {
        let value = sqlx::query_scalar(AssertSqlSafe(format!("SELECT ({query})::text")));
        let result = value.fetch_one(&mut self.database).await;
        result.map_err(|error| error.as_database_error().unwrap().code().unwrap().into_owned())
    }

    async fn run(&mut self, statements: &str) {
        self.database.execute(AssertSqlSafe(statements)).await.unwrap();
    }

    /// Offers one event, and returns its token, or `None` if it was not offered. `epoch` is a SQL
    /// expression for the database's epoch, which a failover changes; NULL skips that check.
    async fn offer_in(&mut self, epoch: &str, event: &str) -> Result<Option<String>, String> {
        // After the epoch come the handler's time limit, and arrays of the tenant, event id,
        // contract, envelope hash, hash of an external record's key and type (none), headers and
        // body. The 0 before the epoch is the effect generation, which only reprocessing raises.
        self.text(&format!(
            "(countersign.offer_requests('billing', 0, {epoch}, '15 s', '{{system}}', '{{{event}}}', '{{a.b}}', \
             ARRAY[sha256('')], ARRAY[NULL::bytea], '{{\"{{}}\"}}', ARRAY['{{}}'::bytea]))[1]"
        ))
        .await
    }

    async fn offer(&mut self, event: &str) -> Option<String> {
        self.offer_in("NULL", event).await.unwrap()
    }

    /// Claims one request, and returns its token.
    async fn claim(&mut self) -> Option<String> {
        self.text("SELECT token FROM countersign.claim_requests('billing', '{a.b}', 1)")
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn a_new_owner_adopts_a_request_and_maintenance_deletes_an_abandoned_one() {
    let mut requests = Requests::new().await;
    let token = requests.offer("e-1").await;
    assert_eq!(requests.claim().await, token);

    // A partition's new owner offers the event again. It keeps its token, and stays claimed.
    assert_eq!(requests.offer("e-1").await, token);
    assert_eq!(requests.claim().await, None);

    requests.offer("e-2").await;

    // Maintenance deletes a request that expired more than a minute ago.
    let age = "UPDATE countersign.inbox_request SET expires_at = now() - interval '61 s' WHERE event_id = 'e-1'";
    requests.run(&format!("{age}; SELECT countersign.maintain(false)")).await;
    assert_eq!(
        requests.text("SELECT event_id FROM countersign.inbox_request").await,
        Ok(Some("e-2".to_owned()))
    );
}

#[tokio::test]
async fn a_handler_cannot_commit_an_event_that_was_skipped_meanwhile() {
    let mut requests = Requests::new().await;
    requests.offer("e-1").await;
    let token = requests.claim().await.unwrap();

    // A skip leaves this inbox row. It has the subscription, effect generation, tenant, event id
    // and envelope hash.
    requests.run("INSERT INTO countersign.inbox_consumption VALUES ('billing', 0, 'system', 'e-1', sha256(''))").await;
    requests.run(&format!("BEGIN; SELECT countersign.start_request('{token}')")).await;
    assert_eq!(
        requests.text(&format!("countersign.finish_request('{token}')")).await,
        Err(REQUEST_WITHDRAWN.to_owned())
    );
}

#[tokio::test]
async fn a_request_cannot_be_finished_after_its_transaction_was_rolled_back() {
    let mut requests = Requests::new().await;
    requests.offer("e-1").await;
    let token = requests.claim().await.unwrap();
    requests.run(&format!("BEGIN; SELECT countersign.start_request('{token}'); ROLLBACK")).await;
    assert_eq!(
        requests.text(&format!("countersign.finish_request('{token}')")).await,
        Err(INVALID_TRANSACTION_STATE.to_owned())
    );
}

#[tokio::test]
async fn nothing_is_offered_with_a_receipt_or_in_a_past_epoch_and_nothing_is_claimed_in_a_pause() {
    let mut requests = Requests::new().await;

    // A receipt is a client library's record that it has applied the event.
    requests.run("DO $$ BEGIN PERFORM countersign.receive('billing', 'e-1', ''); END $$").await;
    assert_eq!(requests.offer("e-1").await, None);
    let recorded = requests.text("SELECT event_id FROM countersign.inbox_consumption").await;
    assert_eq!(recorded, Ok(Some("e-1".to_owned())));
    assert!(requests.offer_in("'past'", "e-2").await.is_err());

    assert!(requests.offer("e-2").await.is_some());
    requests.run("INSERT INTO countersign.inbox_pause (consumer_id) VALUES ('billing')").await;
    assert_eq!(requests.claim().await, None);
}

#[tokio::test]
async fn operators_and_readers_cannot_read_requests() {
    let mut requests = Requests::new().await;
    for role in ["operator", "reader"] {
        requests.run(&format!("SET ROLE countersign_{role}")).await;
        for source in ["inbox_request", "claim_requests('billing', '{*}', 1)"] {
            let read = requests.text(&format!("SELECT body FROM countersign.{source}")).await;
            assert_eq!(read, Err(INSUFFICIENT_PRIVILEGE.to_owned()), "{role} reads {source}");
        }
        requests.run("RESET ROLE").await;
    }
}
