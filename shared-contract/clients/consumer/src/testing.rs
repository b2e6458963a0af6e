//! Tests handlers without Kafka.
//!
//! Build an event with [`Received::builder`]. You can pass it to a handler directly, or deliver it
//! through a [`TestInbox`], which validates, deduplicates and commits as a running consumer does.
//! `countersign_testing::prepare_database` installs the inbox in a test database.
//!
//! ```no_run
//! # #[derive(serde::Serialize, serde::Deserialize, countersign::Event)]
//! # #[event("shop.order.paid")]
//! # struct OrderPaid { total: rust_decimal::Decimal }
//! use countersign_consumer::testing::{Delivery, TestInbox};
//! use countersign_consumer::{Consumer, Received};
//!
//! # async fn test(consumer: Consumer) -> Result<(), countersign_consumer::Error> {
//! let inbox = TestInbox::new(consumer)?;
//! let event = Received::builder(OrderPaid { total: 42.into() }).aggregate("order", "order-1").build()?;
//! assert_eq!(inbox.deliver(&event).await?, Delivery::Applied);
//! assert_eq!(inbox.deliver(&event).await?, Delivery::Duplicate);
//! # Ok(())
//! # }
//! ```

mod builder;

pub use builder::ReceivedBuilder;

use crate::{ConfigurationError, Consumer, Parts, Received};
use application_core::inbox::consume::Reading;
use application_core::inbox::ports::{ApplyError, AttemptInfo, Inbox as _};
use domain_core::inbox::Answer;

/// A consumer's handlers and its real inbox, without Kafka.
pub struct TestInbox(Parts);

/// The outcome of delivering an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// The handler succeeded, and its transaction is committed.
    Applied,
    /// The inbox already had the event, so no handler ran.
    Duplicate,
    /// The consumer has no handler for the event's contract.
    Skipped,
    /// The event is stored behind a held record of the same aggregate.
    Stored,
}

impl TestInbox {
    /// Takes the place of [`Consumer::subscribe`].
    ///
    /// # Errors
    /// Lists every invalid handler and setting.
    pub fn new(consumer: Consumer) -> Result<Self, ConfigurationError> {
        consumer.into_parts().map(Self)
    }

    /// Makes one attempt to apply an event.
    /// A failed event is neither retried nor held, so you can deliver it again.
    ///
    /// # Errors
    /// The handler failed, the consumer rejects the event, or the database is unavailable.
    pub async fn deliver<E>(&self, event: &Received<E>) -> Result<Delivery, ApplyError> {
        let event = match self.0.subscription.read(event.event.record.clone()) {
            Reading::Event(event) => event,
            Reading::NotSubscribed(_) => return Ok(Delivery::Skipped),
            Reading::Unreadable(_, failure) => return Err(ApplyError::Failed(failure)),
        };
        let answer = self
            .0
            .inbox
            .attempt(&event, AttemptInfo::first(&event))
            .await
            .map_err(|failed| failed.error)?;
        Ok(match answer {
            Answer::Applied => Delivery::Applied,
            Answer::Duplicate => Delivery::Duplicate,
            Answer::Stored => Delivery::Stored,
        })
    }
}
