//! Reading what waits, and sorting it: sent next, parked, or in trouble.
//!
//! Invariant: nothing is sent here. What is found is planned, and written down before it leaves.

use super::super::check::{judge, unknown_contract};
use super::super::lane::LaneWork;
use super::write::{Planned, Then};
use super::{Observation, Work};
use crate::ports::{Ask, Entry, LaneRead};
use domain_core::instant::MonotonicInstant;
use futures_util::future::{Either, select};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Events that a turn gives up at most: each is a statement, and all of them one transaction. The others are met again.
const TROUBLES: usize = 500;

/// Events that the busy lanes look ahead by, together: it bounds the memory.
const AHEAD: usize = 1 << 16;

impl Work<'_> {
    /// Reads every lane that may send and plans its next window.
    pub(super) async fn read(&mut self) {
        let now = self.now();
        let relay = self.relay;
        let busy = self.lanes.values().filter(|work| work.busy()).count();
        let room = u32::try_from(AHEAD / busy.max(1)).unwrap_or_default();
        let mut asks = Vec::new();
        for work in self.lanes.values_mut().filter(|work| !work.lost) {
            let Some(ask) = work.ask(now, room) else {
                continue;
            };
            match relay.broker.ready(&work.lane) {
                Ok(()) => asks.push(ask),
                Err(failure) => {
                    if work.wait(None, &failure) {
                        let lane = work.lane.clone();
                        let waits = Observation::LaneWaits { lane, failure };
                        relay.observer.observe(waits);
                    }
                }
            }
        }
        if asks.is_empty() {
            return;
        }
        let mut reading = relay.store.read(&asks);
        let reads = loop {
            match select(reading, relay.timer.sleep(relay.settings.lease / 3)).await {
                Either::Left((reads, _)) => break reads,
                Either::Right(((), still)) => reading = still,
            }
            // It may have to pass many dead rows. What is read counts only under a lease.
            self.renew().await;
        };
        let reads = match reads {
            Ok(reads) => reads,
            Err(error) => {
                self.store_fails(&error);
                return;
            }
        };
        let read = self.now();
        self.store_answers();
        self.say(Observation::Looked);
        // Whoever has nothing to send does not stand still. What is under way is not read again, and may be stuck.
        let found: HashSet<i32> = reads.iter().map(|read| read.lane).collect();
        let idle = |ask: &&Ask| ask.under_way.is_empty() && !found.contains(&ask.lane);
        for ask in asks.iter().filter(idle) {
            self.goes(ask.lane);
        }
        (self.contracts_read, self.troubles) = (None, 0);
        for lane in reads {
            self.plan(lane, read).await;
        }
    }

    /// Sorts what one lane has: sent next, parked, or in trouble.
    async fn plan(&mut self, lane: LaneRead, read: MonotonicInstant) {
        let LaneRead {
            lane,
            revision,
            events,
            rest,
        } = lane;
        let brought = events.len();
        let records = self.lanes.get(&lane).map_or(0, LaneWork::records);
        let (mut window, mut parked, mut age) = (Vec::new(), Vec::new(), Duration::ZERO);
        // Who follows an event that is not sent now is met again, and parked then if need be.
        let mut behind = HashSet::new();
        for waiting in events {
            if waiting.blocked {
                parked.push(waiting.event.position);
                continue;
            }
            if window.len() >= records || behind.contains(&waiting.event.key) {
                continue;
            }
            let contracts = self.relay.contracts.as_ref();
            let mut verdict = judge(&waiting, contracts);
            if verdict.is_none() && self.read_contracts().await {
                let again = judge(&waiting, contracts);
                verdict = Some(again.unwrap_or_else(|| Err(unknown_contract())));
            }
            match verdict {
                Some(Ok(())) => {
                    age = age.max(waiting.age);
                    window.push(waiting.event);
                }
                Some(Err(_)) if self.troubles == TROUBLES => {
                    behind.insert(waiting.event.key);
                }
                Some(Err((state, failure))) => {
                    self.troubles += 1;
                    behind.insert(waiting.event.key.clone());
                    self.trouble(lane, revision, waiting.event, state, failure);
                }
                None => {
                    behind.insert(waiting.event.key);
                }
            }
        }
        // The rest would overtake whoever is left out here.
        let goes_on = window.len() + parked.len() == brought && !rest.is_empty();
        if !parked.is_empty() {
            let positions = parked;
            let park = Entry::Park {
                lane,
                revision,
                positions,
            };
            self.plan_entry(park.into());
        }
        if !window.is_empty() {
            let entry = Entry::Open {
                window: self.next_window(),
                lane,
                revision,
                positions: window.iter().map(|event| event.position).collect(),
            };
            self.plan_entry(Planned {
                entry,
                then: Then::Send {
                    events: Arc::new(window),
                    rest: goes_on.then_some((revision, rest)),
                    age,
                    read,
                },
            });
        }
    }

    /// Reads the contracts again, once a turn; `false` when that fails. Only a store that answers may
    /// say that a contract is not known.
    async fn read_contracts(&mut self) -> bool {
        if let Some(read) = self.contracts_read {
            return read;
        }
        let refreshed = self.relay.contracts.refresh().await;
        if let Err(error) = &refreshed {
            self.store_fails(error);
        }
        *self.contracts_read.insert(refreshed.is_ok())
    }

    /// Unique without a further draw: the token's digest names the run, the counter the window.
    fn next_window(&mut self) -> [u8; 16] {
        self.windows += 1;
        let run = self.relay.token.digest();
        let mut window = [0; 16];
        window[..8].copy_from_slice(&run.as_bytes()[..8]);
        window[8..].copy_from_slice(&self.windows.to_be_bytes());
        window
    }
}
