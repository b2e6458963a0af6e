//! The finding for a topic with low retention or replication.

use super::{About, Finding};
use domain_core::identity::LogicalDestinationId;
use domain_core::severity::code;

impl Finding {
    /// A destination's topic has settings that risk losing delivered records. Delivery continues.
    pub fn topic_not_durable(destination: LogicalDestinationId, warning: &str) -> Self {
        Self {
            code: code::TOPIC_NOT_DURABLE,
            text: format!(
                "{warning}. Change the topic, or accept a lower value with minimum-retention or \
                 minimum-replication-factor under [destinations.{destination}]"
            ),
            about: About::Destination(destination),
            stops: &[],
        }
    }
}
