//! Core NATS publishes and requests.
//!
//! Invariant: a message counts as refused only if the server said so or it was never sent. Every
//! other outcome without an acknowledgement is unknown.

use crate::Connection;
use async_nats::{Message, Request, RequestErrorKind};
use domain_core::diagnosis::Diagnosis;
use std::time::Duration;
use std::time::Instant;
use tokio::time::timeout;

/// How long the server has to acknowledge a message or answer an API request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// JetStream's error code while an earlier message with the same id is being replicated.
pub(crate) const DUPLICATE_IN_PROGRESS: u32 = 10158;

/// Why a message was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The message was not delivered or stored.
    #[error("{0}")]
    Refused(String),
    /// The message was not sent, because no server is connected.
    #[error("not connected to NATS{}", .0.as_ref().map(|why| format!(": {why}")).unwrap_or_default())]
    Disconnected(Option<Diagnosis>),
    /// The message may have been delivered or stored.
    #[error("{0}")]
    Unknown(String),
}

impl Connection {
    /// Publishes with Core NATS, and waits until the server has accepted or denied the message.
    pub(crate) async fn send(&self, subject: &str, payload: Vec<u8>) -> Result<(), Failure> {
        self.require_connected().await?;
        let started = Instant::now();
        let sent = async {
            let queued = self.client.publish(subject.to_owned(), payload.into()).await;
            queued.map_err(|error| Failure::Refused(error.to_string()))?;
            self.errors
                .barrier(&self.client)
                .await
                .map_err(|error| Failure::Unknown(error.to_string()))
        };
        let sent = timeout(TIMEOUT, sent).await;

        if self.errors.denied_publish(subject, started) {
            return Err(Failure::Refused(denied(subject)));
        }
        sent.map_err(|_| timed_out())?
    }

    /// Sends a request and returns the first response's payload.
    /// `absent` is the reason if nothing subscribes.
    pub(crate) async fn exchange(
        &self,
        subject: &str,
        request: Request,
        limit: Duration,
        absent: &str,
    ) -> Result<Vec<u8>, Failure> {
        Ok(self.first_response(subject, request, limit, absent).await?.payload.into())
    }

    /// Like [`Self::exchange`], with the response's headers.
    pub(crate) async fn first_response(
        &self,
        subject: &str,
        request: Request,
        limit: Duration,
        absent: &str,
    ) -> Result<Message, Failure> {
        self.require_connected().await?;
        // The client's own timeout does not cover the wait for room in its queue.
        let response = self.client.send_request(subject.to_owned(), request.timeout(None));

        match timeout(limit, response).await.map_err(|_| timed_out())? {
            Ok(response) => Ok(response),
            Err(error) => Err(match error.kind() {
                RequestErrorKind::NoResponders => Failure::Refused(absent.to_owned()),
                RequestErrorKind::InvalidSubject | RequestErrorKind::MaxPayloadExceeded => {
                    Failure::Refused(error.to_string())
                }
                RequestErrorKind::TimedOut | RequestErrorKind::Other => {
                    Failure::Unknown(error.to_string())
                }
            }),
        }
    }
}

pub(crate) fn timed_out() -> Failure {
    Failure::Unknown(
        "no response in time; check the connection and the user's permissions".to_owned(),
    )
}

pub(crate) fn denied(subject: &str) -> String {
    format!("the NATS user may not publish to {subject}; grant that permission")
}
