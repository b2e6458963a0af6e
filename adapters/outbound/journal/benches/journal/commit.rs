//! Compares group commit with the disk's raw throughput.
//!
//! Three workloads alternate: the journal with 64 async producers that each await their record, a
//! raw loop that writes and syncs the batch sizes of the journal's last turn to a separate file,
//! and a raw loop that syncs after every record.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use outbound_journal::{AppendOutcome, FileStorage, Journal, Limits, Storage, facts};
use tokio::runtime::Runtime;

use crate::figures::{Figures, median};
use crate::{Extent, event};

const PRODUCERS: u64 = 64;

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

pub(crate) fn measure(folder: &Path, extent: &Extent, figures: &mut Figures) {
    let runtime = Runtime::new().expect("a runtime");
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&sizes);
    let journal = Journal::open_with_storage(
        &folder.join("group"),
        facts::registry(),
        Limits::default(),
        |file| Box::new(SizeRecorder { file, sizes: noted }),
    );
    let journal = Arc::new(journal.expect("it opens"));
    let mut replayed = Raw::create(&folder.join("raw"));
    let mut single = Raw::create(&folder.join("single"));

    let (mut to_raw, mut to_single) = (Vec::new(), Vec::new());
    let (mut group_rates, mut raw_rates, mut single_rates) = (Vec::new(), Vec::new(), Vec::new());
    let mut batches = Vec::new();

    // The first turn warms up.
    for turn in 0..=extent.turns {
        let before = journal.head();
        let took = appending(&runtime, &journal, extent.turn);
        let after = journal.head();
        let records = (after.records() - before.records()) as f64;
        let record_bytes = (after.end_offset() - before.end_offset()) as f64 / records;
        let group = records / took.as_secs_f64();

        let sizes = std::mem::take(&mut *sizes.lock().expect("unpoisoned"));
        let begun = Instant::now();
        sizes.iter().for_each(|size| replayed.commit(*size));
        let raw = records / begun.elapsed().as_secs_f64();

        let begun = Instant::now();
        let mut syncs = 0_u32;
        while begun.elapsed() < extent.turn {
            single.commit(record_bytes as usize);
            syncs += 1;
        }
        let one_by_one = f64::from(syncs) / begun.elapsed().as_secs_f64();

        if turn > 0 {
            to_raw.push(group / raw);
            to_single.push(group / one_by_one);
            group_rates.push(group);
            raw_rates.push(raw);
            single_rates.push(one_by_one);
            batches.push(records / sizes.len() as f64);
        }
    }

    let head = journal.head();
    let record = head.end_offset() as f64 / head.records() as f64;
    figures.value("record_size", record, "bytes");
    figures.value("batch_size", median(batches), "records");
    figures.value("group_rate", median(group_rates), "records/s");
    figures.value("raw_loop_rate", median(raw_rates), "records/s");
    figures.value("one_by_one_rate", median(single_rates), "records/s");
    figures.ratio("group_vs_raw_loop", median(to_raw), "raw_loop");
    figures.ratio("group_vs_one_by_one", median(to_single), "one_by_one");
}

/// Every producer appends, waits for its record and appends again until the turn is over.
fn appending(runtime: &Runtime, journal: &Arc<Journal>, turn: Duration) -> Duration {
    let begun = Instant::now();
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|producer| {
            let journal = Arc::clone(journal);
            runtime.spawn(async move {
                while begun.elapsed() < turn {
                    let outcome = journal.append_event(&event(producer)).await;
                    assert!(matches!(outcome, AppendOutcome::Committed { .. }));
                }
            })
        })
        .collect();

    runtime.block_on(async {
        for producer in producers {
            producer.await.expect("a producer ends");
        }
    });
    begun.elapsed()
}
