//! Benchmarks group commit, validation and replay. Run it with `cargo xtask bench journal`; the
//! results go to `target/bench/journal.json`.
//!
//! Sync latency can double from one minute to the next, so the compared workloads alternate on the
//! same disk in turns of under a second. Ratios are medians over adjacent turns.
#![forbid(unsafe_code)]

mod commit;
mod figures;
mod read;
mod sqlite;

use domain_core::instant::OccurredAt;
use figures::Figures;
use outbound_journal::facts::{AssetOwnerRegistered, AssetOwnerType, Occurrence};
use std::path::Path;
use std::time::Duration;
use uuid::Uuid;

/// The size of a run.
struct Extent {
    /// Turns for each workload.
    turns: usize,
    /// How long a turn takes.
    turn: Duration,
    /// Records of the journal that is validated and replayed.
    records: u64,
    /// How many times that journal is validated and replayed.
    readings: usize,
}

const WHOLE: Extent =
    Extent { turns: 30, turn: Duration::from_millis(250), records: 1_000_000, readings: 9 };

/// A smoke test. Its figures are meaningless.
const QUICK: Extent =
    Extent { turns: 3, turn: Duration::from_millis(20), records: 5_000, readings: 2 };

fn main() {
    // Cargo adds `--bench`.
    let has_flag = |option| std::env::args().any(|argument| argument == option);
    let quick = has_flag("--quick");
    let extent = if quick { QUICK } else { WHOLE };

    // The temporary directory may be a tmpfs, where a sync does nothing.
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    std::fs::create_dir_all(&target).expect("a folder for the figures");
    let folder = tempfile::tempdir_in(&target).expect("a folder");

    let mut figures = Figures::default();
    // Either half can be run alone.
    if !has_flag("--reading-alone") {
        for writers in [1, 64] {
            commit::measure(folder.path(), &extent, writers, &mut figures);
        }
    }
    if !has_flag("--commit-alone") {
        read::measure(folder.path(), &extent, &mut figures);
    }
    figures.write(&target.join("journal.json"));
}

/// An event whose record takes about 200 bytes.
fn event(number: u64) -> AssetOwnerRegistered {
    AssetOwnerRegistered {
        occurrence: Occurrence {
            occurred_at: OccurredAt::new(1_785_000_000 + number as i64, 0).expect("in range"),
            note: None,
            correlation_id: Some(Uuid::from_u128(u128::from(number))),
        },
        asset_owner_id: Uuid::from_u128(u128::from(number) << 64),
        asset_owner_type: AssetOwnerType::NaturalPerson,
        name: "Erika Mustermann".to_owned(),
    }
}
