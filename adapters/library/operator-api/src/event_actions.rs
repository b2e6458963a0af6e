//! The operator actions that can succeed on an event.

use application_core::operator::AvailableActions;
use domain_core::delivery::Disposition;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The actions that can succeed on an event in its current state, whatever the caller's permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventActions {
    /// Values for `disposition` in an action on the event.
    pub actions: Vec<String>,
    /// Why `REMEDIATE_AND_REQUEUE` is not among them, if the event's state alone would allow it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requeue_unavailable: Option<String>,
}

impl EventActions {
    /// Whether the action can succeed.
    pub fn offers(&self, action: Disposition) -> bool {
        self.actions.iter().any(|name| name == action.as_str())
    }
}

impl From<AvailableActions> for EventActions {
    fn from(available: AvailableActions) -> Self {
        Self {
            actions: available.actions.iter().map(ToString::to_string).collect(),
            requeue_unavailable: available.requeue_obstacle.map(|why| why.to_string()),
        }
    }
}
