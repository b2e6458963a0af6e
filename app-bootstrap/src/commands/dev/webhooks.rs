//! Delivers the journal's events to a webhook subscription, with the scheduler and the inbox that
//! `serve` uses.
//!
//! Invariant: no offset is stored.
//! Every start reads the whole journal, and the inbox discards what was delivered.

use crate::brokers::journal::{DevJournal, EnvelopeReader};
use crate::config::{Profile, Subscription};
use crate::runtime::process::{ProcessClock, ProcessTimer};
use crate::runtime::webhook::callback;
use application_core::clock::Timer as _;
use application_core::inbox::consume::{Consume, Feed, Keyed, Observation, Observer};
use application_core::inbox::ports::{
    Consumer, Endpoint, FailedAttempt, Headers, Received, Record,
};
use domain_core::inbox::Tries;
use inbound_cli::print_stderr;
use outbound_callback_http::Callback;
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the delivery loop, which ends after `stop` or when the database rejects the inbox.
pub(super) fn start<Stop: Future<Output = ()> + Send + 'static>(
    profile: &Profile,
    subscription: &Subscription,
    store: &PostgresStore,
    journal: &DevJournal,
    stop: Stop,
) -> anyhow::Result<impl Future<Output = anyhow::Result<()>> + use<Stop>> {
    let name = subscription.consumer.to_string();
    let consumer = Consumer { id: subscription.consumer.clone(), effect_generation: 0 };
    let printer = Arc::new(Printer {
        name,
        callback: callback(profile, subscription)?,
        stall: Mutex::default(),
    });
    let inbox =
        Arc::new(store.forwarding_inbox(consumer, printer.clone(), PostgresInbox::MOST_STORED));

    let mut contracts = contracts::Subscription::new(usize::MAX);
    for contract in &subscription.contracts {
        contracts.add_unchecked(contract);
    }

    let consume = Consume {
        inbox: inbox.clone(),
        reader: Arc::new(move |record| contracts.read(record)),
        dead_letters: None,
        tries: Tries::DEFAULT,
        timer: Arc::new(ProcessTimer),
        observer: printer,
    };

    let clock = Arc::new(ProcessClock::start());
    let policy = profile.webhook(subscription).policy;
    let keyed = Keyed::new(Arc::new(consume), inbox, clock, policy, std::process::id().into());
    let feed = JournalFeed {
        reader: Mutex::new(journal.reader()?),
        destination: subscription.destination.clone(),
        topic: subscription.topic.as_str().into(),
    };
    Ok(async move { Ok(keyed.run(&feed.topic, 0, &feed, stop).await?) })
}

/// One destination's events, as partition 0 of its topic.
struct JournalFeed {
    reader: Mutex<EnvelopeReader>,
    destination: String,
    topic: Arc<str>,
}

impl JournalFeed {
    fn next_record(&self) -> anyhow::Result<Option<Record>> {
        let mut reader = self.reader.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((offset, published)) = reader.next_envelope()? {
            let mut headers = Headers { traceparent: published.traceparent, ..Headers::default() };
            // An envelope that cannot be decoded is passed on, so that the subscription holds it.
            if let Ok(event) = contracts::decode(&published.envelope) {
                if event.destination.as_str() != self.destination {
                    continue;
                }
                headers.id = Some(event.event_id.to_string());
                headers.contract_id = Some(event.contract_id.to_string());
                headers.payload_version = Some(event.payload_version.value().to_string());
            }

            return Ok(Some(Record {
                topic: Arc::clone(&self.topic),
                partition: 0,
                offset,
                key: Some(published.partition_key.to_hex().into_bytes()),
                value: published.envelope,
                headers,
                timestamp: Some(published.occurrence.occurred_at.epoch_millis()),
            }));
        }
        Ok(None)
    }
}

#[async_trait::async_trait]
impl Feed for JournalFeed {
    async fn fetch(&self, _limit: usize) -> Vec<Record> {
        let mut reported = false;
        loop {
            match self.next_record() {
                Ok(Some(record)) => return vec![record],
                Err(error) if !std::mem::replace(&mut reported, true) => {
                    print_stderr(format_args!("cannot read the journal; retrying: {error:#}"));
                }
                _ => {}
            }
            ProcessTimer.sleep(POLL_INTERVAL).await;
        }
    }

    fn finished(&self, _offset: i64) {}
}

/// Reports a subscription's deliveries and failures on standard error.
struct Printer {
    name: String,
    callback: Callback,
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
        self.print(&message);
    }
}

#[async_trait::async_trait]
impl Endpoint for Printer {
    async fn send(&self, event: &Received) -> Result<(), FailedAttempt> {
        self.callback.send(event).await?;
        self.stall.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.print(&format!(
            "delivered {} v{}, event {}",
            event.contract_id,
            event.payload_version.value(),
            event.event_id
        ));
        Ok(())
    }
}

impl Printer {
    fn print(&self, message: &str) {
        print_stderr(format_args!("subscription {}: {}", self.name, super::printable(message)));
    }
}
