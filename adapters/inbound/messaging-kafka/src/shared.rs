//! The state that the polling thread shares with the partitions' tasks.

use crate::error::ConsumerError;
use crate::mode::Mode;
use crate::session::Session;
use crate::status::ConsumerStatus;
use crate::sync::lock;
use application_core::inbox::consume::Consume;
use application_core::inbox::replay::Plan;
use domain_core::inbox::Ownership;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::mpsc;

pub(crate) struct Shared {
    pub(crate) topic: Arc<str>,
    pub(crate) mode: Mode,
    /// The most records that are applied in one transaction.
    pub(crate) batch_records: usize,
    pub(crate) consume: Arc<Consume>,
    pub(crate) status: Arc<ConsumerStatus>,
    pub(crate) ownership: Mutex<Ownership>,
    /// Stops the consumer when the store rejects a partition's request or a partition's task panics.
    pub(crate) failed: mpsc::UnboundedSender<ConsumerError>,
    pub(crate) replay: Option<Arc<Plan>>,
    pub(crate) session: Arc<Session>,
}

impl Shared {
    pub(crate) fn ownership(&self) -> MutexGuard<'_, Ownership> {
        lock(&self.ownership)
    }
}
