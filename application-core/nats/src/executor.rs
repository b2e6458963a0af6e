//! The executor, which runs operations, and the calls that read and cancel them.

use super::adapters::{Access, Allowed, Context, find};
use super::cache::{Cache, Home, Key};
use super::contain::{catch_panic, contain_async};
use super::definition::{Action, Contract, Interaction, SchemaId};
use super::lifecycle::Lifecycle;
use super::ports::{
    Evidence, InteractionStore, ListFilter, Schemas, Source, Summary, Transport, Violation,
};
use super::record::Admission;
use super::spans::Rereads;
use super::{Adapters, Error, Operation};
use crate::interaction::Outcome;
use application_core::Cause;
use application_core::clock::Timer;
use application_core::signal::{Signal, lock};
use futures_util::future::select;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often the store is polled for due operations and for other executors' changes.
pub(super) const POLL: Duration = Duration::from_millis(100);

/// How long [`Executor::wait`] pauses after the store has failed.
const WAIT_BACKOFF: Duration = POLL.saturating_mul(10);

/// Starts, advances and reads the operations of one contract.
///
/// Operations make progress while [`run`](Self::run) is polled, in this process or, for durable
/// ones, in any other that shares the store.
pub struct Executor {
    pub(super) setup: Setup,
    /// A *slot* for each recently used operation, with its state and a completion signal. A
    /// `Transaction` locks that state within this process and refreshes it from the store; it is
    /// not a database transaction.
    pub(super) cache: Cache,
    /// The operations that the main loop should advance next.
    /// Raising `wakeup` makes it check this set.
    pub(super) woken: Mutex<BTreeSet<Key>>,
    pub(super) wakeup: Signal,
    /// The subjects and JetStream consumers from which this executor is receiving results now.
    pub(super) subscribed: Mutex<BTreeSet<Source>>,
    /// Tracks the calls in progress and whether the process is stopping, so that it begins only
    /// steps it can finish.
    pub(super) lifecycle: Lifecycle,
    /// Requests to read results from their stream again, because a shared consumer can lose them.
    pub(super) rereads: Rereads,
    /// The operations that only wait for a reply, and so do not count towards the concurrency
    /// limit.
    pub(super) awaiting_reply: Mutex<BTreeSet<Key>>,
    pub(super) contact: Mutex<Option<Contact>>,
    /// The interactions that can only fail, each with the reason.
    pub(super) unrunnable: BTreeMap<String, String>,
}

/// Measures the age of the NATS connection: `since_ms` is the store's time at the first lease
/// renewal over it. `connection` is the transport's count of connects, so a reconnect invalidates
/// the measurement.
#[derive(Clone, Copy)]
pub(super) struct Contact {
    pub(super) connection: u64,
    pub(super) since_ms: u64,
}

/// An executor's configuration and ports.
#[derive(Clone)]
pub struct Setup {
    /// The interactions, pipelines and requests that the application's AsyncAPI contract declares.
    pub contract: Contract,
    /// The principal, peer id and NATS account under which operations run.
    pub identity: Identity,
    /// The hooks that the contract names, such as authorizers, result verifiers and aggregators.
    pub adapters: Adapters,
    /// Holds durable interactions, pipelines and requests.
    pub store: Arc<dyn InteractionStore>,
    /// Holds interactions with `state: memory`; normally a [`MemoryStore`](super::MemoryStore).
    pub memory: Arc<dyn InteractionStore>,
    /// The NATS connection.
    pub transport: Arc<dyn Transport>,
    /// The contract's schemas.
    pub schemas: Arc<dyn Schemas>,
    /// Checks that NATS permissions keep others from publishing a peer's results or replies.
    pub evidence: Arc<dyn Evidence>,
    /// The timer for polls and timeouts.
    pub timer: Arc<dyn Timer>,
    /// Receives events for logs and metrics; `Arc::new(())` ignores them.
    pub observer: Arc<dyn Observer>,
    /// How long a settled operation, and so its idempotency key, is kept.
    pub retention: Duration,
}

/// The context fields that come from the deployment, never from an invocation.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The principal of the operations that this executor starts.
    pub principal: String,
    /// The application's own peer id.
    pub sender_peer: String,
    /// The NATS system.
    pub system: String,
    /// The NATS account.
    pub account: String,
    /// The JetStream domain.
    pub jetstream_domain: String,
}

/// Receives the executor's events. It must not block.
pub trait Observer: Send + Sync {
    /// Called once for each event.
    fn observe(&self, event: Event<'_>);
}

impl Observer for () {
    fn observe(&self, _: Event<'_>) {}
}

impl<A: Observer + ?Sized, B: Observer + ?Sized> Observer for (Arc<A>, Arc<B>) {
    fn observe(&self, event: Event<'_>) {
        self.0.observe(event);
        self.1.observe(event);
    }
}

/// An event that an executor reports to its observer.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Event<'a> {
    /// This executor committed a decision.
    Decided {
        /// The operation.
        id: &'a str,
        /// Its interaction, pipeline or sending operation.
        name: &'a str,
        /// The decision.
        outcome: Outcome,
    },
    /// A received message did not count, for one of a fixed set of reasons.
    Ignored(&'static str),
    /// Details of a message that is ignored as `invalid`. A retried commit repeats this event.
    InvalidResult {
        /// The peer that the subject names.
        peer: &'a str,
        /// The field and the violated rule, without values.
        violation: &'a str,
    },
    /// Background work failed, and will be retried.
    Failed(&'a Error),
}

impl Executor {
    /// An executor that has not contacted anything yet.
    pub fn new(setup: Setup) -> Self {
        Self {
            setup,
            cache: Cache::default(),
            woken: Mutex::default(),
            wakeup: Signal::default(),
            subscribed: Mutex::default(),
            lifecycle: Lifecycle::default(),
            rereads: Rereads::default(),
            awaiting_reply: Mutex::default(),
            contact: Mutex::default(),
            unrunnable: BTreeMap::new(),
        }
    }

    /// Reads an operation.
    ///
    /// `None` does not mean that it never ran: it may have been purged, or kept in the memory of
    /// another process. Treat its outcome as indeterminate.
    pub async fn show(&self, id: &str) -> Result<Option<Operation>, Error> {
        Ok(self.locate(id).await?.and_then(|transaction| transaction.view()))
    }

    /// Waits until an operation is decided, or settled if its contract says `waitFor: settled`.
    /// It outlasts store outages. `None` is as for [`show`](Self::show).
    ///
    /// # Errors
    /// [`Error::Store`], if retrying cannot help.
    pub async fn wait(&self, id: &str) -> Result<Option<Operation>, Error> {
        loop {
            match self.locate(id).await {
                Ok(None) => return Ok(None),
                Ok(Some(transaction)) if transaction.record.is_complete() => {
                    return Ok(transaction.view());
                }
                Ok(Some(transaction)) => {
                    let slot = transaction.slot.clone();
                    let completed = slot.completed.changed(slot.completed.count());
                    drop(transaction);
                    select(completed, self.setup.timer.sleep(POLL)).await;
                }
                Err(error @ Error::Store(application_core::store::StoreError::Refused { .. })) => {
                    return Err(error);
                }
                Err(error) => {
                    self.observe(Event::Failed(&error));
                    self.setup.timer.sleep(WAIT_BACKOFF).await;
                }
            }
        }
    }

    /// Lists a page of operations from both stores, newest first.
    pub async fn list(&self, filter: &ListFilter) -> Result<Vec<Summary>, Error> {
        let mut rows = self.setup.store.list(filter).await?;
        rows.extend(self.setup.memory.list(filter).await?);
        rows.sort_by(|one, other| (other.created_ms, &other.id).cmp(&(one.created_ms, &one.id)));
        rows.truncate(filter.limit as usize);
        Ok(rows)
    }

    /// Decides an undecided operation as `CANCELLED`, and returns it. No further attempt or step
    /// starts, and with `remaining: cooperative` the peers are asked to stop. Nothing is undone,
    /// and an existing decision stays. `None` is as for [`show`](Self::show).
    ///
    /// # Errors
    /// [`Error::Store`] or [`Error::ContractChanged`].
    pub async fn cancel(&self, id: &str) -> Result<Option<Operation>, Error> {
        let Some(transaction) = self.locate(id).await? else {
            return Ok(None);
        };

        let key = transaction.key.clone();
        let admission = self.admission(&transaction)?;
        drop(transaction);
        if admission.is_some_and(|admission| admission.pipeline) {
            self.cancel_pipeline(&key).await?;
        } else {
            self.cancel_interaction(&key).await?;
        }

        self.advance_or_report(&key).await;
        self.show(id).await
    }

    /// Whether an operation of this name can outlive the process: it is not an in-memory
    /// interaction, or a pipeline that contains one.
    pub fn is_durable(&self, name: &str) -> bool {
        let contract = &self.setup.contract;
        let durable = |name: &str| {
            contract.interactions.get(name).is_none_or(|interaction| interaction.delivery.durable)
        };
        let mut steps = contract.pipelines.get(name).into_iter().flatten();
        durable(name)
            && steps
                .all(|step| !matches!(&step.action, Action::Interaction(name) if !durable(name)))
    }

    /// Does whatever is due for an operation.
    /// A failure is retried when the store reports it as due.
    pub(super) async fn advance_or_report(&self, key: &Key) {
        if let Err(error) = self.advance(key).await {
            self.observe(Event::Failed(&error));
        }
    }

    pub(super) fn wake(&self, key: Key) {
        lock(&self.woken).insert(key);
        self.wakeup.raise();
    }

    pub(super) fn observe(&self, event: Event<'_>) {
        // There is nowhere else to report a panic, and the panic hook has printed it.
        drop(catch_panic("observer", || self.setup.observer.observe(event)));
    }

    pub(super) fn interaction(&self, name: &str) -> Result<&Interaction, Error> {
        let found = self.setup.contract.interactions.get(name);
        found.ok_or_else(|| Error::Name(format!("the contract has no interaction `{name}`")))
    }

    pub(super) fn context(&self, admission: &Admission, now_ms: u64) -> Context {
        let contract = &self.setup.contract;
        let identity = &self.setup.identity;
        Context {
            contract_id: contract.id.clone(),
            contract_version: contract.version.clone(),
            contract_digest: contract.digest.clone(),
            operation_id: admission.operation_id.clone(),
            principal_id: admission.principal.clone(),
            sender_peer_id: admission.sender_peer.clone(),
            scope_id: admission.scope.clone(),
            system_id: identity.system.clone(),
            account_id: identity.account.clone(),
            jetstream_domain: identity.jetstream_domain.clone(),
            policy_revision: admission.policy_revision.clone(),
            now_ms,
            deadline_ms: admission.deadline_ms,
        }
    }

    pub(super) fn validate(
        &self,
        schema: Option<&SchemaId>,
        value: &Value,
    ) -> Result<(), Violation> {
        schema.map_or(Ok(()), |schema| self.setup.schemas.validate(schema, value))
    }

    pub(super) async fn call_adapter<T>(
        &self,
        call: impl Future<Output = Result<T, Cause>>,
    ) -> Result<T, Cause> {
        contain_async(&*self.setup.timer, self.setup.adapters.timeout, call).await
    }

    pub(super) async fn authorize(
        &self,
        interaction: &Interaction,
        context: &Context,
        action: Access,
        peers: &BTreeSet<&str>,
        input: &Value,
    ) -> Result<Allowed, Error> {
        let adapter = &interaction.audience.authorization;
        let input = if adapter.input_schema.is_some() { input } else { &Value::Null };
        let authorizer = find(&self.setup.adapters.authorizers, adapter)?;
        let answer = self.call_adapter(authorizer.authorize(context, action, peers, input)).await;
        let mut allowed =
            answer.map_err(|cause| Error::Unavailable(format!("authorization failed: {cause}")))?;
        allowed.peers.retain(|peer| peers.contains(peer.as_str()));
        Ok(allowed)
    }
}

impl Interaction {
    /// Which store holds this interaction's operations: the durable or the in-memory one.
    pub(super) fn home(&self) -> Home {
        Home::of(self.delivery.durable)
    }
}
