//! Limits on the writer's batches and queue.
//!
//! Invariant: a batch can hold at least one record of any size, and no writer exceeds
//! [`MAX_BATCH_BYTES`]. That bounds how much of a file's end can be uncertain, and so how much is
//! read back on open.

use crate::record::MAX_RECORD_BYTES;

/// The maximum batch size for any writer: 1 MiB.
pub const MAX_BATCH_BYTES: usize = 1 << 20;

/// How much one batch and the queue in front of it may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub(crate) max_batch_records: usize,
    pub(crate) max_batch_bytes: usize,
    /// Excludes the in-flight batch.
    pub(crate) max_queued_records: usize,
}

/// A limit is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{name} must be from {least} to {most}, got {value}")]
pub struct InvalidLimit {
    /// The limit's name.
    pub name: &'static str,
    /// Its value.
    pub value: usize,
    /// The minimum.
    pub least: usize,
    /// The maximum.
    pub most: usize,
}

impl Limits {
    /// Validates the limits on records per batch, bytes per batch and queued records.
    ///
    /// At most `max_batch_bytes` can be uncertain after a failure. A queued record uses at most
    /// slightly over 1 KiB of memory.
    ///
    /// # Errors
    /// [`InvalidLimit`] for a count of 0, and for fewer batch bytes than one record may take or
    /// more than [`MAX_BATCH_BYTES`].
    pub fn new(
        max_batch_records: usize,
        max_batch_bytes: usize,
        max_queued_records: usize,
    ) -> Result<Limits, InvalidLimit> {
        let any = 1..=usize::MAX;
        let fitting = MAX_RECORD_BYTES..=MAX_BATCH_BYTES;
        for (name, value, possible) in [
            ("max_batch_records", max_batch_records, &any),
            ("max_batch_bytes", max_batch_bytes, &fitting),
            ("max_queued_records", max_queued_records, &any),
        ] {
            if !possible.contains(&value) {
                return Err(InvalidLimit {
                    name,
                    value,
                    least: *possible.start(),
                    most: *possible.end(),
                });
            }
        }
        Ok(Limits { max_batch_records, max_batch_bytes, max_queued_records })
    }
}

/// 4,096 records or 1 MiB per batch, and 8,192 queued records.
impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_batch_records: 4_096,
            max_batch_bytes: MAX_BATCH_BYTES,
            max_queued_records: 8_192,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_bounds_are_refused_by_name() {
        for (limits, name) in [
            (Limits::new(0, 1_024, 1), "max_batch_records"),
            (Limits::new(1, 1_023, 1), "max_batch_bytes"),
            (Limits::new(1, MAX_BATCH_BYTES + 1, 1), "max_batch_bytes"),
            (Limits::new(1, 1_024, 0), "max_queued_records"),
        ] {
            assert_eq!(limits.map_err(|error| error.name), Err(name));
        }
        assert!(Limits::new(1, 1_024, 1).is_ok());
    }
}
