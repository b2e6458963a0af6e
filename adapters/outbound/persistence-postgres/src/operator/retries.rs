//! Lets an operator retry consumed records that are in backoff at once, or hold one.
//! Each key keeps its order.

use super::holds::{named, note_pause};
use crate::columns::from_row;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::operator::ports::HeldRecord;
use serde_json::{Value, json};

/// The result of ending a subscription's backoffs.
struct Retried {
    /// The records that are due now.
    records: i64,
    /// Whether the subscription exists.
    is_known: bool,
    /// Whether its receiver has asked for fewer requests within the last minute.
    is_throttled: bool,
}
from_row!(Retried: records, is_known, is_throttled);

fn no_record() -> Rejection {
    let text = "No such record is waiting for a retry. Check `countersign inbox list`, also with `--retrying`.";
    Rejection::NotFound(text.to_owned())
}

pub(super) async fn hold(tx: &mut Tx, record: &str) -> Result<Result<Value, Rejection>> {
    let Ok(record) = record.parse::<HeldRecord>() else {
        return Ok(Err(no_record()));
    };
    let hold = named("SELECT countersign.hold_record($1, $2, $3, $4, $5)::text", &record);
    Ok(match tx.fetch(hold.bind(record.offset)).await?.json()? {
        Value::Null => Err(no_record()),
        details => Ok(details),
    })
}

pub(super) async fn retry_now(
    tx: &mut Tx,
    action: &Invocation,
) -> Result<Result<Value, Rejection>> {
    let record = match action.option("record").map(str::parse::<HeldRecord>) {
        None => None,
        Some(Ok(record)) if record.consumer.id.as_str() == action.subject() => Some(record),
        Some(_) => return Ok(Err(no_record())),
    };
    let record = record.as_ref();
    let retry = sqlx::query(include_str!("sql/retry_now.sql"))
        .bind(action.subject())
        .bind(record.map(|record| record.consumer.effect_generation))
        .bind(record.map(|record| &record.topic))
        .bind(record.map(|record| record.partition))
        .bind(record.map(|record| record.offset));

    let Retried { records, is_known, is_throttled } = tx.one(retry).await?;
    Ok(match records {
        0 if record.is_some() => Err(no_record()),
        0 if is_known => Err(Rejection::Unchanged(
            "No record of this subscription is in backoff. \
             Retry held ones with `countersign inbox retry --all`."
                .to_owned(),
        )),
        0 => Err(Rejection::NotFound(
            "No subscription has this name. Check `countersign subscriptions list`.".to_owned(),
        )),
        _ => {
            let mut outcome = json!({ "records": records, "record": action.option("record"), "throttled": is_throttled });
            note_pause(tx, action.subject(), &mut outcome).await?;
            Ok(outcome)
        }
    })
}
