//! Scheduling under a key replaces the tenant's pending event with that key, and cancelling removes
//! it. The same calls work on PostgreSQL and on a user's own `ScheduleWriter`.

use crate::database::with_outbox;
use countersign::{Append, Error, Event, Outbox, ScheduleWriter, Writer};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

#[derive(Serialize, Event)]
#[event("shop.order.placed", version = 2, to = "shop-events", aggregate = "order")]
struct OrderPlaced {
    customer: Option<String>,
    total: f64,
}

const EVENT: OrderPlaced = OrderPlaced { customer: None, total: 1.0 };

/// Unix seconds in the year 2128, so that no event becomes due during the test.
const FAR_FUTURE: u64 = 5_000_000_000;

/// The pending event ids, by tenant and key.
#[derive(Default)]
struct InMemoryWriter(BTreeMap<(Option<String>, String), String>);

impl Writer for InMemoryWriter {
    async fn append(&mut self, _: &Append<'_>) -> Result<(), Error> {
        Ok(())
    }

    async fn refuse(&mut self, _: &str) {}
}

impl ScheduleWriter for InMemoryWriter {
    async fn schedule_by_key(
        &mut self,
        key: &str,
        _: SystemTime,
        event: &Append<'_>,
    ) -> Result<String, Error> {
        let name = (event.tenant_id.map(str::to_owned), key.to_owned());
        self.0.insert(name, event.event_id.to_owned());
        Ok(event.event_id.to_owned())
    }

    async fn cancel_by_key(&mut self, key: &str, tenant_id: Option<&str>) -> Result<bool, Error> {
        let name = (tenant_id.map(str::to_owned), key.to_owned());
        Ok(self.0.remove(&name).is_some())
    }
}

/// Schedules three events under one key: one for the tenant `acme`, which is then cancelled, and
/// two without a tenant, of which the second replaces the first. Returns the id of the last one.
async fn replace_and_cancel(writer: &mut impl ScheduleWriter) -> String {
    let (outbox, acme) = (Outbox::new(), Outbox::new().tenant_id("acme"));
    let mut ids = Vec::new();
    for (outbox, seconds) in [(&acme, 0), (&outbox, 1), (&outbox, 2)] {
        let due = SystemTime::UNIX_EPOCH + Duration::from_secs(FAR_FUTURE + seconds);
        let id = outbox.schedule_by_key(writer, "k", due, "a", &EVENT).await;
        ids.push(id.expect("scheduled"));
    }
    assert_ne!(ids[1], ids[2]);
    assert!(acme.cancel_by_key(writer, "k").await.expect("an answer"));
    assert!(!acme.cancel_by_key(writer, "k").await.expect("an answer"));

    ids.remove(2)
}

#[test]
fn replaces_and_cancels_by_key_with_and_without_a_database() {
    with_outbox("keys", |pool| async move {
        let mut double = InMemoryWriter::default();
        let id = replace_and_cancel(&mut double).await;
        assert_eq!(double.0.into_values().collect::<Vec<_>>(), [id]);

        let mut tx = pool.begin().await.expect("begun");
        let id = replace_and_cancel(&mut tx).await;
        tx.commit().await.expect("committed");

        // An explicit event id and an empty key are both rejected.
        for (outbox, key, field) in
            [(Outbox::new().event_id("e"), "k", "event_id"), (Outbox::new(), "", "key")]
        {
            let mut tx = pool.begin().await.expect("begun");
            let result =
                outbox.schedule_by_key(&mut tx, key, SystemTime::UNIX_EPOCH, "a", &EVENT).await;
            assert!(
                matches!(&result, Err(Error::Refused(findings)) if findings.0[0].starts_with(field)),
                "{result:?}"
            );
            assert!(
                outbox.cancel_by_key(&mut tx, "k").await.is_err(),
                "the transaction is aborted"
            );
        }

        // Neither cancel overlooks the event of a tenant.
        for by_key in [true, false] {
            let (outbox, mut tx) = (Outbox::new(), pool.begin().await.expect("begun"));
            let acme = outbox.tenant_id("acme");
            let id = acme.schedule_by_key(&mut tx, "t", SystemTime::UNIX_EPOCH, "a", &EVENT).await;
            let result = if by_key {
                outbox.cancel_by_key(&mut tx, "t").await
            } else {
                outbox.cancel_scheduled(&mut tx, &id.expect("scheduled")).await
            };
            assert!(
                matches!(&result, Err(Error::Refused(findings)) if findings.0[0].starts_with("tenant_id")),
                "{result:?}"
            );
        }

        let pending = sqlx::query_as(
            "SELECT event_id, extract(epoch FROM due_at)::bigint FROM countersign.outbox_scheduled",
        );
        let pending: Vec<(String, i64)> = pending.fetch_all(&pool).await.expect("rows");
        assert_eq!(pending, [(id, FAR_FUTURE.cast_signed() + 2)]);
    });
}
