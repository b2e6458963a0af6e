//! Converts one checked AsyncAPI contract into the definitions from which the executor runs NATS
//! operations. The input is mostly its profile. A *binding* gives the source of a subject parameter
//! or payload field.

use super::payload::Validators;
use crate::documents::Node;
use crate::model::{Contract, Model, OperationRef};
use crate::profile::{
    self, CorrelationField, DispatchMode, InputSource, InteractionSource, StageSource,
};
use crate::rules::native;
use crate::schema;
use nats_core::definition;
use nats_core::definition::{
    Action, Adapter, Address, Audience, AudienceKind, Binding, Bindings, Cancellation, Consumer,
    Correlation, Delivery, Dispatch, Input, Interaction, Ownership, PeerConsumer, Receiver, Reply,
    Results, SchemaId, Sender, Step, Stream, Token,
};
use nats_core::interaction::{CompletionMode, Quorum, Rule, Unit};
use nats_core::subject::Domain;
use std::collections::BTreeMap;

const NANOS_PER_MILLI: u64 = 1_000_000;

type Result<T> = std::result::Result<T, String>;

/// Converts one contract, and compiles each schema that it meets.
pub(super) struct Converter<'m, 'a> {
    model: &'m Model<'a>,
    contract: &'m Contract<'a>,
    pub(super) validators: Validators,
}

impl<'m, 'a> Converter<'m, 'a> {
    pub(super) fn new(model: &'m Model<'a>, contract: &'m Contract<'a>) -> Self {
        Self { model, contract, validators: Validators::default() }
    }

    /// `closure_digest` is the digest of the contract together with all files that it references.
    pub(super) fn contract(&mut self, closure_digest: String) -> Result<definition::Contract> {
        let contract = self.contract;
        let profile = self.contract.profile;
        let mut senders = BTreeMap::new();
        for name in profile.operations.keys() {
            let endpoint = self.operation(name)?;
            if endpoint.operation.sends && endpoint.channel.address.is_some() {
                senders.insert(name.clone(), self.sender(name)?);
            }
        }

        Ok(definition::Contract {
            id: contract.id.to_owned(),
            version: contract.version.to_owned(),
            digest: contract.sha256.clone(),
            closure_digest,
            interactions: convert_each(&profile.interactions, |interaction| {
                self.interaction(interaction)
            })?,
            pipelines: convert_each(&profile.pipelines, |pipeline| {
                pipeline.steps.iter().map(|step| self.step(step)).collect()
            })?,
            senders,
            workflows: profile.workflows.keys().cloned().collect(),
        })
    }

    fn interaction(&mut self, interaction: &'a profile::Interaction) -> Result<Interaction> {
        let profile::Interaction { audience, dispatch, completion, .. } = interaction;
        let branches_input = || required(dispatch.branches_input.clone(), "branchesInput");

        Ok(Interaction {
            request: interaction
                .request_operation
                .as_ref()
                .map(|name| self.sender(name))
                .transpose()?,
            peer_consumer: self.peer_consumer(interaction),
            results: interaction
                .result_operation
                .as_ref()
                .map(|name| self.results(name, interaction))
                .transpose()?,
            inputs: convert_each(&interaction.inputs, |input| self.input(input))?,
            bindings: request_bindings(interaction),
            audience: Audience {
                kind: match audience.kind.as_str() {
                    "peer" => AudienceKind::Peer,
                    "group" => AudienceKind::Group,
                    _ => AudienceKind::Scope,
                },
                input: required(audience.input.clone(), "audience.input")?,
                scope_input: audience.scope_input.clone(),
                resolver: self.adapter(&audience.resolver)?,
                authorization: self.adapter(&audience.authorization)?,
                include_sender: audience.include_sender,
                include_offline: audience.offline == "include",
            },
            dispatch: match dispatch.mode {
                DispatchMode::Direct => Dispatch::Direct,
                DispatchMode::Independent => Dispatch::Independent,
                DispatchMode::OneEligible => Dispatch::OneEligible(
                    self.adapter(required(dispatch.selector.as_ref(), "selector")?)?,
                ),
                DispatchMode::Branches => Dispatch::Branches(branches_input()?),
                DispatchMode::None => Dispatch::None(branches_input()?),
            },
            delivery: self.delivery(&interaction.delivery)?,
            rule: completion_rule(completion)?,
            deadline_ms: completion.deadline_ms,
            aggregation: self.optional_adapter(interaction.aggregation.as_ref())?,
        })
    }

    fn input(&mut self, input: &profile::Input) -> Result<Input> {
        Ok(match (input.source, &input.token_type, &input.schema) {
            (InputSource::Generated, ..) => Input::Generated,
            (_, Some(kind), _) => Input::Token(required(domain(self.contract, kind), kind)?),
            (_, None, schema) => Input::Value(self.schema(required(schema.as_ref(), "schema")?)?),
        })
    }

    fn delivery(&mut self, delivery: &profile::Delivery) -> Result<Delivery> {
        let ownership = delivery.ownership.as_ref().map(|ownership| {
            self.adapter(&ownership.adapter).map(|adapter| Ownership {
                adapter,
                lease_ms: ownership.lease_ms,
                renew_every_ms: ownership.renew_every_ms,
            })
        });

        Ok(Delivery {
            durable: delivery.state == "durable",
            max_attempts: u32::try_from(delivery.max_attempts).unwrap_or(u32::MAX),
            retry_backoff_ms: delivery.retry_backoff_ms,
            recovery_grace_ms: delivery.recovery_grace_ms,
            settlement_grace_ms: delivery.settlement_grace_ms,
            adapter: self.optional_adapter(delivery.adapter.as_ref())?,
            state_store: self.optional_adapter(delivery.state_store.as_ref())?,
            ownership: ownership.transpose()?,
        })
    }

    fn results(&mut self, operation: &str, interaction: &profile::Interaction) -> Result<Results> {
        let profile::Interaction { correlation, completion, .. } = interaction;
        let pointer = |expression: &str| {
            expression.split_once('#').map_or("", |(_, pointer)| pointer).to_owned()
        };

        let success = required(completion.success.as_ref(), "success")?;
        let cancellation = match (&completion.cancel_operation, &completion.cancel_result_operation)
        {
            (Some(request), Some(result)) => Some(Cancellation {
                request: self.sender(request)?,
                result: self.receiver(result)?,
                timeout_ms: required(completion.cancel_timeout_ms, "cancelTimeoutMs")?,
            }),
            _ => None,
        };

        Ok(Results {
            receiver: self.receiver(operation)?,
            correlation: Correlation {
                operation: pointer(&correlation.operation),
                branch: pointer(&correlation.branch),
                attempt: pointer(&correlation.attempt),
                peer: pointer(&correlation.peer),
                fence: pointer(&correlation.fence),
            },
            verifier: self.adapter(required(correlation.verifier.as_ref(), "verifier")?)?,
            success: (success.field.clone(), success.equals.clone()),
            wait_for_settled: completion.wait_for.as_deref() == Some("settled"),
            cancellation,
        })
    }

    fn step(&mut self, step: &profile::Step) -> Result<Step> {
        let action = match (&step.interaction, &step.operation) {
            (Some(name), _) => Action::Interaction(name.clone()),
            (None, name) => {
                let name = required(name.clone(), "operation")?;
                // Called only to fail if the operation cannot be sent. The step keeps just its
                // name.
                self.sender(&name)?;
                let bindings = bindings(&step.bindings, |source| match source.clone() {
                    StageSource::StageInput(pointer) => Binding::StageInput(pointer),
                    StageSource::Context(field) => Binding::Context(field),
                    StageSource::Literal(value) => Binding::Literal(value),
                });
                Action::Send(name, bindings)
            }
        };
        Ok(Step { input_adapter: self.optional_adapter(step.input_adapter.as_ref())?, action })
    }

    fn sender(&mut self, name: &str) -> Result<Sender> {
        let endpoint = self.operation(name)?;
        let reply = endpoint.profile.request_reply.as_ref().map(|options| {
            let messages = endpoint.reply().map(|reply| reply.messages).unwrap_or_default();
            let timeout_ms = options["timeoutMs"].as_u64().unwrap_or_default();
            self.payloads(&messages).map(|payloads| Reply { timeout_ms, payloads })
        });

        Ok(Sender {
            address: address(&endpoint)?,
            payloads: self.payloads(&endpoint.operation.messages)?,
            stream: native::published(self.model, &endpoint).map(|stream| Stream {
                name: stream.text("name").to_owned(),
                duplicate_window_ms: stream.number("duplicate_window") / NANOS_PER_MILLI,
            }),
            reply: reply.transpose()?,
        })
    }

    fn receiver(&mut self, name: &str) -> Result<Receiver> {
        let endpoint = self.operation(name)?;
        let channel =
            required(self.contract.profile.channels.get(endpoint.operation.channel), "channel")?;
        let consumer = native::consumer(self.model, &endpoint);
        if let Some(name) =
            consumer.map(|consumer| consumer.name()).filter(|name| name.contains('{'))
        {
            return Err(format!(
                "results need a single consumer; remove the placeholder from {name}"
            ));
        }

        Ok(Receiver {
            channel: endpoint.operation.channel.to_owned(),
            address: address(&endpoint)?,
            peer_parameter: required(peer_parameter(channel), "peerParameter")?.clone(),
            attested: channel.publisher_identity.is_some(),
            payload: required(self.payloads(&endpoint.operation.messages)?.pop(), "message")?,
            consumer: consumer.map(|consumer| Consumer {
                stream: consumer.stream.text("name").to_owned(),
                name: consumer.name().to_owned(),
            }),
        })
    }

    /// The JetStream consumer through which a peer receives requests. A placeholder in its name is
    /// replaced by its position in the filter: with `crew.{peer}.ask`, `worker-{peer}` becomes
    /// `worker-{1}`.
    fn peer_consumer(&self, interaction: &'a profile::Interaction) -> Option<PeerConsumer> {
        let receiver =
            self.model.operation(self.contract, interaction.receiver_operation.as_ref()?)?;
        let consumer = native::consumer(self.model, &receiver)?;
        let placeholders =
            consumer.filter().split('.').enumerate().filter(|(_, token)| token.starts_with('{'));
        Some(PeerConsumer {
            stream: consumer.stream.text("name").to_owned(),
            name: placeholders.fold(consumer.name().to_owned(), |name, (index, token)| {
                name.replace(token, &format!("{{{index}}}"))
            }),
        })
    }

    fn adapter(&mut self, name: &str) -> Result<Adapter> {
        let adapter = required(self.contract.profile.adapters.get(name), name)?;
        let output =
            adapter.output_schema.as_ref().and_then(|pointer| self.contract.schema(pointer));

        Ok(Adapter {
            version: adapter.version.clone(),
            input_schema: adapter
                .input_schema
                .as_ref()
                .map(|pointer| self.schema(pointer))
                .transpose()?,
            output_schema: adapter
                .output_schema
                .as_ref()
                .map(|pointer| self.schema(pointer))
                .transpose()?,
            output_field: output.as_ref().and_then(schema::sole_required).map(str::to_owned),
        })
    }

    fn optional_adapter(&mut self, name: Option<&String>) -> Result<Option<Adapter>> {
        name.map(|name| self.adapter(name)).transpose()
    }

    fn operation(&self, name: &str) -> Result<OperationRef<'m, 'a>> {
        required(self.contract.own(name), name)
    }

    fn schema(&mut self, pointer: &str) -> Result<SchemaId> {
        self.validators.add(Some(&required(self.contract.schema(pointer), pointer)?))
    }

    /// A channel without messages, or a message without a payload schema, allows any payload.
    fn payloads(&mut self, messages: &[Node<'a>]) -> Result<Vec<SchemaId>> {
        if messages.is_empty() {
            return Ok(vec![self.validators.add(None)?]);
        }
        messages
            .iter()
            .map(|message| self.validators.add(schema::payload(message).as_ref()))
            .collect()
    }
}

/// The parameter that names the publishing peer. A cancellation channel has no other.
pub(super) fn peer_parameter(channel: &profile::Channel) -> Option<&String> {
    let declared = channel.publisher_identity.as_ref().map(|identity| &identity.peer_parameter);
    declared.or_else(|| channel.parameters.keys().next())
}

/// The values that a subject parameter of this token type may take.
pub(super) fn domain(contract: &Contract<'_>, token_type: &str) -> Option<Domain> {
    contract.domains.get(token_type)?.clone().ok()
}

fn address(endpoint: &OperationRef<'_, '_>) -> Result<Address> {
    let template =
        required(endpoint.channel.address, &format!("the address of {}", endpoint.name))?;
    let channel = endpoint.contract.profile.channels.get(endpoint.operation.channel);
    let tokens = template.split('.').map(|token| {
        let Some(name) = token.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else {
            return Ok(Token::Literal(token.to_owned()));
        };
        let values =
            channel.and_then(|channel| domain(endpoint.contract, channel.parameters.get(name)?));
        Ok(Token::Parameter(name.to_owned(), required(values, name)?))
    });
    tokens.collect::<Result<_>>().map(Address)
}

/// The rule that decides when an interaction has enough results.
fn completion_rule(completion: &profile::Completion) -> Result<Rule> {
    Ok(Rule {
        mode: match completion.mode.as_str() {
            "none" => CompletionMode::None,
            "first-success" => CompletionMode::FirstSuccess,
            "all-terminal" => CompletionMode::AllTerminal,
            "all-successful" => CompletionMode::AllSuccessful,
            _ => CompletionMode::Quorum(match required(completion.quorum.as_ref(), "quorum")? {
                profile::Quorum::Count(count) => Quorum::Count(count.unsigned_abs()),
                profile::Quorum::Fraction { numerator, denominator } => Quorum::Fraction {
                    numerator: numerator.unsigned_abs(),
                    denominator: denominator.unsigned_abs(),
                },
            }),
        },
        unit: match completion.unit.as_deref() {
            Some("distinct-peers") => Unit::Peer,
            _ => Unit::Branch,
        },
        partial_on_timeout: completion.on_timeout.as_deref() == Some("partial"),
    })
}

/// The bindings of an interaction's request. Correlation fields match a result to that request.
///
/// A binding of a correlation field's parent would let the caller choose that field. The field then
/// gets a binding of its own, which sorts after the parent's and so replaces the caller's value.
fn request_bindings(interaction: &profile::Interaction) -> Bindings {
    let mut all = bindings(&interaction.bindings, |source| match source.clone() {
        InteractionSource::Input(name) => Binding::Input(name),
        InteractionSource::Context(field) => Binding::Context(field),
        InteractionSource::Branch(field) => Binding::Branch(field),
        InteractionSource::Literal(value) => Binding::Literal(value),
    });
    for CorrelationField { name: field, source, pointer } in interaction.correlation_fields() {
        if interaction.bound_parent(pointer).is_some() {
            let binding = if field == "operation" { Binding::Context } else { Binding::Branch };
            all.payload.insert(pointer.to_owned(), binding(source.to_owned()));
        }
    }
    all
}

fn bindings<S>(bindings: &profile::Bindings<S>, convert: impl Fn(&S) -> Binding) -> Bindings {
    let all = |sources: &profile::Named<S>| {
        sources.iter().map(|(to, source)| (to.clone(), convert(source))).collect()
    };
    Bindings { subject: all(&bindings.subject), payload: all(&bindings.payload) }
}

/// Converts each entry, and names the one that fails.
fn convert_each<'p, A, B>(
    entries: &'p profile::Named<A>,
    mut convert: impl FnMut(&'p A) -> Result<B>,
) -> Result<BTreeMap<String, B>> {
    let converted = entries.iter().map(|(name, entry)| match convert(entry) {
        Ok(converted) => Ok((name.clone(), converted)),
        Err(reason) => Err(format!("{name}: {reason}")),
    });
    converted.collect()
}

fn required<T>(value: Option<T>, name: &str) -> Result<T> {
    value.ok_or_else(|| format!("{name} is missing"))
}
