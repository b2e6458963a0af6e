//! Tests the SQL functions of `inbox_request`, the table through which workers get their events.
//!
//! `serve` *offers* an event as a request with a token. A worker *claims* it, and then calls
//! `start_request` and `finish_request` in its handler's transaction. The tests play both parts,
//! for the subscription `billing` and the contract (event type) `a.b`.

use crate::app::TestApp;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};
use testkit::postgres::buffers;

// SQLSTATEs.
const REQUEST_WITHDRAWN: &str = "CS022";
const INVALID_TRANSACTION_STATE: &str = "25000";
const INSUFFICIENT_PRIVILEGE: &str = "42501";

struct Requests {
    app: TestApp,
    database: PgConnection,
}

impl Requests {
    async fn new() -> Self {
        let app = TestApp::without_broker().await;
        Self { database: app.connect().await, app }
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

/// The snapshot keeps the rows of finished requests, as that of `pg_dump` does.
#[tokio::test]
async fn the_clean_up_does_not_read_what_an_old_snapshot_keeps() {
    let mut requests = Requests::new().await;
    let mut dump = requests.app.connect().await;
    dump.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM pg_class").await.unwrap();
    let finished_long_ago = "
        INSERT INTO countersign.inbox_request (effect_generation, expires_at, time_limit, consumer_id, tenant_scope, event_id,
                                               contract_id, envelope_sha256, headers, body)
        SELECT 0, now() - interval '10 min', '15 s', 'billing', '', n, 'a.b', '', repeat('x', 1500), '' FROM generate_series(1, 3000) n;
        DELETE FROM countersign.inbox_request";
    requests.run(finished_long_ago).await;

    // The second run is due, as if a minute had passed since the first.
    let clean_up = "SELECT countersign.delete_stale_requests()";
    requests.run(clean_up).await;
    let between_runs = buffers(&mut requests.database, clean_up).await;
    requests.run("UPDATE countersign.inbox_request_sweep SET swept_until = swept_until - interval '61 s'").await;
    let due = buffers(&mut requests.database, clean_up).await;

    // The table has 600 pages.
    assert!(between_runs < 10 && due < 50, "{between_runs} and {due} buffers");
}

#[tokio::test]
async fn a_claim_lapses_only_if_it_is_renewed_or_was_seen_in_a_transaction() {
    let mut requests = Requests::new().await;
    let mut handler = requests.app.connect().await;
    let mut tokens = Vec::new();
    for (event, claim) in
        [("plain", "claim"), ("renewed", "take"), ("seen", "claim"), ("running", "take")]
    {
        tokens.push(requests.offer(event).await.unwrap());
        requests
            .run(&format!("SELECT FROM countersign.{claim}_requests('billing', '{{a.b}}', 1)"))
            .await;
    }
    let [_, renewed, seen, running] = &tokens[..] else { unreachable!() };

    // Each step lets this much time pass, and lists the claims that have lapsed.
    let mut lapsed_after = async |seconds: u32| {
        let age = format!(
            "UPDATE countersign.inbox_request SET time_limit = '1 h', expires_at = now() + '50 min';
             UPDATE countersign.inbox_claim
                SET checked_at = checked_at - interval '{seconds} s', alive_until = alive_until - interval '{seconds} s'"
        );
        requests.run(&age).await;
        let collect = format!(
            "SELECT string_agg(request || ' ' || detail, ', ') FROM countersign.collect_requests('billing', 0, '{{{}}}', '[]')
              WHERE outcome = 'TIMED_OUT'",
            tokens.join(",")
        );
        requests.text(&collect).await.unwrap()
    };

    let start = |token| {
        AssertSqlSafe(format!("ROLLBACK; BEGIN; SELECT countersign.start_request('{token}')"))
    };
    handler.execute(start(seen)).await.unwrap();
    assert_eq!(lapsed_after(8).await, None);
    handler.execute(start(running)).await.unwrap();
    assert_eq!(lapsed_after(8).await, Some(format!("{renewed} LAPSED")));
    assert_eq!(lapsed_after(8).await, Some(format!("{seen} LAPSED")));
    assert_eq!(lapsed_after(600).await, None);
}

#[tokio::test]
async fn an_uncommitted_claim_blocks_neither_another_worker_nor_serve() {
    let mut requests = Requests::new().await;
    let first = requests.offer("e-1").await.unwrap();
    let mut frozen = requests.app.connect().await;
    frozen
        .execute("BEGIN; SELECT FROM countersign.claim_requests('billing', '{a.b}', 1)")
        .await
        .unwrap();

    requests.run("SET lock_timeout = '1s'").await;
    let second = requests.offer("e-2").await;
    assert_eq!(requests.claim().await, second);
    let collect = format!(
        "SELECT count(*) FROM countersign.collect_requests('billing', 0, '{{{first}}}', '[]')"
    );
    assert_eq!(requests.text(&collect).await, Ok(Some("0".to_owned())));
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
async fn an_event_that_a_worker_applied_after_it_was_screened_is_not_offered_again() {
    let mut requests = Requests::new().await;
    requests.offer("e-1").await;
    let token = requests.claim().await.unwrap();

    let [start, finish] =
        ["start", "finish"].map(|step| format!("SELECT countersign.{step}_request('{token}')"));
    requests.run(&format!("BEGIN; {start}; {finish}; COMMIT")).await;

    assert_eq!(requests.offer("e-1").await, None);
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

#[tokio::test]
async fn an_offer_notifies_a_worker_on_a_direct_connection_only() {
    let mut requests = Requests::new().await;
    let behind_a_pooler = "countersign.listen_for_requests('billing', pg_backend_pid() + 1)";
    assert_eq!(requests.text(behind_a_pooler).await, Ok(None));
    assert_eq!(requests.text("SELECT pg_listening_channels()").await, Ok(None));

    let mut worker = sqlx::postgres::PgListener::connect(&requests.app.url).await.unwrap();
    let listen = "SELECT countersign.listen_for_requests('billing', pg_backend_pid())";
    let channel: String = sqlx::query_scalar(listen).fetch_one(&mut worker).await.unwrap();

    requests.offer("e-1").await;
    let notification = tokio::time::timeout(crate::app::LIMIT, worker.recv()).await;
    assert_eq!(notification.unwrap().unwrap().channel(), channel);
}
