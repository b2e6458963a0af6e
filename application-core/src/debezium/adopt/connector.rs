//! Debezium's source offset for PostgreSQL, which says how far the connector has published.
//! Positions are WAL positions (LSNs).

use crate::debezium::cutover::StepError;
use crate::debezium::ports::connect::ConnectError;
use serde_json::{Map, Value};

/// The rows that Kafka has acknowledged. The default is none beyond the slot's confirmed position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Published {
    /// Every transaction that ended at or before this position.
    pub commit_lsn: Option<u64>,
    /// The transaction after those, which may be published in part.
    pub transaction: Option<i64>,
    /// That transaction's rows before this position.
    pub lsn: Option<u64>,
    /// This many of its rows at that position.
    pub rows_at_lsn: i32,
}

impl Published {
    /// Reads an offset.
    ///
    /// # Errors
    /// The connector has not finished its snapshot, whose remaining rows are not in the slot.
    pub(crate) fn from_offset(offset: &Map<String, Value>) -> Result<Self, String> {
        let member = |name: &str| offset.get(name).unwrap_or(&Value::Null);

        // An incremental snapshot runs beside streaming, so its offset is a streaming one.
        let is_initial_snapshot = !matches!(member("snapshot"), Value::Null | Value::Bool(false))
            && member("snapshot") != "INCREMENTAL";
        if is_initial_snapshot {
            if member("snapshot_completed") == true || member("last_snapshot_record") == true {
                return Ok(Self::default());
            }
            return Err(
                "the connector has not finished its initial snapshot; wait until it streams"
                    .to_owned(),
            );
        }

        // A BEGIN has the position of its first row, which is not published yet.
        let rows_at_lsn = match member("messageType").as_str() {
            Some("INSERT") => member("lsn_events_processed").as_i64().unwrap_or(1),
            _ => 0,
        };
        Ok(Self {
            commit_lsn: member("lsn_commit").as_u64(),
            transaction: member("txId").as_i64(),
            lsn: member("lsn").as_u64(),
            rows_at_lsn: i32::try_from(rows_at_lsn).unwrap_or(0),
        })
    }
}

/// The offset with which a connector publishes exactly the transactions that commit after
/// `barrier`. WAL records are aligned, so none starts one byte earlier, and Debezium cannot mistake
/// one for the last that it processed.
pub(super) fn offset_at(barrier: u64) -> Map<String, Value> {
    let position = |name: &str| (name.to_owned(), Value::from(barrier.saturating_sub(1)));
    ["lsn", "lsn_proc", "lsn_commit"].map(position).into_iter().collect()
}

pub(super) fn step_error(error: ConnectError) -> StepError {
    match error {
        ConnectError::Unavailable(_) => StepError::Unavailable(error.to_string()),
        _ => StepError::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(offset: &Value) -> Result<Published, String> {
        Published::from_offset(offset.as_object().unwrap())
    }

    #[test]
    fn only_an_insert_offset_covers_the_row_at_its_position() {
        for (kind, rows_at_lsn) in [("INSERT", 1), ("BEGIN", 0), ("DELETE", 0)] {
            let offset = json!({ "messageType": kind, "lsn_commit": 8, "lsn": 64, "txId": 7 });
            let expected =
                Published { commit_lsn: Some(8), transaction: Some(7), lsn: Some(64), rows_at_lsn };
            assert_eq!(read(&offset), Ok(expected));
        }
    }

    #[test]
    fn a_snapshot_must_be_complete_and_covers_nothing_in_the_slot() {
        let snapshot = |done| json!({ "snapshot": "INITIAL", "snapshot_completed": done, "lsn": 64, "txId": 7 });
        assert!(read(&snapshot(false)).is_err());
        assert_eq!(read(&snapshot(true)), Ok(Published::default()));
    }
}
