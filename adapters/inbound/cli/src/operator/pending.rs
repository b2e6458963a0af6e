//! Explains why an event that is neither paused nor *parked* behind a failed event has not been
//! sent.

use super::session::Session;
use super::suggestion;
use domain_core::authority::Authority;
use domain_core::delivery::State;
use library_operator_api::status::DeploymentStatus;
use library_operator_api::view::EventDetails;

/// `None` for any other event, and if the deployment's status cannot be read.
pub(super) async fn reason(session: &Session, event: &EventDetails) -> Option<String> {
    let is_pending = matches!(
        State::from_name(&event.state),
        Some(State::Ready | State::Claimed | State::RetryWait)
    );
    let is_parked = event.waits_for.is_some();
    if !is_pending || is_parked || event.paused_by.is_some() {
        return None;
    }

    let status: DeploymentStatus = session.get("status").await.ok()?;
    // The causes below apply only while the relay is the publisher.
    if status.authority != Authority::PollingV2.as_str() {
        return None;
    }

    if status.relays.is_empty() {
        return Some(
            "This event waits because no relay is running. Start `countersign serve`, \
             or `countersign dev` on a development database."
                .to_owned(),
        );
    }

    let name = &event.destination;
    let destination = status.destinations.iter().find(|destination| destination.name == *name)?;
    let cause = match destination.state.as_str() {
        "UNSERVED" => format!("because no running relay has the destination {name} in its profile"),
        "STALLED" => format!("because delivery to the destination {name} is stalled"),
        _ => "for a running relay to send it".to_owned(),
    };

    // The problems of this destination, and those that name no destination or subscription.
    let problems = status.problems.iter().filter(|problem| {
        problem.subscription.is_none() && problem.destination.iter().all(|other| other == name)
    });
    let summaries: String = problems.map(|problem| format!(" {}", problem.summary)).collect();
    Some(format!(
        "This event waits {cause}.{summaries} For details:\n  {}",
        suggestion::read("status")
    ))
}
