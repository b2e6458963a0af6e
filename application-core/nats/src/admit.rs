//! Starts (admits) an operation: validates the caller's input, stores the operation, then publishes
//! its first requests. The operation id is derived from the caller's idempotency key, so a repeated
//! call finds the same record. A *draft* is an admission that is not stored yet.

use super::adapters::{PULLING, find, unsupported};
use super::cache::{Home, Key, Transaction};
use super::definition::{Action, Dispatch, Input, Interaction};
use super::ports::{Committed, Source, Violation};
use super::record::{Admission, MAX_DEPTH, is_shallow};
use super::{Error, Executor};
use crate::interaction::operation_id;
use application_core::signal::lock;
use domain_core::hashing::Sha256Digest;
use futures_util::future::{Either, select};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_KEY_BYTES: usize = 512;
/// The default `max_payload` of a NATS server.
const MAX_INPUT_BYTES: usize = 1 << 20;
/// How long an admission waits for the Core subscriptions that will receive its results.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A revision that no operation reaches. Loading the entries after it reads only the revision.
const BEYOND_ALL_REVISIONS: u64 = u32::MAX as u64;

/// Whether the process that starts an operation stays until its outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Waits,
    Detaches,
}

/// A request to start an operation.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Invocation {
    /// An interaction, a pipeline or a sending operation, looked up in that order.
    pub name: String,
    /// The idempotency key: 1 to 512 bytes, unique for the principal and the contract.
    pub key: String,
    /// An interaction's arguments as an object, or a sending operation's payload. A pipeline takes
    /// the input of its first step.
    pub input: Value,
    /// The subject parameters of a sending operation.
    pub parameters: BTreeMap<String, String>,
}

impl Invocation {
    /// An invocation without subject parameters.
    pub fn new(name: impl Into<String>, key: impl Into<String>, input: Value) -> Self {
        Self { name: name.into(), key: key.into(), input, parameters: BTreeMap::new() }
    }
}

impl Executor {
    /// Admits an operation, publishes its first requests, and returns its id. A `requestReply`
    /// operation also waits for its reply.
    ///
    /// With a key that was used before for the same name and input, it returns the existing
    /// operation's id and starts nothing.
    ///
    /// # Errors
    /// [`Error`]. Nothing was started, except possibly after [`Error::Store`].
    pub async fn start(&self, invocation: &Invocation) -> Result<String, Error> {
        self.start_with(invocation, |_| {}).await
    }

    /// Like [`start`](Self::start), and passes the id to `admitted` before it waits for a reply.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_with(
        &self,
        invocation: &Invocation,
        admitted: impl FnOnce(&str),
    ) -> Result<String, Error> {
        self.admit(invocation, Caller::Waits, admitted).await
    }

    /// Like [`start`](Self::start), but leaves a first step that awaits a reply to a running
    /// executor.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    #[doc(hidden)]
    pub async fn start_detached(&self, invocation: &Invocation) -> Result<String, Error> {
        self.admit(invocation, Caller::Detaches, |_| {}).await
    }

    async fn admit(
        &self,
        invocation: &Invocation,
        caller: Caller,
        admitted: impl FnOnce(&str),
    ) -> Result<String, Error> {
        // A shutdown waits until this reference is dropped.
        let _call = self.lifecycle.calls.clone();
        let contract = &self.setup.contract;
        let name = &invocation.name;
        check_limits(invocation)?;

        let identity = &self.setup.identity;
        let draft = self.draft(invocation, &identity.principal, &identity.sender_peer);
        let binds_own_subjects =
            contract.interactions.contains_key(name) || contract.pipelines.contains_key(name);

        if binds_own_subjects && !invocation.parameters.is_empty() {
            Err(Error::Input(format!(
                "`{name}` binds its own subjects; remove the subject parameters"
            )))
        } else if contract.interactions.contains_key(name) {
            self.start_interaction(draft).await.inspect(|id| admitted(id))
        } else if binds_own_subjects || contract.senders.contains_key(name) {
            self.start_pipeline(draft, caller == Caller::Waits, admitted).await
        } else if contract.workflows.contains(name) {
            Err(Error::Unsupported(format!(
                "`{name}` is a workflow; workflows are checked but cannot be run. Start its interactions, or express it as a pipeline"
            )))
        } else {
            let names = contract
                .interactions
                .keys()
                .chain(contract.pipelines.keys())
                .chain(contract.senders.keys());
            Err(Error::Name(format!(
                "{} has no interaction, pipeline or sending operation `{name}`; it has: {}",
                contract.id,
                names.map(String::as_str).collect::<Vec<_>>().join(", ")
            )))
        }
    }

    /// Starts an admission (the operation's immutable data) with the fields that need no lookup of
    /// peers.
    pub(super) fn draft(
        &self,
        invocation: &Invocation,
        principal: &str,
        sender_peer: &str,
    ) -> Admission {
        let id = operation_id(principal, &self.setup.contract.digest, &invocation.key);
        let mut canonical = json!([invocation.name, invocation.input, invocation.parameters]);
        canonical.sort_all_objects();

        Admission {
            name: invocation.name.clone(),
            operation_id: id.clone(),
            invocation: id,
            closure_digest: self.setup.contract.closure_digest.clone(),
            principal: principal.to_owned(),
            sender_peer: sender_peer.to_owned(),
            input: invocation.input.clone(),
            parameters: invocation.parameters.clone(),
            fingerprint: Sha256Digest::of(canonical.to_string().as_bytes()).to_hex(),
            scope: sender_peer.to_owned(),
            policy_revision: "none".to_owned(),
            rereads: self.setup.transport.history().is_some(),
            ..Admission::default()
        }
    }

    /// The store and record id of the interaction whose messages carry the operation id `wire_id`.
    /// A caller-supplied id maps to a different record id, because the operation that published the
    /// requests may be in the same store.
    pub(super) fn key_of(&self, name: &str, interaction: &Interaction, wire_id: &str) -> Key {
        let id = if interaction.takes_operation_id() {
            operation_id("", &self.setup.contract.digest, &format!("{name}.{wire_id}"))
        } else {
            wire_id.to_owned()
        };
        Key { home: interaction.home(), id }
    }

    /// Validates the arguments, completes the draft from them, and returns the record's key.
    pub(super) fn check_arguments(
        &self,
        interaction: &Interaction,
        draft: &mut Admission,
    ) -> Result<Key, Error> {
        let expected: BTreeMap<_, _> = interaction
            .inputs
            .iter()
            .filter(|(_, input)| !matches!(input, Input::Generated))
            .collect();

        let invalid = |why: String| {
            let names: Vec<_> = expected.keys().map(|name| name.as_str()).collect();
            Error::Input(format!(
                "{why}; `{}` takes a JSON object with: {}",
                draft.name,
                names.join(", ")
            ))
        };
        let given =
            draft.input.as_object().ok_or_else(|| invalid("the input is not an object".into()))?;
        if let Some(name) = given.keys().find(|name| !expected.contains_key(name)) {
            return Err(invalid(format!("unknown argument {name:?}")));
        }

        for (name, input) in &expected {
            let value =
                given.get(*name).ok_or_else(|| invalid(format!("argument `{name}` is missing")))?;
            let verdict = match input {
                Input::Token(domain)
                    if !value.as_str().is_some_and(|text| domain.contains(text)) =>
                {
                    Err(Violation::at_root(format!(
                        "it must be a string of its token type, such as \"{}\"",
                        domain.example()
                    )))
                }
                Input::Value(schema) => self.validate(Some(schema), value),
                _ => Ok(()),
            };
            verdict.map_err(|why| Error::Input(format!("argument `{name}` is invalid: {why}")))?;
        }

        let audience = &interaction.audience;
        self.validate(audience.authorization.input_schema.as_ref(), &draft.input).map_err(
            |why| {
                Error::Input(format!(
                    "the input does not match the authorization adapter's schema: {why}"
                ))
            },
        )?;

        if interaction.takes_operation_id() {
            draft.operation_id = text_input(draft, "operationId")?;
        }

        draft.scope = text_input(draft, audience.scope_input.as_ref().unwrap_or(&audience.input))?;
        Ok(self.key_of(&draft.name, interaction, &draft.operation_id))
    }

    /// Checks that every adapter of the interaction has an implementation.
    pub(super) fn check_adapters(&self, interaction: &Interaction) -> Result<(), Error> {
        let known = &self.setup.adapters;
        let delivery = &interaction.delivery;
        find(&known.audiences, &interaction.audience.resolver)?;
        find(&known.authorizers, &interaction.audience.authorization)?;

        if let Some(results) = &interaction.results {
            find(&known.verifiers, &results.verifier)?;
        }
        if let Some(adapter) = &interaction.aggregation {
            find(&known.aggregators, adapter)?;
        }
        if let Dispatch::OneEligible(adapter) = &interaction.dispatch {
            find(&known.selectors, adapter)?;
        }

        if let Some(ownership) = &delivery.ownership
            && ownership.adapter.version != PULLING
            && !known.owners.contains_key(&ownership.adapter.version)
        {
            return Err(unsupported(
                &ownership.adapter,
                known.owners.keys().map(String::as_str).chain([PULLING]),
            ));
        }

        for (adapter, versions) in
            [(&delivery.adapter, &known.deliveries), (&delivery.state_store, &known.state_stores)]
        {
            if let Some(adapter) =
                adapter.as_ref().filter(|adapter| !versions.contains(&adapter.version))
            {
                return Err(unsupported(adapter, versions.iter().map(String::as_str)));
            }
        }
        Ok(())
    }

    /// Stores an interaction with its peers, publishes its first requests, and returns its id. A
    /// repeated invocation only returns the id.
    pub(super) async fn start_interaction(&self, mut draft: Admission) -> Result<String, Error> {
        let interaction = self.interaction(&draft.name)?;
        self.check_adapters(interaction)?;
        let key = self.check_arguments(interaction, &mut draft)?;
        self.await_subscriptions(interaction).await?;
        self.check_key_elsewhere(&key, &draft).await?;

        // A pipeline's step skips the capacity check: the pipeline is already admitted, so it
        // retries instead.
        let action = Action::Interaction(draft.name.clone());
        let actions = Vec::from_iter(draft.parent.is_none().then_some(&action));

        // A failed precondition is reported later, because it must not reject a repeat.
        let mut rejection = self.check_preconditions(&draft.principal, &actions).await.err();
        let mut attempted_revision = None;
        loop {
            let mut transaction = self.begin(&key).await?;
            if self.is_repeated(&transaction, &draft)? {
                return Ok(key.id);
            }
            if attempted_revision == Some(transaction.record.revision) {
                // The record did not change, so the conflict was with another record's key.
                return Err(key_reused());
            }
            attempted_revision = Some(transaction.record.revision);
            if let Some(error) = rejection.take() {
                return Err(error);
            }

            // Choose the peers, and apply any results that arrived before the operation existed.
            let run = self.plan(interaction, &mut transaction, draft.clone()).await?;
            let early = std::mem::take(&mut transaction.record.early);
            self.replay_early(&run, &mut transaction, &early).await?;

            // Build the first requests, and publish them only once they are committed.
            let batch = self.claim(&run, &mut transaction).await?;
            if let Some(why) = &transaction.record.progress.last_error {
                return Err(Error::Input(why.clone()));
            }
            if self.finish(&run, &mut transaction).await? == Committed::Saved {
                self.publish(&run, transaction, batch).await;
                return Ok(key.id);
            }
        }
    }

    /// Rejects an idempotency key that the other store (in-memory or durable) already has.
    pub(super) async fn check_key_elsewhere(
        &self,
        key: &Key,
        draft: &Admission,
    ) -> Result<(), Error> {
        let other = self.store(match key.home {
            Home::Memory => Home::Durable,
            Home::Durable => Home::Memory,
        });
        match other.load(&draft.invocation, BEYOND_ALL_REVISIONS).await {
            Ok(loaded) if loaded.revision > 0 => Err(key_reused()),
            // An in-memory interaction does not depend on the database.
            _ => Ok(()),
        }
    }

    /// Whether the record already holds this invocation.
    pub(super) fn is_repeated(
        &self,
        transaction: &Transaction,
        draft: &Admission,
    ) -> Result<bool, Error> {
        match &transaction.record.admission {
            None => Ok(false),
            Some(stored) if stored.invocation != draft.invocation => {
                Err(Error::KeyReused(format!(
                    "this operationId already belongs to operation {}, which has another key",
                    transaction.key.id
                )))
            }
            Some(stored) if stored.fingerprint != draft.fingerprint => Err(key_reused()),
            Some(_) => self.admission(transaction).map(|_| true),
        }
    }

    /// Core NATS drops a result that has no subscriber, so the subscription must come first.
    async fn await_subscriptions(&self, interaction: &Interaction) -> Result<(), Error> {
        let Some(results) = interaction.results.as_ref().filter(|_| !interaction.delivery.durable)
        else {
            return Ok(());
        };

        let source = Source::Core(results.receiver.address.filter());
        let mut timeout = self.setup.timer.sleep(SUBSCRIBE_TIMEOUT);
        loop {
            let changed = self.wakeup.changed(self.wakeup.count());
            if lock(&self.subscribed).contains(&source) {
                return Ok(());
            }

            if let Either::Right(_) = select(changed, &mut timeout).await {
                return Err(Error::Unavailable(
                    "the executor is not subscribed to the results; \
                     check the NATS connection, \
                     and that the executor is running in this process"
                        .into(),
                ));
            }
        }
    }
}

/// Rejects a key or an input that is too large to store and send.
fn check_limits(invocation: &Invocation) -> Result<(), Error> {
    if !(1..=MAX_KEY_BYTES).contains(&invocation.key.len()) {
        return Err(Error::Input(format!("the key must have 1 to {MAX_KEY_BYTES} bytes")));
    }

    if !is_shallow(&invocation.input, MAX_DEPTH)
        || invocation.input.to_string().len() > MAX_INPUT_BYTES
    {
        return Err(Error::Input(format!(
            "the input exceeds {MAX_INPUT_BYTES} bytes or {MAX_DEPTH} levels of nesting; pass a reference to the data instead"
        )));
    }
    Ok(())
}

impl Interaction {
    /// Whether the caller supplies the operation id that messages carry.
    fn takes_operation_id(&self) -> bool {
        self.inputs.get("operationId").is_some_and(|input| !matches!(input, Input::Generated))
    }
}

/// The string argument `name`. An absent `operationId` stands for the generated id.
pub(super) fn text_input(admission: &Admission, name: &str) -> Result<String, Error> {
    match admission.input[name].as_str() {
        Some(text) => Ok(text.to_owned()),
        None if name == "operationId" && admission.input.get(name).is_none() => {
            Ok(admission.operation_id.clone())
        }
        None => Err(Error::Input(format!("argument `{name}` must be a string"))),
    }
}

pub(super) fn key_reused() -> Error {
    Error::KeyReused("this key already started an operation with another name or input; use a new key, or repeat the original input".into())
}
