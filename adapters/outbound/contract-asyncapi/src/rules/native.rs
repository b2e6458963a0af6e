//! The NATIVE phase of `bundle check`: validates the JetStream configuration of each stream and
//! consumer, and finds conflicts between the contracts of one binding, which share a NATS
//! deployment.
//!
//! Invariant: nats-server 2.11 and 2.15 accept a configuration that passes unchanged, given enough
//! storage and replicas.

use crate::code::{NATIVE_AUTHORITY, NATIVE_CONFIG, NATIVE_FILTER, NATIVE_SUBJECTS, NATIVE_WINDOW};
use crate::finding::Findings;
use crate::model::{Contract, Model, OperationRef};
use crate::profile::{Native, Source};
use crate::validate;
use nats_core::subject::{Index, Pattern, PatternError, Segment};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The server's minimum for `duplicate_window` and `max_age`, in nanoseconds.
const MIN_DURATION_NANOS: u64 = 100_000_000;
/// The server's limit on a consumer's name, in bytes.
const MAX_NAME_BYTES: usize = 255;

/// A stream's native configuration, in the contract or in a locked file.
#[derive(Clone, Copy)]
pub(crate) struct Stream<'a>(pub(crate) &'a Value);

/// A consumer's native configuration and its stream.
#[derive(Clone, Copy)]
pub(crate) struct Consumer<'a> {
    pub(crate) config: &'a Value,
    pub(crate) stream: Stream<'a>,
}

impl<'a> Stream<'a> {
    pub(crate) fn text(&self, field: &str) -> &'a str {
        text(self.0, field)
    }

    pub(crate) fn number(&self, field: &str) -> u64 {
        self.0.get(field).and_then(Value::as_u64).unwrap_or_default()
    }

    pub(crate) fn subjects(&self) -> Vec<&'a str> {
        let subjects = self.0.get("subjects").and_then(Value::as_array);
        subjects.into_iter().flatten().filter_map(Value::as_str).collect()
    }
}

impl<'a> Consumer<'a> {
    pub(crate) fn of(model: &Model<'a>, contract: &Contract<'a>, name: &str) -> Option<Self> {
        let native = contract.profile.consumers.get(name)?;
        Some(Self {
            config: config(model, native)?,
            stream: stream(model, contract, native.stream.as_ref()?)?,
        })
    }

    pub(crate) fn filter(&self) -> &'a str {
        text(self.config, "filter_subject")
    }

    pub(crate) fn name(&self) -> &'a str {
        text(self.config, "durable_name")
    }
}

/// A configuration's text field, or an empty string.
pub(crate) fn text<'a>(config: &'a Value, field: &str) -> &'a str {
    config.get(field).and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn config<'a>(model: &Model<'a>, native: &'a Native) -> Option<&'a Value> {
    match &native.source {
        Source::Contract { config } => Some(config),
        Source::External { artifact, pointer } => {
            Some(model.documents.node(&artifact.path, pointer)?.value)
        }
    }
}

pub(crate) fn stream<'a>(
    model: &Model<'a>,
    contract: &Contract<'a>,
    name: &str,
) -> Option<Stream<'a>> {
    config(model, contract.profile.streams.get(name)?).map(Stream)
}

/// The stream that an operation publishes to.
pub(crate) fn published<'a>(model: &Model<'a>, of: &OperationRef<'_, 'a>) -> Option<Stream<'a>> {
    let name = of.profile.publish.as_ref()?.stream.as_ref()?;
    stream(model, of.contract, name)
}

/// The consumer that an operation reads.
pub(crate) fn consumer<'a>(model: &Model<'a>, of: &OperationRef<'_, 'a>) -> Option<Consumer<'a>> {
    let name = of.profile.subscribe.as_ref()?.consumer.as_ref()?;
    Consumer::of(model, of.contract, name)
}

/// The subjects that a consumer receives.
/// Its placeholders are the parameters of the channel that is read through it.
pub(crate) fn filter(
    contract: &Contract<'_>,
    name: &str,
    subject: &str,
) -> Result<Pattern, PatternError> {
    let reader = contract.operations.iter().find(|(operation, _)| {
        let profile = contract.profile.operations.get(**operation);
        let subscribes = profile.and_then(|profile| profile.subscribe.as_ref());
        subscribes.is_some_and(|subscribe| subscribe.consumer.as_deref() == Some(name))
    });
    let channel = reader.map_or("", |(_, operation)| operation.channel);
    contract.filter(channel, subject)
}

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        check_fields(model, contract, findings);
    }

    if !findings.is_empty() {
        // The remaining checks need valid fields.
        return;
    }

    let mut bindings: BTreeMap<&str, Vec<&Contract<'_>>> = BTreeMap::new();
    for contract in &model.contracts {
        let binding = &contract.profile.deployment.binding;
        bindings.entry(binding).or_default().push(contract);
    }

    for contracts in bindings.values() {
        check_owners(model, contracts, findings);
        check_consumer_names(model, contracts, findings);
        check_stream_subjects(model, contracts, findings);
        check_consumer_filters(model, contracts, findings);
    }
}

/// Validates each stream's and consumer's configuration by itself (NATIVE_CONFIG and
/// NATIVE_WINDOW).
fn check_fields(model: &Model<'_>, contract: &Contract<'_>, findings: &mut Findings) {
    let profile = contract.profile;
    let kinds = [
        ("streams", &profile.streams, &validate::STREAM),
        ("consumers", &profile.consumers, &validate::CONSUMER),
    ];

    for (kind, resources, schema) in kinds {
        for (name, native) in resources {
            let Some(config) = config(model, native) else {
                continue;
            };

            let place = |pointer: &str| field_place(contract, (kind, name, native), pointer);
            let mut errors = validate::errors(schema, config);
            if errors.is_empty() {
                // JSON Schema accepts 1e9 as an integer, but the server does not.
                let members = config.as_object().into_iter().flatten();
                let non_integers =
                    members.filter(|(_, value)| value.is_number() && value.as_u64().is_none());
                errors.extend(non_integers.map(|(field, _)| {
                    let reason =
                        "The number must be a plain integer, without a fraction or exponent.";
                    (format!("/{field}"), reason.to_owned())
                }));
            }

            let matches_schema = errors.is_empty();
            for (pointer, reason) in errors {
                findings.add(NATIVE_CONFIG, place(&pointer), reason);
            }

            if matches_schema && kind == "streams" {
                let stream = Stream(config);
                let window = stream.number("duplicate_window");
                let age = stream.number("max_age");
                if window > age || window < MIN_DURATION_NANOS {
                    let reason =
                        "duplicate_window must be at least 100000000 (100 ms) and at most max_age.";
                    findings.add(NATIVE_WINDOW, place("/duplicate_window"), reason);
                }
            } else if matches_schema
                && let Some(reason) = durable_name_problem(contract, name, config)
            {
                findings.add(NATIVE_CONFIG, place("/durable_name"), reason);
            }
        }
    }
}

/// The file and pointer of a field in a stream's or consumer's configuration.
fn field_place<'a>(
    contract: &Contract<'a>,
    (kind, name, native): (&str, &str, &'a Native),
    field: &str,
) -> (&'a str, String) {
    match &native.source {
        Source::Contract { .. } => contract.at(format_args!("/{kind}/{name}/config{field}")),
        Source::External { artifact, pointer } => (&artifact.path, format!("{pointer}{field}")),
    }
}

/// Finds an `ack_wait` that the server accepts, but that was probably written in another unit.
pub(crate) fn warn(model: &Model<'_>, warnings: &mut Findings) {
    for contract in &model.contracts {
        for (name, native) in &contract.profile.consumers {
            let wait = config(model, native).and_then(|config| config["ack_wait"].as_u64());
            if let Some(wait) = wait.filter(|wait| *wait < MIN_DURATION_NANOS) {
                let reason = format!(
                    "ack_wait is {wait} nanoseconds, which is under 100 ms, so messages will be redelivered before \
                     they are handled. For 30 seconds, write 30000000000."
                );
                let at = field_place(contract, ("consumers", name, native), "/ack_wait");
                warnings.add(NATIVE_CONFIG, at, reason);
            }
        }
    }
}

/// Returns why a consumer's name is invalid.
/// It needs its filter's placeholder, as each value gets its own consumer.
fn durable_name_problem(contract: &Contract<'_>, consumer: &str, config: &Value) -> Option<String> {
    let name = text(config, "durable_name");
    let in_name = placeholders(name);
    if in_name != placeholders(text(config, "filter_subject")) || in_name.len() > 1 {
        // With two placeholders, different values could expand to the same name.
        let reason =
            "durable_name and filter_subject must use the same placeholder, and at most one.";
        return Some(reason.to_owned());
    }

    let mut longest = name.len();
    if let Some(placeholder) = in_name.first() {
        // An unknown placeholder is reported by the check of the filter.
        // Parsing the placeholder alone yields its allowed values, and so the longest of them.
        let braced = format!("{{{placeholder}}}");
        let pattern = filter(contract, consumer, &braced).ok()?;
        if let Segment::Token(values) = pattern.segments().first()? {
            longest = longest + values.longest() - braced.len();
        }
    }

    (longest > MAX_NAME_BYTES).then(|| {
        format!(
            "The name can be {longest} bytes long, but the server's limit is {MAX_NAME_BYTES}; \
             shorten it."
        )
    })
}

/// The names in braces, sorted.
fn placeholders(text: &str) -> Vec<&str> {
    let mut names: Vec<_> =
        text.split('{').skip(1).filter_map(|rest| rest.split('}').next()).collect();
    names.sort_unstable();
    names
}

/// A stream or a consumer, as the server names it.
#[derive(PartialEq, Eq, Hash, Clone, Copy)]
enum ResourceId<'a> {
    Stream(&'a str),
    Consumer { stream: &'a str, name: &'a str },
}

/// One contract's description of a stream or a consumer.
struct Declaration<'a> {
    id: ResourceId<'a>,
    config: &'a Value,
    is_owned: bool,
    file: &'a str,
    /// Its JSON pointer in the contract's profile.
    pointer: String,
}

fn declarations<'a>(model: &Model<'a>, contract: &Contract<'a>) -> Vec<Declaration<'a>> {
    let declare = |id, config, native: &Native, pointer| Declaration {
        id,
        config,
        is_owned: matches!(native.source, Source::Contract { .. }),
        file: contract.file,
        pointer,
    };

    let streams = contract.profile.streams.iter().filter_map(|(name, native)| {
        let config = config(model, native)?;
        let id = ResourceId::Stream(text(config, "name"));
        Some(declare(id, config, native, format!("/streams/{name}")))
    });
    let consumers = contract.profile.consumers.iter().filter_map(|(name, native)| {
        let consumer = Consumer::of(model, contract, name)?;
        let id =
            ResourceId::Consumer { stream: consumer.stream.text("name"), name: consumer.name() };
        Some(declare(id, consumer.config, native, format!("/consumers/{name}")))
    });
    streams.chain(consumers).collect()
}

/// NATIVE_AUTHORITY: within a binding, each resource has one owner and one configuration.
fn check_owners(model: &Model<'_>, contracts: &[&Contract<'_>], findings: &mut Findings) {
    let mut known: HashMap<ResourceId<'_>, Declaration<'_>> = HashMap::new();
    for contract in contracts {
        for declared in declarations(model, contract) {
            let Some(first) = known.get_mut(&declared.id) else {
                known.insert(declared.id, declared);
                continue;
            };

            let at = contract.at(format_args!("{}", declared.pointer));
            let other = first.file;
            if first.is_owned && declared.is_owned {
                let reason =
                    format!("{other} also owns this resource; mark one of them as external.");
                findings.add(NATIVE_AUTHORITY, at, reason);
            } else if first.config != declared.config {
                let reason = format!(
                    "{other} configures this resource differently; make both configurations the same."
                );
                findings.add(NATIVE_AUTHORITY, at, reason);
            } else {
                first.is_owned |= declared.is_owned;
            }
        }
    }
}

/// NATIVE_AUTHORITY: a consumer's name must not expand to another consumer's name.
fn check_consumer_names(model: &Model<'_>, contracts: &[&Contract<'_>], findings: &mut Findings) {
    let mut streams: HashMap<&str, BTreeSet<&str>> = HashMap::new();
    for contract in contracts {
        for name in contract.profile.consumers.keys() {
            let Some(consumer) = Consumer::of(model, contract, name) else {
                continue;
            };

            let known = streams.entry(consumer.stream.text("name")).or_default();
            let ours = consumer.name();
            if let Some(other) =
                known.iter().find(|other| **other != ours && may_equal(ours, other))
            {
                let reason = format!(
                    "`{ours}` and `{other}` can expand to the same name; give them different prefixes."
                );
                findings.add(
                    NATIVE_AUTHORITY,
                    contract.at(format_args!("/consumers/{name}")),
                    reason,
                );
            }
            known.insert(ours);
        }
    }
}

/// Whether two names, each with at most one placeholder, can expand to the same text.
/// A value is never empty.
fn may_equal(one: &str, other: &str) -> bool {
    match (Template::parse(one), Template::parse(other)) {
        (None, None) => false,
        (Some(template), None) => template.matches(other),
        (None, Some(template)) => template.matches(one),
        // Each value can supply what the other name's longer prefix or suffix has.
        (Some(one), Some(other)) => {
            (one.prefix.starts_with(other.prefix) || other.prefix.starts_with(one.prefix))
                && (one.suffix.ends_with(other.suffix) || other.suffix.ends_with(one.suffix))
        }
    }
}

/// The text around a name's placeholder.
struct Template<'a> {
    prefix: &'a str,
    suffix: &'a str,
}

impl<'a> Template<'a> {
    fn parse(name: &'a str) -> Option<Self> {
        let (prefix, rest) = name.split_once('{')?;
        Some(Self { prefix, suffix: rest.split_once('}')?.1 })
    }

    fn matches(&self, name: &str) -> bool {
        let value = name.strip_prefix(self.prefix).and_then(|rest| rest.strip_suffix(self.suffix));
        value.is_some_and(|value| !value.is_empty())
    }
}

/// NATIVE_SUBJECTS: streams must not overlap or capture system subjects. Nor may they capture a
/// request, because the stream's acknowledgement would be its first reply.
fn check_stream_subjects(model: &Model<'_>, contracts: &[&Contract<'_>], findings: &mut Findings) {
    let mut index = Index::default();
    let mut stream_names = HashMap::new();
    for contract in contracts {
        for (name, native) in &contract.profile.streams {
            let Some(stream) = config(model, native).map(Stream) else {
                continue;
            };

            // Several contracts may describe one stream.
            if stream_names.insert(stream.text("name"), ()).is_some() {
                continue;
            }

            for subject in stream.subjects() {
                let Ok(pattern) = Pattern::parse(subject, |_| None) else {
                    continue;
                };

                let at = contract.at(format_args!("/streams/{name}"));
                if subject.starts_with(['*', '>']) {
                    let reason = format!(
                        "`{subject}` would capture the server's system subjects; start it with a literal token."
                    );
                    findings.add(NATIVE_SUBJECTS, at, reason);
                } else if let Some(other) = index.meeting(&pattern).first() {
                    let reason = format!(
                        "`{subject}` overlaps `{other}`; each subject may be stored only once."
                    );
                    findings.add(NATIVE_SUBJECTS, at, reason);
                }
                index.insert(&pattern, subject);
            }
        }
    }

    check_captured_requests(contracts, &index, findings);
}

/// Reports each request/reply operation with a subject among the streams' subjects in `index`.
fn check_captured_requests(
    contracts: &[&Contract<'_>],
    index: &Index<&str>,
    findings: &mut Findings,
) {
    for contract in contracts {
        let operations = contract.operations.keys().filter_map(|name| contract.own(name));
        for request in operations.filter(OperationRef::has_native_reply) {
            let capturing = request.pattern().map(|pattern| index.meeting(pattern));
            if let Some(subject) = capturing.into_iter().flatten().min() {
                let at = contract.at(format_args!("/operations/{}", request.name));
                let reason = format!(
                    "A stream captures `{subject}` and would reply to the request itself; use another address."
                );
                findings.add(NATIVE_SUBJECTS, at, reason);
            }
        }
    }
}

/// NATIVE_FILTER: the server accepts a filter outside the stream's subjects, but delivers nothing
/// for it.
fn check_consumer_filters(model: &Model<'_>, contracts: &[&Contract<'_>], findings: &mut Findings) {
    // The filters on each work queue, with the consumer's name.
    let mut queues: HashMap<&str, Index<&str>> = HashMap::new();
    for contract in contracts {
        for name in contract.profile.consumers.keys() {
            let Some(consumer) = Consumer::of(model, contract, name) else {
                continue;
            };

            let at = || contract.at(format_args!("/consumers/{name}"));
            let pattern = match filter(contract, name, consumer.filter()) {
                Ok(pattern) => pattern,
                Err(error) => {
                    let reason = format!("Invalid filter_subject: {error}.");
                    findings.add(NATIVE_FILTER, at(), reason);
                    continue;
                }
            };

            if let Some(subject) = pattern.missed_by(&consumer.stream.subjects()) {
                let reason = format!(
                    "The filter matches {subject}, which the stream does not store; narrow the filter_subject."
                );
                findings.add(NATIVE_FILTER, at(), reason);
            }

            if consumer.stream.text("retention") != "workqueue" {
                continue;
            }

            if text(consumer.config, "deliver_policy") == "new" {
                let reason = "A consumer of a work queue requires `deliver_policy: all`.";
                findings.add(NATIVE_FILTER, at(), reason);
            }

            let queue = queues.entry(consumer.stream.text("name")).or_default();
            let others = queue.meeting(&pattern);
            if let Some(other) = others.iter().find(|other| **other != consumer.name()) {
                let reason = format!(
                    "The filter overlaps that of `{other}`, which a work queue does not allow; narrow one of them."
                );
                findings.add(NATIVE_FILTER, at(), reason);
            }
            queue.insert(&pattern, consumer.name());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::may_equal;

    #[test]
    fn names_with_different_prefixes_or_suffixes_cannot_collide() {
        for (one, other, equal) in [
            ("worker-{peer}", "worker-a", true),
            ("worker-{peer}", "{peer}-a", true),
            ("worker-{peer}", "planner", false),
            ("worker-{peer}", "audit-{peer}", false),
            ("{peer}-worker", "{peer}-audit", false),
            ("a", "b", false),
        ] {
            assert_eq!(may_equal(one, other), equal, "{one} {other}");
            assert_eq!(may_equal(other, one), equal, "{other} {one}");
        }
    }
}
