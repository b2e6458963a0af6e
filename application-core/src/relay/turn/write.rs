//! Writing down what was planned, and sending what stands.
//!
//! Invariant: a write is repeated unchanged until the store has answered it, so that nothing is ever
//! guessed about a commit.

use super::super::Times;
use super::{Ended, Observation, STORE_RETRY, Work};
use crate::ports::{
    End, Entry, Found, OutboxEvent, Published, Revision, Shipment, StoreError, Written,
};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::instant::MonotonicInstant;
use futures_util::FutureExt as _;
use std::sync::Arc;
use std::time::Duration;

/// An entry to write, and what is to happen once it stands.
pub(super) struct Planned {
    pub(super) entry: Entry,
    pub(super) then: Then,
}

/// What follows from an entry that stands.
pub(super) enum Then {
    Nothing,
    /// The window is sent. Its oldest event had this age when it was read.
    Send {
        events: Arc<Vec<OutboxEvent>>,
        rest: Option<(Revision, Vec<Found>)>,
        age: Duration,
        read: MonotonicInstant,
    },
    /// What was acknowledged counts. The times are whole but for this last one.
    Count {
        times: Times,
        answered: MonotonicInstant,
    },
    /// The event with this id is told to people.
    Tell(String),
}

impl From<Entry> for Planned {
    fn from(entry: Entry) -> Self {
        Self {
            entry,
            then: Then::Nothing,
        }
    }
}

impl Work<'_> {
    /// Writes down everything planned, and sends what may be sent then; `true` when anything stands.
    pub(super) async fn write(&mut self) -> bool {
        if self.planned.is_empty() {
            return false;
        }
        let planned = std::mem::take(&mut self.planned);
        let (entries, follows): (Vec<_>, Vec<_>) = planned
            .into_iter()
            .map(|planned| (planned.entry, planned.then))
            .unzip();
        self.repeated = false;
        let answers = self.write_until_answered(&entries).await;
        let mut stands = false;
        let now = self.now();
        for ((entry, then), written) in entries.into_iter().zip(follows).zip(answers) {
            let lane = entry.lane();
            if let Some(work) = self.lanes.get_mut(&lane) {
                work.written();
                if matches!(entry, Entry::Trouble { .. }) {
                    work.judging = false;
                    // Whoever lets the event go again gives it both tries again.
                    work.suspect = None;
                }
                if written == Written::Fenced {
                    work.lost = true;
                    self.renew_at = None;
                    self.say(Observation::LeaseLapsed(lane));
                }
            }
            // The first try may have opened it; then it must not stay open.
            let perhaps_open =
                self.repeated && written == Written::Fenced && matches!(entry, Entry::Open { .. });
            if written != Written::Done && !perhaps_open {
                continue;
            }
            stands = true;
            match (entry, then) {
                (
                    Entry::Open {
                        window, revision, ..
                    },
                    Then::Send {
                        events,
                        rest,
                        age,
                        read,
                    },
                ) => self.send(lane, window, revision, events, rest, age + read.until(now)),
                (
                    Entry::Settle { positions, .. },
                    Then::Count {
                        mut times,
                        answered,
                    },
                ) if !positions.is_empty() => {
                    times.record = answered.until(now);
                    self.say(Observation::Recorded {
                        lane,
                        events: positions.len(),
                        times,
                    });
                }
                (Entry::Trouble { state, failure, .. }, Then::Tell(event_id)) => {
                    if let Some(work) = self.lanes.get(&lane) {
                        let lane = work.lane.clone();
                        self.say(Observation::Trouble {
                            lane,
                            event_id,
                            state,
                            failure,
                        });
                    }
                }
                _ => {}
            }
        }
        stands
    }

    async fn write_until_answered(&mut self, entries: &[Entry]) -> Vec<Written> {
        loop {
            match self.relay.store.write(self.relay.token, entries).await {
                Ok(answers) => {
                    self.store_answers();
                    return answers;
                }
                // One entry that the store can never take must not keep the others from it.
                Err(StoreError::Refused { .. }) if entries.len() > 1 => {
                    let mut answers = Vec::with_capacity(entries.len());
                    for entry in entries {
                        let alone =
                            Box::pin(self.write_until_answered(std::slice::from_ref(entry)));
                        answers.extend(alone.await);
                    }
                    return answers;
                }
                Err(error @ StoreError::Refused { .. }) => {
                    self.store_fails(&error);
                    for lane in entries.iter().map(Entry::lane) {
                        self.fail(lane, store_refused(&error));
                    }
                    return vec![Written::Stale; entries.len()];
                }
                Err(error) => {
                    self.repeated |= matches!(error, StoreError::OutcomeUnknown { .. });
                    self.store_fails(&error);
                    self.relay.timer.sleep(STORE_RETRY).await;
                    self.renew().await;
                }
            }
        }
    }

    fn send(
        &mut self,
        lane: i32,
        window: [u8; 16],
        revision: Revision,
        events: Arc<Vec<OutboxEvent>>,
        rest: Option<(Revision, Vec<Found>)>,
        wait: Duration,
    ) {
        let now = self.now();
        let Some(work) = self.lanes.get_mut(&lane) else {
            return;
        };
        work.rest = rest;
        let follows = work.depart(window, revision, Arc::clone(&events), wait, now);
        let shipment = Shipment {
            lane: work.lane.clone(),
            window,
            follows,
            alone: work.alone(),
            events,
        };
        let published = match self.repeated {
            // That the window stands says nothing of what another owner or an operator has done since (S5).
            true => std::future::ready(Published::nothing(End::Short)).boxed(),
            false => self.relay.broker.publish(shipment),
        };
        self.under_way
            .push(Box::pin(published.map(move |published| Ended::Window {
                lane,
                window,
                published,
            })));
    }
}

/// Why a lane waits whose entry the store refuses.
fn store_refused(error: &StoreError) -> Failure {
    Failure::new(
        Certainty::NotAccepted,
        FailureClass::Unknown,
        error.to_string(),
    )
}
