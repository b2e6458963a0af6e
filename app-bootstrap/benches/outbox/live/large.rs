//! The cost of an event in a large outbox, with the default sequence and with aggregates' versions.
//! An event's sequence is in the index `outbox_event_order`.
//!
//! The outbox is in a steady state: retention removes events as fast as the writers append them.
//! The run changes server settings with `ALTER SYSTEM`, and resets them when it ends.

use super::show;
use super::subject::{Figures, Subject};
use super::traffic::Rate;
use crate::report::Report;
use crate::setup::{BenchOutbox, maintain, server, settle};
use sqlx::Row as _;
use std::time::Duration;

/// Events a second, as in the steady live case.
const RATE: u32 = 400;
/// The shortest `checkpoint_timeout`. A tenth of the default gives an index page as few appends
/// between checkpoints as it gets in an outbox of ten times the size.
const CHECKPOINT_TIMEOUT: &str = "30s";
/// Retention runs when a relay starts and then once a minute, so a turn measures exactly one pass.
const LEAD_IN_SECONDS: u32 = 10;
const TURN_SECONDS: u32 = 60;

/// A way of numbering events.
struct Sequence {
    name: &'static str,
    /// An SQL expression for the sequence of the stored event number `i`.
    stored: &'static str,
    /// Appends an event of a new aggregate, whose id ends in random digits of the event's id.
    append: &'static str,
}

const SEQUENCES: [Sequence; 2] = [
    Sequence {
        name: "default",
        stored: "i",
        append: "SELECT countersign.append('bench.order.placed', $2 || right($1, 12), $3, \
                                           event_id => $1)",
    },
    Sequence {
        name: "version",
        stored: "1 + i % 10",
        append: "SELECT countersign.append('bench.order.placed', $2 || right($1, 12), $3, \
                                           1 + floor(random() * 10)::bigint, event_id => $1)",
    },
];

/// Counters that only grow.
struct Counters {
    /// The highest position.
    appended: f64,
    /// The lowest position, which rises as retention removes events.
    removed: f64,
    page_images: f64,
    /// Pages of `outbox_event_order` that were not in the shared buffers.
    index_reads: f64,
}

/// Measures each kind of sequence beside `stored` events.
/// `second` is the unit of all phases' lengths, which a quick run shortens.
pub(crate) async fn measure(stored: u32, second: Duration, report: &mut Report) {
    let mut uncompressed_wal = Vec::new();
    for sequence in &SEQUENCES {
        let bench = fill(sequence, stored).await;
        report.value(&format!("large_{}_index", sequence.name), index_mib(&bench).await, "MiB");

        let (relays, connect_pid) = (1, None);
        let mut subject =
            Subject::countersign(&bench, sequence.append, relays, second, connect_pid).await;
        let checkpoints = ServerSetting::set("checkpoint_timeout", CHECKPOINT_TIMEOUT).await;
        for compression in compressions().await {
            let _compression = ServerSetting::set("wal_compression", &compression).await;
            let figures = turn(&bench, &mut subject).await;
            show(report, &format!("large_{}_{compression}", sequence.name), &figures);
            if compression == "off" {
                uncompressed_wal.extend(figures.get("wal_bytes_per_event").copied());
            }
        }

        drop(checkpoints);
        subject.close();
        bench.remove().await;
    }

    if let [default, version] = uncompressed_wal[..] {
        report.ratio("large_version_wal_vs_default", version / default);
    }
}

/// The values of `wal_compression` that the server was built with, without the alias `on`.
async fn compressions() -> Vec<String> {
    let values = "SELECT value FROM pg_settings, unnest(enumvals) AS value \
                   WHERE name = 'wal_compression' AND value <> 'on' ORDER BY value <> 'off'";
    sqlx::query_scalar(values).fetch_all(&mut server().await).await.expect("a setting")
}

/// An outbox whose events were delivered at [`RATE`], and whose oldest event is about to expire.
async fn fill(sequence: &Sequence, stored: u32) -> BenchOutbox {
    let bench = BenchOutbox::create().await;

    // Frequent checkpoints would make the load write most index pages to the WAL many times.
    let wal_size = ServerSetting::set("max_wal_size", "16GB").await;
    let created_at = format!("now() - ({stored} - i) * interval '1 second' / {RATE}");
    bench.add_recorded_as(stored, sequence.stored, &created_at).await;
    bench.database.run(settled_batches()).await;
    drop(wal_size);
    bench.finish_background_work().await;
    settle();

    // The retention period is the age of the oldest event, and at least a minute.
    let age = "SELECT greatest(extract(epoch FROM now() - created_at), 60)::bigint \
                 FROM countersign.outbox_event ORDER BY position LIMIT 1";
    let age = sqlx::query_scalar(age).fetch_one(&mut bench.database.connect().await).await;
    let seconds: i64 = age.expect("the oldest event");
    bench.configure(&format!("[retention]\nperiod = \"{seconds}s\"\n"));
    bench
}

/// Retention removes only the events that a *settled* batch has reached: one whose result is stored
/// in `outbox_window`. This SQL adds such a batch for each second of events.
fn settled_batches() -> String {
    format!(
        "INSERT INTO countersign.outbox_window \
                (window_id, phase, lane, first_position, last_position, written_at, positions) \
         SELECT uuid_send(gen_random_uuid()), 'SETTLED', lane, position, position, created_at, '' \
           FROM countersign.outbox_event WHERE position % {RATE} = 0; \
         ANALYZE countersign.outbox_window"
    )
}

/// Runs the relay beside the writers for one turn, and returns the figures of that turn.
async fn turn(bench: &BenchOutbox, subject: &mut Subject<'_>) -> Figures {
    subject.start().await;
    let rate = Rate::PerSecond(RATE.into());

    // The lead-in is a phase of its own, so that the counters leave it out too.
    let no_lead_in = 0;
    subject.phase(rate, no_lead_in, LEAD_IN_SECONDS).await;

    let before = Counters::read(bench).await;
    let mut figures = subject.phase(rate, no_lead_in, TURN_SECONDS).await;
    let after = Counters::read(bench).await;
    subject.stop().await;

    let appended = (after.appended - before.appended).max(1.0);
    for (name, count) in [
        ("removed_per_event", after.removed - before.removed),
        ("page_images_per_event", after.page_images - before.page_images),
        ("index_reads_per_event", after.index_reads - before.index_reads),
    ] {
        figures.insert(name.to_owned(), count / appended);
    }
    figures
}

impl Counters {
    async fn read(bench: &BenchOutbox) -> Self {
        let counters = "
            SELECT max(position)::float8 AS appended, min(position)::float8 AS removed,
                   (SELECT wal_fpi::float8 FROM pg_stat_wal) AS page_images,
                   (SELECT idx_blks_read::float8 FROM pg_statio_user_indexes
                     WHERE indexrelname = 'outbox_event_order') AS index_reads
              FROM countersign.outbox_event";
        let mut connection = bench.database.connect().await;
        let row = sqlx::query(counters).fetch_one(&mut connection).await.expect("the counters");
        Self {
            appended: row.get("appended"),
            removed: row.get("removed"),
            page_images: row.get("page_images"),
            index_reads: row.get("index_reads"),
        }
    }
}

async fn index_mib(bench: &BenchOutbox) -> f64 {
    let size = "SELECT pg_relation_size('countersign.outbox_event_order') / 1048576::float8";
    let mut connection = bench.database.connect().await;
    sqlx::query_scalar(size).fetch_one(&mut connection).await.expect("the index's size")
}

/// A setting of the whole server. Dropping it resets the setting, also after a failure.
struct ServerSetting(&'static str);

impl ServerSetting {
    async fn set(name: &'static str, value: &str) -> Self {
        alter_system(&format!("SET {name} = '{value}'")).await;
        Self(name)
    }
}

impl Drop for ServerSetting {
    fn drop(&mut self) {
        // The benchmark's runtime cannot be blocked on, so another thread runs its own.
        let change = format!("RESET {}", self.0);
        let reset = std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime.block_on(alter_system(&change));
        });
        if reset.join().is_err() {
            eprintln!("cannot reset {0}; run ALTER SYSTEM RESET {0}", self.0);
        }
    }
}

async fn alter_system(change: &str) {
    maintain(format!("ALTER SYSTEM {change}")).await;
    maintain("SELECT pg_reload_conf()".to_owned()).await;
}
