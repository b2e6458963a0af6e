//! One lane's work: what is under way, and whether more may follow.
//!
//! Invariant: outcomes are taken in the order of the windows, and after one that did not end whole
//! nothing is read until all that followed it has ended too.

use crate::ports::{Ask, End, Found, OutboxEvent, Published, Revision};
use domain_core::failure::Failure;
use domain_core::instant::MonotonicInstant;
use domain_core::lane::{Ending, Lane, Limits, Next, Pace};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Windows of one lane that may be under way at once: one is sent while the next is read.
const WINDOWS: usize = 2;

/// Events that a reading looks at, however small the next window is: thousands may have to be parked.
const AT_LEAST: u32 = 100;

/// Further windows that a reading of a busy lane looks for. The way to a lane's beginning leads past all that was sent
/// and that an old snapshot keeps from being cleared away; it is gone once for all of them.
const WINDOWS_AHEAD: u32 = 16;

/// A window on its way.
pub(super) struct Flight {
    pub(super) window: [u8; 16],
    /// The lane's revision when the events were read.
    pub(super) revision: Revision,
    pub(super) events: Arc<Vec<OutboxEvent>>,
    /// When the broker's adapter got it.
    pub(super) since: MonotonicInstant,
    /// How long its first event had waited then.
    pub(super) wait: Duration,
    ended: Option<Published>,
}

/// A window that ended, and what its lane does next.
pub(super) struct Landed {
    pub(super) flight: Flight,
    pub(super) published: Published,
    pub(super) next: Next,
}

/// The work of one lane.
pub(super) struct LaneWork {
    pub(super) lane: Lane,
    pace: Pace,
    flights: VecDeque<Flight>,
    /// A window did not end whole; those that followed it come to nothing.
    broken: bool,
    /// An event is being judged: the topic is looked at before it is given up. Until that is written
    /// down nothing is read, or its successors would overtake it.
    pub(super) judging: bool,
    /// The event that was refused alone, at a topic that was then seen to be as it was bound.
    pub(super) suspect: Option<i64>,
    /// Something of the lane is about to be written down.
    writing: bool,
    /// What was acknowledged and is not written down yet; the store still says that it waits.
    acknowledged: Vec<i64>,
    /// The reading that brought the last of all positions that are under way.
    seen: Option<Revision>,
    /// What the last reading found behind the last window. It holds while every window goes whole.
    pub(super) rest: Option<(Revision, Vec<Found>)>,
    /// It is another's now, or soon will be; what is under way is still awaited.
    pub(super) lost: bool,
    waits_until: Option<MonotonicInstant>,
    /// What was last said about why the lane waits.
    said: Option<Failure>,
}

impl LaneWork {
    pub(super) fn new(lane: Lane, limits: Limits) -> Self {
        Self {
            lane,
            pace: Pace::new(limits),
            flights: VecDeque::new(),
            broken: false,
            judging: false,
            suspect: None,
            writing: false,
            acknowledged: Vec::new(),
            seen: None,
            rest: None,
            lost: false,
            waits_until: None,
            said: None,
        }
    }

    pub(super) fn busy(&self) -> bool {
        self.judging || self.writing || !self.flights.is_empty()
    }

    /// Something of the lane will be written down: these events were acknowledged.
    pub(super) fn writes(&mut self, acknowledged: &[i64]) {
        self.writing = true;
        self.acknowledged.extend(acknowledged);
    }

    /// Everything of the lane is written down, or never will be.
    pub(super) fn written(&mut self) {
        self.writing = false;
        self.acknowledged.clear();
    }

    /// What to read for this lane now, if anything; it looks ahead by no more than `room` events.
    pub(super) fn ask(&mut self, now: MonotonicInstant, room: u32) -> Option<Ask> {
        let windows = if self.pace.alone() { 1 } else { WINDOWS };
        let waits = self.waits_until.is_some_and(|until| now < until);
        if waits || self.judging || self.broken || self.flights.len() >= windows {
            return None;
        }
        let under_way: Vec<_> = self.positions().collect();
        Some(Ask {
            lane: self.lane.number,
            seen: self.seen.filter(|_| !under_way.is_empty()),
            records: self.pace.records().max(AT_LEAST),
            ahead: match under_way.is_empty() {
                true => 0,
                false => room.min(self.pace.records().saturating_mul(WINDOWS_AHEAD)),
            },
            rest: self.rest.take(),
            under_way,
        })
    }

    /// Events that the next window may have. More are read: who is blocked is parked meanwhile.
    pub(super) fn records(&self) -> usize {
        self.pace.records() as usize
    }

    fn positions(&self) -> impl Iterator<Item = i64> {
        let events = self.flights.iter().flat_map(|flight| flight.events.iter());
        let sent = events.map(|event| event.position);
        sent.chain(self.acknowledged.iter().copied())
    }

    /// Takes a window on its way; returns the one it follows.
    pub(super) fn depart(
        &mut self,
        window: [u8; 16],
        revision: Revision,
        events: Arc<Vec<OutboxEvent>>,
        wait: Duration,
        since: MonotonicInstant,
    ) -> Option<[u8; 16]> {
        let before = self.seen.filter(|_| self.positions().next().is_some());
        self.seen = before
            .into_iter()
            .chain([revision])
            .max_by_key(|seen| seen.last.0);
        let follows = self.flights.back().map(|flight| flight.window);
        self.flights.push_back(Flight {
            window,
            revision,
            events,
            wait,
            since,
            ended: None,
        });
        follows
    }

    pub(super) fn alone(&self) -> bool {
        self.pace.alone()
    }

    /// Takes the end of a window; returns every window that can be settled now, in order.
    pub(super) fn land(&mut self, window: [u8; 16], published: Published) -> Vec<Landed> {
        if let Some(flight) = self
            .flights
            .iter_mut()
            .find(|flight| flight.window == window)
        {
            flight.ended = Some(published);
        }
        let mut landed = Vec::new();
        while let Some(published) = self
            .flights
            .front_mut()
            .and_then(|first| first.ended.take())
        {
            let Some(flight) = self.flights.pop_front() else {
                break;
            };
            let next = if self.broken {
                Next::Go
            } else {
                self.pace.ended(
                    count(flight.events.len()),
                    count(published.offsets.len()),
                    ending(&published.end),
                )
            };
            self.broken |= published.end != End::Complete;
            landed.push(Landed {
                flight,
                published,
                next,
            });
        }
        if self.broken {
            self.rest = None;
        }
        self.broken &= !self.flights.is_empty();
        landed
    }

    /// Another try failed while nothing was under way.
    pub(super) fn fail(&mut self) -> Next {
        self.pace.wait()
    }

    /// Waits until then; `true` when the cause is news.
    pub(super) fn wait(&mut self, until: Option<MonotonicInstant>, failure: &Failure) -> bool {
        self.waits_until = until;
        let news = self.said.as_ref().map(|said| said.class) != Some(failure.class);
        if news {
            self.said = Some(failure.clone());
        }
        news
    }

    /// Waits until then for a cause that nobody needs to know.
    pub(super) fn pause(&mut self, until: MonotonicInstant) {
        self.waits_until = Some(until);
    }

    /// Something was acknowledged; `true` when the lane had been said to wait.
    pub(super) fn goes(&mut self) -> bool {
        self.waits_until = None;
        self.said.take().is_some()
    }
}

fn count(events: usize) -> u32 {
    u32::try_from(events).unwrap_or(u32::MAX)
}

fn ending(end: &End) -> Ending {
    match end {
        End::Complete => Ending::Complete,
        End::Short => Ending::Short,
        End::Refused(_) => Ending::Refused,
        End::Failed(fault) => Ending::Failed {
            alone: fault.lane_only,
        },
    }
}
