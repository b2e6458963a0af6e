//! A consumer's handlers, adapted to the signature that the inbox calls.
//!
//! The inbox deduplicates events. It passes a [`Handler`] its transaction and a `Raw` event, whose
//! payload is still JSON, and gets the transaction back. A *contract* is a versioned event type.

use crate::{Error, Received, Transaction};
use application_core::SendHandler;
use application_core::inbox::ports::{Handler, Received as Raw};
use contracts::Subscription;
use outbound_persistence_postgres::guard;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::Instrument as _;

/// Handlers by contract id and version.
#[derive(Default)]
pub(crate) struct Handlers(BTreeMap<(String, u32), Registered>);

/// A handler whose payload type is erased.
pub(crate) struct Registered {
    call: Handler<Transaction>,
    /// Whether the handler owns the transaction, and so is allowed to commit it.
    may_commit: bool,
}

impl Handlers {
    /// Returns false if the contract version already had a handler.
    pub(crate) fn insert(&mut self, contract_id: &str, version: u32, handler: Registered) -> bool {
        let key = (contract_id.to_owned(), version);
        self.0.insert(key, handler).is_none()
    }

    pub(crate) fn may_commit(&self, event: &Raw) -> bool {
        self.find(event).is_some_and(|handler| handler.may_commit)
    }

    /// One handler that passes each event to its registered handler, in a tracing span.
    pub(crate) fn dispatch(self: Arc<Self>, consumer: String) -> Handler<Transaction> {
        Arc::new(move |tx, event| match self.find(&event) {
            Some(handler) => {
                let span = tracing::info_span!(
                    "handle_event",
                    consumer,
                    contract = event.contract_id.as_str(),
                    version = event.payload_version.value(),
                    event_id = event.event_id.as_str(),
                    partition = event.record.partition,
                    offset = event.record.offset,
                    traceparent = event.record.headers.traceparent.as_deref(),
                );
                Box::pin(span.in_scope(|| (handler.call)(tx, event)).instrument(span))
            }
            // Unreachable in practice, because the subscription accepts only events that have a
            // handler.
            None => Box::pin(async {
                Err("no handler is registered for the event's contract version".into())
            }),
        })
    }

    /// The handler of the event's contract version, or else the catch-all handler, which is
    /// registered as version 1 of `Subscription::ANY`.
    fn find(&self, event: &Raw) -> Option<&Registered> {
        let key = (event.contract_id.to_string(), event.payload_version.value());
        let any = || self.0.get(&(Subscription::ANY.to_owned(), 1));
        self.0.get(&key).or_else(any)
    }
}

impl Registered {
    /// Adapts a handler that takes the transaction and returns it.
    pub(crate) fn owning<E, F, R>(handler: F) -> Self
    where
        E: DeserializeOwned + Send + 'static,
        F: Fn(Transaction, Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, Error>> + Send + 'static,
    {
        let call: Handler<Transaction> = Arc::new(move |tx, event| {
            // serde's error message may quote a payload value.
            let payload = crate::payload::parse(event.payload()).map_err(|error| {
                let column = error.column();
                format!(
                    "the payload matches its schema but cannot be deserialized into the \
                     handler's type (at byte {column})"
                )
            });

            match payload {
                Ok(payload) => Box::pin(handler(tx, Received { payload, event })),
                Err(error) => Box::pin(async move { Err(error.into()) }),
            }
        });
        Self { call, may_commit: true }
    }

    /// Adapts a handler that borrows the transaction, and must not end it.
    pub(crate) fn borrowing<E, F>(handler: F) -> Self
    where
        E: DeserializeOwned + Send + 'static,
        F: for<'t> SendHandler<'t, Transaction, Received<E>, Result<(), Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        let lend = move |mut tx: Transaction, event| {
            let handler = handler.clone();
            async move {
                match handler.start(&mut tx, event).await {
                    Ok(()) => Ok(tx),
                    // The error is adjusted if the handler has ended the transaction.
                    Err(error) => Err(guard::explain_failure(&mut tx, error).await),
                }
            }
        };
        Self { may_commit: false, ..Self::owning(lend) }
    }
}
