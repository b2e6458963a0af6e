//! Compares a replay request with what the database knows, because a replay with a mistyped name
//! would otherwise wait forever or match nothing.

use crate::api::Api;
use crate::api::problem::ApiError;
use application_core::operator::ports::SubscriptionStatus;
use application_core::operator::{Denial, Principal};
use domain_core::topic::LogTopic;
use library_operator_api::status::DeploymentStatus;
use library_operator_api::wire::ReplayRequest;

/// Returns the request with its topic and contract in the spelling that consumers use.
pub(super) async fn checked(
    api: &Api,
    principal: &Principal,
    mut request: ReplayRequest,
) -> Result<ReplayRequest, ApiError> {
    check_ranges(&request)?;
    let subscriptions = match api.subscriptions(principal).await {
        Ok(subscriptions) if !subscriptions.is_empty() => subscriptions,
        Err(Denial::Store(error)) => return Err(error.into()),
        // Either nothing is known, or the action itself is denied and audited.
        _ => return Ok(request),
    };

    let subscribed =
        Vec::from_iter(subscriptions.iter().filter(|known| known.consumer == request.consumer));
    if subscribed.is_empty() {
        let names = listed(subscriptions.iter().map(|known| &known.consumer));
        return Err(invalid("consumer", &format!("must be a consumer that has run: {names}")));
    }

    let deployment = DeploymentStatus::from(api.status.read(principal, Vec::new()).await?);
    request.topic = topic(&request.topic, &subscribed, &deployment)?;
    if let Some(subscription) = subscribed.iter().find(|known| known.topic == request.topic) {
        check_partition(request.partition, subscription, &deployment)?;
    }
    Ok(with_split_contract(request, &deployment))
}

fn check_ranges(request: &ReplayRequest) -> Result<(), ApiError> {
    if request.contract.is_none() && request.payload_version.is_some() {
        return Err(invalid("contract", "missing; a payload version requires it"));
    }
    if request.partition.is_none() && (request.begin, request.end) != (0, None) {
        return Err(invalid(
            "partition",
            "missing; offsets belong to one partition, so they require it",
        ));
    }
    if request.end.is_some_and(|end| end <= request.begin) {
        return Err(invalid(
            "end",
            "must be greater than the start offset, because it is exclusive",
        ));
    }
    Ok(())
}

/// Resolves the topic that the operator `entered`. That is a topic which the consumer has
/// `subscribed` to, or the name of the *destination* that publishes to it. Dead-letter topics are
/// not stored, so for a consumer of Kafka any topic that no destination uses is accepted too.
fn topic(
    entered: &str,
    subscribed: &[&SubscriptionStatus],
    deployment: &DeploymentStatus,
) -> Result<String, ApiError> {
    let mut destinations = deployment.destinations.iter();
    let destination = destinations.find(|known| known.name == entered || known.topic == entered);
    // A destination that keeps its events in PostgreSQL has the topic `@NAME`, called a log.
    let log = format!("@{}", destination.map_or(entered, |known| &known.name));
    let spellings = [entered, &log, destination.map_or(entered, |known| &known.topic)];
    if let Some(topic) =
        spellings.iter().find(|topic| subscribed.iter().any(|known| known.topic == **topic))
    {
        return Ok((*topic).to_owned());
    }

    let is_log = |topic: &str| LogTopic::parse(topic).is_some();
    // None of these can be a dead-letter topic.
    if destination.is_some()
        || is_log(entered)
        || subscribed.iter().all(|known| is_log(&known.topic))
    {
        let topics = listed(subscribed.iter().map(|known| &known.topic));
        return Err(invalid(
            "topic",
            &format!("must be a topic that the consumer reads: {topics}"),
        ));
    }
    Ok(entered.to_owned())
}

/// Rejects a partition beyond the highest count that the subscription or a destination knows for
/// the topic. A count of 0 means that none is known.
fn check_partition(
    partition: Option<i32>,
    subscription: &SubscriptionStatus,
    deployment: &DeploymentStatus,
) -> Result<(), ApiError> {
    let destinations =
        deployment.destinations.iter().filter(|known| known.topic == subscription.topic);
    let count =
        destinations.map(|known| known.partitions.into()).fold(subscription.partitions, u64::max);
    if count > 0 && partition.is_some_and(|number| u64::from(number.unsigned_abs()) >= count) {
        return Err(invalid("partition", &format!("must be from 0 to {}", count - 1)));
    }
    Ok(())
}

/// Splits a contract that is entered as `NAME.vN`, as lists print it, into its name and payload
/// version. Any name and version is valid, because other producers may write to the topic.
fn with_split_contract(mut request: ReplayRequest, deployment: &DeploymentStatus) -> ReplayRequest {
    let Some(entered) = request.contract.clone() else {
        return request;
    };
    let is_published = |name: &str| deployment.contracts.iter().any(|known| known.name == name);
    if let Some((name, version)) = entered.rsplit_once(".v")
        && let Ok(version) = version.parse()
        && !is_published(&entered)
        && request.payload_version.is_none_or(|given| given == version)
    {
        request.contract = Some(name.to_owned());
        request.payload_version = Some(version);
    }
    request
}

fn invalid(member: &str, problem: &str) -> ApiError {
    ApiError::invalid(format!("/{member}: {problem}"))
}

/// Joins sorted values, and omits repetitions.
fn listed(values: impl Iterator<Item = impl ToString>) -> String {
    let mut values = Vec::from_iter(values.map(|value| value.to_string()));
    values.dedup();
    values.join(", ")
}
