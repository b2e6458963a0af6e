//! Records each destination's cluster and topic id, and tracks partition handovers. Adding
//! partitions moves keys, so a *handover* keeps the new lanes closed until consumers have read the
//! old partitions to their end offsets. A destination's `binding_revision` rises when its topic or
//! partition count changes, and so identifies the handover.
//!
//! Invariant: a handover is created in the transaction that creates its lanes, so they are never
//! open before it.

use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::jobs::ports::{Handover, HandoverStore};
use application_core::operator::ports::rows::Decoded;
use application_core::store::StoreError;
use domain_core::topic::TopicIdentity;

#[async_trait::async_trait]
impl HandoverStore for PostgresStore {
    async fn record_topic(
        &self,
        destination: &str,
        topic: &str,
        identity: &TopicIdentity,
    ) -> Result<(), StoreError> {
        let record = || {
            sqlx::query("SELECT countersign.record_topic($1, $2, $3, $4)")
                .bind(destination)
                .bind(topic)
                .bind(&identity.cluster_id)
                .bind(&identity.topic_id)
        };
        self.run_query(record).await.map(drop)
    }

    async fn due_handovers(&self) -> Result<Vec<Handover>, StoreError> {
        let due = || sqlx::query(include_str!("sql/due_handovers.sql"));
        Ok(self.run_query(due).await?.each(|row| {
            Ok(Handover {
                destination: row.get("destination")?,
                binding_revision: row.get("binding_revision")?,
                topic: row.get("topic")?,
                old_partitions: row.get("old_partitions")?,
                groups: row.get("groups")?,
                identity: identity(row)?,
                end_offsets: row.get("end_offsets")?,
            })
        })?)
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
            tx.execute(save).await?;
            tx.commit().await
        })
        .await
    }

    async fn complete_handover(&self, handover: &Handover) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            require_active_cluster(&mut tx, handover).await?;
            let complete = "DELETE FROM countersign.outbox_handover WHERE destination = $1 \
                            AND binding_revision = $2";
            tx.execute(
                sqlx::query(complete).bind(&handover.destination).bind(handover.binding_revision),
            )
            .await?;
            tx.commit().await
        })
        .await
    }
}

/// Fails unless the handover's offsets are from the cluster that the destination is sent to.
/// Offsets from another cluster say nothing about its consumers.
async fn require_active_cluster(tx: &mut Tx, handover: &Handover) -> Result<(), Fault> {
    let check = sqlx::query("SELECT countersign.is_active_cluster($1, $2) AS active")
        .bind(&handover.destination)
        .bind(&handover.identity.cluster_id);
    if tx.scalar(check).await? {
        Ok(())
    } else {
        Err(Fault::Refused(
            "this process is not connected to the cluster that the destination is served on"
                .to_owned(),
        ))
    }
}

pub(crate) fn identity(row: Columns<'_>) -> Decoded<TopicIdentity> {
    Ok(TopicIdentity { cluster_id: row.get("cluster_id")?, topic_id: row.get("topic_id")? })
}
