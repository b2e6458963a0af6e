//! Runs the subscriptions as `serve` does, and prints what they do.
//!
//! Invariant: a subscription starts only when all its contracts (event types) exist. With a
//! misspelled name, it would skip the real contract's events permanently.

use crate::brokers::log::LogConsumers;
use crate::config::{Profile, Subscription};
use crate::runtime::subscriptions::{AwaitsContracts, Consumers, Opened};
use crate::runtime::webhook::{Receiver, receiver, unpublished};
use application_core::inbox::consume::{Observation, Observer};
use application_core::inbox::ports::{
    AttemptInfo, FailedAttempt, Received, Response, Webhook, WorkerRequest, Workers,
};
use application_core::inbox::replay::Stop;
use inbound_cli::print_stderr;
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

pub(super) struct DevConsumers {
    logs: LogConsumers,
    store: Arc<PostgresStore>,
    /// The contracts that each subscription waits for, as last printed.
    awaited: Mutex<BTreeMap<String, Vec<String>>>,
}

impl DevConsumers {
    pub(super) fn new(logs: LogConsumers, store: Arc<PostgresStore>) -> Self {
        Self { logs, store, awaited: Mutex::default() }
    }

    /// Stores the contracts that a subscription waits for, and returns whether they have changed.
    fn note_awaited(&self, name: &str, contracts: &[String]) -> bool {
        let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
        awaited.insert(name.to_owned(), contracts.to_vec()).unwrap_or_default() != contracts
    }
}

/// Fails if a subscription's secrets are unusable, and names those that `dev` cannot run.
pub(super) fn check(profile: &Profile) -> anyhow::Result<()> {
    for subscription in &profile.subscriptions {
        if subscription.is_external {
            print_stderr(format_args!(
                "subscription {} reads a Kafka topic, so only `countersign serve` runs it",
                subscription.consumer
            ));
        } else {
            receiver(subscription)?;
        }
    }
    Ok(())
}

#[async_trait::async_trait]
impl Consumers for DevConsumers {
    fn serves(&self, subscription: &Subscription) -> bool {
        !subscription.is_external
    }

    async fn open(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        observer: Arc<dyn Observer>,
        stop: Stop<'static>,
    ) -> anyhow::Result<Opened> {
        let name = subscription.consumer.as_str();
        let unknown = unpublished(subscription, &self.store.contracts().await?);
        let has_changed = self.note_awaited(name, &unknown);

        if !unknown.is_empty() {
            let reason = format!(
                "destination {} has no contract named {}. Add it, and the subscription starts by \
                 itself, or correct subscriptions.{name}.contracts and restart `countersign dev`",
                subscription.destination,
                unknown.join(" or ")
            );
            if has_changed {
                print(name, &reason);
            }
            return Err(AwaitsContracts(reason).into());
        }
        if has_changed {
            print(name, "starting, because all its contracts exist now");
        }

        let printer = Arc::new(Printer { name: name.to_owned(), stall: Mutex::default() });
        // A pair of observers passes each observation to both.
        let observer = Arc::new((printer.clone(), observer));
        let receiver = match receiver(subscription)? {
            Receiver::Webhook(inner) => Receiver::Webhook(Arc::new(Printed { inner, printer })),
            Receiver::Workers(inner) => Receiver::Workers(Arc::new(Printed { inner, printer })),
        };
        Ok(self.logs.consumer(profile, subscription, receiver, observer, stop))
    }
}

/// Reports a subscription's deliveries and failures on standard error.
struct Printer {
    name: String,
    /// The last reason for a stall, which the scheduler repeats on every poll.
    stall: Mutex<String>,
}

impl Observer for Printer {
    fn observe(&self, observation: Observation<'_>) {
        let mut stall = self.stall.lock().unwrap_or_else(PoisonError::into_inner);
        let message = match observation {
            Observation::Waits(_, reason) if *stall != reason => {
                reason.clone_into(&mut stall);
                format!("stalled: {reason}")
            }
            Observation::Retried(_, failure) => format!("retrying: {failure}"),
            Observation::Held(_, failure) => {
                format!("held a record; retry or skip it in the console: {failure}")
            }
            _ => return,
        };
        print(&self.name, &message);
    }

    /// Unlike `serve`, it prints a message that may quote the payload, as it does the events.
    fn attempt_failed(&self, response: Option<&Response>) {
        if let Some(response) = response.filter(|response| !response.excerpt.is_empty()) {
            print(&self.name, &format!("the handler failed: {}", response.excerpt));
        }
    }
}

impl Printer {
    fn delivered(&self, event: &Received) {
        self.stall.lock().unwrap_or_else(PoisonError::into_inner).clear();
        let Received { contract_id, payload_version, event_id, .. } = event;
        print(&self.name, &format!("delivered {contract_id} v{payload_version}, event {event_id}"));
    }
}

/// A receiver whose deliveries are printed.
struct Printed<R: ?Sized> {
    inner: Arc<R>,
    printer: Arc<Printer>,
}

#[async_trait::async_trait]
impl Webhook for Printed<dyn Webhook> {
    async fn send(&self, event: &Received, info: AttemptInfo) -> Result<(), FailedAttempt> {
        self.inner.send(event, info).await?;
        self.printer.delivered(event);
        Ok(())
    }
}

impl Workers for Printed<dyn Workers> {
    fn contracts(&self) -> &[String] {
        self.inner.contracts()
    }

    fn request(&self, event: &Received, info: AttemptInfo) -> WorkerRequest {
        self.inner.request(event, info)
    }

    fn applied(&self, event: &Received) {
        self.printer.delivered(event);
    }
}

fn print(subscription: &str, message: &str) {
    print_stderr(format_args!("subscription {subscription}: {}", super::printable(message)));
}
