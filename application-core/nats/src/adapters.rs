//! The extension points of NATS operations, such as choosing peers or verifying results, and their
//! shipped implementations. A contract calls them adapters, and selects each by a version string
//! such as `count.v1`.

use super::definition::{Adapter, AudienceKind, Consumer};
use super::{Directory, Error};
use application_core::Cause;
use async_trait::async_trait;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The audience and authorization adapter that reads a [`Directory`].
pub(super) const DIRECTORY: &str = "directory.v1";
/// The ownership adapter that renews a lease while the peer pulls from its consumer.
pub(super) const PULLING: &str = "pulling.v1";

/// Adapter implementations by version. Start from [`Adapters::shipped`] and insert your own.
///
/// An adapter that panics or times out affects only the operation that called it.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Adapters {
    /// Adapters of kind `audience`, which list the peers to address.
    pub audiences: BTreeMap<String, Arc<dyn AudienceResolver>>,
    /// Adapters of kind `authorization`, which decide which peers may take part.
    pub authorizers: BTreeMap<String, Arc<dyn Authorizer>>,
    /// Adapters of kind `result-verifier`, which accept or reject a peer's result, or ask for a
    /// retry.
    pub verifiers: BTreeMap<String, Arc<Verifier>>,
    /// Adapters of kind `aggregation`, which compute the output from the results.
    pub aggregators: BTreeMap<String, Arc<Aggregator>>,
    /// Adapters of kind `transform`, which turn a pipeline step's output into the next step's
    /// input.
    pub transforms: BTreeMap<String, Arc<Transform>>,
    /// Adapters of kind `selection`, which pick the peer for `one-eligible` dispatch.
    pub selectors: BTreeMap<String, Arc<Selector>>,
    /// Adapters of kind `ownership`, which decide whether a peer's lease is renewed.
    /// `pulling.v1` is built in.
    pub owners: BTreeMap<String, Arc<dyn LeaseRenewer>>,
    /// The versions of kind `delivery` that the executor's transport implements.
    pub deliveries: BTreeSet<String>,
    /// The versions of kind `state-store` that the executor's store implements.
    pub state_stores: BTreeSet<String>,
    /// The time limit of each call of an asynchronous adapter; 30 seconds if unset.
    pub timeout: Option<Duration>,
    /// Used to reject revoked principals even in sending operations, which declare no authorization
    /// adapter.
    pub(super) directory: Option<Arc<Directory>>,
}

/// The facts that every adapter call receives, and that `{context: …}` bindings read.
#[derive(Debug, Clone, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Context {
    /// The AsyncAPI `id`.
    pub contract_id: String,
    /// `info.version`.
    pub contract_version: String,
    /// The SHA-256 of the AsyncAPI file.
    pub contract_digest: String,
    /// The operation id that messages carry.
    pub operation_id: String,
    /// The principal that started the operation.
    pub principal_id: String,
    /// The application's own peer id.
    pub sender_peer_id: String,
    /// The scope input, or else the audience's id.
    pub scope_id: String,
    /// The NATS system.
    pub system_id: String,
    /// The NATS account.
    pub account_id: String,
    /// The JetStream domain.
    pub jetstream_domain: String,
    /// The authorization policy's revision at admission; `none` before it.
    pub policy_revision: String,
    /// The store's clock.
    pub now_ms: u64,
    /// The operation's deadline; `None` before it is admitted.
    pub deadline_ms: Option<u64>,
}

/// Lists the peers of an audience.
#[async_trait]
pub trait AudienceResolver: Send + Sync {
    /// Returns one consistent snapshot. An unknown id has no peers.
    async fn resolve(
        &self,
        context: &Context,
        kind: AudienceKind,
        id: &str,
    ) -> Result<Members, Cause>;
}

/// A snapshot of an audience.
#[derive(Debug, Clone)]
pub struct Members {
    /// Identifies the snapshot.
    pub revision: String,
    /// Each peer's id, and whether it is online.
    pub peers: BTreeMap<String, bool>,
}

/// Decides which peers may take part in an operation.
#[async_trait]
pub trait Authorizer: Send + Sync {
    /// Returns the allowed subset of `peers`.
    /// After admission, the others' open branches are revoked.
    async fn authorize(
        &self,
        context: &Context,
        action: Access,
        peers: &BTreeSet<&str>,
        input: &Value,
    ) -> Result<Allowed, Cause>;

    /// The current policy revision, if it is known without I/O. When it changes, the executor
    /// rechecks every unsettled operation.
    fn revision(&self) -> Option<String> {
        None
    }
}

/// The step that needs authorization.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Admitting an operation.
    Admit,
    /// Publishing a request.
    Dispatch,
    /// Keeping a dispatched branch open.
    Renew,
    /// Accepting a result.
    Result,
    /// Sending a cancel request, or accepting its answer.
    Cancel,
}

/// An authorization decision.
#[derive(Debug, Clone)]
pub struct Allowed {
    /// The policy revision behind the whole decision.
    pub revision: String,
    /// The allowed peers.
    pub peers: BTreeSet<String>,
}

/// Decides whether peers still hold their attempts. The store keeps the leases and fences.
#[async_trait]
pub trait LeaseRenewer: Send + Sync {
    /// For each claim, whether to renew its lease. After an error, no lease is renewed or expired.
    async fn are_held(&self, context: &Context, claims: &[Claim<'_>]) -> Result<Vec<bool>, Cause>;
}

/// One attempt of a branch, which is the part of an operation that is assigned to one peer.
#[derive(Debug, Clone)]
pub struct Claim<'a> {
    /// The branch.
    pub branch_id: &'a str,
    /// The assigned peer.
    pub peer_id: &'a str,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The fencing token, from 1.
    pub fence: u64,
    /// The peer's consumer, if the contract declares one.
    pub consumer: Option<Consumer>,
}

/// A pure function that judges a result, given its subject and payload.
/// A panic counts as [`Verdict::Retry`].
pub type Verifier = dyn Fn(&Context, &Claim<'_>, &str, &Value) -> Verdict + Send + Sync;

/// A verifier's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The result ends its branch.
    Accept,
    /// The result is ignored, and the branch stays open.
    Reject,
    /// The attempt failed; another starts if any is left.
    Retry,
}

/// A pure function from the accepted results, ordered by branch id, to the operation's output.
/// An error fails the operation.
pub type Aggregator =
    dyn Fn(&Context, &Adapter, &[Accepted<'_>]) -> Result<Value, String> + Send + Sync;

/// An accepted result.
#[derive(Debug, Clone, Copy)]
pub struct Accepted<'a> {
    /// The branch.
    pub branch_id: &'a str,
    /// The peer that answered.
    pub peer_id: &'a str,
    /// Whether it met the success condition.
    pub successful: bool,
    /// The payload.
    pub value: &'a Value,
}

/// A pure function from a pipeline step's output to the next step's input.
/// An error fails the pipeline.
pub type Transform = dyn Fn(&Context, &Value) -> Result<Value, String> + Send + Sync;

/// A pure function that picks one of the authorized peers, given those that earlier attempts used.
pub type Selector = dyn Fn(&Context, &BTreeSet<String>, &[String]) -> Option<String> + Send + Sync;

impl Adapters {
    /// The built-in adapters:
    ///
    /// - `directory.v1` lists and authorizes peers from `directory`.
    /// - `accept.v1` accepts every result.
    /// - `count.v1` counts the successful results, and `list.v1` lists all accepted ones.
    /// - `least.v1` picks the peer with the fewest attempts.
    /// - `pulling.v1` renews a lease while the peer pulls from its consumer.
    /// - `jetstream.v1` and `sql.v1` name the executor's own transport and store.
    pub fn shipped(directory: Arc<Directory>) -> Self {
        let mut all = Self { directory: Some(directory.clone()), ..Self::default() };
        all.audiences.insert(DIRECTORY.into(), directory.clone());
        all.authorizers.insert(DIRECTORY.into(), directory);
        all.verifiers.insert("accept.v1".into(), Arc::new(|_, _, _, _| Verdict::Accept));
        all.aggregators.insert(
            "count.v1".into(),
            Arc::new(|_, adapter, results| {
                let count = results.iter().filter(|result| result.successful).count();
                Ok(output(adapter, count.into()))
            }),
        );

        all.aggregators.insert(
            "list.v1".into(),
            Arc::new(|_, adapter, results| {
                let values = results.iter().map(|result| result.value.clone());
                Ok(output(adapter, values.collect()))
            }),
        );

        all.selectors.insert(
            "least.v1".into(),
            Arc::new(|_, peers, tried| {
                // Once every peer has had an attempt, they take turns again.
                let attempts = |peer: &&String| tried.iter().filter(|other| other == peer).count();
                peers.iter().min_by_key(attempts).cloned()
            }),
        );

        all.deliveries.insert("jetstream.v1".into());
        all.state_stores.insert("sql.v1".into());
        all
    }
}

fn output(adapter: &Adapter, value: Value) -> Value {
    match &adapter.output_field {
        Some(field) => json!({ field: value }),
        None => value,
    }
}

/// The implementation of a declared adapter.
pub(super) fn find<'a, T: ?Sized>(
    known: &'a BTreeMap<String, Arc<T>>,
    adapter: &Adapter,
) -> Result<&'a T, Error> {
    let found = known.get(&adapter.version).map(Arc::as_ref);
    found.ok_or_else(|| unsupported(adapter, known.keys().map(String::as_str)))
}

pub(super) fn unsupported<'a>(adapter: &Adapter, known: impl Iterator<Item = &'a str>) -> Error {
    Error::Unsupported(format!(
        "adapter version `{}` has no implementation (available for its kind: [{}]); change the version, or register one through the Rust API",
        adapter.version,
        known.collect::<Vec<_>>().join(", ")
    ))
}
