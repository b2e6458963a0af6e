//! Metric names, descriptions and labels.
//!
//! Invariant: `docs/reference/metrics.md` lists exactly these. Names follow OpenTelemetry's
//! conventions in Prometheus spelling; the encoder appends `_total` to counters.

#[derive(Clone, Copy)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    /// Its description.
    pub(super) help: &'static str,
}

pub(super) const DESTINATION: &str = "messaging_destination_name";
pub(super) const CONSUMER: &str = "messaging_consumer_group_name";
/// The failure class; empty on success.
pub(super) const ERROR: &str = "error_type";
pub(super) const OUTCOME: &str = "outcome";
pub(super) const STEP: &str = "step";
pub(super) const STATE: &str = "state";
pub(super) const CODE: &str = "code";
pub(super) const ROLE: &str = "role";
pub(super) const NAME: &str = "name";
pub(super) const REASON_LABEL: &str = "reason";

pub(super) const READY: Metric = Metric {
    name: "countersign_ready",
    help: "1 while the process is ready for the role, otherwise 0",
};
pub(super) const REASON: Metric = Metric {
    name: "countersign_reason_seconds",
    help: "Age of the active health finding with this code; absent when there is none",
};
pub(super) const SENT: Metric = Metric {
    name: "messaging_client_sent_messages",
    help: "Events sent to the broker, by outcome",
};
pub(super) const DURATION: Metric = Metric {
    name: "countersign_relay_duration_seconds",
    help: "Time that a batch spent in each step, from the append of its first event",
};
pub(super) const FAILURES: Metric = Metric {
    name: "countersign_relay_troubles",
    help: "Events that this process marked as failed",
};
pub(super) const LEASE_EXPIRIES: Metric = Metric {
    name: "countersign_relay_lease_lapses",
    help: "Database writes rejected because the relay's lease had expired",
};
pub(super) const LANES: Metric = Metric {
    name: "countersign_relay_lanes",
    help: "Topic partitions that this process delivers to",
};
pub(super) const STALLED_LANES: Metric = Metric {
    name: "countersign_relay_standing_lanes",
    help: "Topic partitions of this process whose delivery is stalled",
};
pub(super) const IN_FLIGHT: Metric = Metric {
    name: "countersign_producer_inflight_events",
    help: "Events passed to the Kafka producer that the broker has not answered yet",
};
pub(super) const BUFFER: Metric = Metric {
    name: "countersign_producer_buffer_available_bytes",
    help: "Free space in the Kafka producer's send buffer",
};
pub(super) const THROTTLE: Metric = Metric {
    name: "countersign_producer_throttle_seconds",
    help: "Longest delay imposed by a broker quota in the last 15 seconds",
};
pub(super) const REBALANCES: Metric = Metric {
    name: "countersign_consumer_rebalances",
    help: "Partition assignments that this process received from the consumer group",
};
pub(super) const CERTIFICATE_EXPIRY: Metric = Metric {
    name: "countersign_client_certificate_expiry_timestamp_seconds",
    help: "Unix time at which the client certificate of this profile key expires",
};
pub(super) const CERTIFICATE_LIFETIME: Metric = Metric {
    name: "countersign_client_certificate_lifetime_seconds",
    help: "Length of the client certificate's validity period",
};
pub(super) const CERTIFICATE_GAUGES: [Metric; 2] = [CERTIFICATE_EXPIRY, CERTIFICATE_LIFETIME];
pub(super) const GENERATION: Metric = Metric {
    name: "countersign_producer_generation",
    help: "Number of the current Kafka producer; rises when it is replaced after a failure or a change of secrets",
};
pub(super) const CONSUMED: Metric = Metric {
    name: "messaging_client_consumed_messages",
    help: "Records that a subscription has processed, by outcome",
};
pub(super) const RETRIES: Metric = Metric {
    name: "countersign_consumer_retries",
    help: "Retries after a handler or webhook failed",
};
pub(super) const HANDLER_DURATION: Metric = Metric {
    name: "messaging_process_duration_seconds",
    help: "Time that a worker's handler or a webhook's request took, whether or not it succeeded",
};
pub(super) const OPEN_REQUESTS: Metric = Metric {
    name: "countersign_consumer_open_requests",
    help: "Events that this process has passed to workers or a webhook, and that have no result yet",
};
pub(super) const LAG: Metric = Metric {
    name: "countersign_consumer_lag_records",
    help: "Unfinished records in this process's partitions: uncommitted offsets plus stored records",
};
pub(super) const HELD: Metric = Metric {
    name: "countersign_consumer_held_records",
    help: "Records held until an operator retries or skips them; counts at most 10,000 across subscriptions",
};
pub(super) const APPENDS: Metric = Metric {
    name: "countersign_outbox_appends",
    help: "Total appends to the outbox, including rolled-back ones",
};
pub(super) const PENDING: Metric = Metric {
    name: "countersign_outbox_waiting_events",
    help: "Events pending delivery; counts at most 10,000 per partition",
};
pub(super) const UNCOUNTED: Metric = Metric {
    name: "countersign_outbox_uncounted_lanes",
    help: "Partitions with more than 10,000 pending events; if above 0, the pending count is a lower bound",
};
pub(super) const OLDEST: Metric = Metric {
    name: "countersign_outbox_oldest_age_seconds",
    help: "Age of the oldest event pending delivery",
};
pub(super) const FAILED: Metric = Metric {
    name: "countersign_outbox_trouble_events",
    help: "Failed events that need an operator; counts at most 10,000",
};
pub(super) const PARKED: Metric = Metric {
    name: "countersign_outbox_parked_events",
    help: "Events waiting behind a failed event of the same aggregate; counts at most 10,000",
};
pub(super) const BLOCKED: Metric = Metric {
    name: "countersign_outbox_standing_scopes",
    help: "Aggregates blocked by a failed event or paused by an operator; counts at most 1,000",
};
pub(super) const REQUEUED: Metric = Metric {
    name: "countersign_outbox_requeued_events",
    help: "Events requeued by operators and not yet removed by retention; counts at most 10,000",
};
pub(super) const CDC_STREAMING: Metric = Metric {
    name: "countersign_cdc_streaming",
    help: "1 while the connector's task runs and uses its replication slot, otherwise 0",
};
pub(super) const CDC_UNCONFIRMED: Metric = Metric {
    name: "countersign_cdc_unconfirmed_events",
    help: "Events of the connector not yet found in their topics; counts at most 100,000",
};
pub(super) const CDC_LAG: Metric = Metric {
    name: "countersign_cdc_lag_seconds",
    help: "Age of the connector's oldest unconfirmed event",
};
pub(super) const CDC_OFFSET_AGE: Metric = Metric {
    name: "countersign_cdc_offset_age_seconds",
    help: "Time since the connector's committed offset and its slot last advanced",
};
pub(super) const CDC_RETAINED: Metric = Metric {
    name: "countersign_cdc_retained_wal_bytes",
    help: "WAL that the connector's replication slot keeps on disk",
};
pub(super) const MISSING: Metric = Metric {
    name: "countersign_reconciliation_missing_events",
    help: "Events that reconciliation found missing from the topic or from a subscription",
};
pub(super) const UNEXPLAINED: Metric = Metric {
    name: "countersign_reconciliation_unexplained_records",
    help: "Records in the topic that have no event",
};
pub(super) const UNCHECKED: Metric = Metric {
    name: "countersign_reconciliation_unchecked_events",
    help: "Events without usable evidence, or deleted by retention before they were checked",
};
pub(super) const RECONCILIATION_LAG: Metric = Metric {
    name: "countersign_reconciliation_lag_seconds",
    help: "Age of the oldest event that reconciliation has not examined",
};
pub(super) const RECONCILIATION_GAUGES: [Metric; 4] =
    [MISSING, UNEXPLAINED, UNCHECKED, RECONCILIATION_LAG];
pub(super) const NATS_READY: Metric = Metric {
    name: "countersign_nats_ready",
    help: "1 while the NATS executor is connected and its store answers, otherwise 0",
};
pub(super) const NATS_OPERATIONS: Metric = Metric {
    name: "countersign_nats_operations",
    help: "NATS operations that this process decided, by outcome",
};
pub(super) const NATS_IGNORED: Metric = Metric {
    name: "countersign_nats_ignored_results",
    help: "Results that this process received and did not count, by reason",
};
pub(super) const NATS_ERRORS: Metric = Metric {
    name: "countersign_nats_errors",
    help: "Failures of the NATS executor's background work, which it retries",
};
