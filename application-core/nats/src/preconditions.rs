//! Rejects a new NATS operation if its principal is revoked, a stream is full, or an interaction is
//! marked unrunnable.

use super::definition::Action;
use super::{Error, Executor};
use futures_util::future::join_all;
use std::collections::BTreeSet;

impl Executor {
    /// Rejects new operations that include this interaction.
    #[doc(hidden)]
    pub fn set_unrunnable(&mut self, interaction: &str, reason: &str) {
        let reason = format!("`{interaction}` cannot run: {reason}");
        self.unrunnable.insert(interaction.to_owned(), reason);
    }

    /// The reason for each interaction that is always rejected.
    #[doc(hidden)]
    pub fn unrunnable(&self) -> impl Iterator<Item = &String> {
        self.unrunnable.values()
    }

    /// Checks the principal, and every stream of the contract.
    ///
    /// # Errors
    /// The error with which [`start`](Self::start) rejects an affected operation.
    #[doc(hidden)]
    pub async fn check_deployment(&self) -> Result<(), Error> {
        self.check_principal(&self.setup.identity.principal)?;
        let contract = &self.setup.contract;
        let mut streams = BTreeSet::new();
        streams.extend(contract.senders.keys().filter_map(|name| self.sender_stream(name)));
        streams
            .extend(contract.interactions.keys().flat_map(|name| self.interaction_streams(name)));
        self.check_capacity(streams).await
    }

    /// Checks a new operation with these steps.
    pub(super) async fn check_preconditions(
        &self,
        principal: &str,
        actions: &[&Action],
    ) -> Result<(), Error> {
        self.check_principal(principal)?;
        let mut streams = BTreeSet::new();
        for action in actions {
            match action {
                Action::Send(name, _) => streams.extend(self.sender_stream(name)),
                Action::Interaction(name) => match self.unrunnable.get(name) {
                    Some(reason) => return Err(Error::Unsupported(reason.clone())),
                    None => streams.extend(self.interaction_streams(name)),
                },
            }
        }
        self.check_capacity(streams).await
    }

    pub(super) fn check_principal(&self, principal: &str) -> Result<(), Error> {
        match &self.setup.adapters.directory {
            Some(directory) if directory.is_revoked(principal) => Err(Error::Audience(format!(
                "principal {principal:?} is revoked; remove it from nats.revoked, or use another nats.principal"
            ))),
            _ => Ok(()),
        }
    }

    async fn check_capacity(&self, streams: BTreeSet<&str>) -> Result<(), Error> {
        let lookups =
            Vec::from_iter(streams.iter().map(|stream| self.setup.transport.is_full(stream)));
        let answers = join_all(lookups).await;
        match streams.iter().zip(answers).find(|(_, is_full)| *is_full) {
            Some((stream, _)) => Err(Error::Unavailable(format!(
                "stream {stream} is full; raise its max_msgs or max_bytes, or wait until its messages expire"
            ))),
            None => Ok(()),
        }
    }

    fn sender_stream(&self, name: &str) -> Option<&str> {
        Some(&self.sender(name).ok()?.stream.as_ref()?.name)
    }

    /// The streams that need room.
    /// An interaction that sends no request and only gathers results needs none, because its
    /// results may be stored already.
    fn interaction_streams(&self, name: &str) -> Vec<&str> {
        let Ok(interaction) = self.interaction(name) else {
            return Vec::new();
        };
        let Some(request) = &interaction.request else {
            return Vec::new();
        };

        let results = interaction
            .results
            .iter()
            .filter(|_| interaction.delivery.durable)
            .flat_map(|results| &results.receiver.consumer)
            .map(|consumer| consumer.stream.as_str());
        request.stream.iter().map(|stream| stream.name.as_str()).chain(results).collect()
    }
}
