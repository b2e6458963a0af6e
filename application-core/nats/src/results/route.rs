//! Where each interaction's results and cancellation answers arrive.

use crate::Executor;
use crate::definition::{Interaction, Receiver, Results};
use crate::ports::Source;

/// The results, or the cancellation answers, of the interaction `name`, and where they arrive.
#[derive(Clone, Copy)]
pub(crate) struct Route<'a> {
    pub(super) name: &'a str,
    pub(super) interaction: &'a Interaction,
    pub(super) results: &'a Results,
    pub(crate) receiver: &'a Receiver,
    /// Whether the messages are `CancelResult`s.
    pub(super) cancel: bool,
    /// Whether the messages were probably judged before, so that those that do not count are not
    /// reported.
    pub(super) reread: bool,
}

/// JSON Pointers to the fields by which a message names the attempt that it answers.
pub(super) struct Pointers<'a> {
    pub(super) operation: &'a str,
    pub(super) branch: &'a str,
    pub(super) peer: &'a str,
    pub(super) attempt: &'a str,
    pub(super) fence: &'a str,
}

impl Route<'_> {
    /// Where the route's messages are read. An in-memory operation is known only to its own
    /// process, so it cannot share a consumer with others.
    pub(crate) fn source(&self) -> Source {
        match self.receiver.consumer.clone().filter(|_| self.interaction.delivery.durable) {
            Some(consumer) => Source::Consumer(consumer),
            None => Source::Core(self.receiver.address.filter()),
        }
    }

    /// A cancellation answer has fixed field names, and a result has those of the contract.
    pub(super) fn pointers(&self) -> Pointers<'_> {
        if self.cancel {
            Pointers {
                operation: "/operationId",
                branch: "/branchId",
                peer: "/peerId",
                attempt: "/attempt",
                fence: "/fence",
            }
        } else {
            let correlation = &self.results.correlation;
            Pointers {
                operation: &correlation.operation,
                branch: &correlation.branch,
                peer: &correlation.peer,
                attempt: &correlation.attempt,
                fence: &correlation.fence,
            }
        }
    }
}

impl Executor {
    pub(crate) fn routes(&self) -> Vec<Route<'_>> {
        let mut routes = Vec::new();
        for (name, interaction) in &self.setup.contract.interactions {
            let Some(results) = &interaction.results else {
                continue;
            };

            let route = Route {
                name,
                interaction,
                results,
                receiver: &results.receiver,
                cancel: false,
                reread: false,
            };
            routes.push(route);

            routes.extend(results.cancellation.iter().map(|cancellation| Route {
                receiver: &cancellation.result,
                cancel: true,
                ..route
            }));
        }
        routes
    }

    pub(crate) fn routes_to_reread(&self, name: &str) -> Vec<Route<'_>> {
        let mut routes = self.routes();
        routes.retain(|route| route.name == name);
        routes.iter_mut().for_each(|route| route.reread = true);
        routes
    }
}
