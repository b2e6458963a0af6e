//! Subscriptions deliver a journal's events to a consumer, from a chosen record on: first a replay,
//! then live events.
//!
//! Each subscription has its own thread, reader and queue. The thread reads the file up to the head
//! at registration, while newer commits accumulate in the queue, and then drains the queue. A full
//! queue neither blocks the writer nor loses events: it is cleared, and the thread reads from the
//! file up to the head at which the queue resumed.
//!
//! After the replay, the current head becomes the cut-over point. Once all records up to it are
//! processed, [`Consumer::online`] is called. Later records are delivered after that call, whenever
//! they were committed.
//!
//! Invariant: a consumer receives each record that matches its filter once, in order, in sequential
//! calls. A failure in one subscription does not affect the others.

mod batch;
mod consumer;
mod error;
mod filter;
mod queue;
mod register;
mod worker;

pub use consumer::{Consumer, ConsumerError};
pub use error::{BarrierError, SubscribeError};
pub use filter::Filter;
pub use journal_core::SubscriptionState;
pub use queue::QueueBounds;
pub use register::{SubscribeOptions, Subscription};

pub(crate) use batch::Batch;
pub(crate) use queue::{Queue, Taken};
