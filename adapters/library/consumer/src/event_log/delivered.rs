//! Remembers the latest events that a subscription's receiver has accepted.
//!
//! Without a broker, a subscription reads a *log* in the same database as the events, so a failover
//! loses both together. Only the process that delivered them can notice, by comparing this list.

use crate::sync::lock;
use application_core::inbox::ports::{
    AttemptInfo, DeliveredEvent, FailedAttempt, Received, Webhook,
};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// About 1 MB for each subscription.
const REMEMBERED: usize = 10_000;

#[derive(Default)]
pub struct Delivered(Mutex<VecDeque<DeliveredEvent>>);

impl Delivered {
    /// Wraps a webhook, so that the events which it accepts are remembered here.
    pub fn watch(self: &Arc<Self>, webhook: Arc<dyn Webhook>) -> Arc<dyn Webhook> {
        Arc::new(Watched { webhook, delivered: Arc::clone(self) })
    }

    pub(super) fn events(&self) -> Vec<DeliveredEvent> {
        lock(&self.0).iter().cloned().collect()
    }

    fn remember(&self, event: &Received) {
        let mut events = lock(&self.0);
        if events.len() == REMEMBERED {
            events.pop_front();
        }
        events.push_back(DeliveredEvent {
            id: event.event_id.clone(),
            tenant: event.tenant_id.clone(),
            offset: event.record.offset,
            logged_millis: event.record.timestamp,
        });
    }
}

struct Watched {
    webhook: Arc<dyn Webhook>,
    delivered: Arc<Delivered>,
}

#[async_trait::async_trait]
impl Webhook for Watched {
    async fn send(&self, event: &Received, info: AttemptInfo) -> Result<(), FailedAttempt> {
        self.webhook.send(event, info).await?;
        self.delivered.remember(event);
        Ok(())
    }
}
