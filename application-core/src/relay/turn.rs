//! The relay's loop: take what ended, read what waits, write both down, send.
//!
//! Invariant: between a reading and the sending of what was read nothing that ended is
//! taken in: a window knows whom it follows, and the broker whether that one went whole.

mod read;
mod write;

use super::lane::{Landed, LaneWork};
use super::{Observation, Relay, Times};
use crate::ports::{End, Entry, Lease, OutboxEvent, Published, Revision, StoreError, TopicCheck};
use domain_core::failure::Failure;
use domain_core::instant::MonotonicInstant;
use domain_core::lane::{Lane, Next};
use domain_core::trouble::State;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use write::{Planned, Then};

/// The wait before an unanswered write or reading is tried again.
const STORE_RETRY: Duration = Duration::from_millis(250);

/// However long the lease is, lanes that others made room with stand still no longer than this.
const SHARE_EVERY: Duration = Duration::from_secs(1);

/// Something that was under way has ended.
enum Ended {
    Window {
        lane: i32,
        window: [u8; 16],
        published: Published,
    },
    /// The topic was looked at before an event is given up.
    Judged {
        lane: i32,
        revision: Revision,
        event: OutboxEvent,
        failure: Failure,
        check: TopicCheck,
    },
}

/// What one run of the relay keeps in its head; all of it can be lost.
pub(super) struct Work<'r> {
    relay: &'r Relay,
    lanes: BTreeMap<i32, LaneWork>,
    under_way: FuturesUnordered<BoxFuture<'r, Ended>>,
    planned: Vec<Planned>,
    /// Events in trouble that were found in this turn.
    troubles: usize,
    windows: u64,
    renew_at: Option<MonotonicInstant>,
    /// It stops: what is under way is awaited, and nothing new is read.
    leaving: bool,
    /// No broker answered when the lease was last renewed, nor ever before that.
    brokers_away: bool,
    store_away: bool,
    /// A commit of this turn went without an answer, and was repeated.
    repeated: bool,
    /// The lanes that were last said to be held.
    said: Option<Vec<Lane>>,
    /// Whether the contracts were read again in this turn, and that went well.
    contracts_read: Option<bool>,
}

impl<'r> Work<'r> {
    pub(super) fn new(relay: &'r Relay) -> Self {
        Self {
            relay,
            lanes: BTreeMap::new(),
            under_way: FuturesUnordered::new(),
            planned: Vec::new(),
            troubles: 0,
            windows: 0,
            renew_at: None,
            leaving: false,
            brokers_away: true,
            store_away: false,
            repeated: false,
            said: None,
            contracts_read: None,
        }
    }

    pub(super) async fn run(mut self, stop: impl Future<Output = ()> + Send) {
        let mut stop = pin!(stop.fuse());
        loop {
            self.renew().await;
            while let Some(Some(ended)) = self.under_way.next().now_or_never() {
                self.take(ended);
            }
            if !self.leaving {
                self.read().await;
            }
            let wrote = self.write().await;
            if self.leaving && self.under_way.is_empty() {
                break;
            }
            // A turn that changed nothing is not repeated at once, whatever the cause.
            if !wrote {
                self.rest().await;
            }
            if !self.leaving && stop.as_mut().now_or_never().is_some() {
                (self.leaving, self.renew_at) = (true, None);
            }
        }
        self.renew_at = None;
        self.renew().await;
    }

    /// Until the next look, or until something that is under way ends.
    async fn rest(&mut self) {
        let pause = match self.store_away {
            true => STORE_RETRY,
            false => self.relay.settings.look_every,
        };
        let pause = self.relay.timer.sleep(pause);
        if self.under_way.is_empty() {
            pause.await;
        } else if let Either::Right((Some(ended), _)) = select(pause, self.under_way.next()).await {
            self.take(ended);
        }
    }

    fn now(&self) -> MonotonicInstant {
        self.relay.clock.now()
    }

    fn say(&self, observation: Observation) {
        self.relay.observer.observe(observation);
    }

    /// Renews the lease three times in its length or more often, and at once when brokers answer again or another can have a lane.
    async fn renew(&mut self) {
        let now = self.now();
        let away = self.relay.broker.reachable().is_err();
        let back = self.brokers_away && !away;
        // Another waits for a lane that came to rest.
        let rests = !away && self.lanes.values().any(|work| work.lost && !work.busy());
        if !back && !rests && self.renew_at.is_some_and(|due| now < due) {
            return;
        }
        // One look in vain is no outage: lanes are given back when the next one is in vain too (L7).
        let leaving = self.leaving || (away && self.brokers_away);
        self.brokers_away = away;
        let settings = &self.relay.settings;
        let busy = self.lanes.iter().filter(|(_, work)| work.busy());
        let lease = Lease {
            worker: self.relay.worker.clone(),
            workers: self.relay.workers,
            token: self.relay.token,
            duration: settings.lease,
            busy: busy.map(|(lane, _)| *lane).collect(),
            leaving,
        };
        match self.relay.store.lease(&lease).await {
            Ok(held) => {
                self.renew_at = Some(now.plus(SHARE_EVERY.min(settings.lease / 3)));
                self.store_answers();
                let held: BTreeMap<_, _> =
                    held.into_iter().map(|held| (held.number, held)).collect();
                self.lanes.retain(|number, work| {
                    work.lost = !held.contains_key(number);
                    !work.lost || work.busy()
                });
                for (number, lane) in held {
                    let new = || LaneWork::new(lane, settings.limits);
                    self.lanes.entry(number).or_insert_with(new);
                }
                let lanes: Vec<_> = self.lanes.values().map(|work| work.lane.clone()).collect();
                // Also when there are none: a worker without a lane is well.
                if self.said.as_ref() != Some(&lanes) {
                    self.said = Some(lanes.clone());
                    self.say(Observation::Lanes(lanes));
                }
            }
            Err(error) => {
                self.renew_at = Some(now.plus(STORE_RETRY));
                self.store_fails(&error);
            }
        }
    }

    fn plan_entry(&mut self, planned: Planned) {
        if let Some(work) = self.lanes.get_mut(&planned.entry.lane()) {
            work.writes(match &planned.entry {
                Entry::Settle { positions, .. } => positions,
                _ => &[],
            });
        }
        self.planned.push(planned);
    }

    fn trouble(
        &mut self,
        lane: i32,
        revision: Revision,
        event: OutboxEvent,
        state: State,
        failure: Failure,
    ) {
        let entry = Entry::Trouble {
            lane,
            revision,
            position: event.position,
            state,
            failure,
        };
        self.plan_entry(Planned {
            entry,
            then: Then::Tell(event.event_id),
        });
    }

    fn take(&mut self, ended: Ended) {
        match ended {
            Ended::Window {
                lane,
                window,
                published,
            } => {
                let landed = match self.lanes.get_mut(&lane) {
                    Some(work) => work.land(window, published),
                    None => Vec::new(),
                };
                for landed in landed {
                    self.settle(lane, landed);
                }
            }
            Ended::Judged {
                lane,
                revision,
                event,
                failure,
                check,
            } => match check {
                TopicCheck::AsBound => {
                    let position = event.position;
                    match self.lanes.get_mut(&lane) {
                        // The topic may have been mended after the refusal: it is asked once more.
                        Some(work) if work.suspect != Some(position) => {
                            work.suspect = Some(position);
                            work.judging = false;
                        }
                        _ => self.trouble(lane, revision, event, State::Exhausted, failure),
                    }
                }
                TopicCheck::Changed(changed) => {
                    if let Some(work) = self.lanes.get_mut(&lane) {
                        work.suspect = None;
                        work.judging = false;
                    }
                    self.fail(lane, changed);
                }
            },
        }
    }

    /// Plans the record of a window that ended, and what its lane does next.
    fn settle(&mut self, lane: i32, landed: Landed) {
        let Landed {
            flight,
            published,
            next,
        } = landed;
        let failure = match published.end {
            End::Complete | End::Short => None,
            End::Refused(failure) => Some(failure),
            End::Failed(fault) => Some(fault.failure),
        };
        let acknowledged = published.offsets.len();
        if let Some(failure) = failure.clone() {
            self.say(Observation::Unacknowledged {
                lane,
                events: flight.events.len() - acknowledged,
                failure,
            });
        }
        let times = Times {
            wait: flight.wait,
            send: published.send,
            acknowledge: published.took.saturating_sub(published.send),
            record: Duration::ZERO,
        };
        let answered = flight.since.plus(published.took);
        let positions = flight.events.iter().take(acknowledged);
        let entry = Entry::Settle {
            window: flight.window,
            lane,
            positions: positions.map(|event| event.position).collect(),
            offsets: published.offsets,
            producer: published.producer,
            failure: failure.clone(),
        };
        let then = Then::Count { times, answered };
        self.plan_entry(Planned { entry, then });
        if acknowledged > 0 {
            self.goes(lane);
        }
        let refused = flight.events.get(acknowledged).cloned();
        let refused = refused.map(|event| (flight.revision, event));
        self.next(lane, next, failure, refused);
    }

    /// Another try of the lane came to nothing, though nothing was sent.
    fn fail(&mut self, lane: i32, failure: Failure) {
        if let Some(work) = self.lanes.get_mut(&lane) {
            let next = work.fail();
            self.next(lane, next, Some(failure), None);
        }
    }

    fn next(
        &mut self,
        lane: i32,
        next: Next,
        failure: Option<Failure>,
        refused: Option<(Revision, OutboxEvent)>,
    ) {
        let now = self.now();
        let relay = self.relay;
        let Some(work) = self.lanes.get_mut(&lane) else {
            return;
        };
        match (next, failure, refused) {
            (Next::Wait(wait), Some(failure), _) => {
                let news = work.wait(Some(now.plus(wait)), &failure);
                if news {
                    let lane = work.lane.clone();
                    self.say(Observation::LaneWaits { lane, failure });
                }
            }
            (Next::Wait(wait), None, _) => work.pause(now.plus(wait)),
            (Next::GiveUp, Some(failure), Some((revision, event))) => {
                work.judging = true;
                let address = work.lane.clone();
                self.under_way.push(Box::pin(async move {
                    let check = relay.broker.check_topic(&address).await;
                    Ended::Judged {
                        lane,
                        revision,
                        event,
                        failure,
                        check,
                    }
                }));
            }
            _ => {}
        }
    }

    fn goes(&mut self, lane: i32) {
        if let Some(work) = self.lanes.get_mut(&lane)
            && work.goes()
        {
            let lane = work.lane.clone();
            self.say(Observation::LaneGoes(lane));
        }
    }

    fn store_fails(&mut self, error: &StoreError) {
        if !std::mem::replace(&mut self.store_away, true) {
            let cause = std::error::Error::source(error).map(|cause| format!(": {cause}"));
            let said = format!("{error}{}", cause.unwrap_or_default());
            self.say(Observation::StoreAway(said));
        }
    }

    fn store_answers(&mut self) {
        if std::mem::take(&mut self.store_away) {
            self.say(Observation::StoreBack);
        }
    }
}
