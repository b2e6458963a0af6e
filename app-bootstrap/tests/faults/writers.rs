//! Services that write while faults happen: plain SQL, in transactions of every kind.
//!
//! Invariant: an event and a row of `written` that tells of it are made by one statement, so what has to be in
//! the topic is what committed there, whatever a writer was told.

use crate::Choices;
use crate::app::TestApp;
use sqlx::{Connection as _, Executor as _, PgConnection};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const AGGREGATES: usize = 1_000;
const QUICK: usize = 8;
const SLOW: usize = 3;
/// The beat of those who have faults to meet.
pub(crate) const BUSY: Duration = Duration::from_millis(100);

/// Takes the next number of each aggregate, and its row's lock with it, before it appends.
const WRITE: &str = "
    WITH locked AS MATERIALIZED (
        SELECT id FROM aggregate WHERE id = ANY ($1) ORDER BY id FOR UPDATE
    ), next AS (
        UPDATE aggregate SET sequence = sequence + 1 WHERE id IN (SELECT id FROM locked) RETURNING id, sequence
    )
    INSERT INTO written (event_id, aggregate, sequence, payload)
    SELECT countersign.append('shop.order.placed', id, $2, sequence), id, sequence, $2 FROM next";

/// What became of transactions, as their writers saw it.
#[derive(Debug, Default)]
pub(crate) struct Told {
    pub(crate) committed: u32,
    pub(crate) rolled_back: u32,
    /// Statements that a savepoint took back, in transactions that went on.
    pub(crate) taken_back: u32,
    /// Transactions that a fault ended, some of them perhaps after their commit.
    pub(crate) interrupted: u32,
}

pub(crate) struct Writers {
    stop: watch::Sender<bool>,
    tasks: JoinSet<Told>,
}

/// Makes the tables of the business, and one that keeps what the outbox made of each event, since retention goes on.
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
    let names: Vec<_> = (0..AGGREGATES).map(name).collect();
    let aggregates = sqlx::query("INSERT INTO aggregate SELECT unnest($1)").bind(names);
    aggregates.execute(&mut connection).await.unwrap();
}

/// One transaction with an event for each of the first aggregates.
pub(crate) async fn write(connection: &mut PgConnection, aggregates: usize) {
    let names: Vec<_> = (0..aggregates).map(name).collect();
    let payload = r#"{"customer": "Ada", "total": "1", "lines": []}"#;
    let write = sqlx::query(WRITE).bind(names).bind(payload);
    write.execute(connection).await.unwrap();
}

fn name(aggregate: usize) -> String {
    format!("order-{aggregate:04}")
}

impl Writers {
    /// Each begins a transaction at every beat, or later.
    pub(crate) fn start(app: &TestApp, choices: &mut Choices, beat: Duration) -> Self {
        let stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        for number in 0..QUICK + SLOW {
            let writer = Writer {
                url: app.url.clone(),
                slow: number >= QUICK,
                beat,
                choices: choices.branch(),
                told: Told::default(),
            };
            tasks.spawn(writer.run(stop.subscribe()));
        }
        Self { stop, tasks }
    }

    /// Ends them after their transactions.
    pub(crate) async fn stop(mut self) -> Told {
        self.stop.send_replace(true);
        let mut all = Told::default();
        while let Some(told) = self.tasks.join_next().await {
            let told = told.unwrap();
            all.committed += told.committed;
            all.rolled_back += told.rolled_back;
            all.taken_back += told.taken_back;
            all.interrupted += told.interrupted;
        }
        all
    }
}

struct Writer {
    url: String,
    /// Keeps its transactions open for seconds.
    slow: bool,
    beat: Duration,
    choices: Choices,
    told: Told,
}

impl Writer {
    async fn run(mut self, stop: watch::Receiver<bool>) -> Told {
        let mut beat = tokio::time::interval(self.beat);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut connection = None;
        while !*stop.borrow() {
            beat.tick().await;
            let mut open = match connection.take() {
                Some(open) => open,
                // The database may be away.
                None => match PgConnection::connect(&self.url).await {
                    Ok(open) => open,
                    Err(_) => continue,
                },
            };
            match self.transaction(&mut open).await {
                Ok(()) => connection = Some(open),
                Err(error) => {
                    assert!(is_a_fault(&error), "no fault of ours: {error}");
                    self.told.interrupted += 1;
                }
            }
        }
        self.told
    }

    async fn transaction(&mut self, connection: &mut PgConnection) -> Result<(), sqlx::Error> {
        let together = if self.slow {
            1
        } else {
            1 + self.choices.below(8)
        };
        let events = together * (1 + self.choices.below(4));
        // Everybody locks in one order, so that nobody waits in a circle.
        let mut aggregates: Vec<_> = (0..events)
            .map(|_| name(self.choices.below(AGGREGATES)))
            .collect();
        aggregates.sort_unstable();
        let mut taken_back = 0;
        connection.execute("BEGIN").await?;
        for together in aggregates.chunks(together) {
            let taken = self.choices.one_in(12);
            if taken {
                connection.execute("SAVEPOINT before").await?;
            }
            let write = sqlx::query(WRITE).bind(together).bind(self.payload());
            write.execute(&mut *connection).await?;
            if taken {
                connection.execute("ROLLBACK TO SAVEPOINT before").await?;
                taken_back += 1;
            }
            if self.slow {
                self.choices.pause(100, 1_200).await;
            }
        }
        if self.choices.one_in(12) {
            connection.execute("ROLLBACK").await?;
            self.told.rolled_back += 1;
        } else {
            connection.execute("COMMIT").await?;
            self.told.committed += 1;
            self.told.taken_back += taken_back;
        }
        Ok(())
    }

    /// A text that no serializer would make twice the same way.
    fn payload(&mut self) -> String {
        let customer = ["Ada", "Zoë \\u00e9", "한글 \\\" \\/ 😀", ""][self.choices.below(4)];
        let space = " ".repeat(self.choices.below(4));
        let more = "x".repeat(self.choices.below(400));
        let total = self.choices.below(100_000);
        format!(
            "{{\"total\":{space}\"{total}.10\" ,{space}\"lines\":[ ], \"customer\":\"{customer}{more}\"{space}}}"
        )
    }
}

/// A connection that was cut, or a server that goes, is away, comes, or takes no writes yet.
pub(crate) fn is_a_fault(error: &sqlx::Error) -> bool {
    let code = error
        .as_database_error()
        .map(|refused| refused.code().unwrap_or_default());
    code.is_none_or(|code| code.starts_with("57P") || code == "25006")
}
