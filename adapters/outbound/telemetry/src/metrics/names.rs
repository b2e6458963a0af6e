//! Metric names, descriptions and labels.
//!
//! Invariant: `docs/reference/metrics.md` lists exactly these. Names follow OpenTelemetry's
//! conventions in Prometheus spelling; the encoder appends `_total` to counters.

/// A metric's name and description.
pub(super) type Metric = (&'static str, &'static str);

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

pub(super) const READY: Metric =
    ("countersign_ready", "1 while the process is ready for the role, otherwise 0");
pub(super) const REASON: Metric = (
    "countersign_reason_seconds",
    "Age of the active health finding with this code; absent when there is none",
);
pub(super) const SENT: Metric =
    ("messaging_client_sent_messages", "Events sent to the broker, by outcome");
pub(super) const DURATION: Metric = (
    "countersign_relay_duration_seconds",
    "Time that a batch spent in each step, from the append of its first event",
);
pub(super) const FAILURES: Metric =
    ("countersign_relay_troubles", "Events that this process marked as failed");
pub(super) const LEASE_EXPIRIES: Metric = (
    "countersign_relay_lease_lapses",
    "Database writes rejected because the relay's lease had expired",
);
pub(super) const LANES: Metric =
    ("countersign_relay_lanes", "Topic partitions that this process delivers to");
pub(super) const STALLED_LANES: Metric = (
    "countersign_relay_standing_lanes",
    "Topic partitions of this process whose delivery is stalled",
);
pub(super) const IN_FLIGHT: Metric = (
    "countersign_producer_inflight_events",
    "Events passed to the Kafka producer that the broker has not answered yet",
);
pub(super) const BUFFER: Metric = (
    "countersign_producer_buffer_available_bytes",
    "Free space in the Kafka producer's send buffer",
);
pub(super) const THROTTLE: Metric = (
    "countersign_producer_throttle_seconds",
    "Longest delay imposed by a broker quota in the last 15 seconds",
);
pub(super) const REBALANCES: Metric = (
    "countersign_consumer_rebalances",
    "Partition assignments that this process received from the consumer group",
);
pub(super) const CERTIFICATE_EXPIRY: Metric = (
    "countersign_client_certificate_expiry_timestamp_seconds",
    "Unix time at which the client certificate of this profile key expires",
);
pub(super) const CERTIFICATE_LIFETIME: Metric = (
    "countersign_client_certificate_lifetime_seconds",
    "Length of the client certificate's validity period",
);
pub(super) const CERTIFICATE_GAUGES: [Metric; 2] = [CERTIFICATE_EXPIRY, CERTIFICATE_LIFETIME];
pub(super) const GENERATION: Metric = (
    "countersign_producer_generation",
    "Number of the current Kafka producer; rises when it is replaced after a failure or a change of secrets",
);
pub(super) const CONSUMED: Metric =
    ("messaging_client_consumed_messages", "Records that a subscription has processed, by outcome");
pub(super) const RETRIES: Metric =
    ("countersign_consumer_retries", "Retries after a handler or webhook failed");
pub(super) const LAG: Metric = (
    "countersign_consumer_lag_records",
    "Unfinished records in this process's partitions: uncommitted offsets plus stored records",
);
pub(super) const HELD: Metric = (
    "countersign_consumer_held_records",
    "Records held until an operator retries or skips them; counts at most 10,000 across subscriptions",
);
pub(super) const APPENDS: Metric =
    ("countersign_outbox_appends", "Total appends to the outbox, including rolled-back ones");
pub(super) const PENDING: Metric = (
    "countersign_outbox_waiting_events",
    "Events pending delivery; counts at most 10,000 per partition",
);
pub(super) const UNCOUNTED: Metric = (
    "countersign_outbox_uncounted_lanes",
    "Partitions with more than 10,000 pending events; if above 0, the pending count is a lower bound",
);
pub(super) const OLDEST: Metric =
    ("countersign_outbox_oldest_age_seconds", "Age of the oldest event pending delivery");
pub(super) const FAILED: Metric = (
    "countersign_outbox_trouble_events",
    "Failed events that need an operator; counts at most 10,000",
);
pub(super) const PARKED: Metric = (
    "countersign_outbox_parked_events",
    "Events waiting behind a failed event of the same aggregate; counts at most 10,000",
);
pub(super) const BLOCKED: Metric = (
    "countersign_outbox_standing_scopes",
    "Aggregates blocked by a failed event or paused by an operator; counts at most 1,000",
);
pub(super) const REQUEUED: Metric = (
    "countersign_outbox_requeued_events",
    "Events requeued by operators and not yet removed by retention; counts at most 10,000",
);
pub(super) const CDC_STREAMING: Metric = (
    "countersign_cdc_streaming",
    "1 while the connector's task runs and uses its replication slot, otherwise 0",
);
pub(super) const CDC_UNCONFIRMED: Metric = (
    "countersign_cdc_unconfirmed_events",
    "Events of the connector not yet found in their topics; counts at most 100,000",
);
pub(super) const CDC_LAG: Metric =
    ("countersign_cdc_lag_seconds", "Age of the connector's oldest unconfirmed event");
pub(super) const CDC_OFFSET_AGE: Metric = (
    "countersign_cdc_offset_age_seconds",
    "Time since the connector's committed offset and its slot last advanced",
);
pub(super) const CDC_RETAINED: Metric = (
    "countersign_cdc_retained_wal_bytes",
    "WAL that the connector's replication slot keeps on disk",
);
pub(super) const MISSING: Metric = (
    "countersign_reconciliation_missing_events",
    "Events that reconciliation found missing from the topic or from a subscription",
);
pub(super) const UNEXPLAINED: Metric =
    ("countersign_reconciliation_unexplained_records", "Records in the topic that have no event");
pub(super) const UNCHECKED: Metric = (
    "countersign_reconciliation_unchecked_events",
    "Events without usable evidence, or deleted by retention before they were checked",
);
pub(super) const RECONCILIATION_LAG: Metric = (
    "countersign_reconciliation_lag_seconds",
    "Age of the oldest event that reconciliation has not examined",
);
pub(super) const RECONCILIATION_GAUGES: [Metric; 4] =
    [MISSING, UNEXPLAINED, UNCHECKED, RECONCILIATION_LAG];
pub(super) const NATS_READY: Metric = (
    "countersign_nats_ready",
    "1 while the NATS executor is connected and its store answers, otherwise 0",
);
pub(super) const NATS_OPERATIONS: Metric =
    ("countersign_nats_operations", "NATS operations that this process decided, by outcome");
pub(super) const NATS_IGNORED: Metric = (
    "countersign_nats_ignored_results",
    "Results that this process received and did not count, by reason",
);
pub(super) const NATS_ERRORS: Metric = (
    "countersign_nats_errors",
    "Failures of the NATS executor's background work, which it retries",
);
