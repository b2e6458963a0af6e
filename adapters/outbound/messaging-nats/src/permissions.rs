//! Recognizes denied publishes.
//! The server reports one as an error of the connection, and the request times out. So this module
//! keeps the connection's recent errors, and searches their text for the subject.

use async_nats::{Client, HeaderMap, ServerError, SubscribeError};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long an error is remembered. One that recurs after a longer gap is logged again.
const ERROR_MEMORY: Duration = Duration::from_secs(60);
/// The server rejects a publish with this reserved reply subject, but only after it has checked the
/// permission.
const RESERVED_REPLY: &str = "_R_.countersign-preflight";

/// The end of a subject to which no server accepts a subscription, because `>` must be last.
const MALFORMED_SUBJECT_END: &str = ">.countersign-barrier";
/// The server's answer to that subscription, unless it is denied.
const INVALID_SUBJECT: &str = "Invalid Subject";

/// The server's recent errors, each with the time of its latest occurrence.
#[derive(Clone, Default)]
pub(crate) struct ServerErrors {
    recent: watch::Sender<HashMap<String, Instant>>,
    /// When the latest completed call of [`Self::barrier`] provoked its error.
    barrier: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl ServerErrors {
    /// Logs an error unless it is a repetition.
    pub(crate) fn record(&self, error: &ServerError) {
        let error = error.to_string();
        self.recent.send_modify(|recent| {
            recent.retain(|_, at| at.elapsed() < ERROR_MEMORY);
            // This module provokes the first three errors on purpose. A caller that is denied
            // STREAM.INFO either does without it or reports the denial itself.
            let is_expected =
                [RESERVED_REPLY, MALFORMED_SUBJECT_END, INVALID_SUBJECT, ".STREAM.INFO."]
                    .iter()
                    .any(|text| error.contains(text));
            if !recent.contains_key(&error) && !is_expected {
                tracing::warn!(%error, "the NATS server reported an error");
            }
            recent.insert(error, Instant::now());
        });
    }

    /// Whether the server has denied a publish to the subject since this time.
    pub(crate) fn denied_publish(&self, subject: &str, since: Instant) -> bool {
        mentions(&self.recent.borrow(), &denial(subject), since)
    }

    /// Completes once the server has denied a publish to the subject since this time.
    pub(crate) async fn denial_since(&self, subject: &str, since: Instant) {
        let denial = denial(subject);
        drop(self.recent.subscribe().wait_for(|recent| mentions(recent, &denial, since)).await);
    }

    /// Completes once every error about the messages that were queued before the call is recorded.
    ///
    /// The client's `flush` does not wait for the server, and its errors arrive through a queue of
    /// their own. So this provokes a harmless error, which comes through that queue after them.
    pub(crate) async fn barrier(&self, client: &Client) -> Result<(), SubscribeError> {
        let called = Instant::now();
        let mut last = self.barrier.lock().await;
        // A barrier that started while this call waited for the lock covers its messages too.
        if last.is_some_and(|started| started > called) {
            return Ok(());
        }

        let started = Instant::now();
        let mut errors = self.recent.subscribe();
        let _rejected = client.subscribe(format!("_INBOX.{MALFORMED_SUBJECT_END}")).await?;
        let answered = errors.wait_for(|recent| {
            mentions(recent, INVALID_SUBJECT, started)
                || mentions(recent, MALFORMED_SUBJECT_END, started)
        });
        drop(answered.await);

        *last = Some(started);
        Ok(())
    }

    /// Completes once the server has denied a publish to the subject within the last minute.
    pub(crate) async fn recent_denial(&self, subject: &str) {
        let denial = denial(subject);
        let mut errors = self.recent.subscribe();
        let denied = errors.wait_for(|recent| {
            recent.iter().any(|(error, at)| at.elapsed() < ERROR_MEMORY && error.contains(&denial))
        });
        drop(denied.await);
    }

    /// Whether the server denies publishing to a subject.
    /// No subscriber or stream receives the probe.
    pub(crate) async fn probe_denial(
        &self,
        client: &Client,
        subject: &str,
        limit: Duration,
    ) -> bool {
        let started = Instant::now();
        let denial = denial(subject);

        // No stream has a dot in its name, so none would store the message if a server let it
        // through.
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Expected-Stream", RESERVED_REPLY);

        let mut errors = self.recent.subscribe();
        let probe = async {
            let sent = client.publish_with_reply_and_headers(
                subject.to_owned(),
                RESERVED_REPLY,
                headers,
                "".into(),
            );
            sent.await.ok()?;

            let answered = errors.wait_for(|recent| {
                mentions(recent, &denial, started) || mentions(recent, RESERVED_REPLY, started)
            });
            answered.await.ok().map(drop)
        };
        timeout(limit, probe).await.is_ok() && self.denied_publish(subject, started)
    }
}

/// The text with which the server denies a publish to the subject.
fn denial(subject: &str) -> String {
    format!("Permissions Violation for Publish to {subject:?}")
}

/// Whether an error that contains `text` has occurred since this time.
fn mentions(recent: &HashMap<String, Instant>, text: &str, since: Instant) -> bool {
    recent.iter().any(|(error, at)| *at >= since && error.contains(text))
}
