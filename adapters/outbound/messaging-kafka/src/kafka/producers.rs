//! The running producers, and the assignment of lanes to them. A producer's [`Role`] is either to
//! serve one numbered *group* of healthy lanes, or to send the records of failed lanes one by one.
//!
//! librdkafka sends one request per partition, and a broker serves a connection's requests in turn.
//! Many lanes are therefore spread over several producers, each with its own connections.
//!
//! Invariant: a lane never changes its group, so its batches change producer only when that
//! producer is replaced.

use crate::configuration::Role;
use crate::producer::Producer;
use domain_core::failure::Failure;
use std::collections::HashMap;
use std::sync::Arc;

/// Another producer starts each time this many lanes have sent their first batch.
const LANES_PER_PRODUCER: usize = 16;
/// Each producer has a connection and a thread for every broker that it uses.
const MAX_SHARED_PRODUCERS: usize = 15;

#[derive(Default)]
pub(super) struct Producers {
    running: HashMap<Role, Arc<Producer>>,
    /// By lane number. Groups are filled in the order of the lanes' first batches.
    lanes: HashMap<i32, Role>,
}

impl Producers {
    /// The role of the producer that sends a healthy lane's batches.
    pub(super) fn role_of(&mut self, lane: i32) -> Role {
        let group = self.lanes.len() / LANES_PER_PRODUCER % MAX_SHARED_PRODUCERS;
        *self.lanes.entry(lane).or_insert(Role::Shared(group))
    }

    pub(super) fn get(&self, role: Role) -> Option<&Arc<Producer>> {
        self.running.get(&role)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Producer>> {
        self.running.values()
    }

    /// Returns the role's producer. Starts one if there is no usable one.
    pub(super) fn get_or_start(
        &mut self,
        role: Role,
        start: impl FnOnce() -> Result<Arc<Producer>, Failure>,
    ) -> Result<Arc<Producer>, Failure> {
        if let Some(producer) = self.get(role).filter(|producer| producer.is_usable()) {
            return Ok(Arc::clone(producer));
        }
        let producer = start()?;
        self.running.insert(role, Arc::clone(&producer));
        Ok(producer)
    }

    /// Stops using the selected producers for new batches.
    /// Each closes when its batches in flight have completed.
    pub(super) fn retire(&mut self, selected: impl Fn(Role, &Arc<Producer>) -> bool) {
        self.running.retain(|role, producer| !selected(*role, producer));
    }

    /// Retires all producers in favour of a new main one.
    pub(super) fn replace_all(&mut self, main: Arc<Producer>) {
        self.running = HashMap::from([(Role::MAIN, main)]);
    }
}
