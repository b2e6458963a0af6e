//! Lists, refuses and accepts a destination's Kafka clusters. A destination is served on one
//! cluster, so that relays with different broker addresses cannot split its events.

use crate::PostgresStore;
use crate::columns::from_row;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::store::StoreError;
use serde_json::{Value, json};

/// A row of `outbox_cluster`.
#[derive(Debug)]
pub struct DestinationCluster {
    /// The destination.
    pub destination: String,
    /// The cluster that its events are sent to.
    pub cluster_id: String,
    /// The clusters that an operator must accept before they are used.
    pub refused_cluster_ids: Vec<String>,
    /// The cluster before a change that no operator has accepted.
    previous_cluster_id: Option<String>,
}
from_row!(DestinationCluster: destination, cluster_id, refused_cluster_ids, previous_cluster_id);

impl PostgresStore {
    /// The cluster of each destination that a relay has served.
    #[doc(hidden)]
    pub async fn destination_clusters(&self) -> Result<Vec<DestinationCluster>, StoreError> {
        self.run(async |mut tx| {
            let clusters = clusters(&mut tx).await?;
            tx.commit().await?;
            Ok(clusters)
        })
        .await
    }

    /// Refuses a cluster for a destination, with an audit row, because `worker` serves it on
    /// another one.
    #[doc(hidden)]
    pub async fn refuse_cluster(
        &self,
        destination: &str,
        cluster: &str,
        worker: &str,
    ) -> Result<(), StoreError> {
        let refuse = || {
            sqlx::query("SELECT countersign.refuse_cluster($1, $2, $3)")
                .bind(destination)
                .bind(cluster)
                .bind(worker)
        };
        self.run_query(refuse).await.map(drop)
    }
}

async fn clusters(tx: &mut Tx) -> Result<Vec<DestinationCluster>> {
    let query = "SELECT destination, cluster_id, refused_cluster_ids, previous_cluster_id FROM countersign.outbox_cluster";
    tx.all(sqlx::query(query)).await
}

/// Applies `countersign outbox accept-cluster`: moves a destination to a cluster that was refused
/// for it, or confirms a change that has already happened.
pub(crate) async fn accept(tx: &mut Tx, action: &Invocation) -> Result<Result<Value, Rejection>> {
    let destination = action.subject();
    let cluster = action.option("clusterId").unwrap_or_default();
    let clusters = clusters(tx).await?;
    let Some(known) = clusters.iter().find(|cluster| cluster.destination == destination) else {
        return Ok(Err(Rejection::NotFound(format!(
            "No relay has served a destination named {destination}. Check the name with `countersign describe`."
        ))));
    };
    if known.cluster_id == cluster && known.previous_cluster_id.is_none() {
        return Ok(Err(Rejection::Unchanged(format!(
            "Destination {destination} is already served on cluster {cluster}."
        ))));
    }

    let accept = sqlx::query("SELECT countersign.accept_cluster($1, $2) AS previous")
        .bind(destination)
        .bind(cluster);
    let Some(previous) = tx.scalar::<Option<String>>(accept).await? else {
        return Ok(Err(Rejection::NotAllowed(format!(
            "Cluster {cluster} has not been refused for destination {destination}, which is served on cluster {}. Start \
             a relay on the new cluster, and copy its id from `countersign describe`.",
            known.cluster_id
        ))));
    };

    // If the cluster was active already, report the one that it replaced as the previous cluster.
    let confirmed = known.previous_cluster_id.as_ref().filter(|_| previous == cluster);
    Ok(Ok(json!({ "clusterId": cluster, "previousClusterId": confirmed.unwrap_or(&previous) })))
}
