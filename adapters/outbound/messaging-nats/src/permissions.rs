//! Recognizes denied publishes.
//! The server reports one as an error of the connection, and the request times out.

use async_nats::{Client, HeaderMap, ServerError};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// An error that recurs after a gap of this length is logged again.
const QUIET: Duration = Duration::from_secs(60);
/// The server rejects a publish with this reserved reply subject, but only after it has checked the
/// permission.
const RESERVED_REPLY: &str = "_R_.countersign-preflight";

/// The server's recent errors, each with the time of its latest occurrence.
#[derive(Clone, Default)]
pub(crate) struct ServerErrors(watch::Sender<HashMap<String, Instant>>);

impl ServerErrors {
    /// Logs an error unless it is a repetition.
    pub(crate) fn record(&self, error: &ServerError) {
        let error = error.to_string();
        self.0.send_modify(|recent| {
            recent.retain(|_, at| at.elapsed() < QUIET);
            // An executor can do without STREAM.INFO, and a relay reports that denial itself.
            let is_probe = error.contains(RESERVED_REPLY) || error.contains(".STREAM.INFO.");
            if !recent.contains_key(&error) && !is_probe {
                tracing::warn!(%error, "the NATS server reported an error");
            }
            recent.insert(error, Instant::now());
        });
    }

    pub(crate) fn denied_publish(&self, subject: &str, since: Instant) -> bool {
        mentions(&self.0.borrow(), &denial(subject), since)
    }

    /// Completes once the server has denied a publish to the subject within the last minute.
    pub(crate) async fn recent_denial(&self, subject: &str) {
        let denial = denial(subject);
        let mut errors = self.0.subscribe();
        let denied = errors.wait_for(|recent| {
            recent.iter().any(|(error, at)| at.elapsed() < QUIET && error.contains(&denial))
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

        let mut errors = self.0.subscribe();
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

fn denial(subject: &str) -> String {
    format!("Permissions Violation for Publish to {subject:?}")
}

fn mentions(recent: &HashMap<String, Instant>, text: &str, since: Instant) -> bool {
    recent.iter().any(|(error, at)| *at >= since && error.contains(text))
}
