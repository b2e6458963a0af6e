//! Simulated worker processes, and the table of requests through which they get their events. It
//! models `R__05_inbox_workers.sql`, for workers that renew their claims.

use super::{DATABASE_LATENCY, Simulation};
use application_core::clock::Timer as _;
use application_core::inbox::ports::{
    AttemptInfo, EndedRequest, Inbox as _, Offer, OpenRequest, Received, RequestEnd, RequestStore,
    WorkerRequest, Workers,
};
use application_core::store::StoreError;
use domain_core::inbox::Answer;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(100);
const OFFER_LIFETIME: Duration = Duration::from_secs(2);
const CLAIM_LIFETIME: Duration = Duration::from_secs(15);
/// A worker counts as running for this long after its last poll.
const WORKER_LIFETIME: Duration = Duration::from_secs(25);
const SLOTS: usize = 8;

#[derive(Clone)]
pub(crate) struct WorkerPlan {
    /// When it runs. It is killed at the end.
    pub(crate) lifetime: Range<Duration>,
    /// Whether it has a handler for a key's events.
    pub(crate) handles: fn(usize) -> bool,
    /// The key whose events crash it.
    pub(crate) poison: Option<usize>,
    /// How long it takes to restart after a crash.
    pub(crate) restart: Duration,
}

#[derive(Default)]
pub(super) struct Requests {
    /// By token.
    open: BTreeMap<u64, Request>,
    tokens: u64,
    /// When each worker last polled.
    seen_at: BTreeMap<usize, Duration>,
}

struct Request {
    event: Arc<Received>,
    /// The end of the offer, or after the claim the handler's deadline.
    expires_at: Duration,
    /// When its claim lapses, if it has one.
    alive_until: Option<Duration>,
}

fn index_of(event: &Received) -> usize {
    event.record.offset as usize
}

impl Simulation {
    fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().expect("no task panicked")
    }

    pub(super) fn timeout(&self) -> Duration {
        self.plan.policy.attempt_timeout.expect("workers need a timeout")
    }

    fn has_worker(&self, requests: &Requests, event: &Received) -> bool {
        requests.seen_at.iter().any(|(worker, at)| {
            (self.plan.workers[*worker].handles)(self.key_of(index_of(event)))
                && self.now() < *at + WORKER_LIFETIME
        })
    }

    /// Runs a worker, whose handlers take the plan's latency.
    pub(super) async fn work(&self, worker: usize) {
        let plan = &self.plan.workers[worker];
        self.env.sleep(plan.lifetime.start).await;

        // The token and the event of each handler, and when it ends.
        let mut running = Vec::<(u64, Arc<Received>, Duration)>::new();
        while self.now() < plan.lifetime.end {
            self.claim(worker, &mut running);
            self.env.sleep(POLL).await;

            if running.iter().any(|(_, event, _)| Some(self.key_of(index_of(event))) == plan.poison)
            {
                running.clear();
                self.env.sleep(plan.restart).await;
            }
            let ended = running.extract_if(.., |(.., ends_at)| *ends_at <= self.now());
            for (token, event, _) in Vec::from_iter(ended) {
                self.commit(token, &event).await;
            }
        }
    }

    /// Renews a worker's claims, and fills its free slots.
    fn claim(&self, worker: usize, running: &mut Vec<(u64, Arc<Received>, Duration)>) {
        let (now, mut requests) = (self.now(), self.requests());
        requests.seen_at.insert(worker, now);

        for (token, request) in &mut requests.open {
            let index = index_of(&request.event);
            let is_offered = request.alive_until.is_none() && now < request.expires_at;
            if is_offered
                && running.len() < SLOTS
                && (self.plan.workers[worker].handles)(self.key_of(index))
            {
                running.push((*token, request.event.clone(), now + self.plan.latency));
                request.expires_at = now + self.timeout();
                self.note_request(&mut self.history(), index);
            }
            if running.iter().any(|(own, ..)| own == token) {
                request.alive_until = Some(now + CLAIM_LIFETIME);
            }
        }
    }

    /// Applies an event, unless its request was withdrawn or the database is unavailable.
    async fn commit(&self, token: u64, event: &Arc<Received>) {
        let is_open = self.requests().open.contains_key(&token);
        if is_open && self.inbox.attempt(event, AttemptInfo::first(event)).await.is_ok() {
            self.requests().open.remove(&token);
            self.history().accepted.entry(index_of(event)).or_insert(self.now());
        }
    }

    async fn offer_one(&self, event: &Arc<Received>) -> Offer {
        if !self.inbox.would_apply(event) {
            let answer = self
                .inbox
                .attempt(event, AttemptInfo::first(event))
                .await
                .map_err(|failed| failed.error);
            if matches!(answer, Ok(Answer::Stored)) {
                self.history().stored.insert(index_of(event));
            }
            return Offer::Ended(answer);
        }

        let mut requests = self.requests();
        let adopted = requests.open.iter().find(|(_, open)| open.event.event_id == event.event_id);
        let token = match adopted {
            Some((token, _)) => *token,
            None if !self.has_worker(&requests, event) => return Offer::NoWorker,
            None => {
                requests.tokens += 1;
                let (token, expires_at) = (requests.tokens, self.now() + OFFER_LIFETIME);
                requests
                    .open
                    .insert(token, Request { event: event.clone(), expires_at, alive_until: None });
                token
            }
        };
        Offer::Open(OpenRequest { token: token.to_string(), is_stored: false })
    }

    fn collect_one(&self, token: u64) -> Option<RequestEnd> {
        let (now, mut requests) = (self.now(), self.requests());
        let Some(request) = requests.open.get(&token) else {
            return Some(RequestEnd::Gone);
        };

        let end = match request.alive_until {
            Some(_) if request.expires_at < now => RequestEnd::TimedOut,
            Some(alive_until) if alive_until < now => RequestEnd::Lapsed,
            Some(_) => return None,
            None if !self.has_worker(&requests, &request.event) => RequestEnd::NoWorker,
            None => {
                requests.open.get_mut(&token)?.expires_at = now + OFFER_LIFETIME;
                return None;
            }
        };
        requests.open.remove(&token);
        Some(end)
    }
}

fn token_of(request: &OpenRequest) -> u64 {
    request.token.parse().expect("a number")
}

#[async_trait::async_trait]
impl RequestStore for Simulation {
    async fn offer(
        &self,
        requests: &[(Arc<Received>, WorkerRequest)],
    ) -> Result<Vec<Offer>, StoreError> {
        self.env.random_delay(DATABASE_LATENCY).await;
        self.history().offers += requests.len();

        let mut offers = Vec::new();
        for (event, _) in requests {
            offers.push(self.offer_one(event).await);
        }
        Ok(offers)
    }

    async fn collect(
        &self,
        requests: &[(Arc<Received>, OpenRequest)],
    ) -> Result<Vec<Option<EndedRequest>>, StoreError> {
        self.history().polls += 1;
        let ends = requests.iter().map(|(_, request)| self.collect_one(token_of(request)));
        let ends = ends.map(|end| Some(EndedRequest { end: end?, handler_time: None })).collect();
        // A process that is killed here loses the results.
        self.env.random_delay(DATABASE_LATENCY).await;
        Ok(ends)
    }

    async fn is_claimed(&self, request: &OpenRequest) -> Result<bool, StoreError> {
        let requests = self.requests();
        Ok(requests.open.get(&token_of(request)).is_some_and(|open| open.alive_until.is_some()))
    }
}

/// The simulated workers read the event itself.
pub(super) struct EmptyRequests;

impl Workers for EmptyRequests {
    fn contracts(&self) -> &[String] {
        &[]
    }

    fn request(&self, _: &Received, _: AttemptInfo) -> WorkerRequest {
        WorkerRequest { headers: String::new(), body: Vec::new() }
    }

    fn applied(&self, _: &Received) {}
}
