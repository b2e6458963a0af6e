//! The findings for a destination that no relay serves, whose Kafka cluster has changed or differs
//! between relays, or whose topic belongs to the original of this database.

use super::{About, Finding, Role};
use crate::copies::ORIGINAL_TOPIC;
use crate::relay::ports::{RouteProblem, RouteProblemKind};
use domain_core::failure::FailureClass;
use domain_core::severity::code;

pub(crate) fn finding(problem: &RouteProblem) -> Finding {
    let destination = &problem.destination;
    let accept = |cluster: &str| {
        format!("`countersign outbox accept-cluster {destination} --cluster-id={cluster}`")
    };

    let about = About::Destination(destination.clone());
    match &problem.kind {
        RouteProblemKind::ClusterRefused { active, own } => Finding {
            code: code::CLUSTER_CHANGED,
            about,
            stops: &[Role::Relay],
            text: format!(
                "this destination is served on Kafka cluster {active}, so this process, which is connected to cluster \
                 {own}, sends none of its events. Correct kafka.brokers, or move the destination with {}",
                accept(own)
            ),
        },
        RouteProblemKind::ClusterChanged { active, previous } => Finding {
            code: code::CLUSTER_CHANGED,
            about,
            stops: &[],
            text: format!(
                "events now go to Kafka cluster {active}, and earlier ones went to cluster {previous}. If that is \
                 intended, confirm it with {}; otherwise correct kafka.brokers",
                accept(active)
            ),
        },
        RouteProblemKind::OriginalTopic => Finding {
            code: code::DATABASE_COPY,
            about,
            stops: &[Role::Relay],
            text: format!("its topic {ORIGINAL_TOPIC}"),
        },
        // Readiness is unaffected, because the destination may belong to another service.
        RouteProblemKind::Unserved => Finding {
            code: FailureClass::DestinationMissing.as_str(),
            about,
            stops: &[],
            text: format!(
                "events are pending, and no running relay serves this destination. Start the relay of its service, or \
                 add [destinations.{destination}] to this profile. If a relay has it already, upgrade that relay: its \
                 release cannot send this destination's records"
            ),
        },
    }
}
