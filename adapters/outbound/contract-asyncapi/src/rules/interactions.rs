//! The INTERACTION phase of `bundle check`. An interaction's audience (the eligible peers),
//! dispatch (which of them get a request), delivery (durability and retries) and correlation (how
//! results match requests) must be consistent.

use crate::code::{
    Code, INTERACTION_AUDIENCE, INTERACTION_CORRELATION, INTERACTION_DELIVERY,
    INTERACTION_DISPATCH, INTERACTION_INPUT, INTERACTION_OPERATIONS, INTERACTION_OWNERSHIP,
    INTERACTION_RETENTION,
};
use crate::finding::Findings;
use crate::model::{Contract, Model, OperationRef};
use crate::profile::{
    CorrelationField, Delivery, DispatchMode, InputSource, Interaction, InteractionSource,
    Reference,
};
use crate::rules::native::{self, Stream};
use crate::schema::{payload, required_field};
use nats_core::subject::{Alphabet, Domain, First, Shape};

/// An interaction with its four operations. This contract sends `request` and receives `result`;
/// `receiver` and `sender` are the peer's ends of those two.
pub(crate) struct Parts<'m, 'a> {
    pub(crate) contract: &'m Contract<'a>,
    pub(crate) name: &'a str,
    pub(crate) interaction: &'a Interaction,
    pub(crate) request: Option<OperationRef<'m, 'a>>,
    pub(crate) receiver: Option<OperationRef<'m, 'a>>,
    pub(crate) result: Option<OperationRef<'m, 'a>>,
    pub(crate) sender: Option<OperationRef<'m, 'a>>,
}

pub(crate) fn all<'m, 'a>(model: &'m Model<'a>) -> impl Iterator<Item = Parts<'m, 'a>> {
    model.contracts.iter().flat_map(move |contract| {
        let own = move |name: &Option<String>| contract.own(name.as_ref()?);
        let foreign = move |name: &'a Option<Reference>| model.operation(contract, name.as_ref()?);
        let interactions = contract.profile.interactions.iter();

        interactions.map(move |(name, interaction)| Parts {
            contract,
            name,
            interaction,
            request: own(&interaction.request_operation),
            receiver: foreign(&interaction.receiver_operation),
            result: own(&interaction.result_operation),
            sender: foreign(&interaction.sender_operation),
        })
    })
}

impl<'a> Parts<'_, 'a> {
    pub(crate) fn at(&self, rest: impl std::fmt::Display) -> (&'a str, String) {
        self.contract.at(format_args!("/interactions/{}{rest}", self.name))
    }
}

const NANOS_PER_MILLI: u64 = 1_000_000;

type Rule = fn(&Model<'_>, &Parts<'_, '_>) -> Vec<(&'static str, String)>;

/// Each rule returns its violations, as a member of the interaction and a message.
const RULES: [(Code, Rule); 8] = [
    (INTERACTION_OPERATIONS, operations),
    (INTERACTION_INPUT, inputs),
    (INTERACTION_AUDIENCE, audience),
    (INTERACTION_DISPATCH, dispatch),
    (INTERACTION_DELIVERY, delivery),
    (INTERACTION_OWNERSHIP, ownership),
    (INTERACTION_RETENTION, retention),
    (INTERACTION_CORRELATION, correlation),
];

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for parts in all(model) {
        for (code, rule) in RULES {
            for (member, reason) in rule(model, &parts) {
                findings.add(code, parts.at(member), reason);
            }
        }
    }
}

/// Returns the message of each condition that is true.
fn violations<const N: usize>(
    member: &'static str,
    mistakes: [(bool, &str); N],
) -> Vec<(&'static str, String)> {
    let mistakes = mistakes.into_iter().filter(|(mistake, _)| *mistake);
    mistakes.map(|(_, reason)| (member, reason.to_owned())).collect()
}

/// One of an interaction's operations, and the other application's operation that it pairs with.
struct End<O> {
    /// The JSON pointer of our operation.
    member: &'static str,
    /// The name of the member that holds theirs.
    counterpart: &'static str,
    ours: O,
    theirs: O,
    /// Whether ours is the one that sends.
    sends: bool,
}

/// The request and the result each need one message, and a link to the peer's operation.
fn operations(model: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    let ends = [
        End {
            member: "/requestOperation",
            counterpart: "receiverOperation",
            ours: &parts.request,
            theirs: &parts.receiver,
            sends: true,
        },
        End {
            member: "/resultOperation",
            counterpart: "senderOperation",
            ours: &parts.result,
            theirs: &parts.sender,
            sends: false,
        },
    ];

    for End { member, counterpart, ours, theirs, sends } in ends {
        let (Some(ours), Some(theirs)) = (ours, theirs) else {
            if ours.is_some() || theirs.is_some() {
                let reason = format!("{} and {counterpart} must be set together.", &member[1..]);
                found.push((member, reason));
            }
            continue;
        };

        let (send, receive) = if sends { (ours, theirs) } else { (theirs, ours) };
        let refers_to = |endpoint: &OperationRef<'_, '_>, reference: &Reference| {
            let found = model.operation(parts.contract, reference);
            found.is_some_and(|found| {
                (found.contract.file, found.name) == (endpoint.contract.file, endpoint.name)
            })
        };

        let linked = parts
            .contract
            .profile
            .links
            .iter()
            .any(|link| refers_to(send, &link.send) && refers_to(receive, &link.receive));

        found.extend(violations(
            member,
            [
                (
                    ours.operation.sends != sends,
                    "The request operation must be a send, and the result operation a receive.",
                ),
                (!linked, "The operation is not linked to its counterpart; add a link."),
                (
                    ours.operation.messages.len() != 1,
                    "The operation must have exactly one message.",
                ),
            ],
        ));
    }

    if parts.request.is_none() && parts.result.is_none() {
        found.push((
            "",
            "The interaction requires a requestOperation, a resultOperation, or both.".to_owned(),
        ));
    }
    found
}

/// The executor can generate only one input, the operation's id.
fn inputs(_: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let operation_ids = Domain::tokens(&Shape {
        prefix: "op",
        alphabet: Alphabet::Hex,
        first: First::Any,
        length: 66..=66,
    });

    let inputs = parts.interaction.inputs.iter();
    let invalid = inputs.filter(|(name, input)| {
        let domain = input.token_type.as_deref().and_then(|kind| parts.contract.domains.get(kind));
        input.source == InputSource::Generated
            && !(name.as_str() == "operationId" && domain == Some(&operation_ids))
    });

    invalid
        .map(|(name, _)| {
            let reason = format!(
                "`{name}` cannot be generated: \
                 only operationId can, and its token type must be `op` followed by 64 \
                 hex digits."
            );
            ("/inputs", reason)
        })
        .collect()
}

fn audience(_: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let audience = &parts.interaction.audience;
    let inputs = &parts.interaction.inputs;
    let unknown =
        |name: &Option<String>| name.as_ref().is_some_and(|name| !inputs.contains_key(name));
    let is_best_effort = parts.interaction.delivery.mode != "durable-per-recipient";

    violations(
        "/audience",
        [
            (
                audience.input.is_none() || unknown(&audience.input),
                "`input` must name the input that identifies the audience.",
            ),
            (
                unknown(&audience.scope_input),
                "scopeInput must name one of the interaction's inputs.",
            ),
            (
                audience.offline == "include" && is_best_effort,
                "Offline peers require durable delivery; exclude them or make the delivery durable.",
            ),
        ],
    )
}

fn dispatch(_: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let interaction = parts.interaction;
    let dispatch = &interaction.dispatch;
    let mode = dispatch.mode;
    // In these modes the caller lists the branches, in the input that `branchesInput` names.
    let caller_lists_branches = matches!(mode, DispatchMode::Branches | DispatchMode::None);
    let branches_schema = dispatch
        .branches_input
        .as_ref()
        .and_then(|name| interaction.inputs.get(name)?.schema.as_ref());

    let branch = branches_schema.and_then(|schema| parts.contract.schema(schema)?.get("items"));
    let has_valid_branch_schema = branch.is_some_and(|branch| {
        ["/branchId", "/peerId"].iter().all(|field| {
            required_field(&branch, field).is_some_and(|id| id.text("type") == Some("string"))
        })
    });

    let operation = interaction.inputs.get("operationId");
    let caller_supplies_id = operation.is_some_and(|input| input.source == InputSource::Argument);
    let target = dispatch.target_parameter.as_ref();
    let peer = InteractionSource::Branch("peerId".to_owned());
    let targets_peer =
        target.is_some_and(|name| interaction.bindings.subject.get(name) == Some(&peer));

    violations(
        "/dispatch",
        [
            (
                (mode == DispatchMode::None) != parts.request.is_none(),
                "Every dispatch mode except none requires a requestOperation, and none does not allow one.",
            ),
            (
                caller_lists_branches != (dispatch.branch_key == "declared"),
                "branchKey must be `declared` for modes branches and none, and `recipient` for all others.",
            ),
            (
                caller_lists_branches != has_valid_branch_schema
                    || caller_lists_branches != dispatch.branches_input.is_some(),
                "branchesInput is required for modes branches and none, and not allowed otherwise. It must be an \
                 array of closed objects with the required strings branchId and peerId.",
            ),
            (
                mode == DispatchMode::None && !caller_supplies_id,
                "Mode none collects results for an operation that has already started; take its operationId as an \
                 argument.",
            ),
            (
                (mode == DispatchMode::OneEligible) != dispatch.selector.is_some(),
                "Set a selector for mode one-eligible, and remove it for other modes.",
            ),
            (
                mode == DispatchMode::Direct && interaction.audience.kind != "peer",
                "Mode direct addresses one peer; set the audience's kind to peer.",
            ),
            (
                (mode != DispatchMode::None) != targets_peer,
                "Set targetParameter to the subject parameter that is bound to the peerId. For mode none, remove it.",
            ),
        ],
    )
}

fn delivery(_: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let Delivery {
        mode, state, restart, max_attempts, retry_backoff_ms, adapter, state_store, ..
    } = &parts.interaction.delivery;

    if state == "memory" {
        let has_wrong_mode = mode != "online-best-effort" || restart != "fail-unknown";
        let has_retries = *max_attempts != 1 || *retry_backoff_ms != 0;
        violations(
            "/delivery",
            [
                (has_wrong_mode, "In-memory state requires online-best-effort and fail-unknown."),
                (has_retries, "In-memory state allows only one attempt and no backoff."),
            ],
        )
    } else {
        let has_wrong_mode = mode != "durable-per-recipient" || restart != "resume";
        // An interaction that only gathers results delivers nothing.
        let delivers = parts.request.is_some();
        let lacks_adapters = (delivers && adapter.is_none()) || state_store.is_none();

        violations(
            "/delivery",
            [
                (has_wrong_mode, "Durable state requires durable-per-recipient and resume."),
                (
                    lacks_adapters,
                    "Durable state requires `stateStore`, and also `adapter` if the interaction sends a request.",
                ),
            ],
        )
    }
}

/// Ownership is a lease on a branch. It is required if the branch can be attempted again, by a
/// retry or by another peer.
fn ownership(_: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let delivery = &parts.interaction.delivery;
    let can_switch_peer = parts.interaction.dispatch.mode == DispatchMode::OneEligible;
    let renews_too_late = delivery
        .ownership
        .as_ref()
        .is_some_and(|ownership| ownership.renew_every_ms.saturating_mul(2) >= ownership.lease_ms);

    violations(
        "/delivery",
        [
            (
                (delivery.max_attempts > 1 || can_switch_peer) && delivery.ownership.is_none(),
                "Retries and one-eligible dispatch require `ownership`.",
            ),
            (renews_too_late, "The renewal interval must be less than half the lease."),
            (
                can_switch_peer && delivery.state != "durable",
                "One-eligible dispatch can switch to another peer; make the state durable or choose another mode.",
            ),
        ],
    )
}

/// With durable delivery, the streams must keep and deduplicate messages for as long as an
/// operation can last, and each peer needs its own consumer.
fn retention(model: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let delivery = &parts.interaction.delivery;
    if delivery.state != "durable" {
        return Vec::new();
    }

    let lifetime_parts_ms = [
        parts.interaction.completion.deadline_ms,
        delivery.recovery_grace_ms,
        delivery.settlement_grace_ms,
    ];

    let lifetime = lifetime_parts_ms.into_iter().fold(0, u64::saturating_add);
    let lifetime = lifetime.saturating_mul(NANOS_PER_MILLI);
    let retains_messages = |stream: Option<Stream<'_>>| {
        stream.is_some_and(|stream| {
            [("storage", "file"), ("retention", "limits"), ("discard", "new")]
                .iter()
                .all(|(field, value)| stream.text(field) == *value)
                && stream.number("max_age") >= lifetime
                && stream.number("duplicate_window") >= lifetime
        })
    };

    let unsafe_stream = format!(
        "Durable delivery requires a stream with `storage: file`, `retention: limits`, `discard: new`, and a max_age \
         and duplicate_window of at least {lifetime}."
    );

    let mut found = Vec::new();
    if let (Some(request), Some(receiver)) = (&parts.request, &parts.receiver) {
        // The name has the same placeholders as the filter, so the filter shows whether each peer
        // has its own consumer.
        let target = parts.interaction.dispatch.target_parameter.as_deref().unwrap_or_default();
        let address = request.channel.address.unwrap_or_default().split('.');
        let position = address.into_iter().position(|token| token == format!("{{{target}}}"));
        let has_own_consumer = position.is_some_and(|position| {
            let filter = native::consumer(model, receiver).map_or("", |consumer| consumer.filter());
            filter.split('.').nth(position).is_some_and(|token| token.starts_with('{'))
        });

        let shared_consumer = "Each peer needs its own consumer; put the peer's {parameter} in filter_subject and \
            durable_name.";
        found.extend(violations(
            "/requestOperation",
            [(!retains_messages(native::published(model, request)), &unsafe_stream)],
        ));
        found.extend(violations("/receiverOperation", [(!has_own_consumer, shared_consumer)]));
    }

    if let (Some(result), Some(sender)) = (&parts.result, &parts.sender) {
        let result_stream = native::consumer(model, result).map(|consumer| consumer.stream);
        found.extend(violations(
            "/resultOperation",
            [(!retains_messages(result_stream), &unsafe_stream)],
        ));
        found.extend(violations(
            "/senderOperation",
            [(!retains_messages(native::published(model, sender)), &unsafe_stream)],
        ));
    }
    found
}

fn correlation(model: &Model<'_>, parts: &Parts<'_, '_>) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    let payloads: Vec<_> = [&parts.request, &parts.result]
        .into_iter()
        .flatten()
        .filter_map(|endpoint| payload(endpoint.operation.messages.first()?))
        .collect();

    for CorrelationField { name: field, pointer, .. } in parts.interaction.correlation_fields() {
        let schemas: Vec<_> = payloads
            .iter()
            .map(|payload| {
                let schema = required_field(payload, pointer)?;
                model.schemas.identity(&schema).ok()
            })
            .collect();

        if schemas.contains(&None) || schemas.windows(2).any(|two| two[0] != two[1]) {
            let reason = format!(
                "{pointer} is the correlation field for the {field}; the request and the result must both require \
                 it, with the same schema."
            );
            found.push(("/correlation", reason));
        }
    }

    if let Some(result) = &parts.result {
        let channel = parts.contract.profile.channels.get(result.operation.channel);
        let identified = channel.is_some_and(|channel| channel.publisher_identity.is_some());
        let verifier = parts.interaction.correlation.verifier.is_some();
        found.extend(violations(
            "/correlation",
            [
                (!verifier, "Results have no verifier; set correlation.verifier."),
                (!identified, "The result's channel has no publisherIdentity; add one."),
            ],
        ));
    }
    found
}
