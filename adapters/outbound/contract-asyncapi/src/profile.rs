//! The Rust types of the profile: the `x-nats-contract` extension, in which an AsyncAPI document
//! says how it uses NATS. The *rules* are the checks of `bundle check`, in [`crate::rules`].
//!
//! Invariant: a document is validated against `schemas/contract.schema.json` before it is
//! deserialized, so a string field has one of the values that its comment lists. The rules check
//! whether an optional field may be absent.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

pub(crate) type Named<T> = BTreeMap<String, T>;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Profile {
    pub(crate) deployment: Deployment,
    #[serde(default)]
    pub(crate) imports: Named<Import>,
    #[serde(default)]
    pub(crate) links: Vec<Link>,
    #[serde(default)]
    pub(crate) token_types: Named<TokenType>,
    pub(crate) channels: Named<Channel>,
    pub(crate) operations: Named<Operation>,
    #[serde(default)]
    pub(crate) streams: Named<Native>,
    #[serde(default)]
    pub(crate) consumers: Named<Native>,
    #[serde(default)]
    pub(crate) adapters: Named<Adapter>,
    #[serde(default)]
    pub(crate) interactions: Named<Interaction>,
    #[serde(default)]
    pub(crate) pipelines: Named<Pipeline>,
    #[serde(default)]
    pub(crate) workflows: Named<Workflow>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Deployment {
    /// The name of the NATS deployment. Contracts with the same name share its subjects.
    pub(crate) binding: String,
    #[serde(rename = "minimumServerVersion")]
    pub(crate) minimum_server_version: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Import {
    pub(crate) contract: String,
    pub(crate) version: String,
    pub(crate) path: String,
    pub(crate) sha256: String,
}

/// Declares that a sending operation's messages are meant for a receiving one, so that the two must
/// be compatible.
#[derive(Debug, Deserialize)]
pub(crate) struct Link {
    pub(crate) send: Reference,
    pub(crate) receive: Reference,
}

/// An operation of this contract, or of an imported one.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Reference {
    Local(String),
    Imported { contract: String, operation: String },
}

/// The values that a subject parameter may take: those that follow a rule, or a fixed list.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum TokenType {
    Token { alphabet: Alphabet, first: First, min_length: usize, max_length: usize, prefix: String },
    Enum { values: Vec<String> },
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Alphabet {
    Lower,
    Ascii,
    Hex,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum First {
    Letter,
    Any,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Channel {
    /// The name of each subject parameter's token type.
    pub(crate) parameters: Named<String>,
    /// Named NATS subject filters, each of which must match some of the channel's subjects. Code
    /// generation emits a type for each.
    #[serde(default)]
    pub(crate) filters: Named<String>,
    pub(crate) publisher_identity: Option<PublisherIdentity>,
}

/// Declares that a subject parameter names the publisher. NATS permissions must enforce this.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PublisherIdentity {
    pub(crate) peer_parameter: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Operation {
    pub(crate) publish: Option<Transport>,
    pub(crate) subscribe: Option<Transport>,
    pub(crate) request_reply: Option<Value>,
}

/// Core NATS, unless it names a stream or a consumer.
#[derive(Debug, Deserialize)]
pub(crate) struct Transport {
    pub(crate) stream: Option<String>,
    pub(crate) consumer: Option<String>,
}

/// A stream, or a consumer with the stream that it reads.
#[derive(Debug, Deserialize)]
pub(crate) struct Native {
    pub(crate) stream: Option<String>,
    #[serde(flatten)]
    pub(crate) source: Source,
}

/// Where a stream's or consumer's configuration is: in the contract, which then owns the resource,
/// or at a JSON pointer in another file.
#[derive(Debug, Deserialize)]
#[serde(tag = "authority", rename_all = "lowercase")]
pub(crate) enum Source {
    Contract { config: Value },
    External { artifact: Artifact, pointer: String },
}

#[derive(Debug, Deserialize)]
pub(crate) struct Artifact {
    pub(crate) path: String,
    pub(crate) sha256: String,
}

/// Code that the executor calls for one task, such as listing an audience or counting results.
/// `kind` is the task, and `version` selects the implementation, such as `count.v1`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Adapter {
    pub(crate) kind: String,
    pub(crate) version: String,
    pub(crate) input_schema: Option<String>,
    pub(crate) output_schema: Option<String>,
}

/// A request to peers and the collection of their results. `audience` lists the peers, `dispatch`
/// picks those that get a request, `correlation` matches results to requests, and `completion`
/// decides the outcome. The request to one peer, with its retries, is a *branch*.
///
/// The four `*_operation` fields name AsyncAPI operations. A request goes from `request_operation`
/// to `receiver_operation`, and a result from `sender_operation` to `result_operation`. The two
/// fields of a pair are set together, and at least one pair is set.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Interaction {
    /// This contract's operation that sends the request.
    pub(crate) request_operation: Option<String>,
    /// The peer's operation that receives the request.
    pub(crate) receiver_operation: Option<Reference>,
    /// This contract's operation that receives the results.
    pub(crate) result_operation: Option<String>,
    /// The peer's operation that sends a result.
    pub(crate) sender_operation: Option<Reference>,
    pub(crate) inputs: Named<Input>,
    pub(crate) bindings: Bindings<InteractionSource>,
    pub(crate) audience: Audience,
    pub(crate) dispatch: Dispatch,
    pub(crate) delivery: Delivery,
    pub(crate) correlation: Correlation,
    pub(crate) completion: Completion,
    /// The name of the adapter that combines the results.
    pub(crate) aggregation: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Input {
    pub(crate) source: InputSource,
    pub(crate) token_type: Option<String>,
    pub(crate) schema: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum InputSource {
    Argument,
    Generated,
}

/// The source of each subject parameter and payload field of an outgoing message.
#[derive(Debug, Deserialize)]
pub(crate) struct Bindings<S> {
    pub(crate) subject: Named<S>,
    /// By JSON pointer into the payload.
    pub(crate) payload: Named<S>,
}

/// A payload field that matches a result to its request.
pub(crate) struct CorrelationField<'a> {
    /// The field's name in [`Correlation`].
    pub(crate) name: &'static str,
    /// The value that a request must bind the field to. It names an input or a context field for
    /// `operation`, and a property of the branch for the others.
    pub(crate) source: &'static str,
    /// The field's JSON pointer in the payload.
    pub(crate) pointer: &'a str,
}

impl Interaction {
    pub(crate) fn correlation_fields(&self) -> [CorrelationField<'_>; 5] {
        let fields = &self.correlation;
        [
            ("operation", "operationId", &fields.operation),
            ("branch", "id", &fields.branch),
            ("attempt", "attempt", &fields.attempt),
            ("peer", "peerId", &fields.peer),
            ("fence", "fence", &fields.fence),
        ]
        .map(|(name, source, expression)| {
            let pointer = expression.split_once('#').map_or("", |(_, at)| at);
            CorrelationField { name, source, pointer }
        })
    }

    /// The pointer of a payload binding that contains this field.
    pub(crate) fn bound_parent(&self, pointer: &str) -> Option<&String> {
        self.bindings.payload.keys().find(|parent| pointer.starts_with(&format!("{parent}/")))
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum InteractionSource {
    Input(String),
    Context(String),
    Branch(String),
    Literal(Value),
}

/// The source of a value in a pipeline step. `StageInput` is a JSON pointer into the step's input.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StageSource {
    StageInput(String),
    Context(String),
    Literal(Value),
}

/// The peers that an interaction may address.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Audience {
    /// What the audience's id refers to: one `peer`, a `group` of peers, or a `scope`, which stands
    /// for all peers in it.
    pub(crate) kind: String,
    /// The name of the input that holds the audience's id.
    pub(crate) input: Option<String>,
    /// The name of the input that supplies the context field `scopeId`. The default is `input`.
    pub(crate) scope_input: Option<String>,
    /// The name of the adapter that lists the peers.
    pub(crate) resolver: String,
    /// The name of the adapter that authorizes the peers.
    pub(crate) authorization: String,
    /// Whether the sending peer may be in its own audience.
    pub(crate) include_sender: bool,
    /// Whether to `include` or `exclude` peers that are offline. Only durable delivery can include
    /// them.
    pub(crate) offline: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Dispatch {
    pub(crate) mode: DispatchMode,
    /// What identifies a branch: `declared` if the caller lists the branches, as in the modes
    /// `Branches` and `None`, and otherwise `recipient`.
    pub(crate) branch_key: String,
    /// The request's subject parameter that holds the peer's id.
    pub(crate) target_parameter: Option<String>,
    /// The name of the input in which the caller lists the branches.
    pub(crate) branches_input: Option<String>,
    /// The name of the adapter that picks the peer in the mode `OneEligible`.
    pub(crate) selector: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DispatchMode {
    /// One request to a single peer.
    Direct,
    /// A request to every peer of the audience.
    Independent,
    /// A request to one peer, which the selector picks and may replace.
    OneEligible,
    /// A request for each branch that the caller lists.
    Branches,
    /// No request; the interaction only collects results.
    None,
}

/// The durability and retries of an interaction. The rules allow two combinations of `mode`,
/// `state` and `restart`: the first value listed for each, or the second for each.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Delivery {
    /// Either `online-best-effort`, which makes one attempt for each online peer, or
    /// `durable-per-recipient`, which keeps requests in a stream with a consumer for each peer.
    pub(crate) mode: String,
    /// Where the executor keeps a run's progress: in `memory`, or `durable` in `state_store`.
    pub(crate) state: String,
    /// What a restart of the executor does to an unfinished run: with `fail-unknown` its outcome is
    /// lost, and with `resume` it continues.
    pub(crate) restart: String,
    pub(crate) max_attempts: u64,
    pub(crate) retry_backoff_ms: u64,
    /// How long a timeout waits for results that the stream has stored but not yet delivered.
    pub(crate) recovery_grace_ms: u64,
    /// How long unfinished branches have to end after the outcome is decided. The executor then
    /// abandons them.
    pub(crate) settlement_grace_ms: u64,
    /// The name of the delivery adapter, which durable requests require.
    pub(crate) adapter: Option<String>,
    /// The name of the adapter that stores durable state.
    pub(crate) state_store: Option<String>,
    pub(crate) ownership: Option<Ownership>,
}

/// A lease on each attempt of a branch, which retries and `OneEligible` dispatch require. `adapter`
/// names the adapter that decides whether a lease is renewed.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ownership {
    pub(crate) adapter: String,
    pub(crate) lease_ms: u64,
    pub(crate) renew_every_ms: u64,
}

/// Where a message carries the fields that match a result to its request, as expressions such as
/// `$message.payload#/op`.
#[derive(Debug, Deserialize)]
pub(crate) struct Correlation {
    pub(crate) operation: String,
    pub(crate) branch: String,
    pub(crate) attempt: String,
    pub(crate) peer: String,
    /// A fencing token, which rises with each attempt, so that a replaced worker's result is
    /// rejected.
    pub(crate) fence: String,
    pub(crate) verifier: Option<String>,
}

/// How results decide an interaction's outcome. The fields `unit`, `success` and `on_timeout`
/// through `wait_for` are required, except in the mode `none`, which forbids them.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Completion {
    /// The condition for success:
    /// - `none`: every request is published, and no results are expected.
    /// - `first-success`: one unit has succeeded.
    /// - `all-terminal`: every unit has ended, whether or not it succeeded.
    /// - `all-successful`: every unit has succeeded.
    /// - `quorum`: as many units have succeeded as `quorum` requires.
    pub(crate) mode: String,
    /// What `mode` counts: `distinct-branches` or `distinct-peers`. A peer succeeds if any of its
    /// branches does.
    pub(crate) unit: Option<String>,
    pub(crate) success: Option<Success>,
    pub(crate) quorum: Option<Quorum>,
    pub(crate) deadline_ms: u64,
    /// The outcome at the deadline: `fail`, or `partial`, which reports a partial outcome if some
    /// units have succeeded.
    pub(crate) on_timeout: Option<String>,
    /// The outcome once the condition can no longer be met. The only value is `fail`.
    pub(crate) on_impossible: Option<String>,
    /// What happens to results that arrive too late. The only value is `discard`.
    pub(crate) late_results: Option<String>,
    /// What happens to branches that are unfinished when the outcome is decided: `detach` lets
    /// their peers continue, and `cooperative` asks them to stop. Only `cooperative` uses the three
    /// `cancel_*` fields.
    pub(crate) remaining: Option<String>,
    /// How long a caller waits: until the outcome's `decision`, or until the run is `settled`,
    /// which also requires every branch to have ended or used up `settlement_grace_ms`.
    pub(crate) wait_for: Option<String>,
    /// This contract's operation that asks a peer to stop.
    pub(crate) cancel_operation: Option<String>,
    /// This contract's operation that receives the peer's answer to that request.
    pub(crate) cancel_result_operation: Option<String>,
    /// How long after the decision such an answer counts.
    pub(crate) cancel_timeout_ms: Option<u64>,
}

/// A result is successful if its payload has the value `equals` at the JSON pointer `field`.
#[derive(Debug, Deserialize)]
pub(crate) struct Success {
    pub(crate) field: String,
    pub(crate) equals: Value,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Quorum {
    Count(i64),
    Fraction { numerator: i64, denominator: i64 },
}

#[derive(Debug, Deserialize)]
pub(crate) struct Pipeline {
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Step {
    pub(crate) interaction: Option<String>,
    pub(crate) operation: Option<String>,
    pub(crate) input_adapter: Option<String>,
    pub(crate) bindings: Bindings<StageSource>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Workflow {
    pub(crate) artifact: Artifact,
    pub(crate) adapter: String,
    pub(crate) input_schema: String,
    pub(crate) output_schema: String,
}
