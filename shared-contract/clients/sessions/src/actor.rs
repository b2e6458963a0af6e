//! Builds an *actor*, a kind of session: its command handlers, input checks and access rule. Its
//! *profile* is the URI and version that name this set of commands, and has nothing to do with the
//! configuration file.
//!
//! Invariant: a command is admitted (saved for execution) only if it has a handler whose input type
//! it matches.

use crate::calls::RunningCalls;
use crate::error::{Declined, classify};
use crate::step::{Evidence, UserStep};
use crate::{Command, Effect, Error, Failure, OperatorId, Principal, StoreError, Transaction};
use application_core::SendHandler;
use domain_core::command;
use domain_core::identity::{ActorId, CommandName, SessionId};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use outbound_persistence_postgres::PostgresStore;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sessions_core::ports::CommandRoute;
use sessions_core::{CANCEL, CommandHandler, Refusal, Session};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

type Authorizer = Box<dyn Fn(Access) -> BoxFuture<'static, Result<bool, Error>> + Send + Sync>;
type Validator = Box<dyn Fn(&Principal, &str, &Value) -> Result<(), Failure> + Send + Sync>;
type InputCheck = fn(&str) -> Result<(), String>;

/// A kind of session, such as an order. Clients create any number of sessions for it.
///
/// A session runs its commands one at a time, in admission order.
/// Every actor also has the command `cancel`.
pub struct Actor {
    id: String,
    profile: String,
    capacity: i64,
    authorizer: Option<Authorizer>,
    validator: Option<Validator>,
    commands: Vec<Handler>,
    /// The `check_effect` hooks, each with the name of its command.
    hooks: Vec<(String, UserStep)>,
    /// The configuration errors so far, which are reported together when the service is built.
    findings: Vec<String>,
}

/// Whether a rollback undoes all that a handler has done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effects {
    Transactional,
    External,
}

struct Handler {
    name: String,
    check: InputCheck,
    external: bool,
    step: UserStep,
}

/// A request to create, read or command a session.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Access {
    /// The caller.
    pub principal: Principal,
    /// The session's id, as the client chose it.
    pub session_id: String,
    /// Whether the caller created the session, or is about to.
    pub is_creator: bool,
}

impl Actor {
    /// Clients open sessions with this `actor_id`, profile URI and version. These are fixed for a
    /// session's lifetime, so an incompatible profile needs a new actor id.
    pub fn new(id: &str, profile: &str, version: &str) -> Self {
        let mut findings = Vec::new();
        if url::Url::parse(profile).is_err() || !profile.bytes().all(|byte| byte.is_ascii_graphic())
        {
            findings.push("the profile must be an absolute URI".to_owned());
        }
        if version.is_empty() || version.contains('#') {
            findings.push("the profile's version must not be empty or contain `#`".to_owned());
        }

        Self {
            id: id.to_owned(),
            profile: format!("{profile}#{version}"),
            capacity: Session::LARGEST,
            authorizer: None,
            validator: None,
            commands: Vec::new(),
            hooks: Vec::new(),
            findings,
        }
    }

    /// Handles a command whose effects are all in the transaction. The handler is an `async fn`, or
    /// an `async move` closure that is cloned for each call, and its output serializes to a JSON
    /// object. After a crash it runs again, and a cancellation rolls it back. It may use
    /// savepoints. If it ends the transaction, the outcome is `uncertain`.
    #[must_use]
    pub fn handle<I, O, F>(self, name: &str, handler: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + 'static,
        F: AsyncFnOnce(&mut Transaction, Command<I>) -> Result<O, Error>,
        F: for<'t> SendHandler<'t, Transaction, Command<I>, Result<O, Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        self.add::<I>(name, Effects::Transactional, UserStep::borrowing(handler, Effect::Completed))
    }

    /// Handles a command with effects outside the transaction, such as a payment. After a crash, a
    /// timeout or an unexpected error its outcome is `uncertain`, unless a
    /// [`check_effect`](Self::check_effect) hook establishes the effect. Return
    /// [`Later`](crate::Later) only if there was no effect.
    #[must_use]
    pub fn handle_external<I, O, F>(self, name: &str, handler: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + 'static,
        F: AsyncFnOnce(&mut Transaction, Command<I>) -> Result<O, Error>,
        F: for<'t> SendHandler<'t, Transaction, Command<I>, Result<O, Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        self.add::<I>(name, Effects::External, UserStep::borrowing(handler, Effect::Completed))
    }

    /// Establishes the effect of an interrupted [external](Self::handle_external) command, before
    /// any outcome is saved. The interrupted attempt was rolled back, so a hook that finds the
    /// effect repeats its writes. Return [`Later`](crate::Later) while the external system cannot
    /// answer.
    #[must_use]
    pub fn check_effect<I, O, F>(mut self, name: &str, hook: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + 'static,
        F: AsyncFnOnce(&mut Transaction, Command<I>) -> Result<Effect<O>, Error>,
        F: for<'t> SendHandler<'t, Transaction, Command<I>, Result<Effect<O>, Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        let hook = UserStep::borrowing(hook, std::convert::identity);
        self.hooks.push((name.to_owned(), hook));
        self
    }

    /// Like [`handle`](Self::handle), for a handler that takes the transaction and returns it with
    /// the output. If the handler commits it and the command then does not complete, the outcome is
    /// `uncertain`.
    #[must_use]
    pub fn on<I, O, F, R>(self, name: &str, handler: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize,
        F: Fn(Transaction, Command<I>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(Transaction, O), Error>> + Send + 'static,
    {
        self.add::<I>(name, Effects::Transactional, completing(handler))
    }

    /// Like [`handle_external`](Self::handle_external), for the handlers of [`on`](Self::on).
    #[must_use]
    pub fn on_external<I, O, F, R>(self, name: &str, handler: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize,
        F: Fn(Transaction, Command<I>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(Transaction, O), Error>> + Send + 'static,
    {
        self.add::<I>(name, Effects::External, completing(handler))
    }

    /// Decides who may use a session. It is called for every request and for every poll of a
    /// follower, so it should be fast. By default any authenticated caller may create a session,
    /// and only its creator may use it.
    #[must_use]
    pub fn authorize<F, R>(mut self, authorizer: F) -> Self
    where
        F: Fn(Access) -> R + Send + Sync + 'static,
        R: Future<Output = Result<bool, Error>> + Send + 'static,
    {
        self.authorizer = Some(Box::new(move |access| Box::pin(authorizer(access))));
        self
    }

    /// Checks the principal, name and input of each command, including `cancel`.
    /// A rejected command is not saved.
    #[must_use]
    pub fn validate<F>(mut self, validator: F) -> Self
    where
        F: Fn(&Principal, &str, &Value) -> Result<(), Failure> + Send + Sync + 'static,
    {
        self.validator = Some(Box::new(validator));
        self
    }

    /// Limits the updates (history entries) of each new session. A command takes two, for its
    /// admission and its outcome, plus those that it emits.
    #[must_use]
    pub fn capacity(mut self, updates: u32) -> Self {
        if updates < 2 {
            let finding = "the capacity must be at least 2, for one command and its outcome";
            self.findings.push(finding.to_owned());
        }
        self.capacity = updates.into();
        self
    }

    fn add<I: DeserializeOwned>(mut self, name: &str, effects: Effects, step: UserStep) -> Self {
        self.commands.push(Handler {
            name: name.to_owned(),
            check: |input| parse::<I>(input).map(drop),
            external: effects == Effects::External,
            step,
        });
        self
    }

    /// Moves the handlers into `handlers` and returns the admission rules, or everything that is
    /// wrong.
    pub(crate) fn register(
        self,
        store: &PostgresStore,
        calls: &RunningCalls,
        timeout: Duration,
        handlers: &mut BTreeMap<CommandRoute, CommandHandler<Transaction>>,
    ) -> Result<Arc<dyn sessions_core::Actor>, Vec<String>> {
        let mut findings = self.findings;
        let id = ActorId::parse(&self.id).map_err(|error| findings.push(error.to_string()));
        let mut checks = BTreeMap::new();

        let mut hooks = self.hooks;
        for Handler { name, check, external, step } in self.commands {
            // Only an external command takes its hook. The hooks that remain are reported below.
            let hook_index = hooks.iter().position(|(command, _)| external && *command == name);
            let hook = hook_index.map(|index| hooks.remove(index));
            let calls = external.then_some(calls);
            let handler = CommandHandler {
                run: step.into_step(store, calls),
                external,
                reconcile: hook.map(|(_, hook)| hook.into_step(store, calls)),
            };

            match (CommandName::parse(&name), &id) {
                (Err(error), _) => findings.push(format!("`{name}`: {error}")),
                _ if name == CANCEL => {
                    findings.push("`cancel` is built in; choose another name".to_owned())
                }
                (Ok(name), _) if checks.contains_key(&name) => {
                    findings.push(format!("`{name}` has two handlers; register only one"));
                }
                (Ok(name), Ok(id)) => {
                    checks.insert(name.clone(), check);
                    let actor = id.clone();
                    let profile = self.profile.clone();
                    handlers.insert(CommandRoute { actor, profile, name }, handler);
                }
                // The invalid actor id is already among the findings.
                (Ok(_), Err(())) => {}
            }
        }

        findings.extend(hooks.iter().map(|(name, _)| {
            format!("each `check_effect` hook for `{name}` needs its own `handle_external` or `on_external` handler")
        }));
        let (Ok(id), true) = (id, findings.is_empty()) else {
            let findings = findings.iter();
            return Err(findings
                .map(|finding| format!("actor `{}`: {finding}", self.id))
                .collect());
        };

        Ok(Arc::new(Admission {
            id,
            profile: self.profile,
            capacity: self.capacity,
            authorizer: self.authorizer,
            validator: self.validator,
            checks,
            timeout,
        }))
    }
}

/// The rules by which the service accepts a registered actor's requests and commands.
struct Admission {
    id: ActorId,
    profile: String,
    capacity: i64,
    authorizer: Option<Authorizer>,
    validator: Option<Validator>,
    checks: BTreeMap<CommandName, InputCheck>,
    /// The authorizer's time limit.
    timeout: Duration,
}

#[async_trait::async_trait]
impl sessions_core::Actor for Admission {
    fn id(&self) -> &ActorId {
        &self.id
    }

    fn profile(&self) -> &str {
        &self.profile
    }

    fn capacity(&self) -> i64 {
        self.capacity
    }

    async fn authorize(
        &self,
        principal: &Principal,
        session: &SessionId,
        creator: Option<&OperatorId>,
    ) -> Result<bool, Error> {
        let is_creator = creator == Some(&principal.name);
        let Some(authorizer) = &self.authorizer else {
            return Ok(is_creator);
        };

        let access =
            Access { principal: principal.clone(), session_id: session.to_string(), is_creator };
        let call = AssertUnwindSafe(async { authorizer(access).await }).catch_unwind();
        let decision = match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(decision)) => decision,
            Ok(Err(_)) => Err("the authorizer panicked".into()),
            Err(_) => Err(format!("the authorizer timed out after {:?}", self.timeout).into()),
        };

        decision.inspect_err(|error| {
            let actor = self.id.as_str();
            let error = classify(error);
            tracing::warn!(
                actor,
                ?error,
                "the session authorizer failed; the client was told to retry"
            );
        })
    }

    fn validate(&self, principal: &Principal, command: &command::Command) -> Result<(), Refusal> {
        let name = command.name.as_str();
        if name != CANCEL {
            let check = self.checks.get(&command.name).ok_or(Refusal::UnsupportedCommand)?;
            check(&command.input).map_err(Refusal::InvalidMessage)?;
        }

        let Some(validator) = &self.validator else {
            return Ok(());
        };

        let input = parse(&command.input).map_err(Refusal::InvalidMessage)?;
        let validated = catch_unwind(AssertUnwindSafe(|| validator(principal, name, &input)));
        let panicked =
            |_| Refusal::Unavailable(StoreError::Unavailable("the validator panicked".into()));
        let declined = |Failure(Declined { code, message })| Refusal::Declined { code, message };
        validated.map_err(panicked)?.map_err(declined)
    }
}

/// Deserializes a command's input.
/// The error may quote the input, so it goes only to the client that sent it.
pub(crate) fn parse<I: DeserializeOwned>(input: &str) -> Result<I, String> {
    let input = serde_json::from_str(input).and_then(serde_json::from_value);
    input.map_err(|error| format!("/data/input: {error}"))
}

/// Adapts a handler that owns the transaction: its success completes the command.
fn completing<I, O, F, R>(handler: F) -> UserStep
where
    I: DeserializeOwned + Send + 'static,
    O: Serialize,
    F: Fn(Transaction, Command<I>) -> R + Send + Sync + 'static,
    R: Future<Output = Result<(Transaction, O), Error>> + Send + 'static,
{
    UserStep::owning(move |tx, command| {
        let handled = handler(tx, command);
        async move {
            let (tx, output) = handled.await?;
            Ok(Evidence::Completed(tx, output))
        }
    })
}
