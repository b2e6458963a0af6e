//! An adapter here is a plug-in that the NATS executor calls, such as an authorizer or a result
//! verifier. One that panics or hangs for one operation must not keep other operations from
//! succeeding, before or after a restart.
//!
//! The test runs the pipeline `notify`, which asks one peer and then publishes a notice, and so
//! calls every kind of adapter. Times are virtual milliseconds.

use crate::contract::*;
use crate::harness::{ExecutorHarness, site_input};
use application_core::Cause;
use async_trait::async_trait;
use nats_core::adapters::*;
use nats_core::definition::AudienceKind;
use nats_core::interaction::CompletionMode;
use nats_core::{Directory, Invocation};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// The number of the only executor process.
const EXECUTOR: usize = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Panic,
    Hang,
}

/// Each place at which an adapter is called, with the faults to try. `Admit`, `Dispatch` and
/// `Result` are the authorizer's three calls. Only an asynchronous adapter can hang.
const FAULTS: [(&str, &[Fault]); 9] = [
    ("audience", &[Fault::Panic, Fault::Hang]),
    ("Admit", &[Fault::Panic, Fault::Hang]),
    ("Dispatch", &[Fault::Panic, Fault::Hang]),
    ("Result", &[Fault::Panic, Fault::Hang]),
    ("ownership", &[Fault::Panic, Fault::Hang]),
    ("selection", &[Fault::Panic]),
    ("verifier", &[Fault::Panic]),
    ("aggregation", &[Fault::Panic]),
    ("transform", &[Fault::Panic]),
];

/// An adapter that fails at one place, for one operation.
struct Faulty {
    directory: Arc<Directory>,
    place: &'static str,
    fault: Fault,
    /// The first operation that reaches the place.
    victim: OnceLock<String>,
}

impl Faulty {
    fn should_fail(&self, place: &str, context: &Context) -> bool {
        let id = &context.operation_id;
        place == self.place && self.victim.get_or_init(|| id.clone()) == id
    }

    /// Panics if this is the faulty place and the victim's operation.
    fn call(&self, place: &str, context: &Context) {
        assert!(!self.should_fail(place, context), "the adapter panics on purpose");
    }

    async fn call_async(&self, place: &str, context: &Context) {
        if self.fault == Fault::Hang && self.should_fail(place, context) {
            std::future::pending::<()>().await;
        }
        self.call(place, context);
    }
}

#[async_trait]
impl AudienceResolver for Faulty {
    async fn resolve(
        &self,
        context: &Context,
        kind: AudienceKind,
        id: &str,
    ) -> Result<Members, Cause> {
        self.call_async("audience", context).await;
        self.directory.resolve(context, kind, id).await
    }
}

#[async_trait]
impl Authorizer for Faulty {
    async fn authorize(
        &self,
        context: &Context,
        action: Access,
        peers: &BTreeSet<&str>,
        input: &Value,
    ) -> Result<Allowed, Cause> {
        self.call_async(&format!("{action:?}"), context).await;
        self.directory.authorize(context, action, peers, input).await
    }
}

#[async_trait]
impl LeaseRenewer for Faulty {
    async fn are_held(&self, context: &Context, claims: &[Claim<'_>]) -> Result<Vec<bool>, Cause> {
        self.call_async("ownership", context).await;
        Ok(vec![true; claims.len()])
    }
}

/// Routes every kind of adapter through `faulty`. The contract selects each by a name such as
/// `count.v1`. All but `faulty.v1` and `same.v1` replace a working adapter of the harness.
fn install(harness: &mut ExecutorHarness, faulty: &Arc<Faulty>) {
    let adapters = &mut harness.setup.adapters;
    adapters.audiences.insert("directory.v1".into(), faulty.clone());
    adapters.authorizers.insert("directory.v1".into(), faulty.clone());
    adapters.owners.insert("faulty.v1".into(), faulty.clone());

    let [selector, verifier, aggregator, transform] = [(); 4].map(|()| Arc::clone(faulty));
    let (select, count) =
        (adapters.selectors["least.v1"].clone(), adapters.aggregators["count.v1"].clone());
    adapters.selectors.insert(
        "least.v1".into(),
        Arc::new(move |context, peers, tried| {
            selector.call("selection", context);
            select(context, peers, tried)
        }),
    );

    adapters.verifiers.insert(
        "accept.v1".into(),
        Arc::new(move |context, _, _, _| {
            verifier.call("verifier", context);
            Verdict::Accept
        }),
    );

    adapters.aggregators.insert(
        "count.v1".into(),
        Arc::new(move |context, adapter, results| {
            aggregator.call("aggregation", context);
            count(context, adapter, results)
        }),
    );

    adapters.transforms.insert(
        "same.v1".into(),
        Arc::new(move |context, value| {
            transform.call("transform", context);
            Ok(value.clone())
        }),
    );

    let steps = harness.setup.contract.pipelines.get_mut("notify").expect("a pipeline");
    // The step that publishes the notice passes its input through the transform.
    steps[1].input_adapter = Some(adapter("same.v1"));
}

/// Starts the pipeline, answers its request if one is published, and returns its state after `ms`.
/// Returns `None` if the fault prevents the start.
fn run(harness: &mut ExecutorHarness, key: &str, ms: u64) -> Option<String> {
    // A request is published as an `ask`, and answered by its index among those.
    let asked = harness.published("ask").len();
    let id = match harness.try_start(Invocation::new("notify", key, site_input())) {
        Ok(id) => id,
        Err(error) => {
            assert_eq!(error.code(), "RUN_UNAVAILABLE", "{error}");
            return None;
        }
    };

    harness.pass(500);
    if harness.published("ask").len() > asked {
        harness.approve_request(asked);
    }
    Some(harness.show_after(ms, &id).state().to_owned())
}

/// Starts an executor whose adapters have this fault.
fn start_executor(place: &'static str, fault: Fault) -> (ExecutorHarness, Arc<Faulty>) {
    // Asking one peer at a time, under a lease, calls the selection and ownership adapters.
    let interaction = inspect(CompletionMode::FirstSuccess).one_eligible().with(|interaction| {
        if let Some(ownership) = &mut interaction.delivery.ownership {
            ownership.adapter = adapter("faulty.v1");
        }
    });

    let (seed, planted_bug) = (0, None);
    let mut harness = ExecutorHarness::seeded(seed, planted_bug, interaction);
    let faulty = Arc::new(Faulty {
        directory: harness.directory.clone(),
        place,
        fault,
        victim: OnceLock::new(),
    });
    install(&mut harness, &faulty);
    harness.restart(EXECUTOR);
    (harness, faulty)
}

#[test]
fn a_faulty_adapter_affects_only_its_own_operation() {
    for (place, faults) in FAULTS {
        for &fault in faults {
            let (mut harness, faulty) = start_executor(place, fault);

            let victim = run(&mut harness, "victim", 1_000);
            assert!(faulty.victim.get().is_some(), "{place} was not called");
            // The peer's answer can still complete an operation whose lease renewal fails.
            if place != "ownership" {
                assert_ne!(victim.as_deref(), Some("SUCCEEDED"), "{place}");
            }
            if matches!(place, "aggregation" | "transform") {
                assert_eq!(victim.as_deref(), Some("FAILED"), "{place}");
            }

            // Other operations succeed, first in the same process and then in a restarted one.
            for key in ["beside it", "after a restart"] {
                let state = run(&mut harness, key, 35_000);
                assert_eq!(state.as_deref(), Some("SUCCEEDED"), "{place}, {fault:?}, {key}");
                harness.restart(EXECUTOR);
            }
        }
    }
}
