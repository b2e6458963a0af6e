//! Concurrent SQL writers for fault runs, with short, long, rolled-back and partly rolled-back
//! transactions. Each appends before or after its updates, at random.
//!
//! Invariant: an event and its `written` row commit together. That table therefore lists exactly
//! the committed events, even if a writer never learned the outcome of its commit. Its `sequence`
//! is counted under the lock of the aggregate's row, so it is the commit order. It is not passed to
//! `countersign.append`, so it is an independent check of the outbox's order.

use crate::Random;
use crate::app::TestApp;
use sqlx::{Connection as _, Executor as _, PgConnection};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const AGGREGATES: usize = 1_000;
const QUICK_WRITERS: usize = 8;
const SLOW_WRITERS: usize = 3;
const MAX_STATEMENTS_PER_TRANSACTION: usize = 4;
const MAX_EVENTS_PER_STATEMENT: usize = 8;
/// One in this many statements is rolled back to a savepoint, and one in this many transactions is
/// rolled back whole.
const ROLLBACK_ONE_IN: usize = 12;
const DEADLOCK_DETECTED: &str = "40P01";
/// The start of the SQLSTATEs of a server that is stopping or starting.
const OPERATOR_INTERVENTION: &str = "57P";
const READ_ONLY_TRANSACTION: &str = "25006";
/// The interval between a writer's transactions in fault tests.
pub(crate) const BUSY: Duration = Duration::from_millis(100);

const UPDATE: &str = "
    UPDATE aggregate SET sequence = sequence + 1
     WHERE id = ANY (ARRAY(SELECT id FROM aggregate WHERE id = ANY ($1) ORDER BY id FOR UPDATE))";
const APPEND: &str = "
    SELECT array_agg(id), array_agg(countersign.append('shop.order.placed', id, $2))
      FROM (SELECT DISTINCT unnest($1::text[]) AS id ORDER BY id) AS sorted";
const RECORD: &str = "
    INSERT INTO written (event_id, aggregate, sequence, payload)
    SELECT event_id, id, sequence, $3
      FROM unnest($1::text[], $2::text[]) AS event (id, event_id) JOIN aggregate USING (id)";

/// Transaction outcomes as the writers observed them.
#[derive(Debug, Default)]
pub(crate) struct WriteCounts {
    pub(crate) committed: u32,
    pub(crate) rolled_back: u32,
    /// Statements rolled back to a savepoint in transactions that then committed.
    pub(crate) savepoint_rollbacks: u32,
    /// Transactions that a fault ended, some of them perhaps after their commit.
    pub(crate) interrupted: u32,
    /// Transactions that deadlocked with one that appends in the other order.
    pub(crate) deadlocked: u32,
}

pub(crate) struct Writers {
    stop: watch::Sender<bool>,
    tasks: JoinSet<WriteCounts>,
}

/// Creates the business tables, and `appended`, which keeps a copy of each envelope after retention
/// deletes it.
pub(crate) async fn prepare(app: &TestApp) {
    let tables = "
        CREATE TABLE aggregate (id text PRIMARY KEY, sequence bigint NOT NULL DEFAULT 0);
        CREATE TABLE written (event_id text PRIMARY KEY, aggregate text, sequence bigint, payload text);
        CREATE TABLE appended AS
            SELECT event_id, position, envelope_bytes FROM countersign.outbox_event WITH NO DATA;
        CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN
            INSERT INTO public.appended VALUES (new.event_id, new.position, new.envelope_bytes);
            RETURN NULL;
        END $$;
        CREATE TRIGGER keep AFTER INSERT ON countersign.outbox_event FOR EACH ROW EXECUTE FUNCTION keep()";

    let mut connection = app.connect().await;
    connection.execute(tables).await.unwrap();
    let aggregate_ids: Vec<_> = (0..AGGREGATES).map(aggregate_id).collect();
    let aggregates = sqlx::query("INSERT INTO aggregate SELECT unnest($1)").bind(aggregate_ids);
    aggregates.execute(&mut connection).await.unwrap();
}

/// One transaction with an event for each of the first aggregates.
pub(crate) async fn write(connection: &mut PgConnection, aggregates: usize) {
    let aggregate_ids: Vec<_> = (0..aggregates).map(aggregate_id).collect();
    let payload = r#"{"customer": "Ada", "total": "1", "lines": []}"#;
    let mut tx = connection.begin().await.unwrap();
    let appends_first = false;
    update_and_append(&mut tx, &aggregate_ids, payload, appends_first).await.unwrap();
    tx.commit().await.unwrap();
}

/// Updates each aggregate and appends its event, in the caller's transaction.
async fn update_and_append(
    connection: &mut PgConnection,
    aggregates: &[String],
    payload: &str,
    appends_first: bool,
) -> Result<(), sqlx::Error> {
    let update = || sqlx::query(UPDATE).bind(aggregates);
    if !appends_first {
        update().execute(&mut *connection).await?;
    }

    let append = sqlx::query_as(APPEND).bind(aggregates).bind(payload);
    let (ids, events): (Vec<String>, Vec<String>) = append.fetch_one(&mut *connection).await?;
    if appends_first {
        update().execute(&mut *connection).await?;
    }

    let record = sqlx::query(RECORD).bind(ids).bind(events).bind(payload);
    record.execute(connection).await.map(drop)
}

fn aggregate_id(aggregate: usize) -> String {
    format!("order-{aggregate:04}")
}

impl Writers {
    /// Each writer starts at most one transaction per `interval`.
    pub(crate) fn start(app: &TestApp, random: &mut Random, interval: Duration) -> Self {
        let stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        for number in 0..QUICK_WRITERS + SLOW_WRITERS {
            let writer = Writer {
                url: app.url.clone(),
                slow: number >= QUICK_WRITERS,
                interval,
                random: random.branch(),
                counts: WriteCounts::default(),
            };
            tasks.spawn(writer.run(stop.subscribe()));
        }
        Self { stop, tasks }
    }

    /// Stops the writers after their current transactions, and sums their counts.
    pub(crate) async fn stop(mut self) -> WriteCounts {
        self.stop.send_replace(true);
        let mut all = WriteCounts::default();
        while let Some(counts) = self.tasks.join_next().await {
            let counts = counts.unwrap();
            all.committed += counts.committed;
            all.rolled_back += counts.rolled_back;
            all.savepoint_rollbacks += counts.savepoint_rollbacks;
            all.interrupted += counts.interrupted;
            all.deadlocked += counts.deadlocked;
        }
        all
    }
}

struct Writer {
    url: String,
    /// Keeps its transactions open for seconds.
    slow: bool,
    interval: Duration,
    random: Random,
    counts: WriteCounts,
}

impl Writer {
    async fn run(mut self, stop: watch::Receiver<bool>) -> WriteCounts {
        let mut interval = tokio::time::interval(self.interval);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        let mut connection = None;
        while !*stop.borrow() {
            interval.tick().await;
            let mut live = match connection.take() {
                Some(live) => live,
                // The database may be unavailable.
                None => match PgConnection::connect(&self.url).await {
                    Ok(live) => live,
                    Err(_) => continue,
                },
            };

            match self.transaction(&mut live).await {
                Ok(()) => connection = Some(live),
                Err(error) if is_deadlock(&error) => self.counts.deadlocked += 1,
                Err(error) => {
                    assert!(is_injected_fault(&error), "not caused by an injected fault: {error}");
                    self.counts.interrupted += 1;
                }
            }
        }
        self.counts
    }

    async fn transaction(&mut self, connection: &mut PgConnection) -> Result<(), sqlx::Error> {
        let per_statement =
            if self.slow { 1 } else { 1 + self.random.below(MAX_EVENTS_PER_STATEMENT) };
        let events = per_statement * (1 + self.random.below(MAX_STATEMENTS_PER_TRANSACTION));

        // A consistent order leaves only the deadlocks between an append and an update.
        let mut aggregates: Vec<_> =
            (0..events).map(|_| aggregate_id(self.random.below(AGGREGATES))).collect();
        aggregates.sort_unstable();

        let appends_first = self.random.one_in(2);
        let mut savepoint_rollbacks = 0;
        connection.execute("BEGIN").await?;
        for chunk in aggregates.chunks(per_statement) {
            let roll_back = self.random.one_in(ROLLBACK_ONE_IN);
            if roll_back {
                connection.execute("SAVEPOINT before").await?;
            }

            update_and_append(connection, chunk, &self.payload(), appends_first).await?;
            if roll_back {
                connection.execute("ROLLBACK TO SAVEPOINT before").await?;
                savepoint_rollbacks += 1;
            }
            if self.slow {
                let (min_ms, max_ms) = (100, 1_200);
                self.random.pause(min_ms, max_ms).await;
            }
        }

        if self.random.one_in(ROLLBACK_ONE_IN) {
            connection.execute("ROLLBACK").await?;
            self.counts.rolled_back += 1;
        } else {
            connection.execute("COMMIT").await?;
            self.counts.committed += 1;
            self.counts.savepoint_rollbacks += savepoint_rollbacks;
        }
        Ok(())
    }

    /// JSON with irregular spacing and escapes, so that any re-serialization changes its bytes.
    fn payload(&mut self) -> String {
        let customer = ["Ada", "Zoë \\u00e9", "한글 \\\" \\/ 😀", ""][self.random.below(4)];
        let space = " ".repeat(self.random.below(4));
        let padding = "x".repeat(self.random.below(400));
        let total = self.random.below(100_000);
        format!(
            "{{\"total\":{space}\"{total}.10\" ,{space}\"lines\":[ ], \"customer\":\"{customer}{padding}\"{space}}}"
        )
    }
}

fn is_deadlock(error: &sqlx::Error) -> bool {
    error
        .as_database_error()
        .and_then(|error| error.code())
        .is_some_and(|code| code == DEADLOCK_DETECTED)
}

/// Whether an injected fault explains the error: a lost connection, or a server that is stopping,
/// starting or read-only.
pub(crate) fn is_injected_fault(error: &sqlx::Error) -> bool {
    let code =
        error.as_database_error().map(|database_error| database_error.code().unwrap_or_default());
    code.is_none_or(|code| code.starts_with(OPERATOR_INTERVENTION) || code == READ_ONLY_TRANSACTION)
}
