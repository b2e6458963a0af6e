//! Limits how many commands a worker runs at once, with one *slot* for each.
//!
//! A slot is filled in two ways. The worker *claims* a queued command from the database, or an
//! *admission*, which saves a new command, leases it directly to the worker in its own process.
//!
//! Invariant: a command is leased only for a reserved slot, so its handler starts at once.

use domain_core::identity::ClaimToken;
use sessions_core::ports::{ClaimedCommand, LocalWorker, ReservedSlot};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Leased commands, each with the permit of its slot. The channel ends once the slots and all
/// reservations are dropped.
pub(crate) type Leased = UnboundedReceiver<(ClaimedCommand, OwnedSemaphorePermit)>;

/// The slots of one call of `Service::run`.
pub(crate) struct Slots {
    free: Arc<Semaphore>,
    /// Whether commands may be waiting in the queue. If so, admissions reserve no slot.
    has_backlog: AtomicBool,
    leased: UnboundedSender<(ClaimedCommand, OwnedSemaphorePermit)>,
}

/// One reserved slot.
pub(crate) struct Slot {
    permit: OwnedSemaphorePermit,
    /// Identifies the owner of the command's lease.
    token: ClaimToken,
    leased: UnboundedSender<(ClaimedCommand, OwnedSemaphorePermit)>,
}

/// The slots of the latest call of `Service::run`, while it accepts commands.
#[derive(Default)]
pub(crate) struct ActiveSlots(Mutex<Weak<Slots>>);

impl ActiveSlots {
    /// Creates `count` slots, and makes them the active ones until they are dropped.
    pub(crate) fn open(&self, count: usize) -> (Arc<Slots>, Leased) {
        let (leased, receiver) = unbounded_channel();
        let free = Arc::new(Semaphore::new(count));
        let slots = Arc::new(Slots { free, has_backlog: AtomicBool::new(true), leased });

        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&slots);
        (slots, receiver)
    }
}

impl LocalWorker for ActiveSlots {
    fn is_active(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).strong_count() > 0
    }

    fn reserve(&self) -> Option<Box<dyn ReservedSlot>> {
        let slots = self.0.lock().unwrap_or_else(PoisonError::into_inner).upgrade()?;
        if slots.has_backlog.load(Ordering::Relaxed) {
            return None;
        }
        Some(Box::new(slots.try_reserve(new_token())?))
    }
}

impl Slots {
    /// While commands may be waiting in the queue, a new one must not overtake them.
    pub(crate) fn set_backlog(&self, has_backlog: bool) {
        self.has_backlog.store(has_backlog, Ordering::Relaxed);
    }

    /// Waits until a slot is free, and reserves all that are, under one token.
    pub(crate) async fn reserve_all(&self) -> (ClaimToken, Vec<Slot>) {
        let token = new_token();
        let permit = Arc::clone(&self.free).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");

        let mut slots = vec![Slot { permit, token, leased: self.leased.clone() }];
        slots.extend(std::iter::from_fn(|| self.try_reserve(token)));
        (token, slots)
    }

    fn try_reserve(&self, token: ClaimToken) -> Option<Slot> {
        let permit = Arc::clone(&self.free).try_acquire_owned().ok()?;
        Some(Slot { permit, token, leased: self.leased.clone() })
    }
}

impl Slot {
    /// Returns `false` if the worker is gone.
    pub(crate) fn fill(self, claim: ClaimedCommand) -> bool {
        self.leased.send((claim, self.permit)).is_ok()
    }
}

impl ReservedSlot for Slot {
    fn token(&self) -> ClaimToken {
        self.token
    }

    fn start(self: Box<Self>, claim: ClaimedCommand) -> bool {
        self.fill(claim)
    }
}

fn new_token() -> ClaimToken {
    ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes())
}
