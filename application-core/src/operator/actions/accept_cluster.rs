//! `outbox accept-cluster`: moves a destination to a cluster that was refused, or confirms a change
//! of cluster.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "accept_cluster",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/destinations/{destination}/accept-cluster",
    command: ["outbox", "accept-cluster"],
    title: "Accept cluster",
    summary: "Send a destination's events to a Kafka cluster that was refused, or confirm a change of cluster",
    subject: Some(Parameter {
        name: "destination",
        cli: "DESTINATION",
        label: "Destination",
        help: "Destination that reports CLUSTER_CHANGED",
        format: Format::Destination,
        required: true,
    }),
    options: &[Parameter {
        name: "clusterId",
        cli: "--cluster-id",
        label: "Cluster id",
        help: "Id of the cluster to accept, as `countersign describe` shows it",
        // A Kafka cluster id can start with `-` or `_`.
        format: Format::Text,
        required: true,
    }],
    success: |destination, outcome| {
        let cluster = outcome["clusterId"].as_str().unwrap_or_default();
        format!("The events of {destination} are sent to cluster {cluster}.")
    },
};
