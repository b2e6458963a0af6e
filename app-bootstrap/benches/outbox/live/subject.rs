//! A *subject* is one publisher under load, Countersign's relay or Debezium, with its writers and
//! its consumer. Each measurement waits until all of its events have arrived, so a lost event fails
//! the run.

use super::traffic::{INSERT, Ledger, Rate, Traffic};
use super::usage::{GROUPS, Processes, Usage};
use crate::debezium::Pipeline;
use crate::setup::{BenchDatabase, BenchOutbox, pause, resident_mib, settle, terminate, until};
use std::collections::BTreeMap;
use std::process::Child;
use std::time::{Duration, Instant};

/// A phase's figures by name. A name ends with its unit.
pub(super) type Figures = BTreeMap<String, f64>;

#[derive(Clone, Copy)]
enum System<'s> {
    Countersign { bench: &'s BenchOutbox, relays: usize, statement: &'static str },
    Debezium(&'s Pipeline<'s>),
}

pub(super) struct Subject<'s> {
    system: System<'s>,
    database: &'s BenchDatabase,
    traffic: Traffic,
    relays: Vec<Child>,
    /// The Kafka Connect worker's process id, if one is running.
    connect: Option<u32>,
    /// The unit of all phases' lengths: one second, or less in a quick run.
    second: Duration,
    /// The publisher's peak memory when it was last stopped.
    pub(super) memory_mib: f64,
}

impl<'s> Subject<'s> {
    /// Countersign with this many relay processes, none of them running yet.
    /// Writers use `statement`.
    pub(super) async fn countersign(
        bench: &'s BenchOutbox,
        statement: &'static str,
        relays: usize,
        second: Duration,
        connect: Option<u32>,
    ) -> Self {
        // PostgreSQL tracks the time of reconciliation only, so that appends do not pay for it.
        let track = "ALTER FUNCTION countersign.reconcile SET track_functions = 'pl'";
        bench.database.run(track.to_owned()).await;
        Self::new(System::Countersign { bench, relays, statement }, second, connect).await
    }

    /// Debezium, with its connector stopped.
    pub(super) async fn debezium(
        pipeline: &'s Pipeline<'s>,
        second: Duration,
        connect: u32,
    ) -> Self {
        let mut subject = Self::new(System::Debezium(pipeline), second, Some(connect)).await;
        subject.start().await;
        subject.stop().await;
        subject
    }

    async fn new(system: System<'s>, second: Duration, connect: Option<u32>) -> Self {
        let (database, topic, statement) = match system {
            System::Countersign { bench, statement, .. } => {
                (&bench.database, &bench.topic, statement)
            }
            System::Debezium(pipeline) => (&pipeline.database, &pipeline.topic, INSERT),
        };

        Self {
            system,
            database,
            traffic: Traffic::open(database, topic, statement).await,
            relays: Vec::new(),
            connect,
            second,
            memory_mib: 0.0,
        }
    }

    /// The name in the report. `adopted` is Countersign relaying the rows that writers insert into
    /// a table of Debezium's layout.
    pub(super) fn name(&self) -> &'static str {
        match self.system {
            System::Countersign { statement: INSERT, .. } => "adopted",
            System::Countersign { .. } => "countersign",
            System::Debezium(_) => "debezium",
        }
    }

    /// Starts the publisher, and waits until it has caught up.
    pub(super) async fn start(&mut self) {
        self.spawn().await;
        self.traffic.write_one().await;
        self.traffic.settle().await;
    }

    async fn spawn(&mut self) {
        match self.system {
            System::Countersign { bench, relays, .. } => {
                let start = |_| bench.command(&["serve"]).spawn().expect("a relay");
                self.relays = (0..relays).map(start).collect();
            }
            System::Debezium(pipeline) => pipeline.resume().await,
        }
    }

    /// Stops the publisher, and notes its memory.
    pub(super) async fn stop(&mut self) {
        if let System::Debezium(pipeline) = self.system {
            pipeline.stop().await;
        }
        let publisher = self.relays.first().map(Child::id).or(self.connect);
        self.memory_mib = self.memory_mib.max(publisher.map_or(0.0, resident_mib));
        for mut relay in self.relays.drain(..) {
            terminate(&mut relay);
        }
    }

    /// Makes each later payload about this many bytes longer.
    pub(super) fn pad(&mut self, bytes: usize) {
        self.traffic.pad(bytes);
    }

    pub(super) fn close(self) {
        self.traffic.close();
    }

    async fn usage(&self) -> Usage {
        let processes = Processes {
            relays: self.relays.iter().map(Child::id).collect(),
            connect: self.connect,
        };
        Usage::read(self.database, &processes).await
    }

    /// Offers `rate` for `lead_in` seconds, and measures it for `seconds` more.
    pub(super) async fn phase(&mut self, rate: Rate, lead_in: u32, seconds: u32) -> Figures {
        self.traffic.start(rate, self.second);
        pause(self.second * lead_in).await;
        let before = self.usage().await;
        pause(self.second * seconds).await;
        let after = self.usage().await;
        self.traffic.stop().await;
        // This waits for the last events. The ledger has the times of each event's stages.
        let ledger = self.traffic.settle().await;

        let (period, elapsed) = (before.at..after.at, (after.at - before.at).as_secs_f64());
        let cores = |group| (after.groups[group] - before.groups[group]) / elapsed;
        // The Connect worker also runs during Countersign's turn, with its connector stopped.
        let idle_connect_cores = if self.relays.is_empty() { 0.0 } else { cores("connect") };

        let mut figures = vec![
            ("cores", (after.machine - before.machine) / elapsed - idle_connect_cores),
            ("transactions_per_s", (after.transactions - before.transactions) / elapsed),
        ];
        if !self.relays.is_empty() {
            // Reconciliation is the relay's background check that no event is missing.
            let machine_cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
            let share = (after.reconciliation - before.reconciliation) / elapsed / machine_cores;
            figures.push(("reconciliation_percent", 100.0 * share));
        }

        let latencies = latencies(&ledger, |committed| period.contains(committed));
        if !latencies.is_empty() {
            let delivered = ledger.arrived.values().filter(|at| period.contains(*at));
            let percentile =
                |share: f64| latencies[((latencies.len() - 1) as f64 * share) as usize];
            figures.extend([
                ("delivered_per_s", delivered.count() as f64 / elapsed),
                (
                    "wal_bytes_per_event",
                    (after.wal_bytes - before.wal_bytes) / latencies.len() as f64,
                ),
                ("p50_ms", percentile(0.5)),
                ("p99_ms", percentile(0.99)),
                ("worst_ms", percentile(1.0)),
            ]);
            figures.extend(slowest_by_stage(&ledger, |committed| period.contains(committed)));
        }

        let groups = GROUPS.map(|group| (format!("cores_{group}"), cores(group)));
        let figures = figures.into_iter().map(|(name, value)| (name.to_owned(), value));
        figures.chain(groups).collect()
    }

    /// The cost of an idle publisher, and the latency of the event that ends the silence.
    pub(super) async fn idle(&mut self) -> Figures {
        // A relay polls quickly for a minute after an event. An idle backend may report its
        // transactions ten seconds late.
        let lead_in = if self.relays.is_empty() { 12 } else { 72 };
        let seconds = 30;
        let mut figures = self.phase(Rate::Idle, lead_in, seconds).await;

        self.traffic.write_one().await;
        let first = latencies(&self.traffic.settle().await, |_| true)[0];
        figures.insert("first_event_ms".to_owned(), first);
        figures
    }

    /// Saturated writers with and without a relay.
    /// Alternating turns cancel out changes in the machine's speed.
    pub(super) async fn saturation(&mut self, turns: u32) -> Figures {
        let (lead_in, seconds) = (2, 5);
        let (mut alone, mut delivered) = (0.0, 0.0);
        for _ in 0..turns {
            alone += self.commit_rate().await;
            self.start().await;
            delivered += self.phase(Rate::Saturated, lead_in, seconds).await["delivered_per_s"];
            self.stop().await;
        }

        Figures::from([
            ("no_relay_committed_per_s".to_owned(), alone / f64::from(turns)),
            ("saturated_vs_no_relay".to_owned(), delivered / alone),
        ])
    }

    /// Commits per second of saturated writers. Their events stay pending.
    async fn commit_rate(&mut self) -> f64 {
        self.traffic.start(Rate::Saturated, self.second);
        pause(self.second).await;
        let (began, before) = (Instant::now(), self.traffic.started());
        pause(self.second * 5).await;
        let rate = (self.traffic.started() - before) as f64 / began.elapsed().as_secs_f64();
        self.traffic.stop().await;
        rate
    }

    /// Ages every delivered event past the retention period, and times its removal beside saturated
    /// writers.
    pub(super) async fn retention(&mut self) -> Figures {
        let mut connection = self.database.connect().await;

        // The events' count, last position and bytes, and the bytes of one row of the batch table,
        // `outbox_window`.
        let stored = "SELECT count(*)::float8, max(position), pg_total_relation_size('countersign.outbox_event')::float8, \
                             (SELECT pg_total_relation_size('countersign.outbox_window') / count(*) FROM countersign.outbox_window)::float8 \
                        FROM countersign.outbox_event";
        let stored = sqlx::query_as(stored).fetch_one(&mut connection).await;
        let (events, last, bytes, batch_row_bytes): (f64, i64, f64, f64) =
            stored.expect("the table sizes");

        let age = "UPDATE countersign.outbox_event SET created_at = created_at - interval '90 days'; \
                   UPDATE countersign.outbox_window SET written_at = written_at - interval '90 days'";
        self.database.run(age.to_owned()).await;
        self.database.run("VACUUM ANALYZE".to_owned()).await;
        // Flush those writes to disk, so that they do not slow the measurement.
        settle();

        // Retention runs when the relay starts, and is done once the last aged event is gone.
        self.traffic.start(Rate::Saturated, self.second);
        let (began, before) = (Instant::now(), self.traffic.started());
        self.spawn().await;
        until("retention has finished", Duration::from_millis(100), async || {
            let gone =
                "SELECT NOT EXISTS (SELECT FROM countersign.outbox_event WHERE position = $1)";
            let gone = sqlx::query_scalar(gone).bind(last);
            gone.fetch_one(&mut connection).await.expect("a lookup")
        })
        .await;

        let (elapsed, appended) = (began.elapsed().as_secs_f64(), self.traffic.started() - before);
        self.traffic.stop().await;
        self.traffic.settle().await;
        self.stop().await;
        Figures::from([
            ("stored_bytes_per_event".to_owned(), bytes / events),
            // A batch has two rows: one from before it is sent, and one with the result.
            ("stored_bytes_per_batch".to_owned(), 2.0 * batch_row_bytes),
            ("retention_removed_per_s".to_owned(), events / elapsed),
            ("retention_appended_per_s".to_owned(), appended as f64 / elapsed),
        ])
    }
}

/// Milliseconds from insert to arrival of the selected events, in ascending order.
fn latencies(ledger: &Ledger, selected: impl Fn(&Instant) -> bool) -> Vec<f64> {
    let committed = ledger.committed.iter().filter(|(_, at)| selected(at));
    let mut latencies: Vec<_> = committed
        .map(|(serial, _)| ledger.arrived[serial] - ledger.inserted[serial])
        .map(|latency| latency.as_secs_f64() * 1_000.0)
        .collect();
    latencies.sort_by(f64::total_cmp);
    latencies
}

/// The mean milliseconds that the slowest 1% of the selected events spent in each stage.
/// `selected` is given an event's commit time.
fn slowest_by_stage(
    ledger: &Ledger,
    selected: impl Fn(&Instant) -> bool,
) -> [(&'static str, f64); 3] {
    let mut slowest: Vec<_> =
        ledger.committed.iter().filter(|(_, at)| selected(at)).map(|(serial, _)| serial).collect();
    slowest
        .sort_by_key(|serial| std::cmp::Reverse(ledger.arrived[serial] - ledger.inserted[serial]));
    slowest.truncate(slowest.len().div_ceil(100));

    let stages = [
        ("tail_commit_ms", &ledger.inserted, &ledger.committed),
        ("tail_publisher_ms", &ledger.committed, &ledger.sent),
        ("tail_kafka_ms", &ledger.sent, &ledger.arrived),
    ];
    stages.map(|(name, from, to)| {
        let total: Duration =
            slowest.iter().map(|serial| to[serial].saturating_duration_since(from[serial])).sum();
        (name, total.as_secs_f64() * 1_000.0 / slowest.len() as f64)
    })
}
