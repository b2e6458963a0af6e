//! Compares group commit with SQLite and with the disk's raw throughput.
//!
//! Four workloads alternate: the journal with async writers that each await their record, SQLite
//! with the same writers, a raw loop that writes and syncs the batch sizes of the journal's last
//! turn to a separate file, and a raw loop that syncs after every record.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use outbound_journal::{AppendOutcome, FileStorage, Journal, Limits, Storage, facts};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::figures::{Figures, median};
use crate::sqlite::Sqlite;
use crate::{Extent, event};

/// The records a second of each workload in one turn, and the journal's average sizes.
struct Turn {
    journal: f64,
    sqlite: f64,
    raw_loop: f64,
    one_by_one: f64,
    record_bytes: usize,
    batch_records: f64,
}

/// Records the size of each batch.
struct SizeRecorder {
    file: FileStorage,
    sizes: Arc<Mutex<Vec<usize>>>,
}

impl Storage for SizeRecorder {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.sizes.lock().expect("unpoisoned").push(bytes.len());
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&mut self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// A file that is written and synced directly, without the journal.
struct Raw {
    file: File,
    end: u64,
    bytes: Vec<u8>,
}

impl Raw {
    fn create(path: &Path) -> Raw {
        Raw {
            file: File::create(path).expect("a file"),
            end: 0,
            bytes: vec![0x5a; outbound_journal::MAX_BATCH_BYTES],
        }
    }

    fn commit(&mut self, size: usize) {
        let written = self.file.write_at(&self.bytes[..size], self.end);
        assert_eq!(written.expect("written"), size);
        self.file.sync_data().expect("synced");
        self.end += size as u64;
    }
}

struct Workloads {
    runtime: Runtime,
    writers: u64,
    duration: Duration,
    journal: Arc<Journal>,
    batch_sizes: Arc<Mutex<Vec<usize>>>,
    sqlite: Arc<Sqlite>,
    /// The file of the raw loop that repeats the journal's batch sizes.
    replayed: Raw,
    /// The file of the raw loop that syncs after every record.
    single: Raw,
}

pub(crate) fn measure(folder: &Path, extent: &Extent, writers: u64, figures: &mut Figures) {
    let folder = tempfile::tempdir_in(folder).expect("a folder");
    let mut workloads = Workloads::open(folder.path(), writers, extent.turn);

    // The first turn warms up.
    workloads.turn();
    let turns: Vec<_> = (0..extent.turns).map(|_| workloads.turn()).collect();
    let typical = |figure: fn(&Turn) -> f64| median(turns.iter().map(figure).collect());
    let name =
        |figure| if writers == 1 { format!("one_writer_{figure}") } else { String::from(figure) };

    figures.value(&name("record_size"), typical(|turn| turn.record_bytes as f64), "bytes");
    figures.value(&name("batch_size"), typical(|turn| turn.batch_records), "records");
    figures.value(&name("group_rate"), typical(|turn| turn.journal), "records/s");
    figures.value(&name("sqlite_rate"), typical(|turn| turn.sqlite), "records/s");
    figures.value(&name("raw_loop_rate"), typical(|turn| turn.raw_loop), "records/s");
    figures.value(&name("one_by_one_rate"), typical(|turn| turn.one_by_one), "records/s");

    let mut compare = |other, ratio| {
        figures.ratio(&format!("{}_{other}", name("group_vs")), typical(ratio), other)
    };
    compare("sqlite", |turn| turn.journal / turn.sqlite);
    compare("raw_loop", |turn| turn.journal / turn.raw_loop);
    compare("one_by_one", |turn| turn.journal / turn.one_by_one);
}

impl Workloads {
    fn open(folder: &Path, writers: u64, duration: Duration) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let batch_sizes = Arc::new(Mutex::new(Vec::new()));
        let sizes = Arc::clone(&batch_sizes);
        let journal = Journal::open_with_storage(
            &folder.join("group"),
            facts::registry(),
            Limits::default(),
            |file| Box::new(SizeRecorder { file, sizes }),
        );

        Self {
            writers,
            duration,
            journal: Arc::new(journal.expect("it opens")),
            batch_sizes,
            sqlite: Arc::new(runtime.block_on(Sqlite::create(&folder.join("sqlite")))),
            replayed: Raw::create(&folder.join("raw")),
            single: Raw::create(&folder.join("single")),
            runtime,
        }
    }

    fn turn(&mut self) -> Turn {
        let before = self.journal.head().records();
        let journal = self.rate(&self.journal, |journal, writer| async move {
            let outcome = journal.append_event(&event(writer)).await;
            assert!(matches!(outcome, AppendOutcome::Committed { .. }));
        });

        let records = (self.journal.head().records() - before) as f64;
        let sizes = std::mem::take(&mut *self.batch_sizes.lock().expect("unpoisoned"));
        let record_bytes = sizes.iter().sum::<usize>() / records as usize;
        let batch_records = records / sizes.len() as f64;

        let begun = Instant::now();
        sizes.iter().for_each(|size| self.replayed.commit(*size));
        let raw_loop = records / begun.elapsed().as_secs_f64();

        let begun = Instant::now();
        let mut syncs = 0_u32;
        while begun.elapsed() < self.duration {
            self.single.commit(record_bytes);
            syncs += 1;
        }
        let one_by_one = f64::from(syncs) / begun.elapsed().as_secs_f64();

        let sqlite = self
            .rate(&self.sqlite, move |sqlite, _| async move { sqlite.append(record_bytes).await });
        Turn { journal, sqlite, raw_loop, one_by_one, record_bytes, batch_records }
    }

    /// Every writer appends, waits for its record and appends again until the turn is over.
    fn rate<Store: Send + Sync + 'static, Append: Future<Output = ()> + Send>(
        &self,
        store: &Arc<Store>,
        append: impl Fn(Arc<Store>, u64) -> Append + Copy + Send + 'static,
    ) -> f64 {
        let begun = Instant::now();
        let duration = self.duration;
        let mut writers = JoinSet::new();

        for writer in 0..self.writers {
            let store = Arc::clone(store);
            let write = async move {
                let mut records = 0_u32;
                while records == 0 || begun.elapsed() < duration {
                    append(Arc::clone(&store), writer).await;
                    records += 1;
                }
                records
            };
            writers.spawn_on(write, self.runtime.handle());
        }

        let records: u32 = self.runtime.block_on(writers.join_all()).into_iter().sum();
        f64::from(records) / begun.elapsed().as_secs_f64()
    }
}
