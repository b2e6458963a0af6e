//! The PIPELINE phase of `bundle check`. A pipeline is a sequence of steps, each of which runs an
//! interaction or sends a message. Each step must accept the previous step's output, which an
//! `inputAdapter` may convert first.
//!
//! An *interaction* is a request to peers whose results are collected. A step's *bindings* say
//! where each subject parameter and payload field of its message gets its value.

use crate::code::{Code, PIPELINE_OUTPUT_UNSUPPORTED, PIPELINE_STEP, PIPELINE_TYPE};
use crate::documents::Node;
use crate::finding::Findings;
use crate::fit::{Fit, Source};
use crate::model::{Contract, Model, OperationRef};
use crate::profile::{InputSource, Interaction, StageSource, Step};
use crate::rules::bindings::{destination, parameter};
use crate::schema::{fields, payload, required_field};
use crate::strict::escaped;

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        for (name, pipeline) in &contract.profile.pipelines {
            // The typed output of the step before.
            let mut output = None;
            for (position, step) in pipeline.steps.iter().enumerate() {
                let mut add = |code: Code, rest: &str, reason: &str| {
                    let at = format!("/pipelines/{name}/steps/{position}{rest}");
                    findings.add(code, contract.at(at), reason);
                };
                let stage = Stage { model, contract, step, is_first: position == 0 };
                stage.check(output, &mut add);
                output = stage.output();
            }
        }
    }
}

/// Reports a finding, given its code, its JSON pointer within the step and its message.
type Report<'f> = dyn FnMut(Code, &str, &str) + 'f;

/// One step, with the context that its checks need.
struct Stage<'m, 'a> {
    model: &'m Model<'a>,
    contract: &'m Contract<'a>,
    step: &'a Step,
    is_first: bool,
}

impl<'a> Stage<'_, 'a> {
    /// The schema of the step's output. Only an interaction (a request to peers) with an adapter
    /// that aggregates its results has one.
    fn output(&self) -> Option<Node<'a>> {
        let interaction =
            self.contract.profile.interactions.get(self.step.interaction.as_ref()?)?;
        let adapter = self.contract.profile.adapters.get(interaction.aggregation.as_ref()?)?;
        self.contract.schema(adapter.output_schema.as_ref()?)
    }

    /// Checks the step's input adapter, and then its interaction or operation against its input.
    fn check(&self, previous_output: Option<Node<'a>>, add: &mut Report<'_>) {
        let step = self.step;
        let mut input = previous_output;
        if let Some(adapter) = &step.input_adapter {
            if self.is_first {
                let reason = "The first step receives the pipeline's input directly; remove the inputAdapter.";
                return add(PIPELINE_STEP, "/inputAdapter", reason);
            }
            let Some(given) = input else {
                let reason = "The previous step has no output to adapt; remove the inputAdapter.";
                return add(PIPELINE_OUTPUT_UNSUPPORTED, "/inputAdapter", reason);
            };

            let adapter = self.contract.profile.adapters.get(adapter);
            let schema = |pointer: &Option<String>| self.contract.schema(pointer.as_ref()?);
            let expected = adapter.and_then(|adapter| schema(&adapter.input_schema));
            if !expected.is_some_and(|expected| self.are_equal_schemas(&expected, &given)) {
                let reason = "The adapter's inputSchema must be the previous step's output schema.";
                add(PIPELINE_TYPE, "/inputAdapter", reason);
            }
            input = adapter.and_then(|adapter| schema(&adapter.output_schema));
        }

        if let Some(name) = &step.interaction {
            let bindings = &step.bindings;
            if !bindings.subject.is_empty() || !bindings.payload.is_empty() {
                let reason = "An interaction has its own bindings; the step's subject and payload bindings must be \
                    empty.";
                add(PIPELINE_STEP, "/bindings", reason);
            }

            let interaction = self.contract.profile.interactions.get(name);
            if !self.is_first
                && let Some(interaction) = interaction
            {
                self.check_arguments(interaction, input, add);
            }
        } else if let Some(endpoint) =
            step.operation.as_ref().and_then(|name| self.contract.own(name))
        {
            if !endpoint.operation.sends {
                return add(
                    PIPELINE_STEP,
                    "/operation",
                    "A step's operation must be a send operation.",
                );
            }
            let message = endpoint.operation.messages.first().and_then(payload);
            // If the first step sends a message, the pipeline's input has that message's schema.
            let input = if self.is_first { message.clone() } else { input };
            self.check_bindings(&endpoint, message, input.as_ref(), add);
        }
    }

    fn are_equal_schemas(&self, one: &Node<'_>, other: &Node<'_>) -> bool {
        let identities = [one, other].map(|schema| self.model.schemas.identity(schema));
        identities[0].is_ok() && identities[0] == identities[1]
    }

    /// Checks that `input` is an object that requires exactly the interaction's arguments, and
    /// allows no other property. An argument without a schema is a subject token. It may be any
    /// string here, and is checked before it is published.
    fn check_arguments(
        &self,
        interaction: &Interaction,
        input: Option<Node<'a>>,
        add: &mut Report<'_>,
    ) {
        let arguments: Vec<_> = interaction
            .inputs
            .iter()
            .filter(|(_, input)| input.source == InputSource::Argument)
            .collect();
        if arguments.is_empty() {
            return;
        }
        let Some(input) = input else {
            let reason = "The previous step has no output to supply the interaction's arguments.";
            return add(PIPELINE_OUTPUT_UNSUPPORTED, "", reason);
        };

        let fits = fields(&input).is_some_and(|fields| {
            fields.properties.len() == arguments.len()
                && arguments.iter().all(|(name, argument)| {
                    let Some(given) = required_field(&input, &format!("/{}", escaped(name))) else {
                        return false;
                    };
                    match &argument.schema {
                        Some(schema) => {
                            let schema = self.contract.schema(schema);
                            schema.is_some_and(|schema| self.are_equal_schemas(&schema, &given))
                        }
                        None => given.text("type") == Some("string"),
                    }
                })
        });

        if !fits {
            let reason = "The step's input must be a closed object that requires exactly the interaction's \
                arguments.";
            add(PIPELINE_TYPE, "", reason);
        }
    }

    /// Checks that each binding's source fits the subject parameter or payload field that it fills.
    fn check_bindings(
        &self,
        endpoint: &OperationRef<'_, 'a>,
        message: Option<Node<'a>>,
        input: Option<&Node<'a>>,
        add: &mut Report<'_>,
    ) {
        let bindings = &self.step.bindings;
        // A subject parameter's destination is a set of allowed tokens, and a field's is a schema.
        let subject = bindings.subject.iter().map(|(name, source)| {
            (format!("/bindings/subject/{name}"), source, parameter(endpoint, name), None)
        });
        let payload = bindings.payload.iter().map(|(pointer, source)| {
            let at = format!("/bindings/payload/{}", escaped(pointer));
            let schema = message.as_ref().and_then(|message| destination(message, pointer));
            (at, source, None, schema)
        });

        for (at, source, tokens, schema) in subject.chain(payload) {
            let source_values = match source {
                StageSource::Literal(value) => Source::Literal(value),
                StageSource::Context(field) => Source::context(field),
                StageSource::StageInput(pointer) => {
                    let Some(input) = input else {
                        let reason =
                            "The previous step has no output; bind a context value or a literal.";
                        add(PIPELINE_OUTPUT_UNSUPPORTED, &at, reason);
                        continue;
                    };
                    let Some(field) = required_field(input, pointer) else {
                        add(
                            PIPELINE_TYPE,
                            &at,
                            "The pointer is not a required field of the step's input; correct it.",
                        );
                        continue;
                    };
                    Source::Schema(field)
                }
            };

            let fits = match (tokens, schema) {
                (Some(tokens), _) => match source_values {
                    Source::Literal(value) => {
                        value.as_str().is_some_and(|text| tokens.contains(text))
                    }
                    Source::Schema(schema) => schema.text("type") == Some("string"),
                    Source::Text(..) => true,
                    Source::Integer(_) => false,
                },
                (None, Some(schema)) => source_values.fits(self.model, &schema) == Fit::Yes,
                // The BINDING phase reports a destination that does not exist.
                (None, None) => true,
            };

            if !fits {
                add(
                    PIPELINE_TYPE,
                    &at,
                    "The source and the destination must have the same schema.",
                );
            }
        }
    }
}
