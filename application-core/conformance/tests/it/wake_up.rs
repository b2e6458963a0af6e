//! A job that appends events wakes the relay, and an idle relay tells the store that it is idle.
//! The relay starts with one pending event, and each of its cycles reads the store once.
//!
//! `run_watched` takes the polling mode, a watchdog's `Liveness` handle, the signal that an append
//! raises, and a future that stops the relay. Only `Polling::Adaptive` reacts to the signal.

use crate::times::{Counts, SlowBroker, relay};
use application_core::clock::Timer;
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    FetchRequest, LaneWrite, LeaseRequest, RelayStore, WriteOutcome,
};
use application_core::relay::{Polling, Relay};
use application_core::signal::Signal;
use application_core::store::StoreError;
use application_core::watchdog::Liveness;
use conformance::time::ManualTime;
use domain_core::identity::ClaimToken;
use futures_util::FutureExt as _;
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A timer that never fires, so that only a wake-up can start a cycle.
struct StoppedTimer;

#[async_trait::async_trait]
impl Timer for StoppedTimer {
    async fn sleep(&self, _: Duration) {
        pending().await
    }
}

/// Records the activity that the relay declares with each read.
struct RecordingStore {
    store: Arc<dyn RelayStore>,
    reads: Mutex<Vec<&'static str>>,
}

#[async_trait::async_trait]
impl RelayStore for RecordingStore {
    async fn lease(
        &self,
        lease: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        self.store.lease(lease, routes).await
    }

    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError> {
        self.reads.lock().expect("one thread").push(match activity {
            Activity::Active => "active",
            Activity::Idle => "idle",
        });
        self.store.read(requests, activity).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        self.store.write(token, entries).await
    }
}

impl RecordingStore {
    /// Polls the relay a hundred times, and returns the reads since the previous call.
    fn run_and_take_reads(&self, mut relay: Pin<&mut impl Future>) -> Vec<&'static str> {
        for _ in 0..100 {
            assert!(relay.as_mut().now_or_never().is_none());
        }
        std::mem::take(&mut self.reads.lock().expect("one thread"))
    }
}

fn recorded_relay(time: &Arc<ManualTime>) -> (Relay, Arc<RecordingStore>) {
    let relay = relay(time, Arc::new(SlowBroker(time.clone())), Arc::new(Counts::default()));
    let store = Arc::new(RecordingStore { store: relay.store, reads: Mutex::default() });
    (Relay { store: store.clone(), ..relay }, store)
}

#[test]
fn wake_ups_start_one_cycle_unless_the_poll_interval_is_fixed() {
    for (polling, cycles) in [(Polling::Adaptive, 1), (Polling::Fixed, 0)] {
        let (mut relay, store) = recorded_relay(&Arc::default());
        relay.timer = Arc::new(StoppedTimer);
        let liveness = Liveness::default();
        let appended = Signal::default();
        let mut running = pin!(relay.run_watched(polling, &liveness, &appended, pending()));

        // The relay reads at startup, and then waits.
        assert!(!store.run_and_take_reads(running.as_mut()).is_empty());
        assert!(store.run_and_take_reads(running.as_mut()).is_empty());

        appended.raise();
        appended.raise();
        assert_eq!(store.run_and_take_reads(running).len(), cycles, "{polling:?}");
    }
}

#[test]
fn is_active_only_between_an_event_and_the_next_empty_fetch() {
    for polling in [Polling::Adaptive, Polling::Fixed] {
        let time = Arc::default();
        let (relay, store) = recorded_relay(&time);
        let (liveness, never_raised) = (Liveness::default(), Signal::default());
        let mut running = pin!(relay.run_watched(polling, &liveness, &never_raised, pending()));

        let mut reads = store.run_and_take_reads(running.as_mut());
        reads.dedup();
        assert_eq!(reads, ["idle", "active", "idle"], "{polling:?}");

        // Time alone does not make it active again.
        time.pass(Duration::from_mins(1));
        assert_eq!(store.run_and_take_reads(running).last(), Some(&"idle"), "{polling:?}");
    }
}
