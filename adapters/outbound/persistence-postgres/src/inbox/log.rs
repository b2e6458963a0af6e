//! Reads the logs of destinations whose broker is PostgreSQL. A *log* takes the place of a topic
//! with one partition: the relay gives each delivered event an offset in a table, and one process
//! of a consumer group reads it under a lease. The rules are in `R__03_relay_log.sql` and
//! `R__05_inbox_log_readers.sql`.

use crate::PostgresStore;
use crate::columns::Columns;
use crate::literal::text;
use crate::store::Tx;
use application_core::inbox::ports::{
    DeliveredEvent, EventLog, Headers, LOG_LEASE, LeaseOutcome, LogLosses, LogPage, LogPosition,
    ReadLimit, Record,
};
use application_core::operator::ports::rows::Decoded;
use application_core::store::StoreError;
use domain_core::identity::{ClaimToken, SYSTEM_SCOPE};
use domain_core::instant::DatabaseInstant;
use domain_core::topic::LogTopic;
use std::sync::Arc;
use std::time::Duration;

/// Taking a subscription over rewrites all its stored records.
const TAKEOVER_DEADLINE: Duration = Duration::from_secs(60);

#[async_trait::async_trait]
impl EventLog for PostgresStore {
    async fn lease(&self, group: &str, token: ClaimToken) -> Result<LeaseOutcome, StoreError> {
        let lease = async |mut tx: Tx| {
            // A database that may be a copy, such as a restored backup, grants no lease.
            if self.enter_service_in(&mut tx).await?.is_some() {
                return tx.commit().await.map(|()| false);
            }

            let lease =
                sqlx::query("SELECT countersign.lease_log($1, $2, $3 * interval '1 second')")
                    .bind(group)
                    .bind(token.as_bytes().to_vec())
                    .bind(LOG_LEASE.as_secs_f64());
            tx.fetch_and_commit(lease).await?.scalar()
        };
        let is_granted = self.run(lease).await?;
        Ok(if is_granted { LeaseOutcome::Granted } else { LeaseOutcome::Taken })
    }

    async fn release(&self, group: &str, token: ClaimToken) -> Result<(), StoreError> {
        let release = "SELECT countersign.release_log($1, $2)";
        let release = || sqlx::query(release).bind(group).bind(token.as_bytes().to_vec());
        self.run_query(release).await.map(drop)
    }

    /// The offset that each destination's next event gets, in the same order.
    async fn ends(&self, destinations: &[String]) -> Result<Vec<i64>, StoreError> {
        // Literals let this frequent poll take one round trip.
        let names: Vec<_> = destinations.iter().map(|name| text(name)).collect();
        let ends = format!(
            "SELECT countersign.log_end(name) \
               FROM unnest(ARRAY[{}]::text[]) WITH ORDINALITY AS logs (name, place) ORDER BY place",
            names.join(", ")
        );
        Ok(self.look_up(&ends).await?.scalars()?)
    }

    async fn offset_at(&self, destination: &str, time: DatabaseInstant) -> Result<i64, StoreError> {
        let find =
            "SELECT countersign.log_offset_at($1, timestamptz 'epoch' + ($2 || ' us')::interval)";
        let find = || sqlx::query(find).bind(destination).bind(time.epoch_micros().to_string());
        Ok(self.run_query(find).await?.scalar()?)
    }

    async fn offset_until(
        &self,
        destination: &str,
        time: DatabaseInstant,
    ) -> Result<i64, StoreError> {
        let find = "SELECT countersign.log_offset_until($1, timestamptz 'epoch' + ($2 || ' us')::interval)";
        let find = || sqlx::query(find).bind(destination).bind(time.epoch_micros().to_string());
        Ok(self.run_query(find).await?.scalar()?)
    }

    async fn position(
        &self,
        destination: &str,
        group: &str,
    ) -> Result<Option<LogPosition>, StoreError> {
        let find = "SELECT next_offset, is_running FROM countersign.log_position($1, $2)";
        let found = self.run_query(|| sqlx::query(find).bind(destination).bind(group)).await?;
        Ok(found.optional()?.map(|(offset, is_running)| {
            if is_running { LogPosition::Moving } else { LogPosition::Stopped(offset) }
        }))
    }

    async fn read(
        &self,
        destination: &str,
        first: i64,
        limit: ReadLimit,
    ) -> Result<LogPage, StoreError> {
        // Literals let it take one round trip.
        let read = format!(
            "SELECT * FROM countersign.read_log({}, {first}, {}, {})",
            text(destination),
            i32::try_from(limit.records).unwrap_or(i32::MAX),
            i64::try_from(limit.bytes).unwrap_or(i64::MAX),
        );
        let topic: Arc<str> = LogTopic { destination }.to_string().into();
        let entries = self.look_up(&read).await?.each(|row| entry(&topic, row))?;

        let next = entries.last().map_or(first, |(offset, _)| offset + 1);
        let records = entries.into_iter().filter_map(|(_, record)| record).collect();
        Ok(LogPage { records, next })
    }

    async fn retention(&self, destination: &str, period: Duration) -> Result<Duration, StoreError> {
        let read =
            "SELECT date_part('epoch', countersign.log_retention($1, $2 * interval '1 second'))";
        let read = || sqlx::query(read).bind(destination).bind(period.as_secs_f64());
        let seconds = self.run_query(read).await?.scalar()?;
        Ok(Duration::from_secs_f64(seconds))
    }
}

impl PostgresStore {
    /// Gives a subscription that starts on `topic` the records that it has stored from a log. It is
    /// refused if it would leave unread events behind in another topic.
    #[doc(hidden)]
    pub async fn take_over_subscription(&self, name: &str, topic: &str) -> Result<(), StoreError> {
        let take_over = async |tx: Tx| {
            let call = sqlx::query("SELECT countersign.take_over_subscription($1, $2)");
            tx.fetch_and_commit(call.bind(name).bind(topic)).await
        };
        self.run_for(TAKEOVER_DEADLINE, take_over).await.map(drop)
    }

    /// Why [`Self::take_over_subscription`] would refuse the subscription.
    pub async fn move_obstacle(
        &self,
        name: &str,
        topic: &str,
    ) -> Result<Option<String>, StoreError> {
        let find =
            || sqlx::query("SELECT countersign.move_obstacle($1, $2)").bind(name).bind(topic);
        Ok(self.run_query(find).await?.scalar()?)
    }
}

/// An entry's offset, and its record unless the event was deleted.
fn entry(topic: &Arc<str>, row: Columns<'_>) -> Decoded<(i64, Option<Record>)> {
    let offset = row.get("record_offset")?;
    let Some(value) = row.get("envelope")? else {
        return Ok((offset, None));
    };

    let headers = Headers {
        id: row.get("event_id")?,
        contract_id: row.get("contract_id")?,
        payload_version: Some(row.get::<i32>("payload_version")?.to_string()),
        traceparent: row.get("traceparent")?,
        tracestate: row.get("tracestate")?,
    };
    let record = Record {
        topic: Arc::clone(topic),
        partition: 0,
        offset,
        key: row.get::<Option<String>>("key")?.map(String::into_bytes),
        value,
        headers,
        timestamp: row.get("logged_millis")?,
    };
    Ok((offset, Some(record)))
}

#[async_trait::async_trait]
impl LogLosses for PostgresStore {
    /// Reports and audits those of the events that are gone without having been erased or expired.
    /// Returns how many of them were not known to be lost.
    async fn record_lost(
        &self,
        destination: &str,
        subscription: &str,
        delivered: &[DeliveredEvent],
    ) -> Result<u64, StoreError> {
        let events = || delivered.iter();
        let tenants = Vec::from_iter(
            events()
                .map(|event| event.tenant.as_ref().map_or(SYSTEM_SCOPE, |tenant| tenant.as_str())),
        );
        let record = || {
            sqlx::query("SELECT countersign.record_lost_events($1, $2, $3, $4, $5, $6)")
                .bind(subscription)
                .bind(destination)
                .bind(Vec::from_iter(events().map(|event| event.id.as_str())))
                .bind(&tenants)
                .bind(Vec::from_iter(events().map(|event| event.offset)))
                .bind(Vec::from_iter(events().map(|event| event.logged_millis)))
        };
        let lost: i64 = self.run_query(record).await?.scalar()?;
        Ok(lost.unsigned_abs())
    }
}
