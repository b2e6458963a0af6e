//! The relay's record of topic incarnations, and handovers to added partitions.
//!
//! Invariant: a handover is created in the transaction that creates its lanes, so they are never open before it.

use crate::PostgresStore;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::jobs::ports::{Handover, HandoverStore};
use application_core::store::StoreError;
use domain_core::topic::TopicIdentity;
use sqlx::Row as _;
use sqlx::postgres::PgRow;

#[async_trait::async_trait]
impl HandoverStore for PostgresStore {
    async fn record_topic(
        &self,
        destination: &str,
        topic: &str,
        identity: &TopicIdentity,
    ) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            let record = sqlx::query(include_str!("sql/record_topic.sql"))
                .bind(destination)
                .bind(topic)
                .bind(&identity.cluster_id)
                .bind(&identity.topic_id);
            tx.change(record).await?;
            tx.commit().await
        })
        .await
    }

    async fn due_handovers(&self) -> Result<Vec<Handover>, StoreError> {
        self.run(async |mut tx| {
            let rows = tx
                .all(sqlx::query(include_str!("sql/due_handovers.sql")))
                .await?;
            tx.commit().await?;
            let handover = |row: &PgRow| {
                Ok(Handover {
                    destination: row.try_get("destination")?,
                    binding_revision: row.try_get("binding_revision")?,
                    topic: row.try_get("topic")?,
                    old_partitions: row.try_get("old_partitions")?,
                    groups: row.try_get("groups")?,
                    identity: identity(row)?,
                    end_offsets: row.try_get("end_offsets")?,
                })
            };
            rows.iter().map(handover).collect()
        })
        .await
    }

    async fn save_handover(&self, handover: &Handover) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            require_active_cluster(&mut tx, handover).await?;
            let save = "UPDATE countersign.outbox_handover \
                        SET cluster_id = $3, topic_id = $4, end_offsets = $5 \
                         WHERE destination = $1 AND binding_revision = $2";
            let save = sqlx::query(save)
                .bind(&handover.destination)
                .bind(handover.binding_revision)
                .bind(&handover.identity.cluster_id)
                .bind(&handover.identity.topic_id)
                .bind(&handover.end_offsets);
            tx.change(save).await?;
            tx.commit().await
        })
        .await
    }

    async fn complete_handover(&self, handover: &Handover) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            require_active_cluster(&mut tx, handover).await?;
            let complete = "DELETE FROM countersign.outbox_handover WHERE destination = $1 \
                            AND binding_revision = $2";
            tx.change(
                sqlx::query(complete)
                    .bind(&handover.destination)
                    .bind(handover.binding_revision),
            )
            .await?;
            tx.commit().await
        })
        .await
    }
}

/// Offsets from another cluster say nothing about the destination's consumers.
async fn require_active_cluster(tx: &mut Tx, handover: &Handover) -> Result<(), Fault> {
    let check = sqlx::query("SELECT countersign.is_active_cluster($1, $2) AS active")
        .bind(&handover.destination)
        .bind(&handover.identity.cluster_id);
    match tx.one(check).await?.try_get("active")? {
        true => Ok(()),
        false => Err(Fault::Refused(
            "this process is not connected to the cluster that the destination is served on"
                .to_owned(),
        )),
    }
}

pub(crate) fn identity(row: &PgRow) -> sqlx::Result<TopicIdentity> {
    Ok(TopicIdentity {
        cluster_id: row.try_get("cluster_id")?,
        topic_id: row.try_get("topic_id")?,
    })
}
