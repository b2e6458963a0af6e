//! The contract that the NATS executor's simulation runs, modelled on `examples/plant`. Its
//! interaction `inspect` sends a request (a branch) to each peer of a crew, and counts their
//! approvals. Tests change it through [`Vary`].
//!
//! A *binding* says where a subject token or payload field gets its value.

use nats_core::definition::*;
use nats_core::interaction::{CompletionMode, Quorum, Rule, Unit};
use nats_core::ports::{Schemas, Violation};
use nats_core::subject::{Alphabet, Domain, First, Shape};
use serde_json::{Value, json};

/// How long an operation waits for results.
pub(crate) const DEADLINE_MS: u64 = 6_000;
/// How long a timeout waits for results that the stream has stored and not yet delivered.
pub(crate) const RECOVERY_MS: u64 = 40_000;
/// How long open branches may still finish after the decision.
pub(crate) const SETTLEMENT_MS: u64 = 3_000;
/// How long a peer keeps its branch without pulling.
pub(crate) const LEASE_MS: u64 = 900;
pub(crate) const TWO_THIRDS: CompletionMode =
    CompletionMode::Quorum(Quorum::Fraction { numerator: 2, denominator: 3 });

/// Schemas by name: `string`, `answer` and `verdict` check their main property.
pub(crate) struct PlainSchemas;

impl Schemas for PlainSchemas {
    fn validate(&self, schema: &str, value: &Value) -> Result<(), Violation> {
        let valid = match schema {
            "string" => value.is_string(),
            "answer" => value["approved"].is_boolean(),
            "verdict" => value["approvals"].is_u64(),
            _ => true,
        };
        valid.then_some(()).ok_or_else(|| Violation::at_root(format!("not a valid {schema}")))
    }
}

fn peer_type() -> Domain {
    let shape =
        Shape { prefix: "", alphabet: Alphabet::Lower, first: First::Letter, length: 2..=20 };
    Domain::tokens(&shape).expect("a valid shape")
}

fn address(text: &str) -> Address {
    let token = |token: &str| match token {
        "{peer}" => Token::Parameter("peer".into(), peer_type()),
        _ => Token::Literal(token.into()),
    };
    Address(text.split('.').map(token).collect())
}

pub(crate) fn adapter(version: &str) -> Adapter {
    Adapter { version: version.into(), ..Adapter::default() }
}

/// Sends to a JetStream stream.
fn stored_sender(subject: &str, payload: &str) -> Sender {
    let stream = Stream { name: "CREW".into(), duplicate_window_ms: 60_000 };
    Sender { stream: Some(stream), ..core_sender(subject, payload) }
}

/// Sends with Core NATS, which stores nothing.
fn core_sender(subject: &str, payload: &str) -> Sender {
    Sender { address: address(subject), payloads: vec![payload.into()], stream: None, reply: None }
}

/// The consumer's name is the subject's last token.
fn receiver(kind: &str) -> Receiver {
    Receiver {
        channel: kind.into(),
        address: address(&format!("crew.{{peer}}.{kind}")),
        peer_parameter: "peer".into(),
        attested: true,
        payload: kind.into(),
        consumer: Some(Consumer { stream: "CREW".into(), name: kind.into() }),
    }
}

fn bindings(subject: Value, payload: Value) -> Bindings {
    let map = |value| serde_json::from_value(value).expect("valid bindings");
    Bindings { subject: map(subject), payload: map(payload) }
}

/// Asks every peer of a crew, durably and once.
pub(crate) fn inspect(mode: CompletionMode) -> Interaction {
    let results = Results {
        receiver: receiver("answer"),
        correlation: Correlation {
            operation: "/op".into(),
            branch: "/branch".into(),
            attempt: "/attempt".into(),
            peer: "/peer".into(),
            fence: "/fence".into(),
        },
        verifier: adapter("accept.v1"),
        success: ("/approved".into(), true.into()),
        wait_for_settled: false,
        cancellation: None,
    };

    let count = Adapter {
        output_schema: Some("verdict".into()),
        output_field: Some("approvals".into()),
        ..adapter("count.v1")
    };

    let collects_results = mode != CompletionMode::None;
    Interaction {
        request: Some(stored_sender("crew.{peer}.ask", "ask")),
        // `{1}` is the subject's second token, so each peer's consumer has the peer's name.
        peer_consumer: Some(PeerConsumer { stream: "CREW".into(), name: "{1}".into() }),
        results: collects_results.then_some(results),
        inputs: [
            ("operationId".into(), Input::Generated),
            ("crew".into(), Input::Token(peer_type())),
            ("site".into(), Input::Value("string".into())),
        ]
        .into(),
        bindings: bindings(
            json!({"peer": {"branch": "peerId"}}),
            json!({
                "/op": {"input": "operationId"}, "/branch": {"branch": "id"}, "/attempt": {"branch": "attempt"},
                "/peer": {"branch": "peerId"}, "/fence": {"branch": "fence"}, "/job/site": {"input": "site"},
                "/job/part": {"branch": "input"}, "/sentMs": {"context": "nowMs"},
            }),
        ),
        audience: Audience {
            kind: AudienceKind::Group,
            input: "crew".into(),
            scope_input: None,
            resolver: adapter("directory.v1"),
            authorization: adapter("directory.v1"),
            include_sender: false,
            include_offline: true,
        },
        dispatch: Dispatch::Independent,
        delivery: Delivery {
            durable: true,
            max_attempts: 1,
            retry_backoff_ms: 0,
            recovery_grace_ms: RECOVERY_MS,
            settlement_grace_ms: SETTLEMENT_MS,
            adapter: Some(adapter("jetstream.v1")),
            state_store: Some(adapter("sql.v1")),
            ownership: None,
        },
        rule: Rule {
            mode,
            unit: if collects_results { Unit::Peer } else { Unit::Branch },
            partial_on_timeout: false,
        },
        deadline_ms: DEADLINE_MS,
        aggregation: collects_results.then_some(count),
    }
}

/// Variations of [`inspect`].
pub(crate) trait Vary: Sized {
    fn with(self, change: impl FnOnce(&mut Interaction)) -> Interaction;

    fn with_results(self, change: impl FnOnce(&mut Results)) -> Interaction {
        self.with(|interaction| {
            if let Some(results) = &mut interaction.results {
                change(results);
            }
        })
    }

    /// A branch is retried if its peer stops pulling for a lease period.
    fn leased(self, max_attempts: u32) -> Interaction {
        self.with(|interaction| {
            interaction.delivery.ownership = Some(Ownership {
                adapter: adapter("pulling.v1"),
                lease_ms: LEASE_MS,
                renew_every_ms: 300,
            });
            (interaction.delivery.max_attempts, interaction.delivery.retry_backoff_ms) =
                (max_attempts, 200);
        })
    }

    /// Asks one peer at a time.
    fn one_eligible(self) -> Interaction {
        self.leased(3).with(|interaction| {
            (interaction.dispatch, interaction.rule.unit) =
                (Dispatch::OneEligible(adapter("least.v1")), Unit::Branch)
        })
    }

    /// The caller lists the branches in the input `work`.
    fn declared(self) -> Interaction {
        self.with(|interaction| {
            interaction.dispatch = Dispatch::Branches("work".into());
            interaction.inputs.insert("work".into(), Input::Value("any".into()));
        })
    }

    /// Sends no requests, and only collects results under an id that the caller gives.
    fn gathering(self) -> Interaction {
        self.declared().with(|interaction| {
            (interaction.dispatch, interaction.request, interaction.peer_consumer) =
                (Dispatch::None("work".into()), None, None);
            interaction.inputs.insert("operationId".into(), Input::Value("string".into()));
        })
    }

    /// Peers with open branches are asked to stop, and confirm it.
    fn cooperative(self) -> Interaction {
        let (request, result) = (stored_sender("crew.{peer}.cancel", "any"), receiver("cancelled"));
        self.with_results(|results| {
            results.cancellation = Some(Cancellation { request, result, timeout_ms: 2_500 })
        })
    }

    /// Uses Core NATS, and keeps no durable state.
    fn in_memory(self) -> Interaction {
        self.with_results(|results| results.receiver.consumer = None).with(|interaction| {
            (interaction.request, interaction.peer_consumer) =
                (Some(core_sender("crew.{peer}.ask", "ask")), None);
            (interaction.delivery.durable, interaction.audience.include_offline) = (false, false);
        })
    }
}

impl Vary for Interaction {
    fn with(mut self, change: impl FnOnce(&mut Interaction)) -> Interaction {
        change(&mut self);
        self
    }
}

/// `inspect`; the pipelines `notify` (Core) and `record` (JetStream), which publish its verdict;
/// the request `quote`; and the workflow `repair`.
pub(crate) fn contract(inspect: Interaction) -> Contract {
    let pipeline = |sender: &str| {
        let verdict = bindings(
            json!({}),
            json!({"/approvals": {"stageInput": "/approvals"}, "/run": {"context": "operationId"}}),
        );
        let actions = [Action::Interaction("inspect".into()), Action::Send(sender.into(), verdict)];
        actions.map(|action| Step { input_adapter: None, action }).to_vec()
    };

    let reply = Some(Reply { timeout_ms: 1_000, payloads: vec!["verdict".into()] });
    Contract {
        id: "urn:example:planner".into(),
        version: "1.0.0".into(),
        digest: "d".repeat(64),
        closure_digest: "c".repeat(64),
        interactions: [("inspect".into(), inspect)].into(),
        pipelines: [
            ("notify".into(), pipeline("sendNotice")),
            ("record".into(), pipeline("sendRecord")),
        ]
        .into(),
        senders: [
            ("sendNotice".into(), core_sender("sites.notice", "verdict")),
            ("sendRecord".into(), stored_sender("sites.record", "verdict")),
            ("quote".into(), Sender { reply, ..core_sender("crew.{peer}.quote", "string") }),
        ]
        .into(),
        workflows: ["repair".into()].into(),
    }
}
