//! Ends the backoff of stored records. The consumer then reads them like any that are due, so each key keeps its order.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::operator::ports::HeldRecord;
use serde_json::{Value, json};
use sqlx::FromRow as _;

pub(super) async fn retry_now(
    tx: &mut Tx,
    action: &Invocation,
) -> Result<Result<Value, Rejection>> {
    let no_record = || {
        let text = "No such record is waiting for a retry. Check `countersign inbox list`, also with `--retrying`.";
        Rejection::NotFound(text.to_owned())
    };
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
    let (records, is_known) = <(i64, bool)>::from_row(&tx.one(retry).await?)?;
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
        _ => Ok(json!({ "records": records, "record": action.option("record") })),
    })
}
