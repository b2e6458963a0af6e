//! The possible disk contents after a power loss with one unsynced batch.
//!
//! Sectors are written atomically, in any order. Unwritten sectors read as zeros, because the file
//! only grows. The sector in which the batch begins keeps its previously synced bytes.

use super::recording::Batch;

const SECTOR: usize = 512;
/// Up to this many unsynced sectors, every subset is tested.
const ALL_SUBSETS: usize = 12;
/// The number of random subsets that are tested for a larger batch.
const SAMPLES: u64 = 10_000;
/// A file system may round a file's size up to a multiple of this.
const BLOCK: usize = 4_096;

/// Sectors that a batch touches.
pub(super) fn sectors(batch: &Batch) -> usize {
    batch.end.div_ceil(SECTOR) - batch.durable / SECTOR
}

/// Calls `visit` with the name and the bytes of each disk image to test. `written` is everything
/// that the writer wrote. The batch is its part from `batch.durable` to `batch.end`, and all bytes
/// before it are synced.
pub(super) fn each(written: &[u8], batch: &Batch, mut visit: impl FnMut(&str, &[u8])) {
    let cache = &written[..batch.end];
    let first_sector = batch.durable / SECTOR;
    let sectors = sectors(batch);

    // Visits the images in which only the batch's sectors that `kept` selects reached the disk.
    let mut visit_with_sectors = |name: &str, kept: &dyn Fn(usize) -> bool| {
        let mut image = cache[..batch.durable].to_vec();
        image.resize(batch.end, 0);
        let mut written_end = batch.durable;
        for sector in (0..sectors).filter(|sector| kept(*sector)) {
            let from = (first_sector + sector) * SECTOR;
            let to = (from + SECTOR).min(batch.end);
            image[from..to].copy_from_slice(&cache[from..to]);
            written_end = to;
        }

        visit(name, &image);
        // The file size may lag, down to the last written sector, or may have been rounded up.
        visit(name, &image[..written_end]);
        image.resize(batch.end.next_multiple_of(BLOCK), 0);
        visit(name, &image);
    };

    if sectors <= ALL_SUBSETS {
        for subset in 0_u32..1 << sectors {
            visit_with_sectors(&format!("subset {subset:#b}"), &|sector| {
                subset & (1 << sector) != 0
            });
        }
        // File sizes that are not on a sector boundary.
        for length in batch.durable..=batch.end {
            visit(&format!("cut at {length}"), &cache[..length]);
        }
    } else {
        for length in 0..=sectors {
            visit_with_sectors(&format!("prefix of {length}"), &|sector| sector < length);
        }
        for hole in 0..sectors {
            visit_with_sectors(&format!("hole at {hole}"), &|sector| sector != hole);
        }
        for seed in 0..SAMPLES {
            visit_with_sectors(&format!("sample {seed}"), &|sector| coin(seed, sector));
        }
    }
}

/// A fair coin for each sector of each sample: the finalizer of splitmix64.
fn coin(seed: u64, sector: usize) -> bool {
    let mut mixed = (seed << 32 | sector as u64).wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ mixed >> 31) & 1 == 1
}
