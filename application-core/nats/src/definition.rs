//! The NATS operations that an application's AsyncAPI contract declares, as plain data for the
//! executor. A manifest is a caller's list of branches.
//!
//! Invariant: a definition comes from a bundle that passed every check, so names resolve and modes
//! agree. Durations are milliseconds, and pointers are JSON Pointers such as `/op`.

use crate::interaction::Rule;
use crate::subject::Domain;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a schema to the [`Schemas`](super::ports::Schemas) port; opaque to the executor.
pub type SchemaId = String;

/// One application.
#[derive(Debug, Clone)]
pub struct Contract {
    /// The AsyncAPI `id`.
    pub id: String,
    /// `info.version`.
    pub version: String,
    /// The SHA-256 of the AsyncAPI file in lowercase hex. Operation ids are derived from it.
    pub digest: String,
    /// A digest of every file that the contract reaches.
    /// An operation resumes only under the same one.
    pub closure_digest: String,
    /// The interactions, by name.
    pub interactions: BTreeMap<String, Interaction>,
    /// The steps of each pipeline, by name.
    pub pipelines: BTreeMap<String, Vec<Step>>,
    /// The sending operations with a known address, by name.
    pub senders: BTreeMap<String, Sender>,
    /// The names of the workflows, which cannot be run.
    pub workflows: BTreeSet<String>,
}

/// A channel's address, token by token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address(pub Vec<Token>);

/// One token of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Token {
    /// Fixed text.
    Literal(String),
    /// A parameter's name and its permitted values.
    Parameter(String, Domain),
}

/// A sending operation.
#[derive(Debug, Clone)]
pub struct Sender {
    /// The channel's address.
    pub address: Address,
    /// The payload must match one of these.
    pub payloads: Vec<SchemaId>,
    /// The stream that confirms a publication; `None` for Core NATS.
    pub stream: Option<Stream>,
    /// Set for `requestReply`.
    pub reply: Option<Reply>,
}

/// A JetStream stream.
#[derive(Debug, Clone)]
pub struct Stream {
    /// The name on the server.
    pub name: String,
    /// How long the stream recognizes a repeated message id.
    pub duplicate_window_ms: u64,
}

/// The reply to a native request.
#[derive(Debug, Clone)]
pub struct Reply {
    /// How long to wait for the first response.
    pub timeout_ms: u64,
    /// The response must match one of these.
    pub payloads: Vec<SchemaId>,
}

/// A receiving operation whose subject names the publishing peer.
#[derive(Debug, Clone)]
pub struct Receiver {
    /// The channel's name in the contract, as passed to the [`Evidence`](super::ports::Evidence)
    /// port.
    pub channel: String,
    /// The channel's address.
    pub address: Address,
    /// The parameter that names the peer.
    pub peer_parameter: String,
    /// Whether the channel declares `publisherIdentity`. A result channel always does.
    pub attested: bool,
    /// The payload's schema.
    pub payload: SchemaId,
    /// The durable consumer; `None` for Core NATS.
    pub consumer: Option<Consumer>,
}

/// A durable pull consumer, by its names on the server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Consumer {
    /// The stream's name.
    pub stream: String,
    /// The durable name.
    pub name: String,
}

/// The consumer from which a peer reads its requests.
#[derive(Debug, Clone)]
pub struct PeerConsumer {
    /// The stream's name on the server.
    pub stream: String,
    /// The durable name, in which `{N}` stands for the request subject's token at index N, from 0:
    /// `worker-{1}` for `crew.{peer}.ask`.
    pub name: String,
}

/// A request to an audience, the collection of its results, or both.
#[derive(Debug, Clone)]
pub struct Interaction {
    /// The request operation; `None` for dispatch mode `none`.
    pub request: Option<Sender>,
    /// The receiving operation's consumer, if it has one.
    pub peer_consumer: Option<PeerConsumer>,
    /// Result handling; `None` for completion mode `none`.
    pub results: Option<Results>,
    /// The inputs, by name.
    pub inputs: BTreeMap<String, Input>,
    /// How a request is built.
    pub bindings: Bindings,
    /// The peers to address.
    pub audience: Audience,
    /// How peers become branches.
    pub dispatch: Dispatch,
    /// Durability, retries and ownership.
    pub delivery: Delivery,
    /// How votes become a decision. With mode `none`, the unit is the branch.
    pub rule: Rule,
    /// The time from admission to the deadline.
    pub deadline_ms: u64,
    /// Computes the output from the results.
    pub aggregation: Option<Adapter>,
}

/// An input of an interaction.
#[derive(Debug, Clone)]
pub enum Input {
    /// The generated `operationId`.
    Generated,
    /// An argument with a token type.
    Token(Domain),
    /// An argument with a schema.
    Value(SchemaId),
}

/// The sources of a message's subject parameters and payload.
#[derive(Debug, Clone, Default)]
pub struct Bindings {
    /// By parameter name.
    pub subject: BTreeMap<String, Binding>,
    /// By pointer into the payload; the empty pointer is the whole payload.
    pub payload: BTreeMap<String, Binding>,
}

/// The source of one value. It deserializes from the contract's form, such as
/// `{"branch": "peerId"}`.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Binding {
    /// An input of the interaction, by name.
    Input(String),
    /// A context field, such as `nowMs`.
    Context(String),
    /// `id`, `peerId`, `attempt`, `fence` or `input`.
    Branch(String),
    /// A pointer into a pipeline step's input.
    StageInput(String),
    /// A constant.
    Literal(Value),
}

/// The peers that an interaction addresses.
#[derive(Debug, Clone)]
pub struct Audience {
    /// The kind of audience.
    pub kind: AudienceKind,
    /// The input that holds the id.
    pub input: String,
    /// The input that holds the context's `scopeId`; by default, the audience's id.
    pub scope_input: Option<String>,
    /// Lists the peers.
    pub resolver: Adapter,
    /// Authorizes the peers.
    pub authorization: Adapter,
    /// Whether the sending peer may be in its own audience (`includeSender`).
    pub include_sender: bool,
    /// Whether peers that are offline are addressed too (`offline: include`).
    pub include_offline: bool,
}

/// The kind of entity that an audience's id refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AudienceKind {
    /// One peer.
    Peer,
    /// A group of peers.
    Group,
    /// The peers of a scope.
    Scope,
}

/// How peers become branches.
#[derive(Debug, Clone)]
pub enum Dispatch {
    /// One branch for the only peer.
    Direct,
    /// One branch for each peer.
    Independent,
    /// One branch for the peer that this selection adapter picks.
    OneEligible(Adapter),
    /// The branches of the manifest in this input.
    Branches(String),
    /// The branches of the manifest in this input, whose requests another application published.
    None(String),
}

/// Durability, retries and ownership.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// Whether operations are stored durably (`state: durable`) instead of in memory.
    pub durable: bool,
    /// The most attempts for one branch, from 1 to 16.
    pub max_attempts: u32,
    /// The delay between attempts.
    pub retry_backoff_ms: u64,
    /// How long a timeout waits for results that the stream has stored and not yet delivered.
    pub recovery_grace_ms: u64,
    /// How long open branches may settle after the decision.
    pub settlement_grace_ms: u64,
    /// The delivery adapter.
    pub adapter: Option<Adapter>,
    /// The state store adapter.
    pub state_store: Option<Adapter>,
    /// Leases on attempts.
    pub ownership: Option<Ownership>,
}

/// Leases on attempts.
#[derive(Debug, Clone)]
pub struct Ownership {
    /// Decides whether a lease is renewed.
    pub adapter: Adapter,
    /// The length of a lease.
    pub lease_ms: u64,
    /// The renewal interval.
    pub renew_every_ms: u64,
}

/// How an interaction receives and judges results.
#[derive(Debug, Clone)]
pub struct Results {
    /// The result operation.
    pub receiver: Receiver,
    /// Where a result names its branch.
    pub correlation: Correlation,
    /// The result verifier.
    pub verifier: Adapter,
    /// A pointer into the result, and the value there that means success.
    pub success: (String, Value),
    /// Whether a caller waits until every branch has ended (`waitFor: settled`), and not only for
    /// the decision.
    pub wait_for_settled: bool,
    /// Set for `remaining: cooperative`.
    pub cancellation: Option<Cancellation>,
}

/// Pointers into a result's payload, without the `$message.payload#` prefix.
#[derive(Debug, Clone)]
pub struct Correlation {
    /// The operation id.
    pub operation: String,
    /// The branch id.
    pub branch: String,
    /// The attempt number.
    pub attempt: String,
    /// The peer id.
    pub peer: String,
    /// The fencing token.
    pub fence: String,
}

/// Cooperative cancellation. The only parameter of both addresses is the peer.
#[derive(Debug, Clone)]
pub struct Cancellation {
    /// Sends `CancelRequest`.
    pub request: Sender,
    /// Receives `CancelResult`.
    pub result: Receiver,
    /// How long after the decision a `CancelResult` counts.
    pub timeout_ms: u64,
}

/// A declared adapter. Its version selects the implementation.
#[derive(Debug, Clone, Default)]
pub struct Adapter {
    /// For example, `count.v1`.
    pub version: String,
    /// The schema of the application value that it receives.
    pub input_schema: Option<SchemaId>,
    /// The schema of the application value that it returns.
    pub output_schema: Option<SchemaId>,
    /// If the output schema is an object with exactly one required property, that property's name.
    /// `count.v1` and `list.v1` put their value there.
    pub output_field: Option<String>,
}

/// One step of a pipeline.
#[derive(Debug, Clone)]
pub struct Step {
    /// Transforms the previous step's output.
    pub input_adapter: Option<Adapter>,
    /// The step's action.
    pub action: Action,
}

/// The action of a pipeline step.
#[derive(Debug, Clone)]
pub enum Action {
    /// One of [`Contract::interactions`].
    Interaction(String),
    /// One of [`Contract::senders`].
    Send(String, Bindings),
}

impl Address {
    /// The subscription filter that covers the channel, with `*` for each parameter.
    pub fn filter(&self) -> String {
        let tokens = self.0.iter().map(|token| match token {
            Token::Literal(text) => text.as_str(),
            Token::Parameter(..) => "*",
        });
        tokens.collect::<Vec<_>>().join(".")
    }

    /// Whether the subject belongs to the channel.
    pub fn contains(&self, subject: &str) -> bool {
        let mut values = subject.split('.');
        let all = self.0.iter().all(|token| match (token, values.next()) {
            (Token::Literal(text), Some(value)) => text == value,
            (Token::Parameter(_, domain), Some(value)) => domain.contains(value),
            (_, None) => false,
        });
        all && values.next().is_none()
    }

    /// The value of a parameter, if the subject belongs to the channel.
    pub fn parameter<'a>(&self, subject: &'a str, wanted: &str) -> Option<&'a str> {
        let mut pairs = self.0.iter().zip(subject.split('.'));
        let found =
            pairs.find(|(token, _)| matches!(token, Token::Parameter(name, _) if name == wanted));
        found.filter(|_| self.contains(subject)).map(|(_, value)| value)
    }
}

impl PeerConsumer {
    /// The consumer that receives a request with this subject.
    pub fn of(&self, subject: &str) -> Consumer {
        let mut name = self.name.clone();
        for (index, token) in subject.split('.').enumerate() {
            name = name.replace(&format!("{{{index}}}"), token);
        }
        Consumer { stream: self.stream.clone(), name }
    }
}
