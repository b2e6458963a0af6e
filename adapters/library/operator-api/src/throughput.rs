//! Throughput and latency over the last hour.

use application_core::operator::ports::{DeliveryCounts, DeliveryHistory, Minute};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Deliveries to all destinations in the last hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Throughput {
    /// Sixty one-minute intervals, oldest first. The last one ends now.
    pub minutes: Vec<MinuteLine>,
}

/// Deliveries in one minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct MinuteLine {
    /// The number of events whose acknowledgement was recorded.
    pub sent: u64,
    /// The time from append to acknowledgement for one sampled event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_milliseconds: Option<u64>,
}

impl From<Minute> for MinuteLine {
    fn from(minute: Minute) -> Self {
        let millis = |took: std::time::Duration| u64::try_from(took.as_millis());
        Self {
            sent: minute.sent,
            took_milliseconds: minute.took.and_then(|took| millis(took).ok()),
        }
    }
}

/// The subscriptions' deliveries in the last hour, over all processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionThroughput {
    /// Sixty one-minute intervals for each subscription's name, oldest first. A subscription that has reported no
    /// deliveries is absent.
    pub subscriptions: BTreeMap<String, Vec<DeliveryMinute>>,
}

/// A subscription's deliveries in one minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeliveryMinute {
    /// Events that were applied, not counting duplicates.
    pub applied: u64,
    /// Attempts that failed, including retries.
    pub failed: u64,
}

impl From<BTreeMap<String, DeliveryHistory>> for SubscriptionThroughput {
    fn from(all: BTreeMap<String, DeliveryHistory>) -> Self {
        let minute = |DeliveryCounts { applied, failed }| DeliveryMinute { applied, failed };
        let all = all.into_iter();
        Self {
            subscriptions: all.map(|(name, history)| (name, history.map(minute).into())).collect(),
        }
    }
}
