//! The decisions, ignored results and failures of the NATS executor.

use super::names::{
    CODE, Metric, NAME, NATS_ERRORS, NATS_IGNORED, NATS_OPERATIONS, NATS_READY, OUTCOME,
    REASON_LABEL,
};
use super::{Counters, Metrics, lock, owned_labels};
use domain_core::severity::code;
use nats_core::{Event, Observer};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of one NATS executor. Clones share their values.
#[derive(Debug, Clone, Default)]
pub struct NatsMetrics {
    ready: Gauge,
    operations: Counters,
    ignored: Counters,
    errors: Counters,
}

impl NatsMetrics {
    /// Records whether NATS and the operation store are available.
    pub fn set_ready(&self, ready: bool) {
        self.ready.set(ready.into());
    }

    /// The last value passed to [`set_ready`](Self::set_ready).
    pub fn is_ready(&self) -> bool {
        self.ready.get() == 1
    }

    /// Counts a failed attempt to use changed secrets or settings.
    pub fn secrets_refused(&self) {
        self.errors.get_or_create(&owned_labels([(CODE, code::SECRETS_REFUSED)])).inc();
    }

    /// The response to a scrape of a process that runs no relay.
    pub fn encode(&self) -> String {
        let mut registry = Registry::default();
        let mut page = String::new();
        self.register(&mut registry);
        encode(&mut page, &registry).expect("writing to a string cannot fail");
        page
    }

    fn register(&self, registry: &mut Registry) {
        registry.register(NATS_READY.name, NATS_READY.help, self.ready.clone());
        for (Metric { name, help }, counters) in [
            (NATS_OPERATIONS, &self.operations),
            (NATS_IGNORED, &self.ignored),
            (NATS_ERRORS, &self.errors),
        ] {
            registry.register(name, help, counters.clone());
        }
    }
}

impl Observer for NatsMetrics {
    fn observe(&self, event: Event<'_>) {
        let (counters, labels) = match event {
            Event::Decided { name, outcome, .. } => {
                (&self.operations, owned_labels([(NAME, name), (OUTCOME, outcome.as_str())]))
            }
            Event::Ignored(reason) => (&self.ignored, owned_labels([(REASON_LABEL, reason)])),
            Event::Failed(error) => (&self.errors, owned_labels([(CODE, error.code())])),
            _ => return,
        };
        counters.get_or_create(&labels).inc();
    }
}

impl Metrics {
    /// Adds an executor's metrics to this process's. Call it at most once.
    pub fn include_nats(&self, nats: &NatsMetrics) {
        nats.register(&mut lock(&self.registry));
        self.nats_ready.get_or_init(|| nats.ready.clone());
    }

    /// Whether the process's NATS executor is ready; `None` if it has none.
    pub fn is_nats_ready(&self) -> Option<bool> {
        self.nats_ready.get().map(|ready| ready.get() == 1)
    }
}
