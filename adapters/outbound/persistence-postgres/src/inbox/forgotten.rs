//! Decides whether an event that the inbox does not know may have been applied before a cleanup
//! deleted its row.

use application_core::inbox::ports::{Consumer, Received};
use domain_core::inbox::{Trouble, TroubleClass};
use sqlx::Postgres;
use sqlx::postgres::PgArguments;
use sqlx::query::Query;

/// Whether a record is as old as the deleted rows.
/// `forgotten_before` is in milliseconds since the Unix epoch.
pub(super) fn is_old(event: &Received, forgotten_before: Option<i64>) -> bool {
    let timestamp = event.record.timestamp;
    timestamp.is_some() && timestamp <= forgotten_before
}

/// A query that returns a row if the subscription has never passed the event's offset. That proves
/// the event new only if its id is derived from its offset, so there is no query otherwise. Nor is
/// there one for a replay that applies events again, whose `effect_generation` is above 0.
/// `rewound_from` is the offset that the subscription had reached before it was rewound.
pub(super) fn never_read<'q>(
    consumer: &'q Consumer,
    event: &'q Received,
) -> Option<Query<'q, Postgres, PgArguments>> {
    let sql = "SELECT FROM countersign.inbox_partition WHERE (consumer_id, topic, partition) = ($1, $2, $3) \
                  AND $4 >= greatest(next_offset, rewound_from, 0)";
    (consumer.effect_generation == 0 && event.has_offset_id()).then(|| {
        sqlx::query(sql)
            .bind(consumer.id.as_str())
            .bind(&*event.record.topic)
            .bind(event.record.partition)
            .bind(event.record.offset)
    })
}

/// The failure with which such an event is set aside, instead of being applied.
pub(super) fn failure() -> Trouble {
    let reason = "the record is older than the inbox's retention, so it may have been applied";
    Trouble::new(TroubleClass::Forgotten, reason)
}
