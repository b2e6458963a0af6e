//! Reads the settings that may change after a contract is locked: its retention, whether it needs a
//! sequence, and whether its appends lock their aggregates.

use crate::contract::{read_aggregate_lock, read_requires_sequence, read_retention};
use crate::folder::{TERMS, read};
use crate::{Contract, Findings};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The period of each of the folder's `contracts`, by contract id and version; `None` if its file
/// sets none. A contract that is compiled into the program, and so has no file, is omitted.
///
/// # Errors
/// A contract file that can no longer be read.
pub fn retention_periods(
    folder: &Path,
    contracts: &[Contract],
) -> Result<BTreeMap<(String, u32), Option<Duration>>, Findings> {
    read_each(folder, contracts, read_retention)
}

/// Whether each of the folder's `contracts` requires an explicit sequence, keyed as in
/// [`retention_periods`].
///
/// # Errors
/// A contract file that can no longer be read.
pub fn required_sequences(
    folder: &Path,
    contracts: &[Contract],
) -> Result<BTreeMap<(String, u32), bool>, Findings> {
    read_each(folder, contracts, read_requires_sequence)
}

/// Whether each of the folder's `contracts` leaves `aggregate-lock` on, keyed as in
/// [`retention_periods`].
///
/// # Errors
/// A contract file that can no longer be read.
pub fn aggregate_locks(
    folder: &Path,
    contracts: &[Contract],
) -> Result<BTreeMap<(String, u32), bool>, Findings> {
    read_each(folder, contracts, read_aggregate_lock)
}

/// Reads one setting from the `.toml` file (`TERMS`) of each contract that has one.
fn read_each<T>(
    folder: &Path,
    contracts: &[Contract],
    read_setting: fn(&str) -> T,
) -> Result<BTreeMap<(String, u32), T>, Findings> {
    let has_file =
        |contract: &&Contract| folder.join(format!("{}{TERMS}", contract.stem())).exists();
    let entry = |contract: &Contract| {
        let value = read_setting(&read(folder, &contract.stem(), TERMS)?);
        Ok(((contract.id.to_string(), contract.version.value()), value))
    };
    contracts.iter().filter(has_file).map(entry).collect()
}
