//! Simulates power loss and failed syncs, and opens every disk image that could result.
//!
//! [`recording`] captures the real writer's writes and syncs. [`images`] derives the possible disk
//! contents from them. Each image then goes through the production code for opening and exporting a
//! journal.
//!
//! Opening validates a record in *layers*: its framing (the length header), its binary encoding
//! (PDE), its integrity (the checksum chain), and its durability (the *read-back* check, which
//! compares the page cache with the disk).
//!
//! Invariant: an image either opens with every acknowledged record, followed only by whole records
//! of the one unacknowledged batch, or is rejected at the first damaged record by the layer that
//! can detect the damage. In the second case the export still contains every acknowledged record.

mod images;
mod recording;

use std::io;

use recording::{Batch, Recording, record_writer};

use crate::export::copy_valid;
use crate::history::{self, ReadBack};
use crate::rejection::{Layer, ReadError, Rejection};
use crate::scan::{Schemas, Source};

/// Bytes of a file or of a disk.
struct Image<'a>(&'a [u8]);

impl Source for Image<'_> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let rest = self.0.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }
}

/// Counts each outcome, so that a test can assert that every case occurred.
#[derive(Debug, Default)]
struct OutcomeCounts {
    opened: usize,
    /// Rejected because the file ends inside a record.
    torn: usize,
    /// Rejected for a damaged record header.
    framing: usize,
    /// Rejected for a record's encoding (PDE) or checksum.
    contents: usize,
    /// Rejected because the disk differs from the page cache.
    durability: usize,
}

/// Opens a journal from its page cache and disk contents, and returns its number of records.
/// `disk` is `None` if direct reads are unsupported.
fn open(cache: &[u8], disk: Option<&[u8]>) -> Result<(u64, ReadBack), Rejection> {
    let disk = disk.map(Image);
    let opened = history::check(
        &Image(cache),
        disk.as_ref(),
        cache.len() as u64,
        Schemas::Unchecked,
        &mut |_, _| {},
    );

    match opened {
        Ok(history) => Ok((history.head.records(), history.read_back)),
        Err(ReadError::Rejected(rejection)) => Err(rejection),
        Err(error) => panic!("{error:?}"),
    }
}

/// The valid prefix, and how many records it has.
fn exported(cache: &[u8]) -> (Vec<u8>, u64) {
    let mut copy = Vec::new();
    let copied = copy_valid(
        &Image(cache),
        cache.len() as u64,
        Schemas::Unchecked,
        &mut copy,
        &mut |_, _| {},
    );
    let (head, _) = copied.expect("memory takes everything");
    assert_eq!(head.end_offset(), copy.len() as u64);

    (copy, head.records())
}

/// Checks a disk image after a power loss, when the page cache is reloaded from the disk.
fn after_power_loss(written: &Recording, batch: &Batch, image: &[u8], counts: &mut OutcomeCounts) {
    let written_bytes = &written.bytes[..batch.end];
    let matching_bytes = history::common_prefix(written_bytes, image);
    // The number of undamaged records at the start of the image, and their length.
    let intact_records = written.ends.iter().take_while(|end| **end <= matching_bytes).count();
    let intact_bytes = intact_records.checked_sub(1).map_or(0, |last| written.ends[last]);
    assert!(intact_records as u64 >= batch.acknowledged, "the simulation's own");

    match open(image, Some(image)) {
        Ok((records, read_back)) => {
            assert_eq!((records, intact_bytes), (intact_records as u64, image.len()));
            assert!(matches!(read_back, ReadBack::Compared { .. }));
            counts.opened += 1;
        }
        Err(rejection) => {
            assert_ne!(intact_bytes, image.len(), "a valid image is refused: {rejection}");
            assert_eq!(rejection.sequence, intact_records as u64 + 1);
            assert_eq!(rejection.offset, intact_bytes as u64);

            match expected_layer(&image[intact_bytes..]) {
                Some(Layer::Framing) => {
                    assert_eq!(rejection.layer(), Layer::Framing, "{rejection:?}");
                    if rejection.is_truncated_tail() {
                        counts.torn += 1;
                    } else {
                        counts.framing += 1;
                    }
                }
                _ => {
                    let layer = rejection.layer();
                    assert!(matches!(layer, Layer::Pde | Layer::Integrity), "{layer}");
                    counts.contents += 1;
                }
            }

            let (copy, records) = exported(image);
            assert_eq!(
                (records, &copy[..]),
                (intact_records as u64, &written_bytes[..intact_bytes])
            );
        }
    }
}

/// The layer that must reject this damaged record, judging by its header.
/// `None` if the frame is intact.
fn expected_layer(record: &[u8]) -> Option<Layer> {
    // A record starts with the type code 0x91 and the length of its body in two bytes.
    let framed = match *record {
        [0x91, low, high, ..] => 3 + usize::from(u16::from_le_bytes([low, high])),
        _ => return Some(Layer::Framing),
    };
    (framed > record.len() || framed > crate::MAX_RECORD_BYTES).then_some(Layer::Framing)
}

/// Checks a disk image after a failed sync without a reboot. The page cache holds the whole batch
/// and marks it clean, so the next sync succeeds without writing.
fn after_failed_sync(written: &Recording, batch: &Batch, disk: &[u8], counts: &mut OutcomeCounts) {
    let cache = &written.bytes[..batch.end];
    let length = cache.len() as u64;
    match history::compare(&Image(cache), &Image(disk), length) {
        Ok(_) => assert!(disk.starts_with(cache), "shown before it was on the disk"),
        Err(ReadError::Rejected(rejection)) => {
            assert!(!disk.starts_with(cache), "{rejection:?}");
            assert_eq!(rejection.layer(), Layer::Durability, "{rejection:?}");
            assert!(rejection.sequence > batch.acknowledged, "{rejection:?}");
            assert!(rejection.position() >= batch.durable as u64);
            assert!(rejection.offset <= rejection.position());
            counts.durability += 1;
        }
        Err(error) => panic!("{error:?}"),
    }
}

/// Every image of every batch of one writer whose last sync fails.
fn every_image(written: &Recording) -> OutcomeCounts {
    let mut counts = OutcomeCounts::default();
    for batch in &written.batches {
        if !batch.synced {
            // Every disk image below has this page cache, which is valid and holds every
            // acknowledged record.
            let (_, records) = exported(&written.bytes[..batch.end]);
            assert_eq!(records, written.ends.len() as u64);
        }

        images::each(&written.bytes, batch, |name, image| {
            let _context = Context(name);
            after_power_loss(written, batch, image, &mut counts);
            if !batch.synced {
                after_failed_sync(written, batch, image, &mut counts);
            }
        });
    }
    counts
}

/// Names the image when an assertion fails.
struct Context<'a>(&'a str);

impl Drop for Context<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the image: {}", self.0);
        }
    }
}

fn assert_every_outcome_occurred(counts: &OutcomeCounts) {
    assert!(counts.opened > 0 && counts.torn > 0, "{counts:?}");
    assert!(counts.framing > 0 && counts.contents > 0, "{counts:?}");
    assert!(counts.durability > 0, "{counts:?}");
}

#[test]
fn recovers_or_rejects_every_subset_of_twelve_unsynced_sectors() {
    // Each pair is one batch: its number of records, and the padding bytes of each. Twelve sectors
    // are the most for which every subset is tried.
    let written = record_writer(&[(2, 20), (3, 300), (13, 340)]);
    assert_eq!(images::sectors(&written.batches[2]), 12);
    assert_every_outcome_occurred(&every_image(&written));
}

#[test]
fn recovers_or_rejects_prefixes_holes_and_samples_of_a_large_batch() {
    // One small record, and then a batch of 40 with 340 bytes of padding each.
    let written = record_writer(&[(1, 20), (40, 340)]);
    assert!(images::sectors(&written.batches[1]) > 30);
    assert_every_outcome_occurred(&every_image(&written));
}

/// Without the read-back check, the batch becomes visible although it may be lost.
#[test]
fn reports_read_back_as_unavailable_without_direct_reads() {
    let written = record_writer(&[(4, 120), (4, 120)]);
    let records = written.ends.len() as u64;
    let opened = open(&written.bytes, None).expect("the page cache is valid");
    assert_eq!(opened, (records, ReadBack::Unavailable));
}

/// The read-back covers the largest batch that a writer can write.
#[test]
fn detects_a_difference_at_the_first_byte_of_the_largest_batch() {
    // The second batch, whose sync fails, has 1,040 records of nearly the maximum size.
    let written = record_writer(&[(100, 900), (1_040, 900)]);
    let failed = written.batches.last().expect("a batch");
    assert!(failed.end - failed.durable > 1_000_000, "nearly a mebibyte");
    let mut disk = written.bytes.clone();
    disk[failed.durable..].fill(0);
    let rejection = open(&written.bytes, Some(&disk)).expect_err("it is not there");
    assert_eq!(rejection.layer(), Layer::Durability);
    assert_eq!(rejection.sequence, failed.acknowledged + 1);
    assert_eq!(rejection.offset, failed.durable as u64);
}
