//! Implements [`Subscription`] for Core NATS subscriptions and JetStream pull consumers. The
//! executor, which runs NATS operations, receives the workers' results through it in batches.

use crate::Connection;
use crate::publish::TIMEOUT;
use application_core::Cause;
use async_nats::{Message, StatusCode, Subject, Subscriber};
use async_trait::async_trait;
use futures_util::{FutureExt as _, StreamExt as _};
use nats_core::definition::Consumer;
use nats_core::ports::{Disposition, Incoming, Subscription};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

/// How long the server holds a pull request. An executor that stops waits for its last one.
const PULL_EXPIRY: Duration = Duration::from_millis(250);
/// How long the server has to answer a pull request.
const PULL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a batch waits for its next message, if the server does not end it.
const LINGER: Duration = Duration::from_millis(20);
const CLOSED: &str = "the NATS connection is closed";

pub(crate) struct CoreSubscription(Subscriber);

pub(crate) struct PullSubscription {
    connection: Connection,
    /// The subject for pull requests.
    pull_subject: String,
    /// The prefix of the reply subjects. Each pull request appends its number, from `pulls`.
    inbox: String,
    /// Outlives each pull request, so that late messages go into the next batch instead of waiting
    /// for `ack_wait`.
    messages: Subscriber,
    pulls: u64,
    /// The acknowledgement subjects of the last batch.
    ack_subjects: Vec<Subject>,
}

impl CoreSubscription {
    pub(crate) async fn open(connection: &Connection, filter: &str) -> Result<Self, Cause> {
        Ok(Self(timeout(TIMEOUT, connection.client.subscribe(filter.to_owned())).await??))
    }
}

#[async_trait]
impl Subscription for CoreSubscription {
    async fn next(&mut self, limit: usize) -> Result<Vec<Incoming>, Cause> {
        let first = self.0.next().await.ok_or(CLOSED)?;
        let ready = std::iter::from_fn(|| self.0.next().now_or_never().flatten());
        let batch = std::iter::once(first).chain(ready).take(limit);
        Ok(batch.map(|message| incoming(&message, None)).collect())
    }

    /// Core NATS has no acknowledgements.
    async fn settle(&mut self, _: &[Disposition]) -> Result<(), Cause> {
        Ok(())
    }
}

impl PullSubscription {
    pub(crate) async fn open(connection: &Connection, consumer: &Consumer) -> Result<Self, Cause> {
        let inbox = connection.client.new_inbox();
        Ok(Self {
            connection: connection.clone(),
            pull_subject: format!(
                "{}.CONSUMER.MSG.NEXT.{}.{}",
                connection.api, consumer.stream, consumer.name
            ),
            messages: CoreSubscription::open(connection, &format!("{inbox}.*")).await?.0,
            inbox,
            pulls: 0,
            ack_subjects: Vec::new(),
        })
    }
}

#[async_trait]
impl Subscription for PullSubscription {
    async fn next(&mut self, limit: usize) -> Result<Vec<Incoming>, Cause> {
        self.connection.require_connected().await?;
        self.ack_subjects.clear();
        self.pulls += 1;
        let reply = format!("{}.{}", self.inbox, self.pulls);

        // With both options, the server waits for one message and ends the request when it has no
        // more.
        let pull =
            json!({"batch": limit, "no_wait": true, "expires": PULL_EXPIRY.as_nanos()}).to_string();
        let sent = self.connection.client.publish_with_reply(
            self.pull_subject.clone(),
            reply.clone(),
            pull.into(),
        );
        timeout(TIMEOUT, sent).await??;

        let mut batch = Vec::new();
        while batch.len() < limit {
            let max_wait = if batch.is_empty() { PULL_TIMEOUT } else { LINGER };
            let message = match timeout(max_wait, self.messages.next()).await {
                Ok(message) => message.ok_or(CLOSED)?,
                Err(_) if batch.is_empty() => {
                    return Err(format!("{}: no response in time", self.pull_subject).into());
                }
                Err(_) => break,
            };

            match message.status {
                None => {
                    if let Some(ack_subject) = &message.reply
                        && let Some(stored_ms) = stored_ms(ack_subject)
                    {
                        batch.push(incoming(&message, Some(stored_ms)));
                        self.ack_subjects.push(ack_subject.clone());
                    }
                }
                // A status for an earlier pull request.
                Some(_) if message.subject.as_str() != reply => {}
                // The server has no more messages for now.
                Some(StatusCode::TIMEOUT | StatusCode::NOT_FOUND) => break,
                // An error must not discard the messages that have arrived.
                Some(_) if !batch.is_empty() => break,
                Some(status) => {
                    let reason =
                        message.description.as_deref().unwrap_or("the consumer is unavailable");
                    return Err(format!("{}: {reason} ({status})", self.pull_subject).into());
                }
            }
        }
        Ok(batch)
    }

    async fn settle(&mut self, dispositions: &[Disposition]) -> Result<(), Cause> {
        let client = &self.connection.client;
        let ack_subjects = std::mem::take(&mut self.ack_subjects);
        let settled = async {
            for (ack_subject, disposition) in ack_subjects.into_iter().zip(dispositions) {
                let acknowledgement = match disposition {
                    Disposition::Acknowledge => "+ACK".to_owned(),
                    Disposition::Redeliver(delay) => {
                        format!("-NAK {}", json!({"delay": delay.as_nanos()}))
                    }
                };
                client.publish(ack_subject, acknowledgement.into()).await?;
            }
            Ok(client.flush().await?)
        };
        timeout(TIMEOUT, settled).await?
    }
}

fn incoming(message: &Message, stored_ms: Option<u64>) -> Incoming {
    Incoming { subject: message.subject.to_string(), payload: message.payload.to_vec(), stored_ms }
}

/// Reads when the stream stored a message, in Unix milliseconds, from its acknowledgement subject:
/// `$JS.ACK.[DOMAIN.ACCOUNT.]STREAM.CONSUMER.DELIVERIES.SEQUENCE.SEQUENCE.NANOSECONDS.PENDING`.
fn stored_ms(ack_subject: &str) -> Option<u64> {
    let tokens: Vec<&str> = ack_subject.strip_prefix("$JS.ACK.")?.split('.').collect();
    let nanoseconds = match tokens[..] {
        [_stream, _consumer, _, _, _, nanoseconds, _pending] => nanoseconds,
        [_domain, _account, _stream, _consumer, _, _, _, nanoseconds, ..] => nanoseconds,
        _ => return None,
    };
    Some(nanoseconds.parse::<u64>().ok()? / 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::stored_ms;

    #[test]
    fn reads_the_time_from_both_acknowledgement_formats() {
        assert_eq!(stored_ms("$JS.ACK.CREW.planner.1.2.3.4000000.5"), Some(4));
        assert_eq!(stored_ms("$JS.ACK.hub.HASH.CREW.planner.1.2.3.4000000.5"), Some(4));
        assert_eq!(stored_ms("$JS.ACK._.HASH.CREW.planner.1.2.3.4000000.5.token"), Some(4));
        assert_eq!(stored_ms("_INBOX.1.2.3.4.5.6.7.8"), None);
    }
}
