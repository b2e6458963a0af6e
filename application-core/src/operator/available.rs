//! Decides which operator actions, such as requeue or skip, can succeed on an event and should be
//! offered.
//!
//! A requeue is allowed only within the event's requeue horizon, and while the relay (`PollingV2`)
//! is the authority.
//!
//! Invariant: requeue is offered only where the store accepts it and the relay can send the event.

use super::{Denial, Operators, Principal};
use domain_core::authority::Authority;
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::identity::EventId;

/// The actions that can succeed on an event, whatever the principal's permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AvailableActions {
    /// The actions.
    pub actions: Vec<Disposition>,
    /// Why requeue is not among them, although the event's state allows it.
    pub requeue_obstacle: Option<RequeueObstacle>,
}

/// Why a requeue cannot succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequeueObstacle {
    /// The stored event itself is at fault.
    #[error("a requeue sends the same bytes, which would fail again with {0}")]
    Permanent(FailureClass),
    /// The requeue horizon has passed.
    #[error("the event is past its contract's requeue horizon, so it cannot be requeued")]
    HorizonPassed,
    /// Another system publishes the outbox.
    #[error("the event can be requeued only while the publication authority is POLLING_V2")]
    NotPolling,
}

impl Operators {
    /// The actions that can succeed on an event.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn available_actions(
        &self,
        principal: &Principal,
        event_id: &EventId,
    ) -> Result<AvailableActions, Denial> {
        // `seen` reads the event if the principal (the authenticated operator) may see it.
        let event = self.seen(principal, event_id).await?;
        let state = event.delivery.state;
        let class = event.failure.map(|failure| failure.class);
        // If the schema can be edited, an invalid payload may pass the next time.
        let is_fixable =
            class == Some(FailureClass::InvalidPayload) && self.view.has_editable_schemas().await?;

        let requeue_obstacle =
            match (state, class.filter(|class| class.is_permanent() && !is_fixable)) {
                (State::Exhausted | State::Hold, Some(class)) => {
                    Some(RequeueObstacle::Permanent(class))
                }
                (State::Exhausted | State::Hold, None) => {
                    let passed = self.view.is_past_horizon(event_id).await?;
                    passed.then_some(RequeueObstacle::HorizonPassed)
                }
                // Another authority was to publish the event, and there is no proof that it did.
                (State::LegacyRecordedUnverified, _) => {
                    // Only the authority is needed, so the backlog is counted up to one event.
                    let authority = self.view.outbox(1).await?.epoch.authority;
                    (authority != Authority::PollingV2).then_some(RequeueObstacle::NotPolling)
                }
                _ => None,
            };

        // `after` is the state that an action leads to, or `None` if this state does not allow it.
        let mut actions = Disposition::ALL.to_vec();
        actions.retain(|action| {
            state.after(*action).is_some()
                && (*action != Disposition::Requeue || requeue_obstacle.is_none())
        });
        Ok(AvailableActions { actions, requeue_obstacle })
    }
}
